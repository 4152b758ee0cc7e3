//! The whole replicated state.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::archive::Archive;
use super::artifact::{Artifact, Source};
use super::audit::Audit;
use super::authority::Authorities;
use super::backup::BackupPlace;
use super::deployment::Deployment;
use super::event::Event;
use super::id::{EnvironmentId, Index, Millis, NodeId, ProjectId, ReleaseId, TokenId};
use super::instance::Instance;
use super::maintenance::Maintenance;
use super::node::Node;
use super::notify::Notifications;
use super::people::{Grant, People};
use super::preview::Preview;
use super::public_address::PublicAddress;
use super::records::{GROUPS, Record, Records};
use super::recovery::{Era, RecoveryKey};
use super::repository::Repository;
use super::secret::{RegistryLogin, Secret};
use super::settings::{Covered, Settings};
use super::shared_map::SharedMap;
use super::spec::{Spec, Variables};
use super::tls::Tls;
use crate::command::Receipt;
use crate::retention::Noted;

/// A project.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Project {
    /// Its number.
    pub id: ProjectId,
    /// Its name, unique: lower-case letters, digits, `-`.
    pub name: String,
    /// When it was created, on the cluster clock.
    pub created_at: Millis,
    /// How often its previews got another password.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub preview_password: u32,
}

/// Whether anything of an environment is to run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Standing {
    /// As its release says.
    #[default]
    Open,
    /// Nothing, until it is started or deployed to.
    Stopped,
    /// Nothing, until somebody asks for it; a preview that nobody looked at.
    Asleep,
    /// Nothing, and then it is forgotten.
    Leaving {
        /// Its project, too, with its last environment.
        with_project: bool,
    },
}

impl Standing {
    /// As its release says.
    #[must_use]
    pub fn is_open(&self) -> bool {
        *self == Self::Open
    }
}

/// An environment of a project.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Environment {
    /// Its number.
    pub id: EnvironmentId,
    /// Of which project.
    pub project: ProjectId,
    /// Its name, such as `production`.
    pub name: String,
    /// The first part of its own address, where its names do not make one that was free and valid.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// Whether anything of it is to run.
    #[serde(default, skip_serializing_if = "Standing::is_open")]
    pub standing: Standing,
    /// The release of the last succeeded deployment.
    pub current: Option<ReleaseId>,
    /// Variables for the next release; they win over those of the file.
    pub variables: Variables,
    /// Secrets for the next release, by name; they win over variables.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secrets: BTreeMap<String, Secret>,
    /// What later deployments take in place of what their file says.
    #[serde(default)]
    pub settings: Settings,
    /// Wanted instances by process, where they differ from the release's.
    pub scale: BTreeMap<String, u32>,
    /// Exits of instances outside deployments since the last quiet period, for backoff.
    pub crashes: u32,
    /// No instance is started before this moment, on the cluster clock.
    pub backoff_until: Millis,
    /// The node with its volumes, once it has any: all its instances run there.
    #[serde(default)]
    pub home: Option<NodeId>,
    /// The node that was removed with its volumes. Nothing with volumes starts until somebody accepts empty ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volumes_lost: Option<NodeId>,
    /// The version of its database's schema, once a release has told.
    #[serde(default)]
    pub schema: Option<u64>,
    /// What its clients get in place of the application, while it is in maintenance.
    #[serde(default)]
    pub maintenance: Option<Maintenance>,
    /// What it shows, where it is a preview.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preview: Option<Preview>,
    /// The asset archives of its current and recent releases.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub archives: BTreeMap<ReleaseId, Archive>,
}

/// What an environment can be moved to; how it runs never changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    /// Its number.
    pub id: ReleaseId,
    /// Of which environment.
    pub environment: EnvironmentId,
    /// What the user gave.
    pub source: Source,
    /// What came of it and runs; set once, when it is known.
    pub artifact: Option<Artifact>,
    /// How it runs. Most releases of an environment run alike, and share it.
    pub spec: Arc<Spec>,
    /// What its file says where settings of the cluster were taken in its place.
    #[serde(default)]
    pub covered: Covered,
    /// With which environment variables, already merged.
    pub variables: Variables,
    /// With which secrets as files, by the file's name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub files: Variables,
    /// When it was created, on the cluster clock.
    pub created_at: Millis,
}

impl Release {
    /// Shares how it runs with a release that runs alike.
    pub(crate) fn share(&mut self, other: &Arc<Spec>) {
        if self.spec == *other {
            self.spec = Arc::clone(other);
        }
    }
}

/// What a token or a person may do, everywhere or within a project.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Read.
    Viewer,
    /// Read, deploy, scale, set variables.
    Deployer,
    /// Everything.
    Admin,
}

/// An API token; only its hash is known.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// Its number.
    pub id: TokenId,
    /// Who or what uses it.
    pub name: String,
    /// SHA-256 of the secret, in hex.
    pub hash: String,
    /// What it allows.
    #[serde(rename = "role")]
    pub grant: Grant,
    /// When it was created, Unix milliseconds; 0 where that was not noted. Only for display.
    #[serde(default)]
    pub created: Millis,
    /// When it expires, on the cluster clock; never where `None`.
    #[serde(default)]
    pub expires_at: Option<Millis>,
}

/// Permission for one machine to join; only its hash is known.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinToken {
    /// Its number.
    pub id: TokenId,
    /// SHA-256 of the secret, in hex.
    pub hash: String,
    /// When it expires, on the cluster clock.
    pub expires_at: Millis,
    /// How many more machines may use it.
    pub uses: u32,
}

/// The whole replicated state. The same log gives the same state, byte for byte.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterState {
    /// Index of the last applied entry.
    pub index: Index,
    /// The newest version of the entries applied, where that is newer than those of the first release.
    #[serde(default, skip_serializing_if = "is_first")]
    pub version: u16,
    /// Counts the changes that a planner must know; a plan made on an older one is stale.
    pub revision: u64,
    /// The cluster clock: it never goes back.
    pub clock: Millis,
    /// The domain under which every environment gets a name, such as `localhost`.
    pub domain: String,
    /// The last number given out, by kind.
    pub last: LastIds,
    /// Machines.
    pub nodes: Records<Node>,
    /// Names of machines that were removed: what happened goes on calling them so.
    #[serde(default)]
    pub removed: BTreeMap<NodeId, String>,
    /// Projects.
    pub projects: Records<Project>,
    /// Environments.
    pub environments: Records<Environment>,
    /// Releases.
    pub releases: Records<Release>,
    /// Deployments.
    pub deployments: Records<Deployment>,
    /// Instances, gone ones of kept deployments included.
    pub instances: Records<Instance>,
    /// Names that were given to environments beside those of their releases, normalised.
    #[serde(default)]
    pub domains: Arc<BTreeMap<String, EnvironmentId>>,
    /// Certificates for names of applications.
    #[serde(default)]
    pub tls: Tls,
    /// API tokens.
    pub tokens: BTreeMap<TokenId, Token>,
    /// Join tokens.
    pub join_tokens: BTreeMap<TokenId, JoinToken>,
    /// People, and where they are signed in.
    #[serde(default)]
    pub people: People,
    /// Who changed what.
    #[serde(default)]
    pub audit: Audit,
    /// Everything that happened, of kept deployments and recently.
    pub events: Records<Event>,
    /// To whom notices go, and those that are on their way.
    #[serde(default)]
    pub notifications: Notifications,
    /// The public half of the key that opens backups, once somebody made one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery_key: Option<RecoveryKey>,
    /// By which certificate authorities the cluster is known.
    #[serde(default, skip_serializing_if = "Authorities::is_first")]
    pub authorities: Authorities,
    /// Where backups are saved on a schedule, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub backup_places: BTreeMap<String, BackupPlace>,
    /// With what nodes log in at registries of images, by the registry's host.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub registries: BTreeMap<String, RegistryLogin>,
    /// Repositories that projects follow.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub repositories: BTreeMap<ProjectId, Repository>,
    /// The addresses that follow the nodes that serve, by IP address or DNS name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub addresses: BTreeMap<String, PublicAddress>,
    /// How often the cluster began anew.
    #[serde(default, skip_serializing_if = "Era::is_first")]
    pub era: Era,
    /// Answers by idempotency key, the newest [`crate::apply::KEYS_KEPT`].
    pub answered: SharedMap<String, Receipt>,
    /// Idempotency keys by log index, oldest first.
    pub answered_order: SharedMap<Index, String>,
    /// What follows from all the rest.
    #[serde(skip)]
    pub noted: Noted,
}

/// So an older program and this one have equal hashes.
#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_first(version: &u16) -> bool {
    *version == 0
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(number: &u32) -> bool {
    *number == 0
}

impl ClusterState {
    /// Has releases share what they have alike, as they did before they were stored.
    pub fn share(&mut self) {
        let mut before = BTreeMap::<EnvironmentId, Arc<Spec>>::new();
        self.releases.change_where(
            |_| true,
            |release| {
                if let Some(before) = before.get(&release.environment) {
                    release.share(before);
                }
                before.insert(release.environment, Arc::clone(&release.spec));
            },
        );
    }

    /// The end of an entry: from here on nothing counts as changed.
    pub(crate) fn settle(&mut self) {
        self.nodes.settle();
        self.projects.settle();
        self.environments.settle();
        self.releases.settle();
        self.deployments.settle();
        self.instances.settle();
        self.events.settle();
    }
}

/// The number under which what has this name is found. Other names may have it, too.
pub(super) fn name_hash(name: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(name)
}

/// Found by their name.
impl Record for Project {
    type Id = ProjectId;
    type Group = u64;

    fn groups(&self) -> [Option<u64>; GROUPS] {
        [Some(name_hash(&self.name)), None, None, None, None, None]
    }
}

/// By what environments are found.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EnvironmentGroup {
    /// Those of a project.
    Of(ProjectId),
    /// Those of a project whose name has this hash.
    Named(ProjectId, u64),
}

impl Record for Environment {
    type Id = EnvironmentId;
    type Group = EnvironmentGroup;

    fn groups(&self) -> [Option<EnvironmentGroup>; GROUPS] {
        let named = EnvironmentGroup::Named(self.project, name_hash(&self.name));
        [Some(EnvironmentGroup::Of(self.project)), Some(named), None, None, None, None]
    }
}

/// Found by their environment.
impl Record for Release {
    type Id = ReleaseId;
    type Group = EnvironmentId;

    fn groups(&self) -> [Option<EnvironmentId>; GROUPS] {
        [Some(self.environment), None, None, None, None, None]
    }
}

/// The last number given out, by kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastIds {
    /// Nodes.
    pub node: u64,
    /// Projects.
    pub project: u64,
    /// Environments.
    pub environment: u64,
    /// Releases.
    pub release: u64,
    /// Deployments.
    pub deployment: u64,
    /// Instances.
    pub instance: u64,
    /// Tokens of both kinds.
    pub token: u64,
}
