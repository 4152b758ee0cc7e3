//! What a town is asked, and what it answers.

use std::collections::{BTreeMap, BTreeSet};

use temps_wire::proto::{
    AddBackupPlaceRequest, AddDomainRequest, AddNotificationRequest, BuildLogRequest, CoveredSetting,
    DeployRequest, DeploymentDetail, DeploymentPreview, EnvironmentStatus, Event, EventId, GetHistoryRequest,
    GetHistoryResponse, GetSettingsResponse, InstanceStory, ListAssetsResponse, LogLine, Maintenance,
    NodeDetail, Notification, PromoteRequest, PurgeAssetsRequest, PurgeAssetsResponse, RecoveryKey,
    RemoveNodeRequest, ResolveImageResponse, RollbackRequest, ScaleRequest, SetAcmeRequest,
    SetRegistryRequest, SetSecretsRequest, SetSettingsRequest, UsageHistory,
};
use tonic::Status;

use super::access;
use super::authority::Known;

/// What is asked and what is answered; all nodes share it.
#[derive(Default)]
pub(in crate::commands::tests) struct Town {
    pub(in crate::commands::tests) token: String,
    pub(in crate::commands::tests) known: Known,
    pub(in crate::commands::tests) recovery_key: Option<RecoveryKey>,
    pub(in crate::commands::tests) secrets: Vec<SetSecretsRequest>,
    pub(in crate::commands::tests) registries: Vec<SetRegistryRequest>,
    pub(in crate::commands::tests) places: Vec<AddBackupPlaceRequest>,
    /// Names of all calls that changed something, in order, with their idempotency keys.
    pub(in crate::commands::tests) changes: Vec<(&'static str, String)>,
    pub(in crate::commands::tests) bundles: BTreeSet<String>,
    pub(in crate::commands::tests) deploys: Vec<DeployRequest>,
    pub(in crate::commands::tests) rollbacks: Vec<RollbackRequest>,
    pub(in crate::commands::tests) redeploys: Vec<u64>,
    pub(in crate::commands::tests) settings_set: Vec<SetSettingsRequest>,
    /// What is told of settings, and of those that a deployment takes in place of what the file says.
    pub(in crate::commands::tests) settings: GetSettingsResponse,
    pub(in crate::commands::tests) covered: Vec<CoveredSetting>,
    /// What was stopped, started and removed, and how environments are.
    pub(in crate::commands::tests) ended: Vec<String>,
    pub(in crate::commands::tests) environments: Vec<EnvironmentStatus>,
    pub(in crate::commands::tests) promotions: Vec<PromoteRequest>,
    pub(in crate::commands::tests) scales: Vec<ScaleRequest>,
    pub(in crate::commands::tests) variables: BTreeMap<String, String>,
    pub(in crate::commands::tests) removed: Vec<String>,
    /// From where events were asked for.
    pub(in crate::commands::tests) watched_after: Vec<Option<EventId>>,
    /// The script.
    pub(in crate::commands::tests) events: Vec<Event>,
    pub(in crate::commands::tests) detail: DeploymentDetail,
    /// What a deployment would do.
    pub(in crate::commands::tests) preview: Option<DeploymentPreview>,
    /// Machines.
    pub(in crate::commands::tests) machines: Vec<temps_wire::proto::Node>,
    /// What is left on a machine at each look; the last answer stays.
    pub(in crate::commands::tests) left: Vec<NodeDetail>,
    pub(in crate::commands::tests) removals: Vec<RemoveNodeRequest>,
    pub(in crate::commands::tests) domains: Vec<AddDomainRequest>,
    pub(in crate::commands::tests) acme: Option<SetAcmeRequest>,
    pub(in crate::commands::tests) access: access::Access,
    pub(in crate::commands::tests) notifications: Vec<AddNotificationRequest>,
    /// What is listed.
    pub(in crate::commands::tests) listed: Vec<Notification>,
    /// Why a test does not arrive.
    pub(in crate::commands::tests) test_fails: String,
    pub(in crate::commands::tests) maintenance: Option<Maintenance>,
    pub(in crate::commands::tests) assets: ListAssetsResponse,
    pub(in crate::commands::tests) purges: Vec<PurgeAssetsRequest>,
    pub(in crate::commands::tests) purged: PurgeAssetsResponse,
    /// What edges counted over time, and what of that was asked for.
    pub(in crate::commands::tests) history: GetHistoryResponse,
    pub(in crate::commands::tests) asked_history: Vec<GetHistoryRequest>,
    /// What instances and machines used.
    pub(in crate::commands::tests) usage: UsageHistory,
    /// That of i7.
    pub(in crate::commands::tests) story: Option<InstanceStory>,
    /// What names of images mean.
    pub(in crate::commands::tests) images: BTreeMap<String, ResolveImageResponse>,
    /// Lines of the log of a build, and how often it was asked for.
    pub(in crate::commands::tests) build_lines: Vec<LogLine>,
    pub(in crate::commands::tests) build_asked: Vec<BuildLogRequest>,
    /// A log of a build breaks after so many lines, once for each number.
    pub(in crate::commands::tests) build_breaks: Vec<usize>,
    /// So many questions for it come before it has begun.
    pub(in crate::commands::tests) build_begins_after: usize,
    /// Events behind this many come only once the log of the build was read.
    pub(in crate::commands::tests) held_after: Option<usize>,
    /// A stream of events breaks after so many, once for each number.
    pub(in crate::commands::tests) breaks: Vec<usize>,
    /// After the events, the stream stays open.
    pub(in crate::commands::tests) goes_on: bool,
    pub(in crate::commands::tests) no_change: bool,
    /// The next changes are refused with these.
    pub(in crate::commands::tests) refusals: Vec<Status>,
}
