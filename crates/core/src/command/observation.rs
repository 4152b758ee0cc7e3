//! Observations that nodes report to the cluster.

use serde::{Deserialize, Serialize};

use crate::model::{
    Artifact, BaselineTraffic, DeploymentId, Endpoint, EnvironmentId, ErrorLines, Exit, Index, InstanceId,
    NodeFacts, ObservedState, Ratio, SmokeTestResult, StoredArchive, TrafficStats,
};

/// The result of collecting the assets of a release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveResult {
    /// The archive now stored on the node, or `None` if the release has no assets.
    pub stored: Option<StoredArchive>,
    /// User-facing explanation if some or all assets are missing from the archive.
    pub problem: Option<String>,
    /// Whether collection failed for a reason specific to this node or instance. If so, it is retried on
    /// another instance.
    pub failed: bool,
    /// The HTTP status of the release's home page, which is requested after the assets are collected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub home_status: Option<u16>,
}

/// A status update that a node reports to the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Observation {
    /// An instance's state changed.
    Instance {
        instance: InstanceId,
        #[serde(rename = "seen")]
        observed: ObservedState,
        /// The instance's address, once it is running.
        endpoint: Option<Endpoint>,
        /// Number of health checks so far.
        attempts: u32,
        /// Result of the last health check.
        last_check: Option<String>,
        /// Up to 20 log lines captured when a health check failed.
        #[serde(default)]
        log_tail: Vec<String>,
        /// Exit status, if the instance has exited.
        exit: Option<Exit>,
    },
    /// The smoke test in an instance has ended.
    SmokeTested { instance: InstanceId, result: SmokeTestResult },
    /// An instance started or stopped hanging.
    Hung {
        instance: InstanceId,
        /// Whether requests are stuck on the instance and its health check timed out.
        hung: bool,
    },
    /// This node's edge has removed a local instance from routing.
    Draining {
        instance: InstanceId,
        /// Requests and streams in flight.
        in_flight: u64,
    },
    /// An instance has no requests in flight, and every live edge has removed it from routing.
    Drained { instance: InstanceId },
    /// An instance's drain timeout expired with requests still in flight, so the instance is being stopped.
    #[serde(rename = "cut")]
    DrainTimedOut {
        instance: InstanceId,
        /// Requests and streams in flight.
        in_flight: u64,
    },
    /// This node's edge now serves the routing table for the given log index.
    Applied { index: Index },
    /// An artifact was added to or removed from this node's store.
    Artifact { digest: String, stored: bool },
    /// This node has built a deployment's image and is storing it. `image` is [unstored](Artifact::unstored_image).
    Storing { deployment: DeploymentId, image: Artifact },
    /// This node has built and stored a deployment's image.
    Built { deployment: DeploymentId, image: Artifact },
    /// This node failed to build a deployment's image, and retrying would not help.
    #[serde(rename = "not_built")]
    BuildFailed {
        deployment: DeploymentId,
        /// User-facing error message.
        #[serde(rename = "why")]
        reason: String,
        /// The last lines of the build log, at most 20.
        log_tail: Vec<String>,
        /// Whether the build needed more memory than the node had free. Always `false` before log format 22.
        #[serde(default, skip_serializing_if = "crate::model::is_default")]
        out_of_memory: bool,
    },
    /// This node has collected the assets of a release.
    Archived {
        /// The instance that the assets were collected from.
        instance: InstanceId,
        #[serde(rename = "collected")]
        result: ArchiveResult,
    },
    /// This node's current properties, such as its runtime, labels and free disk space.
    Facts(NodeFacts),
    /// Cumulative traffic of an environment at this node's edge.
    Traffic {
        environment: EnvironmentId,
        /// Counts since the edge started.
        #[serde(rename = "measured")]
        stats: TrafficStats,
    },
    /// This node's edge received a request for a preview.
    #[serde(rename = "used")]
    PreviewRequested {
        environment: EnvironmentId,
        /// Number of requests since the edge started. Included so that consecutive reports are never
        /// identical.
        requests: u64,
    },
    /// An environment's requests have started or stopped failing persistently at this node's edge.
    FailingRequests {
        environment: EnvironmentId,
        /// The fraction of recent requests that failed. `None` once the failures have ended.
        failures: Option<Ratio>,
    },
    /// The error lines that a worker has recently logged. Reported during a deployment of the worker's
    /// environment.
    ErrorLines { deployment: DeploymentId, instance: InstanceId, lines: ErrorLines },
    /// An environment's traffic at this node's edge in the period before a deployment began.
    #[serde(rename = "past")]
    Baseline {
        deployment: DeploymentId,
        #[serde(rename = "past")]
        baseline: BaselineTraffic,
    },
}
