use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use temps_core::command::Command;
use temps_core::model::Role;
use temps_identity::NodeIdentity;
use temps_identity::token::ApiToken;
use temps_wire::client::{Api, Client, ClientError};
use temps_wire::proto::ListVariablesRequest;
use tonic::{Response, Status};

use super::cluster::Cluster;
use crate::operations::{ROLES, call_by_name};

/// Calls an operation, filling in its request from the matching entries of `fields`. All other request fields
/// are empty.
pub(super) async fn call_operation(api: &mut Api, operation: &str, mut fields: Value) -> Result<(), Status> {
    if operation == "rotate_ca" {
        // An empty request would start a CA rotation.
        fields["finish"] = true.into();
    }
    call_by_name(api, operation, &fields).await
}

/// Returns a default message, overridden by each entry of `fields` whose name and type match a message field.
pub(crate) fn message_with<M: Default + Serialize + DeserializeOwned>(fields: &Value) -> M {
    let mut message = serde_json::to_value(M::default()).unwrap();
    for (name, value) in message.as_object_mut().unwrap() {
        if let Some(new_value) =
            fields.get(name).filter(|new_value| new_value.is_string() == value.is_string())
        {
            *value = new_value.clone();
        }
    }
    serde_json::from_value(message).unwrap()
}

async fn call_as(client: &Client, operation: &'static str) -> Result<(), ClientError> {
    client
        .call(
            |mut api| async move { call_operation(&mut api, operation, json!({})).await.map(Response::new) },
        )
        .await
}

async fn create_token(cluster: &Cluster, name: &str, role: Role) -> ApiToken {
    let token = ApiToken::random(cluster.admin_token.fingerprint());
    cluster.register_token(name, &token, role).await;
    token
}

#[tokio::test]
async fn every_operation_requires_its_role() {
    let cluster = Cluster::start(1).await;
    for role in [Role::Viewer, Role::Deployer, Role::Admin] {
        let name = format!("a-{}", role.as_str());
        let client = cluster.client_with_token(&create_token(&cluster, &name, role).await);
        for (operation, min_role) in ROLES {
            let result = call_as(&client, operation).await;
            let is_forbidden = matches!(&result, Err(ClientError::Forbidden { .. }));
            assert_eq!(is_forbidden, role < *min_role, "{role:?} calls {operation}: {result:?}");
            assert!(!matches!(result, Err(ClientError::Unauthenticated { .. })), "{operation}");
        }
    }
}

#[tokio::test]
async fn rejects_unknown_and_foreign_tokens() {
    let cluster = Cluster::start(1).await;
    let unknown_token_client =
        cluster.client_with_token(&ApiToken::random(cluster.admin_token.fingerprint()));
    for (operation, _) in ROLES {
        let result = call_as(&unknown_token_client, operation).await;
        assert!(matches!(result, Err(ClientError::Unauthenticated { .. })), "{operation}: {result:?}");
    }
    let foreign_identity = NodeIdentity::bootstrap("other", temps_core::model::NodeId(1)).unwrap();
    let foreign_client =
        cluster.client_with_token(&ApiToken::random(foreign_identity.ca_fingerprint().unwrap()));
    let result = call_as(&foreign_client, "who_am_i").await;
    assert!(matches!(result, Err(ClientError::Unauthenticated { .. })), "{result:?}");
}

#[tokio::test]
async fn denial_names_caller_role_and_required_role() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client_with_token(&create_token(&cluster, "ci", Role::Viewer).await);
    let message = call_as(&client, "deploy").await.unwrap_err().to_string();
    assert_eq!(message, "token \"ci\" is a viewer; deploying needs a deployer");
}

#[tokio::test]
async fn reading_variable_values_requires_deployer_role() {
    let cluster = Cluster::start(1).await;
    cluster.create_project("shop").await;
    let variables = [("KEY".to_owned(), temps_core::model::Redacted("CANARY".to_owned()))].into();
    cluster
        .write(Command::SetVariables {
            project: "shop".to_owned(),
            environment: "production".to_owned(),
            set: variables,
            remove: Vec::new(),
        })
        .await;
    let list_variables = async |role: Role, values: bool| {
        let client = cluster
            .client_with_token(&create_token(&cluster, &format!("t{}{values}", role as u8), role).await);
        client
            .call(|mut api| async move {
                let request = ListVariablesRequest {
                    project: "shop".to_owned(),
                    environment: "production".to_owned(),
                    values,
                };
                api.list_variables(request).await
            })
            .await
            .map(|response| response.variables["KEY"].clone())
    };
    assert_eq!(list_variables(Role::Viewer, false).await, Ok(String::new()));
    assert!(matches!(list_variables(Role::Viewer, true).await, Err(ClientError::Forbidden { .. })));
    assert_eq!(list_variables(Role::Deployer, true).await, Ok("CANARY".to_owned()));
}
