//! The operation table: the single declaration of every operation's minimum role, scope and handler.
//!
//! An operation that is missing from the table, or lacks a role or scope, does not compile.

use temps_core::model::Role;
use temps_wire::proto;
use temps_wire::proto::temps_server::Temps;
use tonic::{Request, Response, Streaming};

use crate::auth::authenticate::Credentials;
use crate::auth::caller::Caller;
use crate::auth::login;
use crate::auth::scope::Scope;
use crate::auth::scope::Scope::{
    Anywhere, Cluster, Deployment, Domain, Instance, LinkedProject, Listing, Project,
};
use crate::context::{ApiContext, with_stale_header};
use crate::deltas;
use crate::handlers::access::{audit, users};
use crate::handlers::backups::backup_destinations;
use crate::handlers::deployments::{build_log, bundles, commands, explain, images, releasing, watch};
use crate::handlers::monitoring::{doctor, history, logs, metrics, notifications, paths, usage};
use crate::handlers::nodes::{addresses, cluster};
use crate::handlers::projects::{
    environments, jobs, lifecycle, names, previews, pushes, repositories, secrets, settings,
};
use crate::handlers::routing::{assets, domains, traffic};
use crate::handlers::volumes::{kept_volumes, volume_key};
use crate::handlers::{backups, databases, deployments, nodes, volumes};
use crate::result::{ApiResult, ApiStream};

macro_rules! request_type {
    ([$message:ident]) => { Streaming<proto::$message> };
    ($message:ident) => { proto::$message };
}

macro_rules! response_type {
    ([$message:ident]) => { ApiStream<proto::$message> };
    ($message:ident) => { proto::$message };
}

#[cfg(test)]
macro_rules! test_request {
    ([$message:ident], $fields:ident) => {
        futures_util::stream::iter([proto::$message::default()])
    };
    // `DeployRequest` has no JSON form.
    (DeployRequest, $fields:ident) => {
        proto::DeployRequest::default()
    };
    ($message:ident, $fields:ident) => {
        crate::tests::roles::message_with::<proto::$message>($fields)
    };
}

/// Defines the operations. Each row lists:
///
/// - the operation's name
/// - the request and response types (`[Message]` is a stream)
/// - the minimum role, and the scope in which that role is needed
/// - the name of the action, for permission errors
/// - the handler
macro_rules! operations {
    ($($operation:ident: $request:tt => $response:tt, $role:ident, $scope:expr, $action:literal, $handler:path;)*) => {
        #[tonic::async_trait]
        impl Temps for ApiContext {
            type WatchDeploymentStream = ApiStream<proto::Event>;
            type BuildLogStream = ApiStream<proto::LogLine>;
            type LogsStream = ApiStream<proto::LogLine>;
            type RunCommandStream = ApiStream<proto::CommandOutput>;
            type PushStream = ApiStream<proto::CommandOutput>;
            type SaveBackupStream = ApiStream<proto::BackupChunk>;

            $(
                async fn $operation(
                    &self,
                    request: Request<request_type!($request)>,
                ) -> ApiResult<Response<response_type!($response)>> {
                    let credentials = Credentials::from_request(&request)?;
                    let caller = self.authenticate(credentials, Role::$role).await?;
                    with_stale_header(Operations::$operation(self, caller, request.into_inner())).await
                }
            )*
        }

        /// Authorizes and runs each operation for an authenticated caller, independent of the transport.
        pub(crate) struct Operations;

        impl Operations {
            $(
                pub(crate) async fn $operation(
                    context: &ApiContext,
                    caller: Caller,
                    request: request_type!($request),
                ) -> ApiResult<response_type!($response)> {
                    let scope: fn(&request_type!($request)) -> Scope<'_> = $scope;
                    let scope = scope(&request);
                    context.authorize(&caller, Role::$role, scope, $action)?;
                    // A comparison shares the keys of the operation that it previews, and so recognises a repetition.
                    let caller = caller.with_key_scope(stringify!($operation).trim_start_matches("compare_"), scope);
                    $handler(context, caller, request).await
                }
            )*
        }

        /// Calls an operation by name, filling in its request from the matching entries of `fields`.
        #[cfg(test)]
        pub(crate) async fn call_by_name(
            api: &mut temps_wire::client::Api,
            operation: &str,
            fields: &serde_json::Value,
        ) -> ApiResult<()> {
            match operation {
                $(stringify!($operation) => {
                    Box::pin(api.$operation(test_request!($request, fields))).await.map(drop)
                })*
                other => panic!("there is no operation {other}"),
            }
        }

        /// Every operation with its minimum role.
        #[cfg(test)]
        pub(crate) const ROLES: &[(&str, Role)] = &[$((stringify!($operation), Role::$role)),*];

        /// Every operation's name, paired with the source text of its scope expression.
        #[cfg(test)]
        pub(crate) const SCOPES: &[(&str, &str)] = &[$((stringify!($operation), stringify!($scope))),*];
    };
}

operations! {
    who_am_i: WhoAmIRequest => WhoAmIResponse, Viewer, |_| Anywhere, "showing the current identity", users::who_am_i;
    log_out: LogOutRequest => LogOutResponse, Viewer, |_| Anywhere, "logging out", login::log_out;
    list_deployments: ListDeploymentsRequest => ListDeploymentsResponse, Viewer, |_| Listing, "reading", deployments::list_deployments;
    get_deployment: GetDeploymentRequest => DeploymentDetail, Viewer, |r| Deployment(r.number), "reading", deployments::get_deployment;
    get_metrics: GetMetricsRequest => DeploymentMetrics, Viewer, |r| Deployment(r.number), "reading", metrics::get_metrics;
    get_history: GetHistoryRequest => GetHistoryResponse, Viewer, |r| Project(&r.project), "reading", history::get_history;
    get_paths: GetPathsRequest => GetPathsResponse, Viewer, |r| Project(&r.project), "reading", paths::get_paths;
    get_traffic: GetTrafficRequest => GetTrafficResponse, Viewer, |_| Listing, "reading", traffic::get_traffic;
    get_usage: GetUsageRequest => UsageHistory, Viewer, |r| Project(&r.project), "reading", usage::get_usage;
    get_node_usage: GetNodeUsageRequest => UsageHistory, Viewer, |_| Cluster, "reading", usage::get_node_usage;
    preview_deployment: DeployRequest => DeploymentPreview, Deployer, |r| Project(&r.project), "deploying", metrics::preview_deployment;
    watch_deployment: WatchDeploymentRequest => [Event], Viewer, |r| Deployment(r.number), "watching", watch::watch_deployment;
    build_log: BuildLogRequest => [LogLine], Viewer, |r| Deployment(r.deployment), "reading logs", build_log::build_log;
    status: StatusRequest => StatusResponse, Viewer, |_| Listing, "reading", environments::status;
    logs: LogsRequest => [LogLine], Viewer, |r| Project(&r.project), "reading logs", logs::logs;
    // Reading the values of environment variables requires the deployer role, which the handler checks.
    list_variables: ListVariablesRequest => ListVariablesResponse, Viewer, |r| Project(&r.project), "reading", environments::list_variables;
    get_defaults: GetDefaultsRequest => GetDefaultsResponse, Viewer, |r| Project(&r.project), "reading", environments::get_defaults;
    // Secret values are never returned.
    list_secrets: ListSecretsRequest => ListSecretsResponse, Viewer, |r| Project(&r.project), "reading", secrets::list_secrets;
    list_projects: ListProjectsRequest => ListProjectsResponse, Viewer, |_| Listing, "reading", environments::list_projects;
    // Deployers need to know each node's runtime. Most other node details are hidden from callers without a
    // cluster-wide role.
    list_nodes: ListNodesRequest => ListNodesResponse, Viewer, |_| Listing, "reading", nodes::list_nodes;
    cluster_status: ClusterStatusRequest => ClusterStatusResponse, Viewer, |_| Cluster, "reading", cluster::cluster_status;
    has_bundle: HasBundleRequest => HasBundleResponse, Deployer, |_| Anywhere, "deploying", bundles::has_bundle;
    put_bundle: [BundleChunk] => PutBundleResponse, Deployer, |_| Anywhere, "deploying", bundles::put_bundle;
    get_bundle_base: GetBundleBaseRequest => BundleBase, Deployer, |r| Project(&r.project), "deploying", deltas::upload::get_bundle_base;
    put_bundle_delta: [BundleDeltaChunk] => PutBundleResponse, Deployer, |_| Anywhere, "deploying", deltas::upload::put_bundle_delta;
    resolve_image: ResolveImageRequest => ResolveImageResponse, Deployer, |_| Anywhere, "deploying", images::resolve_image;
    deploy: DeployRequest => Accepted, Deployer, |r| Project(&r.project), "deploying", releasing::deploy;
    rollback: RollbackRequest => Accepted, Deployer, |r| Project(&r.project), "rolling back", releasing::rollback;
    redeploy: RedeployRequest => Accepted, Deployer, |r| Deployment(r.deployment), "redeploying", releasing::redeploy;
    restart: RestartRequest => Accepted, Deployer, |r| Project(&r.project), "restarting", releasing::restart;
    compare_deploy: DeployRequest => Comparison, Deployer, |r| Project(&r.project), "deploying", releasing::compare_deploy;
    compare_rollback: RollbackRequest => Comparison, Deployer, |r| Project(&r.project), "rolling back", releasing::compare_rollback;
    compare_redeploy: RedeployRequest => Comparison, Deployer, |r| Deployment(r.deployment), "redeploying", releasing::compare_redeploy;
    compare_restart: RestartRequest => Comparison, Deployer, |r| Project(&r.project), "restarting", releasing::compare_restart;
    cancel: CancelRequest => Accepted, Deployer, |r| Deployment(r.deployment), "cancelling", deployments::cancel;
    pause: PauseRequest => Accepted, Deployer, |r| Deployment(r.deployment), "pausing", deployments::pause;
    resume: ResumeRequest => Accepted, Deployer, |r| Deployment(r.deployment), "resuming", deployments::resume;
    promote: PromoteRequest => Accepted, Deployer, |r| Deployment(r.deployment), "promoting", deployments::promote;
    // The project name arrives in the first message, so the handler checks access to the project.
    run_command: [CommandInput] => [CommandOutput], Deployer, |_| Anywhere, "running commands", commands::run_command;
    // The project name arrives in the first message, so the handler checks access to the project.
    push: [CommandInput] => [CommandOutput], Deployer, |_| Anywhere, "deploying", pushes::push;
    scale: ScaleRequest => ScaleResponse, Deployer, |r| Project(&r.project), "scaling", environments::scale;
    reset_scale: ResetScaleRequest => LifecycleChanged, Deployer, |r| Project(&r.project), "scaling", lifecycle::reset_scale;
    stop_environment: StopEnvironmentRequest => LifecycleChanged, Deployer, |r| Project(&r.project), "stopping", lifecycle::stop;
    start_environment: StartEnvironmentRequest => LifecycleChanged, Deployer, |r| Project(&r.project), "starting", lifecycle::start;
    remove_environment: RemoveEnvironmentRequest => LifecycleChanged, Admin, |r| Project(&r.project), "removing an environment", lifecycle::remove_environment;
    remove_project: RemoveProjectRequest => LifecycleChanged, Admin, |r| Project(&r.project), "removing a project", lifecycle::remove_project;
    set_secrets: SetSecretsRequest => SecretsChanged, Deployer, |r| Project(&r.project), "setting secrets", secrets::set_secrets;
    set_variables: SetVariablesRequest => SetVariablesResponse, Deployer, |r| Project(&r.project), "setting variables", environments::set_variables;
    get_settings: GetSettingsRequest => GetSettingsResponse, Viewer, |r| Project(&r.project), "reading", settings::get;
    set_settings: SetSettingsRequest => SetSettingsResponse, Deployer, |r| Project(&r.project), "changing settings", settings::set;
    create_project: CreateProjectRequest => CreateProjectResponse, Deployer, |r| Project(&r.name), "creating a project", environments::create_project;
    create_environment: CreateEnvironmentRequest => CreateEnvironmentResponse, Deployer, |r| Project(&r.project), "creating an environment", names::create_environment;
    create_token: CreateTokenRequest => CreateTokenResponse, Admin, |_| Cluster, "creating a token", users::create_token;
    list_tokens: ListTokensRequest => ListTokensResponse, Admin, |_| Cluster, "listing tokens", users::list_tokens;
    revoke_token: RevokeTokenRequest => PeopleChanged, Admin, |_| Cluster, "revoking a token", users::revoke_token;
    add_person: AddPersonRequest => PersonCode, Admin, |_| Cluster, "adding a user", users::add_user;
    list_people: ListPeopleRequest => ListPeopleResponse, Admin, |_| Cluster, "listing users", users::list_users;
    set_person: SetPersonRequest => PersonCode, Admin, |_| Cluster, "changing a user", users::update_user;
    remove_person: RemovePersonRequest => RemovePersonResponse, Admin, |_| Cluster, "removing a user", users::remove_user;
    require_second_factor: RequireSecondFactorRequest => RequireSecondFactorResponse, Admin, |_| Cluster, "requiring a second factor", users::require_second_factor;
    create_setup_code: CreateSetupCodeRequest => PersonCode, Admin, |_| Cluster, "creating a setup code", users::create_setup_code;
    list_audit: ListAuditRequest => ListAuditResponse, Admin, |_| Cluster, "reading the audit log", audit::list_audit;
    create_join_token: CreateJoinTokenRequest => CreateJoinTokenResponse, Admin, |_| Cluster, "creating a join token", cluster::create_join_token;
    set_recovery_key: SetRecoveryKeyRequest => SetRecoveryKeyResponse, Admin, |_| Cluster, "setting the recovery key", backups::set_recovery_key;
    add_backup_place: AddBackupPlaceRequest => BackupPlaceChanged, Admin, |_| Cluster, "adding a backup destination", backup_destinations::add;
    remove_backup_place: RemoveBackupPlaceRequest => BackupPlaceChanged, Admin, |_| Cluster, "removing a backup destination", backup_destinations::remove;
    run_backup: RunBackupRequest => BackupPlaceChanged, Admin, |_| Cluster, "saving a backup", backup_destinations::run;
    protect_data: ProtectDataRequest => BackupPlaceChanged, Admin, |_| Cluster, "choosing the default backup destination", backup_destinations::protect;
    list_backup_places: ListBackupPlacesRequest => ListBackupPlacesResponse, Viewer, |_| Cluster, "reading", backup_destinations::list;
    // CA certificates are public. The private keys are never returned.
    show_ca: ShowCaRequest => ShowCaResponse, Viewer, |_| Anywhere, "reading", cluster::show_ca;
    rotate_ca: RotateCaRequest => ShowCaResponse, Admin, |_| Cluster, "rotating the certificate authority", cluster::rotate_ca;
    upgrade_cluster: UpgradeClusterRequest => UpgradeClusterResponse, Admin, |_| Cluster, "upgrading the cluster", cluster::upgrade;
    set_registry: SetRegistryRequest => SecretsChanged, Admin, |_| Cluster, "setting registry credentials", secrets::set_registry;
    remove_registry: RemoveRegistryRequest => SecretsChanged, Admin, |_| Cluster, "removing registry credentials", secrets::remove_registry;
    list_registries: ListRegistriesRequest => ListRegistriesResponse, Viewer, |_| Cluster, "reading", secrets::list_registries;
    connect_repository: ConnectRepositoryRequest => ConnectRepositoryResponse, Deployer, |r| Project(&r.project), "connecting a repository", repositories::connect;
    list_repositories: ListRepositoriesRequest => ListRepositoriesResponse, Viewer, |_| Listing, "reading", repositories::list;
    sync_repository: SyncRepositoryRequest => RepositoryChanged, Deployer, |r| Project(&r.project), "syncing a repository", repositories::sync;
    disconnect_repository: DisconnectRepositoryRequest => RepositoryChanged, Deployer, |r| Project(&r.project), "disconnecting a repository", repositories::disconnect;
    // Reading preview passwords requires the deployer role, which the handler checks.
    list_previews: ListPreviewsRequest => ListPreviewsResponse, Viewer, |_| Listing, "reading", previews::list;
    remove_preview: RemovePreviewRequest => PreviewChanged, Deployer, |r| Project(&r.project), "removing a preview", previews::remove;
    approve_preview: ApprovePreviewRequest => PreviewChanged, Deployer, |r| Project(&r.project), "approving a preview", previews::approve;
    renew_preview_password: RenewPreviewPasswordRequest => PreviewChanged, Deployer, |r| Project(&r.project), "renewing the preview password", previews::renew_password;
    save_backup: SaveBackupRequest => [BackupChunk], Admin, |_| Cluster, "taking a backup", backups::save_backup;
    set_maintenance: SetMaintenanceRequest => SetMaintenanceResponse, Deployer, |r| Project(&r.project), "changing maintenance mode", environments::set_maintenance;
    list_assets: ListAssetsRequest => ListAssetsResponse, Viewer, |r| Project(&r.project), "reading", assets::list;
    purge_assets: PurgeAssetsRequest => PurgeAssetsResponse, Deployer, |r| Project(&r.project), "purging assets", assets::purge;
    list_jobs: ListJobsRequest => ListJobsResponse, Viewer, |r| Project(&r.project), "reading", jobs::list;
    run_job: JobRequest => RunJobResponse, Deployer, |r| Project(&r.project), "running a job", jobs::run;
    cancel_job: JobRequest => JobChanged, Deployer, |r| Project(&r.project), "cancelling a job", jobs::cancel;
    pause_job: JobRequest => JobChanged, Deployer, |r| Project(&r.project), "pausing a job", jobs::pause;
    resume_job: JobRequest => JobChanged, Deployer, |r| Project(&r.project), "resuming a job", jobs::resume;
    list_volumes: ListVolumesRequest => ListVolumesResponse, Viewer, |_| Listing, "reading", volumes::list;
    back_up_volumes: VolumesRequest => VolumeTaskStarted, Deployer, |r| Project(&r.project), "backing up volumes", volumes::back_up;
    restore_volumes: RestoreVolumesRequest => VolumeTaskStarted, Admin, |r| Project(&r.project), "restoring volumes", volumes::restore;
    move_volumes: MoveVolumesRequest => VolumeTaskStarted, Admin, |r| Project(&r.project), "moving volumes", volumes::move_to;
    cancel_volume_task: VolumesRequest => VolumesChanged, Admin, |r| Project(&r.project), "cancelling the work on volumes", volumes::cancel;
    adopt_volume: AdoptVolumeRequest => VolumeTaskStarted, Admin, |r| Project(&r.project), "adopting a volume", kept_volumes::adopt;
    remove_volume: RemoveVolumeRequest => VolumesChanged, Admin, |r| Project(&r.project), "removing a volume", volumes::remove;
    show_volume_key: ShowVolumeKeyRequest => VolumeKey, Admin, |_| Cluster, "showing the key of the volumes' backups", volume_key::show;
    rotate_volume_key: RotateVolumeKeyRequest => VolumeKeyStatus, Admin, |_| Cluster, "rotating the key of the volumes' backups", volume_key::rotate;
    get_volume_key_status: VolumeKeyStatusRequest => VolumeKeyStatus, Admin, |_| Cluster, "reading the status of the volumes' key", volume_key::status;
    list_databases: ListDatabasesRequest => ListDatabasesResponse, Viewer, |_| Listing, "reading", databases::list;
    get_database: DatabaseName => Database, Viewer, |r| LinkedProject(&r.database), "reading", databases::get;
    get_database_activity: DatabaseName => DatabaseActivity, Viewer, |r| LinkedProject(&r.database), "reading", databases::activity::get;
    create_database: CreateDatabaseRequest => DatabaseChanged, Deployer, |r| Project(&r.database), "creating a database", databases::create;
    update_database: UpdateDatabaseRequest => DatabaseChanged, Deployer, |r| Project(&r.database), "updating a database", databases::update;
    link_database: LinkDatabaseRequest => DatabaseChanged, Deployer, |r| Project(&r.database), "linking a database", databases::link;
    unlink_database: UnlinkDatabaseRequest => DatabaseChanged, Deployer, |r| Project(&r.database), "unlinking a database", databases::unlink;
    switch_database: DatabaseCopyRequest => DatabaseChanged, Deployer, |r| Project(&r.database), "switching a database over", databases::switch;
    promote_database: DatabaseCopyRequest => DatabaseChanged, Admin, |r| Project(&r.database), "promoting a copy", databases::promote;
    back_up_database: DatabaseName => DatabaseChanged, Deployer, |r| Project(&r.database), "backing up a database", databases::back_up;
    rotate_database: RotateDatabaseRequest => DatabaseChanged, Deployer, |r| Project(&r.database), "rotating a database's passwords", databases::rotate;
    show_database_url: DatabaseUrlRequest => DatabaseUrl, Deployer, |r| Project(&r.database), "connecting to a database", databases::show_url;
    remove_database: RemoveDatabaseRequest => DatabaseChanged, Admin, |r| Project(&r.database), "removing a database", databases::remove;
    list_domains: ListDomainsRequest => ListDomainsResponse, Viewer, |_| Listing, "reading", domains::list;
    add_domain: AddDomainRequest => DomainChanged, Deployer, |r| Project(&r.project), "adding a domain", domains::add;
    remove_domain: RemoveDomainRequest => DomainChanged, Deployer, |r| Domain(&r.name), "removing a domain", domains::remove;
    // This operation makes the node connect to every address that the domain resolves to.
    verify_domain: VerifyDomainRequest => VerifyDomainResponse, Deployer, |r| Domain(&r.name), "verifying a domain", domains::verify;
    set_acme: SetAcmeRequest => DomainChanged, Admin, |_| Cluster, "setting the ACME server", domains::set_acme;
    get_cluster_domain: GetClusterDomainRequest => ClusterDomain, Viewer, |_| Cluster, "reading", domains::cluster::get;
    set_cluster_domain: ClusterDomainName => DomainChanged, Admin, |_| Cluster, "changing the cluster's domain", domains::cluster::set;
    forget_cluster_domain: ClusterDomainName => DomainChanged, Admin, |_| Cluster, "forgetting a former domain", domains::cluster::forget;
    add_notification: AddNotificationRequest => AddNotificationResponse, Admin, |_| Cluster, "adding a notification channel", notifications::add;
    change_notification: AddNotificationRequest => ChangeNotificationResponse, Admin, |_| Cluster, "changing a notification channel", notifications::change;
    list_notifications: ListNotificationsRequest => ListNotificationsResponse, Viewer, |_| Cluster, "reading", notifications::list;
    test_notification: TestNotificationRequest => TestNotificationResponse, Admin, |_| Cluster, "testing a notification channel", notifications::test;
    remove_notification: RemoveNotificationRequest => RemoveNotificationResponse, Admin, |_| Cluster, "removing a notification channel", notifications::remove;
    get_node: GetNodeRequest => NodeDetail, Viewer, |_| Cluster, "reading", nodes::get_node;
    cordon_node: CordonNodeRequest => NodeChanged, Admin, |_| Cluster, "cordoning a node", nodes::cordon;
    uncordon_node: UncordonNodeRequest => NodeChanged, Admin, |_| Cluster, "uncordoning a node", nodes::uncordon;
    drain_node: DrainNodeRequest => NodeChanged, Admin, |_| Cluster, "draining a node", nodes::drain;
    remove_node: RemoveNodeRequest => NodeChanged, Admin, |_| Cluster, "removing a node", nodes::remove;
    reboot_node: RebootNodeRequest => NodeChanged, Admin, |_| Cluster, "rebooting a node", nodes::reboot;
    // This operation makes the node connect to every address that the cluster's domains resolve to.
    diagnose: DiagnoseRequest => DiagnoseResponse, Viewer, |_| Cluster, "running cluster diagnostics", doctor::diagnose;
    add_address: AddAddressRequest => AddressChanged, Admin, |_| Cluster, "adding a public address", addresses::add;
    list_addresses: ListAddressesRequest => ListAddressesResponse, Viewer, |_| Cluster, "reading", addresses::list;
    remove_address: RemoveAddressRequest => AddressChanged, Admin, |_| Cluster, "removing a public address", addresses::remove;
    explain_instance: ExplainInstanceRequest => InstanceStory, Viewer, |r| Instance(r.instance), "reading", explain::explain_instance;
}
