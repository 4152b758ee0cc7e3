//! The nouns: what a cluster consists of.

mod archive;
mod artifact;
mod audit;
mod authority;
mod backup;
mod cluster;
mod commit;
mod container;
mod counted;
mod deployment;
mod event;
mod evidence;
mod finding;
mod id;
mod instance;
mod maintenance;
mod network;
mod node;
mod notify;
mod people;
mod preview;
mod public_address;
mod query;
mod reason;
mod records;
mod recovery;
mod repository;
mod secret;
mod settings;
mod shared_map;
mod small_map;
mod spec;
mod tls;
mod traffic;

pub use archive::{Archive, ArchiveContent, AssetRules, StoredArchive};
pub use artifact::{Artifact, Form, RuntimeKind, Source};
pub use audit::{Audit, AuditEntry, AuditKind, AuditOutcome};
pub use authority::{Authorities, Authority};
pub use backup::{BackupFailure, BackupPlace, BackupTarget, SavedBackup};
pub use cluster::{
    ClusterState, Environment, EnvironmentGroup, JoinToken, Project, Release, Role, Standing, Token,
};
pub use commit::{Commit, short_hash};
pub use container::{BuildOptions, ContainerOptions, GivenFiles, HARMLESS_CAPABILITIES, USUAL_CAPABILITIES};
pub use counted::Counted;
pub use deployment::{Cause, Deployment, DeploymentGroup, Kind, Phase, Progress, Step};
pub use event::{Event, EventGroup, EventId, MachineEvent, What};
pub use evidence::{Allowed, Evidence, MILLION, Pair, Score, Second, Share};
pub use finding::{Finding, Verdict, percent};
pub use id::{
    CertificateId, ChannelId, DeploymentId, EnvironmentId, Index, InstanceId, Millis, NodeId, PersonId,
    ProjectId, ReleaseId, SessionId, TokenId,
};
pub use instance::{Endpoint, Exit, Instance, InstanceGroup, Seen, Want};
pub use maintenance::Maintenance;
pub use network::NetworkRules;
pub use node::{
    DISK_FULL, Degraded, Memory, Node, NodeFacts, NodeStatus, Rebooting, Stability, USUAL_PROCESSORS,
};
pub use notify::{
    Channel, ChannelSecret, GIVE_UP, MailSecurity, Mishap, Notice, Notifications, Outage, Outcome,
    PENDING_MAX, Receiver, Sent, Tested, Topic,
};
pub use people::{Code, Grant, People, Person, SESSION_COOKIE, SESSION_IDLE, SESSION_LONGEST, Session};
pub use preview::{PREVIEWS, Preview, PreviewRules};
pub use public_address::{AddressMethod, Provider, PublicAddress};
pub use reason::{Reason, Story, Told};
pub use records::{Record, Records};
pub use recovery::{Era, RecoveryKey};
pub use repository::{CommitOutcome, Forge, PullRequest, Repository, SeenCommit};
pub use secret::{RegistryLogin, Secret, SecretForm};
pub use settings::{Covered, Instead, Kind as SettingKind, Setting, Settings, SettingsChanged, Value};
pub use shared_map::{Entries, SharedMap};
pub use small_map::SmallMap;
pub use spec::{
    CanaryStep, DEFAULT_PORT, DeployRules, Health, Https, Opaque, Order, Placement, ProcessSpec, Protocol,
    RELEASE_PROCESS, ReleaseCommand, RollbackRules, RouteOptions, RouteRules, Schema, Spec, Strategy,
    Variables,
};
pub use tls::{Acme, AcmeDns, Certificate, CertificateFrom, Challenge, Order as CertificateOrder, Tls};
pub use traffic::{CLASSES, Counts, Measured, Past, Times, Traffic, class_of};

/// Fields that older log formats do not have are left out while they have their default value.
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
