//! The replicated cluster state and its top-level records.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::id::{EnvironmentId, Index, InstanceId, Millis, NodeId, ProjectId, ReleaseId, TokenId};
use super::records::{MAX_GROUPS, Record, Records};
use super::redacted::Redacted;
use super::shared_map::SharedMap;
use crate::command::Reply;
use crate::model::access::audit::AuditLog;
use crate::model::access::tokens::{JoinToken, Token};
use crate::model::access::users::Users;
use crate::model::backups::backup::BackupDestination;
use crate::model::backups::recovery::{Era, RecoveryKey, RecoveryRecord};
use crate::model::databases::database::Database;
use crate::model::databases::store::DatabaseStore;
use crate::model::deployments::artifact::{Artifact, Source};
use crate::model::deployments::deployment::Deployment;
use crate::model::deployments::instance::Instance;
use crate::model::deployments::verdict::{Probation, ProcessFailures, Verdict};
use crate::model::monitoring::event::Event;
use crate::model::monitoring::notify::Notifications;
use crate::model::monitoring::problem::{FailingTask, ProblemRecord};
use crate::model::monitoring::wait::{WaitRecord, WaitSubject};
use crate::model::nodes::authority::Authorities;
use crate::model::nodes::node::Node;
use crate::model::nodes::public_address::PublicAddress;
use crate::model::projects::job::Job;
use crate::model::projects::preview::Preview;
use crate::model::projects::pushed_refs::PushedRefs;
use crate::model::projects::repository::Repository;
use crate::model::projects::secret::{RegistryLogin, Secret};
use crate::model::projects::settings::{OverriddenValues, Settings};
use crate::model::projects::spec::{Spec, Variables};
use crate::model::routing::archive::Archive;
use crate::model::routing::maintenance::Maintenance;
use crate::model::routing::tls::Tls;
use crate::model::volumes::container_data::KeptVolume;
use crate::model::volumes::key::VolumeKeyRotation;
use crate::model::volumes::volume::VolumeSet;
use crate::nodes::retention::DerivedState;

/// An application, which has one or more environments.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Project {
    pub id: ProjectId,
    /// Unique name of lower-case letters, digits and `-`.
    pub name: String,
    /// Creation time, on the cluster clock.
    pub created_at: Millis,
    /// Number of times the preview password was rotated.
    #[serde(rename = "preview_password", default, skip_serializing_if = "is_zero")]
    pub preview_password_epoch: u32,
    #[serde(default, skip_serializing_if = "PushedRefs::is_empty")]
    pub pushed_refs: Arc<PushedRefs>,
    /// Whether the project's previews kept the defaults of version 0.7. Only log formats up to 22 read this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub legacy_defaults: Option<LegacyDefaults>,
    /// The log format in which the project was created. `None` before format 21. Only log formats up
    /// to 22 read this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_in_format: Option<u16>,
}

/// Selects the defaults of version 0.7 that log formats up to 22 apply to a project or an environment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LegacyDefaults {
    /// Keeps only the old defaults of `pass_authorization` and `rewrite_redirects`.
    Routes,
    All,
}

/// Whether an environment should run instances.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EnvironmentStatus {
    /// Runs the instances that its release specifies.
    #[default]
    #[serde(rename = "open")]
    Active,
    /// Runs no instances until the next start command or deployment.
    Stopped,
    /// An idle preview. Runs nothing until a request arrives.
    Asleep,
    /// Being removed. The environment is deleted after all its instances have stopped.
    #[serde(rename = "leaving")]
    Removing {
        /// Whether to delete the project too once its last environment is deleted.
        with_project: bool,
    },
}

impl EnvironmentStatus {
    #[must_use]
    pub fn is_active(&self) -> bool {
        *self == Self::Active
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Environment {
    pub id: EnvironmentId,
    pub project: ProjectId,
    /// Name, such as `production`.
    pub name: String,
    /// First DNS label of the default host name. Set only if the label derived from the project and
    /// environment names is invalid or taken.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// The environment's default host names under former domains of the cluster, oldest first. If the cluster
    /// has returned to a former domain, the list also contains the current host name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_hosts: Vec<String>,
    #[serde(rename = "standing", default, skip_serializing_if = "EnvironmentStatus::is_active")]
    pub status: EnvironmentStatus,
    /// The release that should run, unless a deployment is replacing it.
    pub current: Option<ReleaseId>,
    /// Variables for the next release. They override those in `temps.toml`.
    pub variables: Variables,
    /// Secrets for the next release, by name. They override variables.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secrets: BTreeMap<String, Secret>,
    /// Settings that override `temps.toml` in later deployments.
    #[serde(default)]
    pub settings: Settings,
    /// Instance counts by process that override the release's counts.
    pub scale: BTreeMap<String, u32>,
    /// Number of recent failures of all processes together. Used only before log format 21.
    pub crashes: u32,
    /// End of the restart backoff, on the cluster clock. No instance starts earlier. Used only before log
    /// format 21.
    pub backoff_until: Millis,
    /// Recent failures of each process. They determine its restart backoff and which nodes it avoids.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failures: Vec<ProcessFailures>,
    /// The probation of the current release, during which the release is monitored and may still be rolled
    /// back. `None` if the release is not on probation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub probation: Option<Box<Probation>>,
    /// The latest period in which a linked database was failing during a deployment or a probation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub excuse: Option<super::Excuse>,
    /// The nodes whose edges report persistent failures of this environment's requests. Each value is the
    /// fraction of requests that failed on that node.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub failing_edges: super::SmallMap<NodeId, super::Ratio>,
    /// The node that holds the environment's volumes, if it has any. All instances run there.
    #[serde(rename = "home", default)]
    pub volume_node: Option<NodeId>,
    /// The removed node that held the environment's volumes, if any. Processes that use volumes stay stopped
    /// until an operator chooses to start them with empty volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volumes_lost: Option<NodeId>,
    /// Version of the database schema, once a release has declared one.
    #[serde(default)]
    pub schema: Option<u64>,
    /// The maintenance response that clients get. `None` unless maintenance mode is on.
    #[serde(default)]
    pub maintenance: Option<Maintenance>,
    /// Preview details, if this environment is a preview.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preview: Option<Preview>,
    /// Asset archives of the current and recent releases.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub archives: BTreeMap<ReleaseId, Archive>,
    /// The jobs of the live release, and those of releases that a rollback could restore.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub jobs: BTreeMap<String, Job>,
    /// The environment whose derived build keys this one shares, since it has taken a build from there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub has_keys_of: Option<EnvironmentId>,
    /// Whether the environment kept the defaults of version 0.7. Only log formats up to 22 read this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub legacy_defaults: Option<LegacyDefaults>,
    /// The log format in which the environment was created. `None` before format 21. Only log formats up
    /// to 22 read this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_in_format: Option<u16>,
}

/// An immutable, deployable version of an environment: source, artifact, configuration and variables.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    pub id: ReleaseId,
    pub environment: EnvironmentId,
    pub source: Source,
    /// The runnable artifact produced from the source. `None` until the artifact exists; never changes
    /// afterwards.
    pub artifact: Option<Artifact>,
    /// Configuration. Consecutive releases usually have equal specs, so they share one allocation.
    pub spec: Arc<Spec>,
    /// The original `temps.toml` values of settings that the cluster overrides.
    #[serde(rename = "covered", default)]
    pub overridden: OverriddenValues,
    /// Environment variables, merged from all sources.
    pub variables: Variables,
    /// Secrets that are mounted as files, by file name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub files: Variables,
    /// Creation time, on the cluster clock.
    pub created_at: Millis,
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub verdict: Verdict,
    /// The original release, if this release is a copy. An automatic rollback makes such a copy to combine
    /// the old release with [what it keeps](crate::rollout::kept).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy_of: Option<ReleaseId>,
    /// Digest of the public addresses that the derived variables contained when the release was deployed. A
    /// build may embed those addresses in the image. If the current addresses have a different digest, the
    /// image may be outdated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address_digest: Option<String>,
}

impl Release {
    /// Returns an unproven release without variables. It gets its ID and its time when it is stored.
    pub(crate) fn new(
        environment: EnvironmentId,
        source: Source,
        artifact: Option<Artifact>,
        spec: Spec,
    ) -> Self {
        Self {
            id: ReleaseId(0),
            environment,
            source,
            artifact,
            spec: Arc::new(spec),
            overridden: OverriddenValues::default(),
            variables: Variables::new(),
            files: Variables::new(),
            created_at: 0,
            verdict: Verdict::Unproven,
            copy_of: None,
            address_digest: None,
        }
    }

    /// Whether the application counts as down without this process. This is true for the HTTP process, and for
    /// every process of a release that has no HTTP process.
    pub(crate) fn is_essential(&self, process: &str) -> bool {
        self.spec.processes.iter().all(|(name, spec)| !spec.http || name == process)
    }

    /// Returns the ID of the original release if this release is a copy, and its own ID if not.
    pub(crate) fn origin(&self) -> ReleaseId {
        self.copy_of.unwrap_or(self.id)
    }

    /// Returns the value of a variable or of a secret file.
    pub(crate) fn value(&self, name: &str) -> Option<&Redacted> {
        self.files.get(name).or_else(|| self.variables.get(name))
    }

    /// Makes this release share the allocation of `other` if the two specs are equal, to save memory.
    pub(crate) fn share_spec(&mut self, other: &Arc<Spec>) {
        if self.spec == *other {
            self.spec = Arc::clone(other);
        }
    }
}

/// The entire replicated state. Applying the same log always produces a byte-identical state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterState {
    /// Index of the last applied entry.
    pub index: Index,
    /// Newest log format among the applied entries, or 0 if the cluster still uses the original format.
    #[serde(default, skip_serializing_if = "is_first")]
    pub version: u16,
    /// Counts the changes that affect planning. A plan made at an older revision is stale.
    pub revision: u64,
    /// The cluster clock. It never goes backwards.
    pub clock: Millis,
    /// Base domain for the default host names of environments, such as `localhost`.
    pub domain: String,
    /// Earlier values of `domain`. Environments still serve their host names under these domains, and list
    /// those names in `former_hosts`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_domains: Vec<String>,
    #[serde(rename = "last")]
    pub last_ids: LastIds,
    pub nodes: Records<Node>,
    /// Names of removed nodes, so that past events can still refer to them.
    #[serde(rename = "removed", default)]
    pub removed_nodes: BTreeMap<NodeId, String>,
    pub projects: Records<Project>,
    pub environments: Records<Environment>,
    pub releases: Records<Release>,
    pub deployments: Records<Deployment>,
    /// Instances. Removed instances stay here as long as their deployment is retained.
    pub instances: Records<Instance>,
    #[serde(default, skip_serializing_if = "Records::is_empty")]
    pub volumes: Records<VolumeSet>,
    /// Volumes that temporarily preserve the data that removed containers had written outside `[volumes]`.
    #[serde(default, skip_serializing_if = "Records::is_empty")]
    pub kept_volumes: Records<KeptVolume>,
    /// The latest rotation of the password for volume backups. `None` if the password has never been rotated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume_key: Option<Arc<VolumeKeyRotation>>,
    #[serde(default, skip_serializing_if = "Records::is_empty")]
    pub databases: Records<Database>,
    /// The frequently changing state of each database, such as the reports from its containers.
    #[serde(default, skip_serializing_if = "Records::is_empty")]
    pub database_stores: Records<DatabaseStore>,
    /// The removed databases whose backups can still be restored.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub removed_databases: BTreeMap<ProjectId, Arc<super::RemovedDatabase>>,
    /// Normalised domains added manually to environments. Does not include domains declared in `temps.toml`.
    #[serde(default)]
    pub domains: Arc<BTreeMap<String, EnvironmentId>>,
    /// Certificates for application domains.
    #[serde(default)]
    pub tls: Tls,
    pub tokens: BTreeMap<TokenId, Token>,
    pub join_tokens: BTreeMap<TokenId, JoinToken>,
    /// Users and their sessions.
    #[serde(default)]
    pub people: Users,
    #[serde(default)]
    pub audit: AuditLog,
    /// Recent events and the events of retained deployments.
    pub events: Records<Event>,
    /// Notification channels and pending notifications.
    #[serde(default)]
    pub notifications: Notifications,
    /// Public half of the recovery key, which backups are encrypted to. `None` until a key is created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery_key: Option<RecoveryKey>,
    #[serde(default, skip_serializing_if = "Authorities::is_first")]
    pub authorities: Authorities,
    /// Destinations of scheduled backups, by name.
    #[serde(rename = "backup_places", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub backup_destinations: BTreeMap<String, BackupDestination>,
    /// Credentials for image registries, by registry host.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub registries: BTreeMap<String, RegistryLogin>,
    /// Connected repositories, by project.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub repositories: BTreeMap<ProjectId, Repository>,
    /// Public addresses that point to the serving nodes, keyed by IP address or DNS name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub addresses: BTreeMap<String, PublicAddress>,
    #[serde(default, skip_serializing_if = "SharedMap::is_empty")]
    pub waits: SharedMap<WaitSubject, WaitRecord>,
    #[serde(default, skip_serializing_if = "SharedMap::is_empty")]
    pub problems: SharedMap<String, ProblemRecord>,
    /// Each node's failing background tasks, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub task_failures: BTreeMap<NodeId, BTreeMap<String, FailingTask>>,
    /// The instances that have nearly reached their memory limit. Some may have exited since.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub near_memory_limit: BTreeSet<InstanceId>,
    /// The cluster's generation, which advances with each recovery.
    #[serde(default, skip_serializing_if = "Era::is_first")]
    pub era: Era,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_recovery: Option<Arc<RecoveryRecord>>,
    /// Replies of the most recent requests by idempotency key. The number of retained keys is bounded.
    #[serde(rename = "answered")]
    pub replies: SharedMap<String, Reply>,
    /// Idempotency keys by log index, oldest first.
    #[serde(rename = "answered_order")]
    pub reply_order: SharedMap<Index, String>,
    /// Cache derived from the other fields.
    #[serde(skip)]
    pub derived: DerivedState,
}

/// Lets serde omit an unset log format, so that older binaries compute the same state hash.
#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_first(version: &u16) -> bool {
    *version == 0
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(number: &u32) -> bool {
    *number == 0
}

impl ClusterState {
    /// Makes consecutive releases with equal specs share one allocation again. Deserialization loses this
    /// sharing.
    pub fn share_specs(&mut self) {
        let mut previous = BTreeMap::<EnvironmentId, Arc<Spec>>::new();
        self.releases.update_where(
            |_| true,
            |release| {
                if let Some(previous) = previous.get(&release.environment) {
                    release.share_spec(previous);
                }
                previous.insert(release.environment, Arc::clone(&release.spec));
            },
        );
    }

    /// Resets change tracking after a log entry has been applied.
    pub(crate) fn clear_changes(&mut self) {
        self.nodes.clear_changes();
        self.projects.clear_changes();
        self.environments.clear_changes();
        self.releases.clear_changes();
        self.deployments.clear_changes();
        self.instances.clear_changes();
        self.volumes.clear_changes();
        self.databases.clear_changes();
        self.database_stores.clear_changes();
        self.events.clear_changes();
    }
}

/// Hashes a name for use as an index key. Different names may collide.
pub(super) fn name_hash(name: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(name)
}

/// Indexed by name.
impl Record for Project {
    type Id = ProjectId;
    type Group = u64;

    fn groups(&self) -> [Option<u64>; MAX_GROUPS] {
        [Some(name_hash(&self.name)), None, None, None, None, None, None]
    }
}

/// Index keys for looking up environments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EnvironmentGroup {
    /// All environments of a project.
    Project(ProjectId),
    /// A project's environments with the given name hash.
    Named(ProjectId, u64),
}

impl Record for Environment {
    type Id = EnvironmentId;
    type Group = EnvironmentGroup;

    fn groups(&self) -> [Option<EnvironmentGroup>; MAX_GROUPS] {
        let named = EnvironmentGroup::Named(self.project, name_hash(&self.name));
        [Some(EnvironmentGroup::Project(self.project)), Some(named), None, None, None, None, None]
    }
}

/// Indexed by environment.
impl Record for Release {
    type Id = ReleaseId;
    type Group = EnvironmentId;

    fn groups(&self) -> [Option<EnvironmentId>; MAX_GROUPS] {
        [Some(self.environment), None, None, None, None, None, None]
    }
}

/// The last id allocated for each kind of record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastIds {
    pub node: u64,
    pub project: u64,
    pub environment: u64,
    pub release: u64,
    pub deployment: u64,
    pub instance: u64,
    /// Shared by API tokens and join tokens.
    pub token: u64,
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub volume: u64,
}
