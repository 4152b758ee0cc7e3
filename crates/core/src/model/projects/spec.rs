//! The configuration of a release: the resolved form of `temps.toml`.
//!
//! All values are already merged and validated. Fields that have a default are not optional.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::container::{ContainerOptions, InjectedFiles};
use super::job::{JobSpec, job_of_process};
use super::preview::PreviewRules;
use crate::model::deployments::commit::Commit;
use crate::model::deployments::origin::Origin;
use crate::model::id::Millis;
use crate::model::redacted::Redacted;
use crate::model::routing::archive::AssetRules;
use crate::model::routing::network::NetworkRules;
use crate::model::routing::route_rules::RouteRules;
use crate::model::small_map::SmallMap;
use crate::model::volumes::volume::BackupRules;

/// Environment variables by name. Values are redacted in debug output.
pub type Variables = BTreeMap<String, Redacted>;

/// The configuration of a release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spec {
    /// Processes by name. There is at least one.
    pub processes: SmallMap<String, ProcessSpec>,
    pub health: Health,
    /// How instances are replaced.
    pub deploy: DeployRules,
    pub rollback: RollbackRules,
    pub routes: RouteRules,
    /// The `[env]` section of `temps.toml`. Variables set on the environment take precedence.
    pub variables: Variables,
    /// The templates of [derived variables](crate::derived), by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub derived_variables: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub smoke_test: Option<Box<crate::model::SmokeTest>>,
    /// The source commit. Releases that differ only in this field count as identical.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<Commit>,
    /// Set if the release is a preview.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preview: Option<PreviewRules>,
    /// Names of secrets that must be set before deploying.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub secrets: BTreeSet<String>,
    /// Command that runs once before the first new instance starts, for example to migrate a database.
    #[serde(default)]
    pub release: Option<ReleaseCommand>,
    /// The database schema versions that the release provides and supports.
    #[serde(default)]
    pub schema: Option<Schema>,
    /// Absolute mount paths, by volume name. All instances run on the node that has the volumes.
    #[serde(default)]
    pub volumes: BTreeMap<String, String>,
    /// Container paths with disposable data. Temps does not warn about this data, and does not keep it when
    /// the container is removed.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub disposable: BTreeSet<String>,
    /// Files injected into every container.
    #[serde(default, skip_serializing_if = "InjectedFiles::is_empty")]
    pub files: InjectedFiles,
    #[serde(default)]
    pub placement: Placement,
    /// Network access to and from other projects.
    #[serde(default, skip_serializing_if = "NetworkRules::is_none")]
    pub network: NetworkRules,
    /// Determines which static assets are still served after the release is replaced.
    #[serde(default, skip_serializing_if = "AssetRules::is_default")]
    pub assets: AssetRules,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub jobs: BTreeMap<String, JobSpec>,
    /// `None` without a `[backup]` section.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupRules>,
    /// Releases that differ only in this field count as identical.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Box<Origin>>,
}

impl Spec {
    pub(crate) fn is_protected_preview(&self) -> bool {
        self.preview.as_ref().is_some_and(|rules| !rules.public)
    }
}

/// One process of a release, for example `web`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessSpec {
    /// The command line. For a bundle, it runs with `/bin/sh -c` in the bundle's root directory. For an
    /// image, a command without shell syntax is executed directly, and an empty command uses the image's
    /// default.
    pub command: String,
    /// Whether the process serves HTTP on `$PORT`. A release has at most one HTTP process.
    pub http: bool,
    /// Default instance count, at least 1. `temps scale` overrides it.
    pub instances: u32,
    /// The container port, passed as `$PORT`. Defaults to the image's only exposed port, or to
    /// [`DEFAULT_PORT`] for an HTTP process. Local processes get a free port on their node instead.
    #[serde(default)]
    pub port: Option<u16>,
    /// Further container ports that other containers reach by the process's host name, as raw TCP.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub extra_ports: BTreeSet<u16>,
    /// Memory limit per instance, in bytes. An instance that exceeds the limit is OOM-killed.
    #[serde(default)]
    pub memory: Option<u64>,
    /// CPU limit per instance, in millicores.
    #[serde(default)]
    pub cpus: Option<u32>,
    /// Overrides the release's drain timeout for this process.
    #[serde(default)]
    pub drain_timeout: Option<Millis>,
    /// Stop signal, such as `SIGQUIT`. Defaults to the image's stop signal, or to `SIGTERM` if the image sets
    /// none.
    #[serde(default)]
    pub stop_signal: Option<String>,
    /// Whether a new instance starts before the old one stops.
    #[serde(default)]
    pub order: Order,
    /// Whether to guarantee that at most one instance runs at any time, even during a network partition.
    /// Implies [`Order::StopFirst`] and a single instance.
    #[serde(default)]
    pub exclusive: bool,
    /// The HTTP version that the process speaks, if it serves HTTP.
    #[serde(default)]
    pub protocol: Protocol,
    /// Health check command for a non-HTTP process; exit code 0 means healthy. The command runs alongside the
    /// process. If `None`, the process counts as healthy while it is running.
    #[serde(default)]
    pub check: Option<String>,
    #[serde(default, skip_serializing_if = "ContainerOptions::is_default")]
    pub container: ContainerOptions,
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub requests: crate::model::RequestLimits,
    /// Whether a deployment replaces this worker before it touches the other processes.
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub replace_first: bool,
}

/// The HTTP version that an instance speaks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Protocol {
    #[default]
    Http1,
    /// Cleartext HTTP/2 with prior knowledge (h2c).
    Http2,
}

/// The container port used if none is configured and the image does not expose exactly one.
pub const DEFAULT_PORT: u16 = 8080;

/// The order of operations when an instance is replaced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Order {
    /// The new instance becomes healthy before the old one is stopped.
    #[default]
    StartFirst,
    /// The old instance exits before the new one starts.
    StopFirst,
}

/// The reserved process name of instances that run a release command.
pub const RELEASE_PROCESS: &str = "release";

/// Whether the instances of a process run a command that is expected to exit: a release command or a job.
#[must_use]
pub fn is_one_off_process(name: &str) -> bool {
    name == RELEASE_PROCESS || job_of_process(name).is_some()
}

/// A command that runs once before a release's first instance starts. If the command fails, the deployment is
/// rolled back before any instance is replaced.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseCommand {
    /// Same syntax as [`ProcessSpec::command`], but never empty.
    pub command: String,
    pub timeout: Millis,
    /// See [`ContainerOptions::keep_entrypoint`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keep_entrypoint: bool,
    /// Whether the release command is rehearsed first, on copies of the schemas of the linked databases.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rehearse: bool,
    /// How long the release command may block other database sessions. If `None`, [`Self::blocking_limit`]
    /// returns the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_blocking: Option<Millis>,
}

impl ReleaseCommand {
    /// Returns how long the release command may block other sessions of a managed database. 0 means no limit.
    #[must_use]
    pub fn blocking_limit(&self) -> Millis {
        self.max_blocking.unwrap_or(2_000)
    }
}

/// The database schema versions that a release provides and supports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schema {
    /// The schema version after the release command has run.
    pub provides: u64,
    /// The oldest supported version.
    #[serde(rename = "from")]
    pub min: u64,
    /// The newest supported version. `provides` lies between `min` and `max`.
    #[serde(rename = "to")]
    pub max: u64,
}

impl Schema {
    /// Returns whether the release can run with this schema version.
    #[must_use]
    pub fn supports(self, version: u64) -> bool {
        (self.min..=self.max).contains(&version)
    }
}

/// Constraints on which nodes run an environment's instances.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// The topology key to spread instances over: `node`, or the name of a node label such as `zone`.
    #[serde(rename = "spread")]
    pub topology_key: String,
    /// Labels that a node must have.
    #[serde(rename = "require")]
    pub required_labels: BTreeMap<String, String>,
}

impl Default for Placement {
    fn default() -> Self {
        Self { topology_key: "node".to_owned(), required_labels: BTreeMap::new() }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// Request path. Starts with `/`.
    pub path: String,
    pub interval: Millis,
    /// Replaces a longer `interval` while an instance of a release that has already been healthy is starting.
    #[serde(default = "default_start_interval", skip_serializing_if = "is_default_start_interval")]
    pub start_interval: Millis,
    /// Maximum time to wait for a response.
    pub timeout: Millis,
    /// Consecutive successes that make an instance ready.
    pub healthy_threshold: u32,
    /// Consecutive failures that make an instance unready.
    pub unhealthy_threshold: u32,
    /// Time after startup during which failures are ignored.
    pub start_period: Millis,
    /// The only status code that counts as healthy. Redirects are never followed.
    pub expect: u16,
    /// The `Host` header to send. `None` uses the first domain.
    pub host: Option<String>,
}

fn default_start_interval() -> Millis {
    250
}

/// Keeps the default out of the serialized form, because older log formats do not have the field.
fn is_default_start_interval(interval: &Millis) -> bool {
    *interval == default_start_interval()
}

impl Default for Health {
    fn default() -> Self {
        Self {
            path: "/".to_owned(),
            interval: 5_000,
            start_interval: default_start_interval(),
            timeout: 3_000,
            healthy_threshold: 2,
            unhealthy_threshold: 3,
            start_period: 30_000,
            expect: 200,
            host: None,
        }
    }
}

/// How a deployment replaces instances.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeployRules {
    /// [`crate::rollout::strategy::steps`] computes the steps for the strategy.
    pub strategy: Strategy,
    /// The steps of [`Strategy::Canary`], with increasing weights. Empty for other strategies.
    #[serde(default)]
    pub canary: Vec<CanaryStep>,
    /// Name of the cookie that pins a client to one release during a canary deployment. A client may still
    /// switch releases when the weights change. Requests without the cookie, or all requests if this is
    /// `None`, are routed independently.
    #[serde(default)]
    pub sticky: Option<String>,
    /// How many instances may run above the desired count.
    pub max_surge: u32,
    /// How many of the desired instances may be out of service at the same time.
    pub max_unavailable: u32,
    /// Whether a deployment may continue while old instances are still draining, if there is enough memory.
    /// Those instances then do not count towards `max_surge`.
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub overlap_drains: bool,
    /// Maximum time that in-flight requests get to finish after their instance is removed from routing.
    pub drain_timeout: Millis,
    /// Time between the stop signal and `SIGKILL`.
    pub stop_grace: Millis,
    /// The deployment fails if no further instance becomes healthy within this time.
    pub deadline: Millis,
}

impl Default for DeployRules {
    fn default() -> Self {
        Self {
            strategy: Strategy::Rolling,
            canary: Vec::new(),
            sticky: None,
            max_surge: 1,
            max_unavailable: 0,
            overlap_drains: false,
            drain_timeout: 30_000,
            stop_grace: 10_000,
            deadline: 600_000,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Strategy {
    /// Instances are replaced a few at a time.
    #[default]
    Rolling,
    /// All new instances start alongside the old ones, then all traffic switches at once.
    BlueGreen,
    /// A few new instances get a growing share of the requests before the others are replaced.
    Canary,
    /// All old instances exit before the first new one starts. The application is unavailable in between.
    Recreate,
}

impl Strategy {
    /// All strategies, with the default first.
    pub const ALL: [Strategy; 4] =
        [Strategy::Rolling, Strategy::BlueGreen, Strategy::Canary, Strategy::Recreate];

    /// Returns the name used in `temps.toml`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Strategy::Rolling => "rolling",
            Strategy::BlueGreen => "blue_green",
            Strategy::Canary => "canary",
            Strategy::Recreate => "recreate",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CanaryStep {
    /// Percentage of requests sent to the new release, from 1 to 99.
    pub weight: u32,
    /// How long to wait before the next step.
    pub hold: Millis,
}

/// Conditions for an automatic rollback.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RollbackRules {
    /// How long a deployment is monitored after its last step.
    pub watch: Millis,
    /// Number of crashes of previously healthy instances that triggers a rollback.
    pub crash_limit: u32,
    /// Number of successful deployments whose artifacts are retained. At least 1.
    pub keep: u32,
    /// The new release is rolled back if its error rate or latency exceeds the previous release's by this
    /// factor (at least 2). The `analysis` module computes the exact limit.
    pub error_rate_factor: u32,
    /// Error rates up to this value never cause a rollback. In parts per million.
    pub error_rate_floor: u64,
    /// Median latencies up to this value never cause a rollback.
    pub latency_floor: Millis,
    /// The new release's traffic is analyzed only after it has received this many requests.
    pub min_requests: u64,
    /// Whether to keep the previous release's instances running until the watch period ends, which makes a
    /// rollback instant.
    pub warm: bool,
    /// Tolerated rate of 404 responses on paths that the previous release served, in parts per million.
    #[serde(skip_serializing_if = "is_default_not_found_limit")]
    pub not_found_limit: u64,
    /// Whether a jump in a worker's error lines causes a rollback, and not only a warning.
    #[serde(default, skip_serializing_if = "crate::model::is_default")]
    pub on_worker_errors: bool,
}

const DEFAULT_NOT_FOUND_LIMIT: u64 = 250_000;

/// Keeps the default out of the serialized form, because older log formats do not have the field.
fn is_default_not_found_limit(limit: &u64) -> bool {
    *limit == DEFAULT_NOT_FOUND_LIMIT
}

impl Default for RollbackRules {
    fn default() -> Self {
        Self {
            watch: 120_000,
            crash_limit: 3,
            keep: 5,
            error_rate_factor: 10,
            error_rate_floor: 50_000,
            latency_floor: 1_000,
            min_requests: 20,
            warm: false,
            not_found_limit: DEFAULT_NOT_FOUND_LIMIT,
            on_worker_errors: false,
        }
    }
}
