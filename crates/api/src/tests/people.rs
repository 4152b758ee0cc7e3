//! API tests for tokens, users and the audit log.

use temps_core::audit;
use temps_core::model::{ActorKind, Role};
use temps_identity::token::ApiToken;
use temps_ledger::Ledger;
use temps_wire::client::{Api, Client, ClientError};
use temps_wire::proto::{
    AddPersonRequest, CreateProjectRequest, CreateSetupCodeRequest, CreateTokenRequest, Grant,
    ListAuditRequest, ListPeopleRequest, ListTokensRequest, PersonCode, RemovePersonRequest,
    RevokeTokenRequest, SetPersonRequest, WhoAmIRequest,
};

use super::cluster::Cluster;

async fn create_token(
    client: &Client,
    key: &str,
    request: CreateTokenRequest,
) -> Result<ApiToken, ClientError> {
    let response = client.call_with_key(key, |mut api| {
        let request = request.clone();
        async move { api.create_token(request).await }
    });
    Ok(response.await?.token.parse().unwrap())
}

fn token_request(name: &str, role: &str) -> CreateTokenRequest {
    CreateTokenRequest { name: name.to_owned(), role: role.to_owned(), ..CreateTokenRequest::default() }
}

async fn revoke_token(client: &Client, key: &str, token: &str) -> Result<bool, ClientError> {
    let request = RevokeTokenRequest { token: token.to_owned() };
    let response = client.call_with_key(key, |mut api| {
        let request = request.clone();
        async move { api.revoke_token(request).await }
    });
    Ok(response.await?.no_change)
}

async fn add_user(client: &Client, name: &str, role: &str) -> Result<PersonCode, ClientError> {
    let grant = Some(Grant { role: role.to_owned(), ..Grant::default() });
    let request = AddPersonRequest { name: name.to_owned(), grant, ttl_ms: 0 };
    client.send(&request, Api::add_person).await
}

async fn caller_name(client: &Client) -> Result<String, ClientError> {
    client.call(|mut api| async move { api.who_am_i(WhoAmIRequest {}).await }).await.map(|caller| caller.name)
}

#[tokio::test]
async fn every_node_rejects_revoked_token_immediately() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client();
    let token = create_token(&client, "k", token_request("ci", "deployer")).await.unwrap();
    let token_client = cluster.client_with_token(&token);
    assert_eq!(caller_name(&token_client).await.as_deref(), Ok("ci"));
    assert_eq!(revoke_token(&client, "r1", "ci").await, Ok(false));
    // Retry the same request, as a client would after losing the response.
    assert_eq!(revoke_token(&client, "r1", "ci").await, Ok(false));
    assert!(matches!(revoke_token(&client, "r2", "ci").await, Err(ClientError::NotFound { .. })));
    for node in &cluster.nodes {
        let client = Client::new(vec![node.address.clone()], &token);
        let error = caller_name(&client).await.unwrap_err();
        assert_eq!(
            error,
            ClientError::Unauthenticated { message: "the token is unknown or was revoked".to_owned() }
        );
    }
    let recreated_token = create_token(&client, "k3", token_request("ci", "viewer")).await.unwrap();
    assert_ne!(recreated_token, token);
    assert!(
        matches!(revoke_token(&client, "r3", "t1").await, Err(ClientError::Conflict { .. })),
        "the last admin token cannot be revoked"
    );
}

#[tokio::test]
async fn expired_token_is_rejected_and_still_listed() {
    let cluster = Cluster::start(1).await;
    cluster.create_project("shop").await;
    let client = cluster.client();
    let request = CreateTokenRequest {
        projects: [("shop".to_owned(), "viewer".to_owned())].into(),
        ttl_ms: 1,
        ..token_request("brief", "")
    };
    let token = create_token(&client, "k", request).await.unwrap();
    while cluster.log.now() < cluster.log.state().tokens.values().last().unwrap().expires_at.unwrap() {
        tokio::task::yield_now().await;
    }
    let error = caller_name(&cluster.client_with_token(&token)).await.unwrap_err().to_string();
    assert!(error.contains("the token has expired"), "{error}");
    let list_call = client.call(|mut api| async move { api.list_tokens(ListTokensRequest {}).await });
    let tokens = list_call.await.unwrap().tokens;
    assert_eq!((tokens[0].name.as_str(), tokens[0].expires_in_ms), ("admin", None));
    assert_eq!((tokens[1].name.as_str(), tokens[1].expires_in_ms), ("brief", Some(0)));
    assert_eq!(tokens[1].grant.as_ref().unwrap().projects["shop"], "viewer");
    for invalid_request in [
        token_request("x", "king"),
        token_request("x", ""),
        CreateTokenRequest {
            projects: [("shop".to_owned(), "viewer".to_owned())].into(),
            ..token_request("x", "admin")
        },
        CreateTokenRequest { ttl_ms: u64::MAX, ..token_request("x", "admin") },
    ] {
        let error = create_token(&client, "bad", invalid_request).await.unwrap_err();
        assert!(matches!(error, ClientError::Invalid { .. }), "{error}");
    }
}

#[tokio::test]
async fn adds_updates_and_removes_users() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let invitation = add_user(&client, "Anna@Example.com", "deployer").await.unwrap();
    assert_eq!((invitation.name.as_str(), invitation.ttl_ms), ("anna@example.com", 86_400_000));
    assert!(invitation.code.starts_with("tempscode1."));
    assert!(
        !format!("{:?}", cluster.log.state()).contains(&invitation.code),
        "the log holds only the code's hash"
    );
    assert!(matches!(
        add_user(&client, "anna@example.com", "viewer").await,
        Err(ClientError::Conflict { .. })
    ));

    let request = SetPersonRequest {
        person: "u1".to_owned(),
        grant: Some(Grant { role: "viewer".to_owned(), ..Grant::default() }),
        ..SetPersonRequest::default()
    };
    let update_response = client.send(&request, Api::set_person).await.unwrap();
    assert_eq!((update_response.code.as_str(), update_response.no_change), ("", false));
    let list_call = client.call(|mut api| async move { api.list_people(ListPeopleRequest {}).await });
    let users = list_call.await.unwrap().people;
    let anna = &users[0];
    assert_eq!((anna.id.as_str(), anna.has_password, anna.disabled, anna.sessions), ("u1", false, false, 0));
    assert_eq!(anna.grant.as_ref().unwrap().role, "viewer");
    assert!(anna.code_expires_in_ms.is_some());

    let remove_anna = async || {
        let call = client.call(|mut api| async move {
            api.remove_person(RemovePersonRequest { person: "anna@example.com".to_owned() }).await
        });
        call.await
    };
    remove_anna().await.unwrap();
    let error = remove_anna().await.unwrap_err().to_string();
    assert_eq!(error, "there is no user \"anna@example.com\"");
    let setup_code = client
        .call(|mut api| async move { api.create_setup_code(CreateSetupCodeRequest::default()).await })
        .await
        .unwrap();
    assert_eq!((setup_code.code.starts_with("tempscode1."), setup_code.ttl_ms), (true, 3_600_000));
}

#[tokio::test]
async fn audits_each_change_once_with_actor_and_address() {
    let cluster = Cluster::start(2).await;
    let client = cluster.client();
    let token = create_token(&client, "k", token_request("ci", "deployer")).await.unwrap();
    create_token(&client, "k", token_request("ci", "deployer")).await.unwrap();
    let deployer_client = cluster.client_with_token(&token);
    for name in ["shop", "shop", "No_Name"] {
        let request = CreateProjectRequest { name: name.to_owned() };
        let _ = deployer_client.send(&request, Api::create_project).await;
    }
    let list_audit = async |request: ListAuditRequest| {
        let call = client.send(&request, Api::list_audit);
        call.await.unwrap()
    };
    let audit_log = list_audit(ListAuditRequest { by: "ci".to_owned(), ..ListAuditRequest::default() }).await;
    let lines: Vec<_> =
        audit_log.entries.iter().map(|e| (e.operation.as_str(), e.outcome.as_str())).collect();
    assert_eq!(
        lines,
        [("project create", "done"), ("project create", "no change"), ("project create", "refused")]
    );
    let last_entry = &audit_log.entries[2];
    assert_eq!((last_entry.kind.as_str(), last_entry.from.as_str()), ("token", "127.0.0.1"));
    assert!(last_entry.why.contains("must be 1 to 40 lower-case letters"), "{}", last_entry.why);

    let admin_log =
        list_audit(ListAuditRequest { by: "admin".to_owned(), ..ListAuditRequest::default() }).await;
    assert_eq!(admin_log.entries.len(), 1, "a retried request is audited once");
    let newest_entries =
        list_audit(ListAuditRequest { limit: 2, ..ListAuditRequest::default() }).await.entries;
    assert_eq!(
        newest_entries.iter().map(|e| e.index).collect::<Vec<_>>(),
        [audit_log.entries[1].index, last_entry.index]
    );
    let start_index = newest_entries[0].index;
    let next_entries =
        list_audit(ListAuditRequest { after: Some(start_index), ..ListAuditRequest::default() })
            .await
            .entries;
    assert_eq!(next_entries, newest_entries[1..]);
    let shop_log =
        list_audit(ListAuditRequest { project: "shop".to_owned(), ..ListAuditRequest::default() }).await;
    assert_eq!(shop_log.entries.len(), 2);
    let state = cluster.log.state();
    let entries: Vec<_> = state.audit.entries.values().map(AsRef::as_ref).collect();
    assert!(audit::verify_chain("", entries.iter().copied()).is_ok());
    assert!(entries.iter().any(|entry| entry.kind == ActorKind::Node && entry.actor == "node-2"));
    assert!(state.tokens.values().all(|t| t.grant.highest_role() >= Some(Role::Viewer)));
}
