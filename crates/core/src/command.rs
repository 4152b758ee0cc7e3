//! Commands that can be written to the replicated log, and their results.

mod access;
mod action;
mod addresses;
mod authority;
mod backups;
mod basis;
mod certificates;
mod databases;
mod jobs;
mod join;
mod lifecycle;
mod notify;
mod observation;
mod problems;
mod properties;
mod pushed_refs;
mod reboot;
mod reply;
mod repositories;
mod secrets;
mod settings;
mod volumes;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::model::{
    Acme, Certificate, CertificateId, DeploymentId, InstanceId, Maintenance, Millis, NodeId, RotatedSecrets,
    Source, Spec, Turn, Variables,
};

pub use access::{Access, CodeSignIn, NewCode, NewToken, SecondFactorCommand};
pub use action::Action;
pub use addresses::AddressCommand;
pub use authority::CaRotation;
pub use backups::{BackupCommand, ImageReport};
pub use basis::Basis;
pub use certificates::AcmeUpdate;
pub use databases::{DatabaseChanges, DatabaseRequest, DatabaseStep, NewDatabase, NewLink, StoreWrite};
pub use jobs::{JobCommand, JobOperation};
pub use join::NewNode;
pub use lifecycle::Lifecycle;
pub use notify::{DeliveryAttempt, DeliveryFailure, NewChannel, NotifyCommand};
pub use observation::{ArchiveResult, Observation};
pub use problems::ProblemCommand;
pub(crate) use properties::{Guard, PendingPlan};
pub use pushed_refs::{RefChanges, RefTarget};
pub use reboot::Reboot;
pub use reply::{Outcome, Rejection, Reply, Resource};
pub use repositories::{NewRepository, RepositoryCommand};
pub use secrets::{NewLogin, NewSecret, RegistryChange, SecretsChange};
pub use settings::SettingsChange;
pub use volumes::{DataReport, TaskRequest, VolumeCommand};

/// The newest log format that this binary supports. A node refuses any [`Entry`] in a newer format. See
/// [`crate::version`].
pub const LOG_FORMAT: u16 = crate::version::FORMAT_0_18;

/// An entry in the replicated log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The log format whose rules apply to this entry, at most [`LOG_FORMAT`].
    pub version: u16,
    /// The leader's cluster clock at the time of the proposal.
    pub clock: Millis,
    /// The leader's wall clock at the time of the proposal, in Unix milliseconds. For display only.
    #[serde(rename = "wall")]
    pub wall_time: Millis,
    /// Idempotency key. Entries with the same key take effect once and get the same result.
    pub key: Option<String>,
    /// Who requested the change: a token or user name, `node n2`, or `planner`. The client address is
    /// appended if known, as in `anna from 192.0.2.7`.
    #[serde(rename = "by")]
    pub actor: String,
    pub command: Command,
}

/// A change to the cluster state.
#[expect(clippy::large_enum_variant, reason = "commands are written and read one at a time")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Command {
    /// Initializes the cluster with its domain and first token. Only valid as the first log entry.
    #[serde(rename = "found")]
    Init {
        /// Base domain for the default host names of environments.
        domain: String,
        /// Hash of the first admin token.
        token_hash: String,
    },
    /// Adds a node. Every node except the first needs a join token.
    AddNode(NewNode),
    /// Updates a node's addresses and version after the node restarts.
    UpdateNode {
        node: NodeId,
        /// `host:port` of the node's gRPC endpoint.
        #[serde(rename = "control")]
        control_addr: String,
        /// `host:port` on which the node's edge accepts connections from other edges.
        edge_peer: String,
        /// Public `host:port` of the node's edge.
        edge_http: String,
        /// Version of the node's binary.
        version: String,
    },
    /// Records in the audit log that a backup of the cluster was downloaded.
    DownloadBackup,
    /// Sets the recovery key for future backups.
    SetRecoveryKey {
        /// The age public key that backups are encrypted to.
        recipient: String,
        /// Public key for verifying the recovery key's signatures, in hex.
        verifier: String,
    },
    RotateCa(CaRotation),
    /// Switches to the newest log format that all nodes support. Older binaries can no longer read the log.
    Upgrade,
    Backups(BackupCommand),
    /// Sets or removes the credentials for an image registry.
    SetRegistry(RegistryChange),
    Repositories(RepositoryCommand),
    RecordRefs(RefChanges),
    CreateJoinToken {
        /// SHA-256 of the token's secret, in hex.
        hash: String,
        /// How long the token is valid.
        ttl: Millis,
        /// Maximum number of nodes that can join with the token.
        uses: u32,
    },
    CreateToken(NewToken),
    /// Manages users, sessions and tokens.
    Access(Access),
    /// Creates a project. Deploying to an unknown project also creates it.
    CreateProject {
        name: String,
    },
    /// Deploys a new release to an environment, creating the project and environment if needed.
    Deploy {
        project: String,
        environment: String,
        /// The bundle or image to run, or the source code to build an image from.
        source: Source,
        spec: Spec,
        /// Whether to cancel the running deployment instead of waiting for it to finish.
        supersede: bool,
        /// How long the client took to pack and upload the source.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        upload_time: Option<Millis>,
        /// The deployment of the same project whose image or bundle to take, instead of building `source`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        build_of: Option<DeploymentId>,
        /// Set if several services are deployed together.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        turn: Option<Turn>,
        /// Whether automatic rollback is turned off, so that the release stays even if its requests fail.
        #[serde(default, skip_serializing_if = "crate::model::is_default")]
        no_rollback: bool,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        basis: Option<Basis>,
    },
    /// Rolls an environment back to the release of a successful deployment.
    Rollback {
        project: String,
        environment: String,
        /// The deployment to roll back to. Defaults to the last successful deployment of a different release.
        to: Option<DeploymentId>,
        /// Whether to keep or restore secrets that have changed since the target ran. `None` keeps
        /// those whose deployment has succeeded.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        secrets: Option<RotatedSecrets>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        basis: Option<Basis>,
    },
    /// Deploys the source of an earlier deployment as a new release, with the current variables and settings.
    Redeploy {
        deployment: DeploymentId,
        #[serde(default, skip_serializing_if = "crate::model::is_default")]
        no_rollback: bool,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        basis: Option<Basis>,
    },
    /// Cancels a deployment. A queued one ends immediately; a running one is rolled back.
    Cancel {
        deployment: DeploymentId,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        basis: Option<Basis>,
    },
    /// Pauses a deployment indefinitely after its current step.
    Pause {
        deployment: DeploymentId,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        basis: Option<Basis>,
    },
    Resume {
        deployment: DeploymentId,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        basis: Option<Basis>,
    },
    /// Skips the rest of the pause after a deployment's current step, and resumes the deployment. If all
    /// steps are done, it ends the deployment's watch period or the release's probation instead.
    Promote {
        deployment: DeploymentId,
        /// Also skip the wait times of all later steps.
        all: bool,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        basis: Option<Basis>,
    },
    /// Changes the desired number of instances.
    Scale {
        project: String,
        environment: String,
        /// Desired instance count by process.
        instances: BTreeMap<String, u32>,
    },
    /// Stops, starts or removes environments and projects.
    Lifecycle(Lifecycle),
    Jobs(JobCommand),
    Volumes(VolumeCommand),
    Database {
        name: String,
        request: DatabaseRequest,
    },
    /// A write of the container of `instance`, which is a part of a database.
    DatabaseStore {
        instance: InstanceId,
        write: StoreWrite,
    },
    /// Sets or removes variables for the next release.
    SetVariables {
        project: String,
        environment: String,
        set: Variables,
        remove: Vec<String>,
    },
    /// Changes secrets for the next release.
    SetSecrets(SecretsChange),
    /// Changes the settings that override `temps.toml` in an environment's future deployments.
    SetSettings(SettingsChange),
    /// Turns maintenance mode on or off. While it is on, the edges answer all requests for the environment
    /// with a 503.
    SetMaintenance {
        project: String,
        environment: String,
        /// The maintenance response, or `None` to turn maintenance mode off.
        on: Option<Maintenance>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        basis: Option<Basis>,
    },
    AddDomain {
        project: String,
        environment: String,
        /// The normalised domain name.
        name: String,
    },
    /// Removes a manually added domain. Also removes its certificates unless they cover another domain in
    /// use.
    RemoveDomain {
        name: String,
    },
    /// Changes the cluster's domain. Environments also keep their host names under the previous domain.
    SetClusterDomain {
        name: String,
    },
    /// Removes the environments' default host names under a former domain of the cluster, and the
    /// certificates for those names.
    ForgetClusterDomain {
        name: String,
    },
    /// Stores a certificate uploaded by a user.
    PutCertificate(Certificate),
    /// Deletes a certificate and its key.
    RemoveCertificate {
        certificate: CertificateId,
    },
    /// Configures the ACME server, or disables ACME if `None`.
    SetAcme {
        /// ACME settings, without account credentials. The existing account is kept if the directory URL is
        /// unchanged and there is no new external account binding.
        acme: Option<Acme>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        basis: Option<Basis>,
    },
    /// Retries a failed certificate order immediately.
    RetryCertificate {
        name: String,
    },
    /// Records the leader's progress on certificate orders.
    Certify(AcmeUpdate),
    AddChannel(NewChannel),
    /// Replaces the settings of the channel with the same name, and keeps its pending notifications.
    ChangeChannel(NewChannel),
    /// Removes a notification channel and discards its pending notifications.
    RemoveChannel {
        name: String,
    },
    /// Sends a test notification to one channel immediately.
    TestChannel {
        name: String,
    },
    /// Stops placing new instances on a node. Existing instances keep running.
    CordonNode {
        node: NodeId,
    },
    /// Allows new instances to be placed on a node again.
    UncordonNode {
        node: NodeId,
    },
    /// Cordons a node and moves all its instances to other nodes.
    DrainNode {
        node: NodeId,
    },
    /// Starts or finishes a node's reboot or shutdown.
    Reboot(Reboot),
    Addresses(AddressCommand),
    /// Permanently removes a node, which must be empty or lost.
    RemoveNode {
        node: NodeId,
        /// Whether to remove the node even if data would be lost.
        force: bool,
    },
    /// Applies a plan: the actions that the planner computed from one revision of the cluster state.
    Plan {
        /// The [`crate::model::ClusterState::revision`] on which the plan is based.
        #[serde(rename = "seen")]
        revision: u64,
        /// Actions to apply, in order.
        actions: Vec<Action>,
    },
    Report {
        node: NodeId,
        /// Identifies the run of the server process. Increases with each restart.
        boot: u64,
        /// Sequence number within that boot. Reports older than the newest one are dropped.
        seq: u64,
        observations: Vec<Observation>,
    },
    /// Marks nodes as lost or recovered. A node is lost if it has not responded within its lease.
    Liveness {
        /// Nodes to mark as lost.
        lost: Vec<NodeId>,
        /// Lost nodes that are responding again.
        #[serde(rename = "back")]
        returned: Vec<NodeId>,
    },
    /// Records the leader's progress on notifications.
    Notify(NotifyCommand),
    Problems(ProblemCommand),
    /// Like `Redeploy`, but repeats the environment's [newest accepted release](crate::releasing::accepted_release).
    Restart {
        project: String,
        environment: String,
        no_rollback: bool,
        basis: Option<Basis>,
    },
    /// Creates an environment without a release, and its project if needed.
    CreateEnvironment {
        project: String,
        environment: String,
    },
}

#[cfg(test)]
impl Command {
    pub(crate) fn deploy_shop(source: &Source, spec: &Spec) -> Self {
        Self::Deploy {
            project: "shop".to_owned(),
            environment: "production".to_owned(),
            source: source.clone(),
            spec: spec.clone(),
            supersede: false,
            upload_time: None,
            build_of: None,
            turn: None,
            no_rollback: false,
            basis: None,
        }
    }
}
