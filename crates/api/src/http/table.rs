//! The route table: the single declaration of the HTTP method, path and OpenAPI summary of every unary
//! operation.

use axum::Router;
use axum::extract::{RawPathParams, Request, State};
use axum::routing::{delete, get, patch, post, put};
use temps_wire::proto;
use temps_wire::proto::temps_server::Temps;

use super::openapi::{ApiDoc, ParamSource};
use super::problem::HttpError;
use super::{extract, read_request, to_json_response};
use crate::context::ApiContext;

macro_rules! table {
    (@extract query, $context:ident, $path:ident, $head:ident, $body:ident) => { extract::from_query(&$context, &$path, &$head) };
    (@extract body, $context:ident, $path:ident, $head:ident, $body:ident) => { extract::from_body(&$context, &$path, &$head, &$body) };
    ($($method:ident $route:literal $operation:ident $source:ident $request:ident => $response:ident, $tag:literal, $summary:literal;)*) => {
        pub(super) fn routes() -> Router<ApiContext> {
            Router::new()$(.route(
                concat!("/api/v1", $route),
                $method(async |State(context): State<ApiContext>, path: RawPathParams, request: Request| {
                    let (head, _body) = read_request(request).await?;
                    let message: proto::$request = table!(@extract $source, context, path, head, _body).await?;
                    let response = Temps::$operation(&context, extract::grpc_request(&head, message)?).await?;
                    Ok::<_, HttpError>(to_json_response(&response))
                }),
            ))*
        }

        pub(super) fn describe(api: &mut ApiDoc) {
            $(api.operation::<proto::$request, proto::$response>(
                stringify!($method), $route, stringify!($operation), ParamSource::$source, $tag, $summary,
            );)*
        }
    };
}

table! {
    get "/whoami" who_am_i query WhoAmIRequest => WhoAmIResponse, "cluster", "Show the current user or token, and its role";
    post "/logout" log_out body LogOutRequest => LogOutResponse, "people", "End the login of a person";
    get "/cluster" cluster_status query ClusterStatusRequest => ClusterStatusResponse, "cluster", "Show the leader, the Raft term and all nodes";
    post "/join-tokens" create_join_token body CreateJoinTokenRequest => CreateJoinTokenResponse, "cluster", "Create a join token for new nodes; the token is shown only once";
    put "/recovery-key" set_recovery_key body SetRecoveryKeyRequest => SetRecoveryKeyResponse, "cluster", "Set the public key used to encrypt backups";
    get "/backup-places" list_backup_places query ListBackupPlacesRequest => ListBackupPlacesResponse, "cluster", "List backup destinations, what would be lost now, and the progress of a recovery";
    post "/backup-places" add_backup_place body AddBackupPlaceRequest => BackupPlaceChanged, "cluster", "Add an S3 bucket or a directory as a backup destination, or change one, and wait for its backup";
    post "/backup-places/{name}/run" run_backup body RunBackupRequest => BackupPlaceChanged, "cluster", "Save a backup to a destination now, and wait for the result";
    post "/backup-places/{name}/protect" protect_data body ProtectDataRequest => BackupPlaceChanged, "cluster", "Make another destination the default for volumes, images and new databases";
    delete "/backup-places/{name}" remove_backup_place query RemoveBackupPlaceRequest => BackupPlaceChanged, "cluster", "Remove a backup destination that nothing uses; existing backups are kept";
    get "/certificate-authority" show_ca query ShowCaRequest => ShowCaResponse, "cluster", "Show the CA certificates that clients use to verify the cluster";
    post "/certificate-authority" rotate_ca body RotateCaRequest => ShowCaResponse, "cluster", "Rotate the certificate authority in two steps: first add a new CA, then stop trusting the old one";
    post "/upgrade" upgrade_cluster body UpgradeClusterRequest => UpgradeClusterResponse, "cluster", "Enable this version's new features once all nodes are upgraded";
    post "/doctor" diagnose body DiagnoseRequest => DiagnoseResponse, "cluster", "Check ports, clocks, disks, engines, DNS and certificates";
    get "/addresses" list_addresses query ListAddressesRequest => ListAddressesResponse, "cluster", "List public addresses and the nodes they point to";
    put "/addresses/{address}" add_address body AddAddressRequest => AddressChanged, "cluster", "Add a public address that fails over between healthy nodes";
    delete "/addresses/{address}" remove_address query RemoveAddressRequest => AddressChanged, "cluster", "Stop managing a public address";
    get "/registries" list_registries query ListRegistriesRequest => ListRegistriesResponse, "cluster", "List the image registries that the cluster has credentials for";
    put "/registries/{host}" set_registry body SetRegistryRequest => SecretsChanged, "cluster", "Set the credentials for an image registry";
    delete "/registries/{host}" remove_registry query RemoveRegistryRequest => SecretsChanged, "cluster", "Remove the credentials for an image registry";
    post "/tokens" create_token body CreateTokenRequest => CreateTokenResponse, "people", "Create an API token; it is shown only once";
    get "/tokens" list_tokens query ListTokensRequest => ListTokensResponse, "people", "List API tokens and their roles";
    delete "/tokens/{token}" revoke_token query RevokeTokenRequest => PeopleChanged, "people", "Revoke an API token, by name or id";
    get "/people" list_people query ListPeopleRequest => ListPeopleResponse, "people", "List users and their roles";
    post "/people" add_person body AddPersonRequest => PersonCode, "people", "Add a user and return a one-time code for setting a password; the code is shown only once";
    patch "/people/{person}" set_person body SetPersonRequest => PersonCode, "people", "Change a user's role or reset their password";
    delete "/people/{person}" remove_person query RemovePersonRequest => RemovePersonResponse, "people", "Remove a user";
    put "/second-factor" require_second_factor body RequireSecondFactorRequest => RequireSecondFactorResponse, "people", "Set whether users need a second factor to sign in";
    post "/setup-code" create_setup_code body CreateSetupCodeRequest => PersonCode, "people", "Create a setup code for registering an admin; the code is shown only once";
    get "/audit" list_audit query ListAuditRequest => ListAuditResponse, "people", "Read the audit log: who changed what, and the outcome";
    put "/acme" set_acme body SetAcmeRequest => DomainChanged, "domains", "Set the ACME server that issues certificates";
    get "/cluster/domain" get_cluster_domain query GetClusterDomainRequest => ClusterDomain, "domains", "Show the cluster's domain, and the former ones that are still served";
    put "/cluster/domain" set_cluster_domain body ClusterDomainName => DomainChanged, "domains", "Change the cluster's domain; existing addresses keep working";
    delete "/cluster/former-domains/{name}" forget_cluster_domain query ClusterDomainName => DomainChanged, "domains", "Stop serving the default addresses under a former domain";

    get "/notifications" list_notifications query ListNotificationsRequest => ListNotificationsResponse, "notifications", "List notification channels and their delivery status";
    post "/notifications" add_notification body AddNotificationRequest => AddNotificationResponse, "notifications", "Add a notification channel: Slack, email or webhook; a webhook's secret is shown only once";
    put "/notifications/{name}" change_notification body AddNotificationRequest => ChangeNotificationResponse, "notifications", "Replace the settings of a notification channel; secrets that are left out are kept";
    post "/notifications/{name}/test" test_notification body TestNotificationRequest => TestNotificationResponse, "notifications", "Send a test message to a notification channel";
    delete "/notifications/{name}" remove_notification query RemoveNotificationRequest => RemoveNotificationResponse, "notifications", "Remove a notification channel";

    get "/status" status query StatusRequest => StatusResponse, "projects", "Show the status of each environment";
    get "/projects" list_projects query ListProjectsRequest => ListProjectsResponse, "projects", "List projects";
    post "/projects" create_project body CreateProjectRequest => CreateProjectResponse, "projects", "Create a project";
    put "/projects/{project}/environments/{environment}" create_environment body CreateEnvironmentRequest => CreateEnvironmentResponse, "projects", "Create an environment without a release, and its project if needed";
    post "/projects/{project}/environments/{environment}/rollback" rollback body RollbackRequest => Accepted, "deployments", "Roll back to the release of an earlier deployment";
    post "/projects/{project}/environments/{environment}/rollback/preview" compare_rollback body RollbackRequest => Comparison, "deployments", "Show what a rollback would change";
    post "/projects/{project}/environments/{environment}/restart" restart body RestartRequest => Accepted, "deployments", "Replace all instances with the newest accepted code, and the current settings and variables";
    post "/projects/{project}/environments/{environment}/restart/preview" compare_restart body RestartRequest => Comparison, "deployments", "Show what a restart would change";
    post "/projects/{project}/environments/{environment}/scale" scale body ScaleRequest => ScaleResponse, "projects", "Set the number of instances of each process";
    delete "/projects/{project}" remove_project query RemoveProjectRequest => LifecycleChanged, "projects", "Remove a project with all of its environments";
    delete "/projects/{project}/environments/{environment}" remove_environment query RemoveEnvironmentRequest => LifecycleChanged, "projects", "Remove an environment once all of its instances have stopped";
    post "/projects/{project}/environments/{environment}/stop" stop_environment body StopEnvironmentRequest => LifecycleChanged, "projects", "Stop an environment until it is started or deployed again";
    post "/projects/{project}/environments/{environment}/start" start_environment body StartEnvironmentRequest => LifecycleChanged, "projects", "Start a stopped environment";
    delete "/projects/{project}/environments/{environment}/scale" reset_scale query ResetScaleRequest => LifecycleChanged, "projects", "Reset instance counts to the values in temps.toml";
    get "/projects/{project}/environments/{environment}/variables" list_variables query ListVariablesRequest => ListVariablesResponse, "projects", "List variables; values are omitted unless requested";
    patch "/projects/{project}/environments/{environment}/variables" set_variables body SetVariablesRequest => SetVariablesResponse, "projects", "Set and remove variables for the next release";
    get "/projects/{project}/environments/{environment}/secrets" list_secrets query ListSecretsRequest => ListSecretsResponse, "projects", "List secrets; their values are never shown";
    patch "/projects/{project}/environments/{environment}/secrets" set_secrets body SetSecretsRequest => SecretsChanged, "projects", "Set and remove secrets for the next release";
    get "/projects/{project}/environments/{environment}/settings" get_settings query GetSettingsRequest => GetSettingsResponse, "projects", "List settings, the source of each value, and what a redeploy would change";
    patch "/projects/{project}/environments/{environment}/settings" set_settings body SetSettingsRequest => SetSettingsResponse, "projects", "Set and unset settings for the next deployment";
    get "/projects/{project}/environments/{environment}/defaults" get_defaults query GetDefaultsRequest => GetDefaultsResponse, "projects", "Show which defaults a client should apply to a deployment";
    put "/projects/{project}/environments/{environment}/maintenance" set_maintenance body SetMaintenanceRequest => SetMaintenanceResponse, "projects", "Turn maintenance mode on or off";
    get "/projects/{project}/environments/{environment}/assets" list_assets query ListAssetsRequest => ListAssetsResponse, "projects", "List the asset archives of recent releases";
    post "/projects/{project}/environments/{environment}/assets/purge" purge_assets body PurgeAssetsRequest => PurgeAssetsResponse, "projects", "Delete the asset archive of one release or of all releases";
    get "/projects/{project}/environments/{environment}/jobs" list_jobs query ListJobsRequest => ListJobsResponse, "projects", "List the scheduled jobs and their recent runs";
    post "/projects/{project}/environments/{environment}/jobs/{job}/run" run_job body JobRequest => RunJobResponse, "projects", "Run a job now";
    post "/projects/{project}/environments/{environment}/jobs/{job}/cancel" cancel_job body JobRequest => JobChanged, "projects", "End the waiting and running runs of a job";
    post "/projects/{project}/environments/{environment}/jobs/{job}/pause" pause_job body JobRequest => JobChanged, "projects", "Suspend the schedule of a job";
    post "/projects/{project}/environments/{environment}/jobs/{job}/resume" resume_job body JobRequest => JobChanged, "projects", "Continue the schedule of a job";
    get "/volumes" list_volumes query ListVolumesRequest => ListVolumesResponse, "projects", "List volumes with their backups and tasks";
    post "/volumes/key" show_volume_key body ShowVolumeKeyRequest => VolumeKey, "cluster", "Show the password of the backups of volumes";
    post "/volumes/key/rotation" rotate_volume_key body RotateVolumeKeyRequest => VolumeKeyStatus, "cluster", "Change the password of the backups of volumes";
    get "/volumes/key/rotation" get_volume_key_status query VolumeKeyStatusRequest => VolumeKeyStatus, "cluster", "List the places whose backups of volumes may have an earlier password";
    post "/projects/{project}/environments/{environment}/volumes/backup" back_up_volumes body VolumesRequest => VolumeTaskStarted, "projects", "Back up the volumes";
    post "/projects/{project}/environments/{environment}/volumes/restore" restore_volumes body RestoreVolumesRequest => VolumeTaskStarted, "projects", "Restore a backup into new volumes";
    post "/projects/{project}/environments/{environment}/volumes/move" move_volumes body MoveVolumesRequest => VolumeTaskStarted, "projects", "Move the volumes to another node";
    post "/projects/{project}/environments/{environment}/volumes/cancel" cancel_volume_task body VolumesRequest => VolumesChanged, "projects", "Cancel the running backup, restore or move";
    post "/projects/{project}/volumes/{volume}/adopt" adopt_volume body AdoptVolumeRequest => VolumeTaskStarted, "projects", "Fill a volume with the kept data of a removed container";
    delete "/projects/{project}/volumes/{volume}" remove_volume query RemoveVolumeRequest => VolumesChanged, "projects", "Delete a volume that is not in use";

    get "/databases" list_databases query ListDatabasesRequest => ListDatabasesResponse, "databases", "List the managed databases";
    get "/databases/{database}" get_database query DatabaseName => Database, "databases", "Get a database's roles, lag, size and backups";
    get "/databases/{database}/activity" get_database_activity query DatabaseName => DatabaseActivity, "databases", "Get the memory, connections and slowest statements of a database's primary";
    post "/databases" create_database body CreateDatabaseRequest => DatabaseChanged, "databases", "Create a database, empty or from the backups of another";
    post "/databases/{database}/update" update_database body UpdateDatabaseRequest => DatabaseChanged, "databases", "Change a database's options, or install the newest minor version";
    post "/databases/{database}/links" link_database body LinkDatabaseRequest => DatabaseChanged, "databases", "Let an application reach a database, and set its secret";
    delete "/databases/{database}/links/{project}/{environment}" unlink_database query UnlinkDatabaseRequest => DatabaseChanged, "databases", "Remove an application's access and secret";
    post "/databases/{database}/switch" switch_database body DatabaseCopyRequest => DatabaseChanged, "databases", "Begin a switchover to a standby";
    post "/databases/{database}/promote" promote_database body DatabaseCopyRequest => DatabaseChanged, "databases", "Promote a copy that may lack confirmed writes";
    post "/databases/{database}/backup" back_up_database body DatabaseName => DatabaseChanged, "databases", "Begin a backup and a restore test";
    post "/databases/{database}/rotate" rotate_database body RotateDatabaseRequest => DatabaseChanged, "databases", "Begin to replace the passwords of all URLs";
    post "/databases/{database}/url" show_database_url body DatabaseUrlRequest => DatabaseUrl, "databases", "Show a database's URL with its password";
    delete "/databases/{database}" remove_database query RemoveDatabaseRequest => DatabaseChanged, "databases", "Remove a database that has no links";

    get "/repositories" list_repositories query ListRepositoriesRequest => ListRepositoriesResponse, "repositories", "List connected repositories and the deployment status of their commits";
    put "/projects/{project}/repository" connect_repository body ConnectRepositoryRequest => ConnectRepositoryResponse, "repositories", "Connect a project to a repository, so that branches and pull requests are deployed";
    post "/projects/{project}/repository/sync" sync_repository body SyncRepositoryRequest => RepositoryChanged, "repositories", "Poll a project's repository now";
    delete "/projects/{project}/repository" disconnect_repository query DisconnectRepositoryRequest => RepositoryChanged, "repositories", "Disconnect a project's repository";
    get "/previews" list_previews query ListPreviewsRequest => ListPreviewsResponse, "repositories", "List previews and unapproved pull requests from forks";
    delete "/projects/{project}/previews/{environment}" remove_preview query RemovePreviewRequest => PreviewChanged, "repositories", "Remove a preview";
    post "/projects/{project}/previews/approve" approve_preview body ApprovePreviewRequest => PreviewChanged, "repositories", "Allow one commit in a fork's pull request to be built";
    post "/projects/{project}/previews/password" renew_preview_password body RenewPreviewPasswordRequest => PreviewChanged, "repositories", "Rotate the password for all of a project's previews";

    get "/projects/{project}/environments/{environment}/metrics" get_history query GetHistoryRequest => GetHistoryResponse, "projects", "Read requests, errors and response times over time, from all nodes";
    get "/projects/{project}/environments/{environment}/paths" get_paths query GetPathsRequest => GetPathsResponse, "projects", "List the paths with the most failed requests and the most time";
    get "/projects/{project}/environments/{environment}/usage" get_usage query GetUsageRequest => UsageHistory, "projects", "Read the CPU, memory, disk and network usage of instances";
    get "/usage" get_node_usage query GetNodeUsageRequest => UsageHistory, "nodes", "Read the CPU, memory, disk and network usage of nodes";
    get "/traffic" get_traffic query GetTrafficRequest => GetTrafficResponse, "projects", "Read request counts for the last hour by environment and by node";
    get "/deployments" list_deployments query ListDeploymentsRequest => ListDeploymentsResponse, "deployments", "List deployments, newest first";
    get "/deployments/{number}" get_deployment query GetDeploymentRequest => DeploymentDetail, "deployments", "Show a deployment with its instances and its events";
    get "/deployments/{number}/metrics" get_metrics query GetMetricsRequest => DeploymentMetrics, "deployments", "Show errors, the number of failed requests and response times before, during and after a deployment";
    post "/deployments/{deployment}/redeploy" redeploy body RedeployRequest => Accepted, "deployments", "Redeploy a deployment's source, with the current settings and variables";
    post "/deployments/{deployment}/redeploy/preview" compare_redeploy body RedeployRequest => Comparison, "deployments", "Show what a redeployment would change";
    post "/deployments/{deployment}/cancel" cancel body CancelRequest => Accepted, "deployments", "Cancel a deployment";
    post "/deployments/{deployment}/pause" pause body PauseRequest => Accepted, "deployments", "Pause a deployment after its current step";
    post "/deployments/{deployment}/resume" resume body ResumeRequest => Accepted, "deployments", "Resume a paused deployment";
    post "/deployments/{deployment}/promote" promote body PromoteRequest => Accepted, "deployments", "Advance a deployment to its next step now, or keep its release and stop watching it";
    get "/instances/{instance}" explain_instance query ExplainInstanceRequest => InstanceStory, "deployments", "Explain why an instance was started, removed from routing or stopped";
    post "/images/resolve" resolve_image body ResolveImageRequest => ResolveImageResponse, "deployments", "Resolve an image name to an image ID";
    get "/bundles/{digest}" has_bundle query HasBundleRequest => HasBundleResponse, "deployments", "Check whether a bundle is stored";

    get "/domains" list_domains query ListDomainsRequest => ListDomainsResponse, "domains", "List domains and their certificates";
    post "/domains" add_domain body AddDomainRequest => DomainChanged, "domains", "Add a domain to an environment";
    delete "/domains/{name}" remove_domain query RemoveDomainRequest => DomainChanged, "domains", "Remove a domain";
    post "/domains/{name}/verify" verify_domain body VerifyDomainRequest => VerifyDomainResponse, "domains", "Check whether requests to a domain reach this cluster";

    get "/nodes" list_nodes query ListNodesRequest => ListNodesResponse, "nodes", "List nodes";
    get "/nodes/{node}" get_node query GetNodeRequest => NodeDetail, "nodes", "Show a node, its drain progress and its events";
    post "/nodes/{node}/cordon" cordon_node body CordonNodeRequest => NodeChanged, "nodes", "Stop placing new instances on a node";
    post "/nodes/{node}/uncordon" uncordon_node body UncordonNodeRequest => NodeChanged, "nodes", "Allow new instances on a node again";
    post "/nodes/{node}/drain" drain_node body DrainNodeRequest => NodeChanged, "nodes", "Move all instances off a node";
    post "/nodes/{node}/reboot" reboot_node body RebootNodeRequest => NodeChanged, "nodes", "Drain a node, reboot its machine, and return it to service";
    delete "/nodes/{node}" remove_node query RemoveNodeRequest => NodeChanged, "nodes", "Remove a node permanently";
}
