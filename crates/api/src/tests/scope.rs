//! Authorization matrix. Tests every operation with every role. Each role is granted in three ways:
//! cluster-wide, in the target project, and in another project.

use futures_util::StreamExt;
use serde_json::json;
use temps_core::command::{Action, Command};
use temps_core::model::{DeploymentId, EnvironmentId, EnvironmentStatus, Grant, NodeId, ReleaseId, Role};
use temps_identity::token::ApiToken;
use temps_ledger::Ledger;
use temps_wire::client::{Api, Client, ClientError};
use temps_wire::proto::{
    DeployRequest, ListDeploymentsRequest, ListDomainsRequest, ListNodesRequest, ListProjectsRequest,
    StatusRequest, WatchDeploymentRequest, WhoAmIRequest,
};
use tonic::{Code, Response, Status};

use super::cluster::{Cluster, deploy, deploy_request, project_grant};
use crate::operations::{ROLES, SCOPES};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AuthOutcome {
    /// Authorized. The operation may still fail for other reasons.
    Allowed,
    /// Denied with an explicit permission error.
    Forbidden,
    /// Denied as if the resource did not exist.
    NotFound,
}

/// A cluster with two projects, each with a deployment, an instance and a domain.
struct Fixture {
    cluster: Cluster,
    shop: ProjectResources,
    blog: ProjectResources,
}

#[derive(Clone, Copy)]
struct ProjectResources {
    project: &'static str,
    deployment: u64,
    instance: u64,
    domain: &'static str,
}

impl Fixture {
    async fn new() -> Self {
        let cluster = Cluster::start(1).await;
        let client = cluster.client();
        let shop_deployment = deploy(&client, "v1").await;
        let request = DeployRequest { project: "blog".to_owned(), ..deploy_request("v1") };
        let blog_deployment = super::cluster::send_deploy(&client, request).await.unwrap();
        for (number, release) in [(shop_deployment, 1), (blog_deployment, 2)] {
            let deployment = DeploymentId(number);
            let environment = cluster.log.state().deployments[&deployment].environment;
            cluster.apply_plan(vec![Action::Begin { deployment }]).await;
            cluster
                .apply_plan(vec![Action::Start {
                    environment,
                    deployment: Some(deployment),
                    release: ReleaseId(release),
                    process: "web".to_owned(),
                    slot: 0,
                    node: NodeId(1),
                    reason: None,
                }])
                .await;
        }
        let shop = ProjectResources {
            project: "shop",
            deployment: shop_deployment,
            instance: 1,
            domain: "www.shop.example",
        };
        let blog = ProjectResources {
            project: "blog",
            deployment: blog_deployment,
            instance: 2,
            domain: "www.blog.example",
        };
        let fixture = Self { cluster, shop, blog };
        fixture.add_domain(shop).await;
        fixture.add_domain(blog).await;
        fixture
    }

    /// Adds the project's domain, or re-adds it if an earlier operation removed it.
    async fn add_domain(&self, ProjectResources { project, domain, .. }: ProjectResources) {
        let (project, environment) = (project.to_owned(), "production".to_owned());
        self.cluster.write(Command::AddDomain { project, environment, name: domain.to_owned() }).await;
    }

    async fn client(&self, name: &str, grant: impl Into<Grant>) -> Client {
        let token = ApiToken::random(self.cluster.admin_token.fingerprint());
        self.cluster.register_token(name, &token, grant).await;
        self.cluster.client_with_token(&token)
    }
}

/// Calls an operation on existing resources, so that only authorization can cause a denial.
async fn call_on_target(api: &mut Api, operation: &str, target: ProjectResources) -> Result<(), Status> {
    let ProjectResources { project, deployment, instance, domain } = target;
    let deploy_request = DeployRequest { project: project.to_owned(), ..deploy_request("v2") };
    let mut fields = json!({
        "project": project,
        "database": project,
        "environment": "production",
        "deployment": deployment,
        "number": deployment,
        "instance": instance,
    });
    match operation {
        "deploy" => return api.deploy(deploy_request).await.map(drop),
        "compare_deploy" => return api.compare_deploy(deploy_request).await.map(drop),
        "preview_deployment" => return api.preview_deployment(deploy_request).await.map(drop),
        "create_project" => fields["name"] = json!(project),
        "purge_assets" => fields["all"] = json!(true),
        "remove_domain" => fields["name"] = json!(domain),
        // The following requests are deliberately invalid, so that they have no side effects and send no
        // probes.
        "verify_domain" => fields = json!({ "name": domain, "port": 70_000 }),
        "add_domain" => fields["name"] = json!("x y"),
        "remove_environment" => fields["environment"] = json!("none"),
        "rollback" => fields["to"] = json!(99),
        _ => {}
    }
    super::roles::call_operation(api, operation, fields).await
}

async fn auth_outcome(
    client: &Client,
    operation: &'static str,
    target: ProjectResources,
    not_found_message: &str,
) -> AuthOutcome {
    let call = client
        .call(|mut api| async move { call_on_target(&mut api, operation, target).await.map(Response::new) });
    match call.await {
        Err(ClientError::Forbidden { .. }) => AuthOutcome::Forbidden,
        Err(ClientError::NotFound { message }) if message == not_found_message => AuthOutcome::NotFound,
        Err(ClientError::Unauthenticated { message }) => unreachable!("{operation}: {message}"),
        _ => AuthOutcome::Allowed,
    }
}

/// Returns the name of an operation's scope in the operations table.
fn scope_name(operation: &str) -> &'static str {
    let scope_expr = SCOPES.iter().find(|(name, _)| *name == operation).unwrap().1;
    ["Anywhere", "Listing", "Cluster", "Project", "Deployment", "Instance", "Domain"]
        .into_iter()
        .find(|keyword| scope_expr.contains(keyword))
        .unwrap_or_else(|| panic!("{operation} has unknown scope {scope_expr}"))
}

/// Returns the not-found message for the operation's target.
fn not_found_message(operation: &str, target: ProjectResources) -> String {
    match scope_name(operation) {
        "Deployment" => format!("there is no deployment #{}", target.deployment),
        "Instance" => format!("there is no instance i{}", target.instance),
        "Domain" => format!("there is no domain {:?}", target.domain),
        _ => format!("there is no project {:?}", target.project),
    }
}

#[tokio::test]
async fn authorizes_every_operation_for_every_grant() {
    let fixture = Fixture::new().await;
    for role in [Role::Viewer, Role::Deployer, Role::Admin] {
        let cluster_client = fixture.client(&format!("all-{}", role.as_str()), role).await;
        let shop_client =
            fixture.client(&format!("shop-{}", role.as_str()), project_grant("shop", role)).await;
        // Skip `remove_project`, which would remove the resources that the other operations need.
        for (operation, min_role) in ROLES.iter().filter(|(operation, _)| *operation != "remove_project") {
            let outcome_for_role =
                if role >= *min_role { AuthOutcome::Allowed } else { AuthOutcome::Forbidden };
            let other_project_outcome = match scope_name(operation) {
                "Anywhere" => outcome_for_role,
                // These list operations have no project parameter and filter their results instead. All other
                // list operations return "not found" for another project.
                "Listing"
                    if [
                        "list_projects",
                        "get_traffic",
                        "list_domains",
                        "list_nodes",
                        "list_repositories",
                        "list_databases",
                    ]
                    .contains(operation) =>
                {
                    outcome_for_role
                }
                "Listing" | "Deployment" | "Instance" | "Domain" => AuthOutcome::NotFound,
                "Project" if *min_role == Role::Viewer => AuthOutcome::NotFound,
                "Project" | "Cluster" => AuthOutcome::Forbidden,
                other => unreachable!("{other}"),
            };
            let own_project_outcome =
                if scope_name(operation) == "Cluster" { AuthOutcome::Forbidden } else { outcome_for_role };
            for (client, target, expected) in [
                (&cluster_client, fixture.shop, outcome_for_role),
                (&cluster_client, fixture.blog, outcome_for_role),
                (&shop_client, fixture.shop, own_project_outcome),
                (&shop_client, fixture.blog, other_project_outcome),
            ] {
                fixture.add_domain(target).await;
                let not_found_text = not_found_message(operation, target);
                let outcome = auth_outcome(client, operation, target, &not_found_text).await;
                let (role_name, project) = (role.as_str(), target.project);
                assert_eq!(outcome, expected, "{role_name} of {project}: {operation} (needs {min_role:?})");
            }
        }
    }
}

#[tokio::test]
async fn only_project_admin_can_remove_project() {
    let fixture = Fixture::new().await;
    let clients = [
        (fixture.client("all-deployer", Role::Deployer).await, AuthOutcome::Forbidden),
        (fixture.client("blog-admin", project_grant("blog", Role::Admin)).await, AuthOutcome::Forbidden),
        (fixture.client("shop-admin", project_grant("shop", Role::Admin)).await, AuthOutcome::Allowed),
    ];
    for (client, expected) in clients {
        assert_eq!(auth_outcome(&client, "remove_project", fixture.shop, "").await, expected);
    }
    let status = &fixture.cluster.log.state().environments[&EnvironmentId(1)].status;
    assert_eq!(*status, EnvironmentStatus::Removing { with_project: true });
}

/// Hidden and nonexistent resources get identical responses.
#[tokio::test]
async fn hidden_resources_look_like_missing_ones() {
    let fixture = Fixture::new().await;
    let missing_resources =
        ProjectResources { project: "nope", deployment: 77, instance: 77, domain: "www.nope.example" };
    for role in [Role::Viewer, Role::Deployer, Role::Admin] {
        let client = fixture.client(&format!("shop-{}", role.as_str()), project_grant("shop", role)).await;
        for (operation, _) in ROLES {
            let mut responses = Vec::new();
            for target in [fixture.blog, missing_resources] {
                let call = client.call(|mut api| async move {
                    call_on_target(&mut api, operation, target).await.map(Response::new)
                });
                let names = [
                    target.project.to_owned(),
                    format!("#{}", target.deployment),
                    format!("i{}", target.instance),
                    target.domain.to_owned(),
                ];
                let response = format!("{:?}", call.await);
                responses.push(names.iter().rev().fold(response, |text, name| text.replace(name, "_")));
            }
            assert_eq!(responses[0], responses[1], "{role:?}: {operation}");
        }
    }
}

#[tokio::test]
async fn lists_include_only_visible_projects() {
    let fixture = Fixture::new().await;
    let client = fixture.client("viewer", project_grant("shop", Role::Viewer)).await;
    let projects_call = client.call(|mut api| async move { api.list_projects(ListProjectsRequest {}).await });
    assert_eq!(projects_call.await.unwrap().names, ["shop"]);
    let default_request = ListDeploymentsRequest::default;
    let deployments =
        client.call(|mut api| async move { api.list_deployments(default_request()).await }).await.unwrap();
    assert!(!deployments.deployments.is_empty());
    assert!(deployments.deployments.iter().all(|d| d.project == "shop"), "{deployments:?}");
    let status_call = client.call(|mut api| async move { api.status(StatusRequest::default()).await });
    let status = status_call.await.unwrap();
    assert_eq!(status.environments.iter().map(|e| e.project.as_str()).collect::<Vec<_>>(), ["shop"]);
    let domains_call =
        client.call(|mut api| async move { api.list_domains(ListDomainsRequest::default()).await });
    let domains = domains_call.await.unwrap().domains;
    assert!(!domains.is_empty() && domains.iter().all(|d| d.project == "shop"), "{domains:?}");
    let nodes_call = client.call(|mut api| async move { api.list_nodes(ListNodesRequest {}).await });
    let node = &nodes_call.await.unwrap().nodes[0];
    assert_eq!(
        (node.name.as_str(), node.status.as_str()),
        ("node-1", "up"),
        "deploying needs node names and statuses"
    );
    assert_eq!((node.control.as_str(), node.instances, node.leader), ("", 0, false));
    let caller = client.call(|mut api| async move { api.who_am_i(WhoAmIRequest {}).await }).await.unwrap();
    assert_eq!(
        (caller.kind.as_str(), caller.role.as_str(), caller.projects["shop"].as_str()),
        ("token", "", "viewer")
    );
}

#[tokio::test]
async fn denial_names_granted_and_required_scope() {
    let fixture = Fixture::new().await;
    let client = fixture.client("ci", project_grant("shop", Role::Deployer)).await;
    let error_message = async |operation: &'static str, target: ProjectResources| {
        let call = client.call(|mut api| async move {
            call_on_target(&mut api, operation, target).await.map(Response::new)
        });
        call.await.unwrap_err().to_string()
    };
    assert_eq!(
        error_message("deploy", fixture.blog).await,
        "token \"ci\" is deployer in shop; deploying needs a deployer in project \"blog\""
    );
    assert_eq!(
        error_message("cordon_node", fixture.shop).await,
        "token \"ci\" is deployer in shop; cordoning a node needs an admin of the whole cluster"
    );
    let viewer = fixture.client("eye", project_grant("shop", Role::Viewer)).await;
    let call = viewer.call(|mut api| async move {
        call_on_target(&mut api, "cancel", fixture.shop).await.map(Response::new)
    });
    let message = call.await.unwrap_err().to_string();
    assert_eq!(message, "token \"eye\" is a viewer there; cancelling needs a deployer");
}

#[tokio::test]
async fn can_grant_role_in_future_project() {
    let fixture = Fixture::new().await;
    let client = fixture.client("ci", project_grant("new", Role::Deployer)).await;
    super::cluster::put_bundle(&client, &super::cluster::digest("v1"), "v1").await.unwrap();
    let request = DeployRequest { project: "new".to_owned(), ..deploy_request("v1") };
    super::cluster::send_deploy(&client, request).await.unwrap();
}

#[tokio::test]
async fn stream_closes_when_token_is_revoked() {
    let fixture = Fixture::new().await;
    let client = fixture.client("eye", project_grant("shop", Role::Viewer)).await;
    let number = fixture.shop.deployment;
    let watch_call = client.call(|mut api| async move {
        api.watch_deployment(WatchDeploymentRequest { number, after: None }).await
    });
    let mut events = watch_call.await.unwrap();
    assert!(events.message().await.unwrap().is_some());
    let id = fixture.cluster.log.state().tokens.values().find(|token| token.name == "eye").unwrap().id;
    let revoke_command = temps_core::command::Access::RevokeToken { token: id };
    fixture.cluster.write(Command::Access(revoke_command)).await;
    let remaining_events: Vec<_> = events.by_ref().collect().await;
    let error = remaining_events.last().unwrap().as_ref().unwrap_err();
    assert_eq!(error.code(), Code::Unauthenticated, "{error}");
}
