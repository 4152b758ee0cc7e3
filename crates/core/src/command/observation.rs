//! What a node has seen.

use serde::{Deserialize, Serialize};

use crate::model::{
    Artifact, DeploymentId, Endpoint, EnvironmentId, Exit, Index, InstanceId, Measured, NodeFacts, Past,
    Seen, StoredArchive,
};

/// The result of collecting the assets of a release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Collected {
    /// The archive, which the node stores. `None` if there are no assets.
    pub stored: Option<StoredArchive>,
    /// Why some or all assets are missing from it, for a person.
    pub problem: Option<String>,
    /// The problem lies with this node or instance, so another should try.
    pub failed: bool,
}

/// One thing a node has seen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Observation {
    /// An instance changed.
    Instance {
        /// Which.
        instance: InstanceId,
        /// What is true of it now.
        seen: Seen,
        /// Its address, from the moment it runs.
        endpoint: Option<Endpoint>,
        /// Health checks made until now.
        attempts: u32,
        /// The last answer to a health check.
        last_check: Option<String>,
        /// The last lines of its log when a check failed, at most 20.
        #[serde(default)]
        log_tail: Vec<String>,
        /// How it ended, where it did.
        exit: Option<Exit>,
    },
    /// An instance has stopped responding, or responds again.
    Hung {
        /// The instance.
        instance: InstanceId,
        /// See [`crate::model::Instance::hung`].
        hung: bool,
    },
    /// This node's edge has withdrawn an instance of this node: with so much in flight.
    Draining {
        /// Which.
        instance: InstanceId,
        /// Requests and streams in flight.
        in_flight: u64,
    },
    /// Nothing is in flight for an instance that every live edge has withdrawn.
    Drained {
        /// Which.
        instance: InstanceId,
    },
    /// An instance is being stopped by the drain timeout with this much in flight.
    Cut {
        /// Which.
        instance: InstanceId,
        /// Requests and streams in flight.
        in_flight: u64,
    },
    /// This node's edge serves the table of this log index.
    Applied {
        /// That index.
        index: Index,
    },
    /// This node stores or no longer stores an artifact.
    Artifact {
        /// Its digest.
        digest: String,
        /// Whether it is stored.
        stored: bool,
    },
    /// This node has made the image of a deployment, and stores it.
    Built {
        /// Which deployment.
        deployment: DeploymentId,
        /// The stored image.
        image: Artifact,
    },
    /// This node could not make the image of a deployment, and trying again would not help.
    NotBuilt {
        /// Which deployment.
        deployment: DeploymentId,
        /// What went wrong, for a person.
        why: String,
        /// The last lines of the build log, at most 20.
        log_tail: Vec<String>,
    },
    /// This node has collected the assets of a release.
    Archived {
        /// From which instance.
        instance: InstanceId,
        /// The result.
        collected: Collected,
    },
    /// What this node is now.
    Facts(NodeFacts),
    /// Cumulative traffic of an environment at this node's edge.
    Traffic {
        /// Which environment.
        environment: EnvironmentId,
        /// Counts since the edge started.
        measured: Measured,
    },
    /// Somebody asks for a preview at this node's edge.
    Used {
        /// Which environment.
        environment: EnvironmentId,
        /// Requests since the edge started, to tell a new one from the last.
        requests: u64,
    },
    /// What this node's edge counted of an environment in the time before a deployment began.
    Past {
        /// Which deployment.
        deployment: DeploymentId,
        /// What was counted.
        past: Past,
    },
}
