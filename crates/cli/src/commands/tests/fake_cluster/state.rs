//! State of the fake cluster.

use std::collections::{BTreeMap, BTreeSet};

use temps_wire::proto::{
    AddBackupPlaceRequest, AddDomainRequest, AddNotificationRequest, BuildLogRequest,
    ConnectRepositoryRequest, CoveredSetting, DeployRequest, DeploymentDetail, DeploymentPreview,
    EnvironmentStatus, Event, EventId, GetHistoryRequest, GetHistoryResponse, GetSettingsResponse,
    InstanceStory, ListAssetsResponse, LogLine, Maintenance, NodeDetail, Notification, PromoteRequest,
    PurgeAssetsRequest, PurgeAssetsResponse, RecoveryKey, RemoveNodeRequest, ResolveImageResponse,
    RollbackRequest, ScaleRequest, SetAcmeRequest, SetRegistryRequest, SetSecretsRequest, SetSettingsRequest,
    UsageHistory,
};
use tonic::Status;

use super::access;
use super::authority::TlsState;

/// Recorded requests and scripted responses, shared by all nodes.
#[derive(Default)]
pub(in crate::commands::tests) struct FakeCluster {
    pub(in crate::commands::tests) token: String,
    pub(in crate::commands::tests) tls: TlsState,
    pub(in crate::commands::tests) recovery_key: Option<RecoveryKey>,
    pub(in crate::commands::tests) stored_recovery_key: Option<temps_core::model::RecoveryKey>,
    pub(in crate::commands::tests) secret_requests: Vec<SetSecretsRequest>,
    pub(in crate::commands::tests) registries: Vec<SetRegistryRequest>,
    pub(in crate::commands::tests) repositories: Vec<ConnectRepositoryRequest>,
    pub(in crate::commands::tests) backup_destinations: Vec<AddBackupPlaceRequest>,
    /// Method name and idempotency key of every mutating call, in order.
    pub(in crate::commands::tests) mutating_calls: Vec<(&'static str, String)>,
    pub(in crate::commands::tests) bundles: BTreeSet<String>,
    pub(in crate::commands::tests) deploys: Vec<DeployRequest>,
    pub(in crate::commands::tests) rollbacks: Vec<RollbackRequest>,
    pub(in crate::commands::tests) redeploys: Vec<u64>,
    pub(in crate::commands::tests) restarts: Vec<temps_wire::proto::RestartRequest>,
    pub(in crate::commands::tests) settings_updates: Vec<SetSettingsRequest>,
    pub(in crate::commands::tests) settings: GetSettingsResponse,
    pub(in crate::commands::tests) setting_overrides: Vec<CoveredSetting>,
    /// Stop, start, remove and reset-scale calls, as `"METHOD TARGET"`.
    pub(in crate::commands::tests) lifecycle_calls: Vec<String>,
    pub(in crate::commands::tests) environments: Vec<EnvironmentStatus>,
    pub(in crate::commands::tests) promotions: Vec<PromoteRequest>,
    pub(in crate::commands::tests) scale_requests: Vec<ScaleRequest>,
    pub(in crate::commands::tests) variables: BTreeMap<String, String>,
    pub(in crate::commands::tests) removed_variables: Vec<String>,
    /// The `after` cursor of each `WatchDeployment` request.
    pub(in crate::commands::tests) watch_cursors: Vec<Option<EventId>>,
    /// Events that `WatchDeployment` streams.
    pub(in crate::commands::tests) events: Vec<Event>,
    pub(in crate::commands::tests) deployment_detail: DeploymentDetail,
    pub(in crate::commands::tests) preview: Option<DeploymentPreview>,
    /// Response to `ListNodes`.
    pub(in crate::commands::tests) nodes: Vec<temps_wire::proto::Node>,
    /// Successive responses to `GetNode`. The last one repeats.
    pub(in crate::commands::tests) node_details: Vec<NodeDetail>,
    pub(in crate::commands::tests) node_removals: Vec<RemoveNodeRequest>,
    pub(in crate::commands::tests) domains: Vec<AddDomainRequest>,
    pub(in crate::commands::tests) acme: Option<SetAcmeRequest>,
    pub(in crate::commands::tests) access: access::AccessState,
    pub(in crate::commands::tests) notifications: Vec<AddNotificationRequest>,
    /// Response to `ListNotifications`.
    pub(in crate::commands::tests) channels: Vec<Notification>,
    /// Error that `TestNotification` reports; empty for success.
    pub(in crate::commands::tests) delivery_error: String,
    pub(in crate::commands::tests) maintenance: Option<Maintenance>,
    pub(in crate::commands::tests) assets: ListAssetsResponse,
    pub(in crate::commands::tests) purge_requests: Vec<PurgeAssetsRequest>,
    pub(in crate::commands::tests) purge_response: PurgeAssetsResponse,
    pub(in crate::commands::tests) history: GetHistoryResponse,
    pub(in crate::commands::tests) history_requests: Vec<GetHistoryRequest>,
    /// Response to `GetUsage` and `GetNodeUsage`.
    pub(in crate::commands::tests) usage: UsageHistory,
    /// Response to `ExplainInstance` for i7.
    pub(in crate::commands::tests) instance_history: Option<InstanceStory>,
    /// Responses to `ResolveImage`, by image reference.
    pub(in crate::commands::tests) images: BTreeMap<String, ResolveImageResponse>,
    pub(in crate::commands::tests) build_log_lines: Vec<LogLine>,
    pub(in crate::commands::tests) build_log_requests: Vec<BuildLogRequest>,
    /// Simulated disconnects: each entry is the number of lines that one build log stream sends before it
    /// fails.
    pub(in crate::commands::tests) build_log_disconnects: Vec<usize>,
    /// Number of `BuildLog` requests that fail because the build has not started yet.
    pub(in crate::commands::tests) build_log_not_found_count: usize,
    /// Number of events to send immediately. The rest are held back until the build log has been read.
    pub(in crate::commands::tests) hold_events_after: Option<usize>,
    /// Simulated disconnects: each entry is the number of events that one stream sends before it fails.
    pub(in crate::commands::tests) event_disconnects: Vec<usize>,
    /// Whether the event stream stays open after the last event.
    pub(in crate::commands::tests) keep_stream_open: bool,
    pub(in crate::commands::tests) no_change: bool,
    /// Errors to return from the next mutating calls, in order.
    pub(in crate::commands::tests) queued_errors: Vec<Status>,
}
