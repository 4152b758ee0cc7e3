//! What can be written to the log, and what the log answers.

mod access;
mod action;
mod addresses;
mod answer;
mod authority;
mod backups;
mod certify;
mod join;
mod lifecycle;
mod notify;
mod observation;
mod reboot;
mod repositories;
mod secrets;
mod settings;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::model::{
    Acme, Certificate, CertificateId, DeploymentId, Maintenance, Millis, NodeId, Source, Spec, Variables,
};

pub use access::{Access, NewCode, NewToken};
pub use action::Action;
pub use addresses::Addresses;
pub use answer::{Made, Outcome, Receipt, Rejection};
pub use authority::CaRotation;
pub use backups::Backups;
pub use certify::Certify;
pub use join::NewNode;
pub use lifecycle::Lifecycle;
pub use notify::{Attempt, NewChannel, NotTold, Notify};
pub use observation::{Collected, Observation};
pub use reboot::Reboot;
pub use repositories::{NewRepository, Repositories};
pub use secrets::{NewLogin, NewSecret, RegistryChange, SecretsChange};
pub use settings::SettingsChange;

/// The newest format version of [`Entry`]; a node refuses entries of a newer one. See [`crate::version`].
pub const ENTRY_VERSION: u16 = 15;

/// One entry of the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The oldest version that understands it, up to [`ENTRY_VERSION`].
    pub version: u16,
    /// The leader's cluster clock when it proposed.
    pub clock: Millis,
    /// The leader's wall clock when it proposed, Unix milliseconds. Only for display.
    pub wall: Millis,
    /// Two entries with one key take effect once, and get one answer.
    pub key: Option<String>,
    /// Who asked: the name of a token or a person, `node n2`, or `planner`; behind it, where it is known, from
    /// where: `anna from 192.0.2.7`.
    pub by: String,
    /// What to change.
    pub command: Command,
}

/// What to change.
#[expect(clippy::large_enum_variant, reason = "commands are written and read one at a time")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Command {
    /// The first entry of a cluster: domain and first token. Later ones are refused.
    Found {
        /// The domain under which environments get names.
        domain: String,
        /// Hash of the first admin token.
        token_hash: String,
    },
    /// A machine joins, using a join token; the founder has none.
    AddNode(NewNode),
    /// A machine tells its addresses and version again after a start.
    UpdateNode {
        /// Which.
        node: NodeId,
        /// See [`crate::model::Node::control`].
        control: String,
        /// See [`crate::model::Node::edge_peer`].
        edge_peer: String,
        /// See [`crate::model::Node::edge_http`].
        edge_http: String,
        /// Version of its binary.
        version: String,
    },
    /// Backups can be opened with another key from now on.
    SetRecoveryKey {
        /// See [`crate::model::RecoveryKey::recipient`].
        recipient: String,
        /// See [`crate::model::RecoveryKey::verifier`].
        verifier: String,
    },
    /// The cluster gets another certificate authority.
    RotateCa(CaRotation),
    /// Uses all that the programs of all nodes know: older programs cannot read the log any more.
    Upgrade,
    /// Backups on a schedule.
    Backups(Backups),
    /// With what nodes log in at a registry of images.
    SetRegistry(RegistryChange),
    /// Repositories that projects follow.
    Repositories(Repositories),
    /// Creates a join token.
    CreateJoinToken {
        /// SHA-256 of its secret, in hex.
        hash: String,
        /// How long it is valid.
        ttl: Millis,
        /// How many machines may use it.
        uses: u32,
    },
    /// Creates an API token.
    CreateToken(NewToken),
    /// Who may ask, and for what.
    Access(Access),
    /// Creates a project. Deploying to an unknown project does the same.
    CreateProject {
        /// Its name.
        name: String,
    },
    /// Moves an environment to a new release; creates project and environment where needed.
    Deploy {
        /// Name of the project.
        project: String,
        /// Name of the environment.
        environment: String,
        /// What runs, or from what it is made.
        source: Source,
        /// How it runs.
        spec: Spec,
        /// Cancel the running deployment instead of waiting for it.
        supersede: bool,
    },
    /// Moves an environment back to the release of a succeeded deployment.
    Rollback {
        /// Name of the project.
        project: String,
        /// Name of the environment.
        environment: String,
        /// Which deployment; the last succeeded one of another release where `None`.
        to: Option<DeploymentId>,
    },
    /// Moves an environment to a new release of what a deployment brought, with what is set by now.
    Redeploy {
        /// Which.
        deployment: DeploymentId,
    },
    /// Ends a deployment: a queued one at once, a running one by going back.
    Cancel {
        /// Which.
        deployment: DeploymentId,
    },
    /// Lets a deployment wait after its current step, without a deadline.
    Pause {
        /// Which.
        deployment: DeploymentId,
    },
    /// Lets a paused deployment go on.
    Resume {
        /// Which.
        deployment: DeploymentId,
    },
    /// Ends the hold of a deployment's current step, and resumes it.
    Promote {
        /// Which.
        deployment: DeploymentId,
        /// The holds of all later steps, too.
        all: bool,
    },
    /// Changes the number of wanted instances.
    Scale {
        /// Name of the project.
        project: String,
        /// Name of the environment.
        environment: String,
        /// Wanted instances by process.
        instances: BTreeMap<String, u32>,
    },
    /// Stops, starts or removes what there is.
    Lifecycle(Lifecycle),
    /// Changes variables for the next release; `None` removes.
    SetVariables {
        /// Name of the project.
        project: String,
        /// Name of the environment.
        environment: String,
        /// Values to set.
        set: Variables,
        /// Names to remove.
        remove: Vec<String>,
    },
    /// Changes secrets for the next release.
    SetSecrets(SecretsChange),
    /// Changes what later deployments of an environment take in place of what their file says.
    SetSettings(SettingsChange),
    /// Has all requests of an environment answered by the edges, or by its application again.
    SetMaintenance {
        /// Name of the project.
        project: String,
        /// Name of the environment.
        environment: String,
        /// What they are answered; `None` ends it.
        on: Option<Maintenance>,
    },
    /// Gives an environment one more name.
    AddDomain {
        /// Name of the project.
        project: String,
        /// Name of the environment.
        environment: String,
        /// The name, normalised.
        name: String,
    },
    /// Takes a name that was added, and certificates that are for no other name of an environment.
    RemoveDomain {
        /// Which.
        name: String,
    },
    /// Keeps a certificate that a person gave.
    PutCertificate(Certificate),
    /// Forgets a certificate with its key.
    RemoveCertificate {
        /// Which.
        certificate: CertificateId,
    },
    /// Where certificates are ordered from now on; nowhere where `None`.
    SetAcme {
        /// Where, without an account: that of the same directory and contact is kept.
        acme: Option<Acme>,
    },
    /// Orders a certificate at once that could not be had before.
    RetryCertificate {
        /// For which name.
        name: String,
    },
    /// What the leader has done about certificates.
    Certify(Certify),
    /// Has somebody told what happens from now on.
    AddChannel(NewChannel),
    /// Ends that; what was on its way is forgotten.
    RemoveChannel {
        /// Its name.
        name: String,
    },
    /// Has one channel told something at once, to see whether it arrives.
    TestChannel {
        /// Its name.
        name: String,
    },
    /// No new instances are placed on a node; what runs there goes on.
    CordonNode {
        /// Which.
        node: NodeId,
    },
    /// Instances are placed on a node again, and those that are there stay.
    UncordonNode {
        /// Which.
        node: NodeId,
    },
    /// Moves everything that runs on a node elsewhere, and places nothing new there.
    DrainNode {
        /// Which.
        node: NodeId,
    },
    /// Reboots and shutdowns of machines.
    Reboot(Reboot),
    /// Public addresses.
    Addresses(Addresses),
    /// Removes a node for good: one on which nothing runs, or that is lost.
    RemoveNode {
        /// Which.
        node: NodeId,
        /// Although data is lost with it.
        force: bool,
    },
    /// What the planner decided on the state of revision `seen`.
    Plan {
        /// [`crate::model::ClusterState::revision`] that the planner saw.
        seen: u64,
        /// What to do, in order.
        actions: Vec<Action>,
    },
    /// What a node has seen.
    Report {
        /// Which node.
        node: NodeId,
        /// Which start of its server; a newer start has a larger number.
        boot: u64,
        /// Number of the report since that start; older ones than the newest are dropped.
        seq: u64,
        /// What it has seen.
        observations: Vec<Observation>,
    },
    /// The leader has not heard these nodes for longer than their lease, and hears those again.
    Liveness {
        /// Nodes to count as lost.
        lost: Vec<NodeId>,
        /// Nodes that count again.
        back: Vec<NodeId>,
    },
    /// What the leader has done about notices.
    Notify(Notify),
}

impl Command {
    /// Whether doing it twice does no harm, so that nobody has to remember its answer: reports are numbered, and a plan is
    /// for one state.
    #[must_use]
    pub fn is_repeatable(&self) -> bool {
        matches!(self, Self::Plan { .. } | Self::Report { .. } | Self::Liveness { .. })
    }

    /// Whether it rests on whom a leader hears. Only that leader may write it, in that term: a deposed one heard nobody.
    #[must_use]
    pub fn is_bound_to_term(&self) -> bool {
        matches!(self, Self::Liveness { .. } | Self::Addresses(Addresses::Assign { .. }))
    }
}
