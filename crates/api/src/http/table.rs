//! Every operation with a message in and a message out, and where it is: the one place where that is declared.

use axum::Router;
use axum::extract::{RawPathParams, Request, State};
use axum::routing::{delete, get, patch, post, put};
use temps_wire::proto::temps_server::Temps;
use temps_wire::proto::{
    Accepted, AddAddressRequest, AddBackupPlaceRequest, AddDomainRequest, AddNotificationRequest,
    AddNotificationResponse, AddPersonRequest, AddressChanged, ApprovePreviewRequest, BackupPlaceChanged,
    CancelRequest, ClusterStatusRequest, ClusterStatusResponse, ConnectRepositoryRequest,
    ConnectRepositoryResponse, CordonNodeRequest, CreateJoinTokenRequest, CreateJoinTokenResponse,
    CreateProjectRequest, CreateProjectResponse, CreateSetupCodeRequest, CreateTokenRequest,
    CreateTokenResponse, DeploymentDetail, DeploymentMetrics, DiagnoseRequest, DiagnoseResponse,
    DisconnectRepositoryRequest, DomainChanged, DrainNodeRequest, ExplainInstanceRequest,
    GetDeploymentRequest, GetHistoryRequest, GetHistoryResponse, GetMetricsRequest, GetNodeRequest,
    GetNodeUsageRequest, GetSettingsRequest, GetSettingsResponse, GetTrafficRequest, GetTrafficResponse,
    GetUsageRequest, HasBundleRequest, HasBundleResponse, InstanceStory, LifecycleChanged,
    ListAddressesRequest, ListAddressesResponse, ListAssetsRequest, ListAssetsResponse, ListAuditRequest,
    ListAuditResponse, ListBackupPlacesRequest, ListBackupPlacesResponse, ListDeploymentsRequest,
    ListDeploymentsResponse, ListDomainsRequest, ListDomainsResponse, ListNodesRequest, ListNodesResponse,
    ListNotificationsRequest, ListNotificationsResponse, ListPeopleRequest, ListPeopleResponse,
    ListPreviewsRequest, ListPreviewsResponse, ListProjectsRequest, ListProjectsResponse,
    ListRegistriesRequest, ListRegistriesResponse, ListRepositoriesRequest, ListRepositoriesResponse,
    ListSecretsRequest, ListSecretsResponse, ListTokensRequest, ListTokensResponse, ListVariablesRequest,
    ListVariablesResponse, NodeChanged, NodeDetail, PauseRequest, PeopleChanged, PersonCode, PreviewChanged,
    PromoteRequest, PurgeAssetsRequest, PurgeAssetsResponse, RebootNodeRequest, RedeployRequest,
    RemoveAddressRequest, RemoveBackupPlaceRequest, RemoveDomainRequest, RemoveEnvironmentRequest,
    RemoveNodeRequest, RemoveNotificationRequest, RemoveNotificationResponse, RemovePersonRequest,
    RemovePreviewRequest, RemoveProjectRequest, RemoveRegistryRequest, RenewPreviewPasswordRequest,
    RepositoryChanged, ResetScaleRequest, ResolveImageRequest, ResolveImageResponse, ResumeRequest,
    RevokeTokenRequest, RollbackRequest, RotateCaRequest, RunBackupRequest, ScaleRequest, ScaleResponse,
    SecretsChanged, SetAcmeRequest, SetMaintenanceRequest, SetMaintenanceResponse, SetPersonRequest,
    SetRecoveryKeyRequest, SetRecoveryKeyResponse, SetRegistryRequest, SetSecretsRequest, SetSettingsRequest,
    SetSettingsResponse, SetVariablesRequest, SetVariablesResponse, ShowCaRequest, ShowCaResponse,
    StartEnvironmentRequest, StatusRequest, StatusResponse, StopEnvironmentRequest, SyncRepositoryRequest,
    TestNotificationRequest, TestNotificationResponse, UncordonNodeRequest, UpgradeClusterRequest,
    UpgradeClusterResponse, UsageHistory, VerifyDomainRequest, VerifyDomainResponse, WhoAmIRequest,
    WhoAmIResponse,
};

use super::describe::{Api, Way};
use super::problem::Refused;
use super::{answered, ask, parts};
use crate::context::ApiContext;

macro_rules! table {
    (@ask query, $path:ident, $head:ident, $body:ident) => { ask::of_query(&$path, $head.uri.query()) };
    (@ask body, $path:ident, $head:ident, $body:ident) => { ask::of_body(&$path, &$head, &$body) };
    ($($method:ident $at:literal $operation:ident $way:ident $asked:ty => $answer:ty, $kind:literal, $what:literal;)*) => {
        pub(super) fn routes() -> Router<ApiContext> {
            Router::new()$(.route(
                concat!("/api/v1", $at),
                $method(async |State(context): State<ApiContext>, path: RawPathParams, request: Request| {
                    let (head, _body) = parts(request).await?;
                    let message: $asked = table!(@ask $way, path, head, _body)?;
                    let answer = Temps::$operation(&context, ask::asked(&head, message)?).await?;
                    Ok::<_, Refused>(answered(&answer))
                }),
            ))*
        }

        pub(super) fn describe(api: &mut Api) {
            $(api.operation::<$asked, $answer>(
                stringify!($method), $at, stringify!($operation), Way::$way, $kind, $what,
            );)*
        }
    };
}

table! {
    get "/whoami" who_am_i query WhoAmIRequest => WhoAmIResponse, "cluster", "Show the current user or token, and its role";
    get "/cluster" cluster_status query ClusterStatusRequest => ClusterStatusResponse, "cluster", "Show the leader, the term and all nodes";
    post "/join-tokens" create_join_token body CreateJoinTokenRequest => CreateJoinTokenResponse, "cluster", "Create a token with which machines join; it is shown once";
    put "/recovery-key" set_recovery_key body SetRecoveryKeyRequest => SetRecoveryKeyResponse, "cluster", "Set the public half of the key for which backups are encrypted";
    get "/backup-places" list_backup_places query ListBackupPlacesRequest => ListBackupPlacesResponse, "cluster", "List where backups are saved on a schedule, and whether they arrive";
    post "/backup-places" add_backup_place body AddBackupPlaceRequest => BackupPlaceChanged, "cluster", "Save backups on a schedule in a bucket of S3 or in a directory";
    post "/backup-places/{name}/run" run_backup body RunBackupRequest => BackupPlaceChanged, "cluster", "Save a backup at one of these places now";
    delete "/backup-places/{name}" remove_backup_place query RemoveBackupPlaceRequest => BackupPlaceChanged, "cluster", "Stop saving backups at a place; those that are there stay";
    get "/certificate-authority" show_ca query ShowCaRequest => ShowCaResponse, "cluster", "Show the certificates by which clients know the cluster";
    post "/certificate-authority" rotate_ca body RotateCaRequest => ShowCaResponse, "cluster", "Replace the certificate authority: first trust a new one beside it, then the new one alone";
    post "/upgrade" upgrade_cluster body UpgradeClusterRequest => UpgradeClusterResponse, "cluster", "Use what is new in this version, once all machines run it";
    post "/doctor" diagnose body DiagnoseRequest => DiagnoseResponse, "cluster", "Check ports, clocks, disks, engines, DNS and certificates";
    get "/addresses" list_addresses query ListAddressesRequest => ListAddressesResponse, "cluster", "List the public addresses, and the nodes to which they lead";
    put "/addresses/{address}" add_address body AddAddressRequest => AddressChanged, "cluster", "Add a public address that follows the nodes that serve";
    delete "/addresses/{address}" remove_address query RemoveAddressRequest => AddressChanged, "cluster", "Stop moving a public address";
    get "/registries" list_registries query ListRegistriesRequest => ListRegistriesResponse, "cluster", "List registries of images at which the cluster logs in";
    put "/registries/{host}" set_registry body SetRegistryRequest => SecretsChanged, "cluster", "Log the cluster in at a registry of images";
    delete "/registries/{host}" remove_registry query RemoveRegistryRequest => SecretsChanged, "cluster", "Forget the login at a registry";
    post "/tokens" create_token body CreateTokenRequest => CreateTokenResponse, "people", "Create an API token; it is shown once";
    get "/tokens" list_tokens query ListTokensRequest => ListTokensResponse, "people", "List API tokens and their roles";
    delete "/tokens/{token}" revoke_token query RevokeTokenRequest => PeopleChanged, "people", "Revoke an API token, by name or id";
    get "/people" list_people query ListPeopleRequest => ListPeopleResponse, "people", "List people and their roles";
    post "/people" add_person body AddPersonRequest => PersonCode, "people", "Add a person; they set a password with the code, which is shown once";
    patch "/people/{person}" set_person body SetPersonRequest => PersonCode, "people", "Change the role of a person, or reset the password";
    delete "/people/{person}" remove_person query RemovePersonRequest => PeopleChanged, "people", "Remove a person";
    post "/setup-code" create_setup_code body CreateSetupCodeRequest => PersonCode, "people", "Create a code with which somebody becomes an admin; it is shown once";
    get "/audit" list_audit query ListAuditRequest => ListAuditResponse, "people", "Read the audit log: who changed what, and with which result";
    put "/acme" set_acme body SetAcmeRequest => DomainChanged, "domains", "Set the ACME server that issues certificates";

    get "/notifications" list_notifications query ListNotificationsRequest => ListNotificationsResponse, "notifications", "List notification channels, and whether messages arrive";
    post "/notifications" add_notification body AddNotificationRequest => AddNotificationResponse, "notifications", "Add a notification channel: Slack, mail or a webhook, whose secret is shown once";
    post "/notifications/{name}/test" test_notification body TestNotificationRequest => TestNotificationResponse, "notifications", "Send a test message to a notification channel";
    delete "/notifications/{name}" remove_notification query RemoveNotificationRequest => RemoveNotificationResponse, "notifications", "Remove a notification channel";

    get "/status" status query StatusRequest => StatusResponse, "projects", "Show what runs in each environment";
    get "/projects" list_projects query ListProjectsRequest => ListProjectsResponse, "projects", "List projects";
    post "/projects" create_project body CreateProjectRequest => CreateProjectResponse, "projects", "Create a project";
    post "/projects/{project}/environments/{environment}/rollback" rollback body RollbackRequest => Accepted, "deployments", "Roll back to the release of an earlier deployment";
    post "/projects/{project}/environments/{environment}/scale" scale body ScaleRequest => ScaleResponse, "projects", "Set the number of instances of each process";
    delete "/projects/{project}" remove_project query RemoveProjectRequest => LifecycleChanged, "projects", "Remove a project with all of its environments";
    delete "/projects/{project}/environments/{environment}" remove_environment query RemoveEnvironmentRequest => LifecycleChanged, "projects", "Remove an environment, once nothing of it runs any more";
    post "/projects/{project}/environments/{environment}/stop" stop_environment body StopEnvironmentRequest => LifecycleChanged, "projects", "Stop an environment until it is started or deployed again";
    post "/projects/{project}/environments/{environment}/start" start_environment body StartEnvironmentRequest => LifecycleChanged, "projects", "Start an environment that was stopped";
    delete "/projects/{project}/environments/{environment}/scale" reset_scale query ResetScaleRequest => LifecycleChanged, "projects", "Reset the number of instances to that of temps.toml";
    get "/projects/{project}/environments/{environment}/variables" list_variables query ListVariablesRequest => ListVariablesResponse, "projects", "List variables; their values are left out unless asked for";
    patch "/projects/{project}/environments/{environment}/variables" set_variables body SetVariablesRequest => SetVariablesResponse, "projects", "Set and remove variables, for the next release";
    get "/projects/{project}/environments/{environment}/secrets" list_secrets query ListSecretsRequest => ListSecretsResponse, "projects", "List secrets; their values are never shown";
    patch "/projects/{project}/environments/{environment}/secrets" set_secrets body SetSecretsRequest => SecretsChanged, "projects", "Set and remove secrets, for the next release";
    get "/projects/{project}/environments/{environment}/settings" get_settings query GetSettingsRequest => GetSettingsResponse, "projects", "List settings, where each value comes from, and what deploying again would change";
    patch "/projects/{project}/environments/{environment}/settings" set_settings body SetSettingsRequest => SetSettingsResponse, "projects", "Set and unset settings, for the next deployment";
    put "/projects/{project}/environments/{environment}/maintenance" set_maintenance body SetMaintenanceRequest => SetMaintenanceResponse, "projects", "Turn maintenance mode on or off";
    get "/projects/{project}/environments/{environment}/assets" list_assets query ListAssetsRequest => ListAssetsResponse, "projects", "List the asset archives of recent releases";
    post "/projects/{project}/environments/{environment}/assets/purge" purge_assets body PurgeAssetsRequest => PurgeAssetsResponse, "projects", "Delete the asset archive of one release, or of all";

    get "/repositories" list_repositories query ListRepositoriesRequest => ListRepositoriesResponse, "repositories", "List the repositories that projects follow, and what became of their commits";
    put "/projects/{project}/repository" connect_repository body ConnectRepositoryRequest => ConnectRepositoryResponse, "repositories", "Have a project follow the branches and pull requests of a repository";
    post "/projects/{project}/repository/sync" sync_repository body SyncRepositoryRequest => RepositoryChanged, "repositories", "Look at the repository of a project now";
    delete "/projects/{project}/repository" disconnect_repository query DisconnectRepositoryRequest => RepositoryChanged, "repositories", "Stop following the repository of a project";
    get "/previews" list_previews query ListPreviewsRequest => ListPreviewsResponse, "repositories", "List previews, and pull requests of forks that wait for permission";
    delete "/projects/{project}/previews/{environment}" remove_preview query RemovePreviewRequest => PreviewChanged, "repositories", "Remove a preview";
    post "/projects/{project}/previews/approve" approve_preview body ApprovePreviewRequest => PreviewChanged, "repositories", "Build a pull request of a fork at one commit";
    post "/projects/{project}/previews/password" renew_preview_password body RenewPreviewPasswordRequest => PreviewChanged, "repositories", "Replace the password of all previews of a project";

    get "/projects/{project}/environments/{environment}/metrics" get_history query GetHistoryRequest => GetHistoryResponse, "projects", "Read requests, errors and response times over time, from all nodes";
    get "/projects/{project}/environments/{environment}/usage" get_usage query GetUsageRequest => UsageHistory, "projects", "Read which processors, memory, disks and networks instances used";
    get "/usage" get_node_usage query GetNodeUsageRequest => UsageHistory, "nodes", "Read which processors, memory, disks and networks machines used";
    get "/traffic" get_traffic query GetTrafficRequest => GetTrafficResponse, "projects", "Read the requests of the last hour by environment and by node";
    get "/deployments" list_deployments query ListDeploymentsRequest => ListDeploymentsResponse, "deployments", "List deployments, the newest first";
    get "/deployments/{number}" get_deployment query GetDeploymentRequest => DeploymentDetail, "deployments", "Show a deployment with its instances and its events";
    get "/deployments/{number}/metrics" get_metrics query GetMetricsRequest => DeploymentMetrics, "deployments", "Show errors and response times before, during and after a deployment, and how many requests failed";
    post "/deployments/{deployment}/redeploy" redeploy body RedeployRequest => Accepted, "deployments", "Deploy the same source again, with the current settings and variables";
    post "/deployments/{deployment}/cancel" cancel body CancelRequest => Accepted, "deployments", "Cancel a deployment";
    post "/deployments/{deployment}/pause" pause body PauseRequest => Accepted, "deployments", "Pause a deployment after its current step";
    post "/deployments/{deployment}/resume" resume body ResumeRequest => Accepted, "deployments", "Resume a paused deployment";
    post "/deployments/{deployment}/promote" promote body PromoteRequest => Accepted, "deployments", "Continue with the next step now, or skip all holds";
    get "/instances/{instance}" explain_instance query ExplainInstanceRequest => InstanceStory, "deployments", "Explain why an instance was started, withdrawn or ended";
    post "/images/resolve" resolve_image body ResolveImageRequest => ResolveImageResponse, "deployments", "Resolve the name of an image";
    get "/bundles/{digest}" has_bundle query HasBundleRequest => HasBundleResponse, "deployments", "Check whether a bundle is stored";

    get "/domains" list_domains query ListDomainsRequest => ListDomainsResponse, "domains", "List domains and their certificates";
    post "/domains" add_domain body AddDomainRequest => DomainChanged, "domains", "Add a domain to an environment";
    delete "/domains/{name}" remove_domain query RemoveDomainRequest => DomainChanged, "domains", "Remove a domain";
    post "/domains/{name}/verify" verify_domain body VerifyDomainRequest => VerifyDomainResponse, "domains", "Check whether requests to a domain reach this cluster";

    get "/nodes" list_nodes query ListNodesRequest => ListNodesResponse, "nodes", "List nodes";
    get "/nodes/{node}" get_node query GetNodeRequest => NodeDetail, "nodes", "Show a node, what is left on it, and its events";
    post "/nodes/{node}/cordon" cordon_node body CordonNodeRequest => NodeChanged, "nodes", "Start no new instances on a node";
    post "/nodes/{node}/uncordon" uncordon_node body UncordonNodeRequest => NodeChanged, "nodes", "Allow new instances on a node again";
    post "/nodes/{node}/drain" drain_node body DrainNodeRequest => NodeChanged, "nodes", "Move all instances off a node";
    post "/nodes/{node}/reboot" reboot_node body RebootNodeRequest => NodeChanged, "nodes", "Drain a node, reboot its machine, and use it again afterwards";
    delete "/nodes/{node}" remove_node query RemoveNodeRequest => NodeChanged, "nodes", "Remove a node for good";
}
