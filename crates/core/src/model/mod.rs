//! The data model of the replicated cluster state.

mod access;
mod backups;
mod cluster;
mod databases;
mod deployments;
mod id;
mod monitoring;
mod nodes;
mod projects;
mod query;
mod records;
mod redacted;
mod routing;
mod shared_map;
mod small_map;
mod volumes;

pub use access::audit::{ActorKind, AuditEntry, AuditLog, AuditOutcome, AuditShare, OlderAuditEntry};
pub use access::tokens::{JoinToken, Role, Token};
pub use access::users::{
    CLI_LOGIN_LIFETIME, Grant, MAX_SESSION_LIFETIME, OneTimeCode, SESSION_COOKIE, SESSION_IDLE_TIMEOUT,
    SecondFactor, Session, SessionKind, TokenCreator, User, Users,
};
pub use backups::backup::{
    BackupContents, BackupDestination, BackupFailure, BackupTarget, OffsiteImages, SavedBackup, SavedImage,
    SavedPackage,
};
pub use backups::recovery::{
    Era, RecoveredApplication, RecoveredVolumes, RecoveryKey, RecoveryRecord, RecoveryStage,
};
pub use cluster::{
    ClusterState, Environment, EnvironmentGroup, EnvironmentStatus, LegacyDefaults, Project, Release,
};
pub use databases::access::{DatabaseAccess, DatabaseRole, Rotation, RotationStage};
pub use databases::database::{
    CopySession, CopyStatus, Database, DatabaseCopy, DatabaseLink, DatabaseOrigin, DatabasePart,
    DatabaseProblem, DatabaseSettings, FormerRepository, OpenProblem, SwitchStage, Switchover,
};
pub use databases::engine::{DatabaseEngine, DatabasePlatform};
pub use databases::migration::{
    CommandBaseline, MigrationChecks, MigrationOutcome, MigrationReport, MigrationStage, RehearsalAttempt,
};
pub use databases::removed::{DatabaseRemoval, RemovedDatabase};
pub use databases::store::{
    BackupMove, DatabaseStore, DiskSpace, OomKill, PartReport, PreviousPlace, ReplicationReport,
    RepositoryStatus, Shortages, StoredKey, WalArchiveStatus,
};
pub use deployments::artifact::{Artifact, ArtifactKind, RuntimeKind, Source};
pub use deployments::broken_path::{BrokenPath, MAX_BROKEN_PATHS};
pub use deployments::cause::Cause;
pub use deployments::commit::{Commit, short_hash};
pub use deployments::deployment::{Deployment, DeploymentGroup, DeploymentKind, Phase, Progress, Step};
pub use deployments::deployment_traffic::{DeploymentTraffic, REPORT_TIMEOUT, ReportRequest};
pub use deployments::evidence::{AllowedRates, Evidence, MILLION, Ratio, RatioPair, Score, TrafficSample};
pub use deployments::excuse::{DETECTION_TIME, Excuse, MAX_EXCUSE_TIME};
pub use deployments::finding::{Conclusion, Finding, format_percent};
pub use deployments::incidents::Incidents;
pub use deployments::instance::{DesiredState, Endpoint, Exit, Instance, InstanceGroup, ObservedState};
pub use deployments::order::{DeploymentOrder, Turn};
pub use deployments::origin::Origin;
pub use deployments::reason::{Decision, InstanceDecisions, Reason};
pub use deployments::smoke_test::{SmokeTest, SmokeTestResult, SmokeTestRun};
pub use deployments::timings::{StageDurations, Timings};
pub use deployments::verdict::{Probation, ProcessFailures, TargetChange, Verdict};
pub use deployments::worker_errors::{ERROR_LINE_WINDOW, ErrorJump, ErrorLines};
pub use id::{
    CertificateId, ChannelId, CopyId, DAY, DeploymentId, EnvironmentId, HOUR, Index, InstanceId, MINUTE,
    Millis, NodeId, ProjectId, ReleaseId, SessionId, TokenId, UserId, VolumeId,
};
pub use monitoring::event::{
    DataEvent, DatabaseEvent, Event, EventGroup, EventId, EventKind, EventProperties, EventSubject,
    EventType, KeptSetting, MachineEvent, MigrationEvent, TargetEvent, UnguardedReason,
};
pub use monitoring::notify::{
    Channel, ChannelSecret, ChannelTestResult, DeploymentSnapshot, FailedNotification,
    MAX_PENDING_NOTIFICATIONS, MailSecurity, NOTIFICATION_TTL, Notification, Notifications, Outage, Receiver,
    SentNotification, Topic,
};
pub use monitoring::problem::{FailingTask, ProblemNotice, ProblemRecord};
pub use monitoring::wait::{WaitRecord, WaitSubject};
pub use nodes::authority::{Authorities, Authority};
pub use nodes::node::{
    DEFAULT_ARCH, DISK_FULL, Degraded, Memory, Node, NodeFacts, NodeStatus, Rebooting, Stability,
};
pub use nodes::public_address::{AddressMethod, Provider, PublicAddress};
pub use projects::container::{
    BuildOptions, ContainerOptions, DEFAULT_CAPABILITIES, InjectedFiles, SAFE_CAPABILITIES,
};
pub use projects::job::{
    CronSchedule, Job, JobProblem, JobRun, JobSpec, MAX_JOBS, RunEnd, RunOutcome, RunStart, RunState,
    job_of_process, job_process,
};
pub use projects::preview::{PREVIEW_ENVIRONMENT, Preview, PreviewRules};
pub use projects::pushed_refs::{CloneKind, PushedRef, PushedRefs};
pub use projects::repository::{
    CommitOutcome, Forge, ProcessedCommit, PullRequest, Repository, RepositorySecret,
};
pub use projects::secret::{
    DOCKER_HUB, RegistryLogin, RotatedSecrets, Secret, SecretForm, canonical_registry,
};
pub use projects::settings::{
    Kind as SettingKind, OverriddenValues, Setting, SettingOverride, Settings, SettingsChanged, Value,
};
pub use projects::spec::{
    CanaryStep, DEFAULT_PORT, DeployRules, Health, Order, Placement, ProcessSpec, Protocol, RELEASE_PROCESS,
    ReleaseCommand, RollbackRules, Schema, Spec, Strategy, Variables, is_one_off_process,
};
pub use records::{Record, Records};
pub use redacted::Redacted;
pub use routing::archive::{Archive, ArchiveContent, AssetRules, StoredArchive};
pub use routing::maintenance::Maintenance;
pub use routing::network::NetworkRules;
pub use routing::request_limits::RequestLimits;
pub use routing::route_rules::{Https, RouteOptions, RouteRules};
pub use routing::tls::{
    Acme, AcmeDns, Certificate, CertificateOrigin, Challenge, Order as CertificateOrder, Tls,
};
pub use routing::traffic::{
    BaselineTraffic, Excused, LATENCY_BUCKETS, LatencyHistogram, ReleaseCounts, Traffic, TrafficStats,
    latency_bucket,
};
pub use shared_map::{Entries, SharedMap};
pub use small_map::SmallMap;
pub use volumes::container_data::{
    Adoption, KeptData, KeptGroup, KeptStatus, KeptVolume, UnsavedData, UnsavedKind,
};
pub use volumes::key::{PendingPlace, VolumeKeyId, VolumeKeyRotation};
pub use volumes::task::{FailureSeries, FinishedTask, TaskFailure, TaskKind, TaskStage, VolumeTask};
pub use volumes::volume::{
    BackupPlace, BackupRules, Deletion, Retention, Snapshot, Volume, VolumeBackup, VolumeSet,
};

/// Lets serde skip fields that have their default value, because older log formats lack these fields.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
