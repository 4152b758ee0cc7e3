//! Password sign-in and sessions.

use std::net::IpAddr;

use temps_core::command::{Access, Command, NewCode, Resource};
use temps_core::model::{Role, UserId};
use temps_identity::token::{CodeSecret, SessionSecret};
use temps_ledger::Ledger;
use temps_wire::proto::{CreateProjectRequest, WhoAmIRequest};
use temps_wire::serve::{PeerAddress, Slots};
use tonic::Code;

use super::cluster::{Cluster, project_grant};
use crate::auth::sessions::{SignInStep, authenticate_session, redeem_code, sign_in};
use crate::auth::sign_out::sign_out;
use crate::context::ApiContext;
use crate::operations::Operations;

const PASSWORD: &str = "correct horse battery";

fn client_ip() -> Option<IpAddr> {
    Some("192.0.2.7".parse().unwrap())
}

async fn invite_user(cluster: &Cluster, name: &str, role: Role) -> (UserId, String) {
    cluster.create_project("shop").await;
    let code = CodeSecret::random(cluster.admin_token.fingerprint());
    let new_code = NewCode { hash: code.hash(), ttl: 60_000 };
    let add_user_command =
        Access::AddUser { name: name.to_owned(), grant: project_grant("shop", role), code: new_code };
    let Resource::User(id) = cluster.write(Command::Access(add_user_command)).await else {
        panic!("no user was added")
    };
    (id, code.reveal())
}

fn session(step: SignInStep) -> SessionSecret {
    let SignInStep::Session(secret) = step else { panic!("{step:?}") };
    secret
}

fn context(cluster: &Cluster) -> &ApiContext {
    &cluster.nodes[0].context
}

#[tokio::test]
async fn invited_user_sets_password_and_signs_in_on_any_node() {
    let cluster = Cluster::start(2).await;
    let (_, code) = invite_user(&cluster, "anna@example.com", Role::Deployer).await;
    let first_session =
        session(redeem_code(context(&cluster), &code, None, PASSWORD, client_ip(), None).await.unwrap());
    let error = redeem_code(context(&cluster), &code, None, PASSWORD, client_ip(), None).await.unwrap_err();
    assert_eq!(error.code(), Code::PermissionDenied, "{error}");

    let other_node_context = &cluster.nodes[1].context;
    let second_session =
        session(sign_in(other_node_context, " Anna@Example.com", PASSWORD, client_ip(), None).await.unwrap());
    assert_ne!(first_session, second_session);
    for secret in [&first_session, &second_session] {
        let caller = authenticate_session(other_node_context, secret, client_ip()).await.unwrap();
        assert_eq!(caller.name(), "anna@example.com");
        let identity =
            Operations::who_am_i(other_node_context, caller.clone(), WhoAmIRequest {}).await.unwrap();
        assert_eq!((identity.kind.as_str(), identity.projects["shop"].as_str()), ("person", "deployer"));
        // The user can make changes only in their own project, and the changes are audited under their name.
        let create_request = |name: &str| CreateProjectRequest { name: name.to_owned() };
        Operations::create_project(other_node_context, caller.clone(), create_request("shop")).await.unwrap();
        let error =
            Operations::create_project(other_node_context, caller, create_request("blog")).await.unwrap_err();
        assert_eq!(
            error.message(),
            "person \"anna@example.com\" is deployer in shop; creating a project needs a deployer in project \"blog\""
        );
    }
    let state = cluster.log.state();
    let entry =
        state.audit.entries.values().find(|e| e.operation == "project create" && e.actor != "test").unwrap();
    assert_eq!(
        (entry.kind.as_str(), entry.actor.as_str(), entry.address.as_deref()),
        ("person", "anna@example.com", Some("192.0.2.7"))
    );

    let caller = authenticate_session(other_node_context, &first_session, client_ip()).await.unwrap();
    assert!(sign_out(other_node_context, &caller).await);
    assert!(authenticate_session(context(&cluster), &first_session, client_ip()).await.is_none());
    assert!(authenticate_session(context(&cluster), &second_session, client_ip()).await.is_some());
    let unknown_session = SessionSecret::random(cluster.admin_token.fingerprint());
    assert!(authenticate_session(context(&cluster), &unknown_session, client_ip()).await.is_none());
}

#[tokio::test]
async fn setup_code_creates_first_admin() {
    let cluster = Cluster::start(1).await;
    let code = CodeSecret::random(cluster.admin_token.fingerprint());
    let new_code = NewCode { hash: code.hash(), ttl: 60_000 };
    cluster.write(Command::Access(Access::SetupCode(new_code))).await;
    let context = context(&cluster);
    let code = code.reveal();
    for (name, password, expected) in [
        (None, PASSWORD, "choose a name"),
        (Some("ada"), "too short", "at least 12 characters"),
        (Some("ada.lovelace"), "ada.lovelace!", "too similar to the user name"),
        (Some("admin"), PASSWORD, "a token named \"admin\" already exists"),
    ] {
        let error = redeem_code(context, &code, name, password, None, None).await.unwrap_err();
        assert!(error.message().contains(expected), "{error}");
    }
    let secret = session(redeem_code(context, &code, Some("ada"), PASSWORD, None, None).await.unwrap());
    let caller = authenticate_session(context, &secret, None).await.unwrap();
    assert_eq!(caller.grant.global_role(), Some(Role::Admin));
    for (code, expected) in [
        (code, Code::PermissionDenied),
        (CodeSecret::random(cluster.admin_token.fingerprint()).reveal(), Code::PermissionDenied),
        (cluster.admin_token.reveal(), Code::InvalidArgument),
    ] {
        let error = redeem_code(context, &code, Some("eve"), PASSWORD, None, None).await.unwrap_err();
        assert_eq!(error.code(), expected, "{error}");
        assert!(!error.message().contains(&code));
    }
    let debug_output = format!("{:?} {secret:?}", cluster.log.state());
    assert!(!debug_output.contains(PASSWORD) && !debug_output.contains("argon2id"), "no password is printed");
}

#[tokio::test]
async fn failed_sign_ins_are_indistinguishable_and_rate_limited() {
    let cluster = Cluster::start(1).await;
    let (anna_id, code) = invite_user(&cluster, "anna", Role::Viewer).await;
    let context = context(&cluster);
    let error = sign_in(context, "anna", "", client_ip(), None).await.unwrap_err();
    assert_eq!(error.code(), Code::Unauthenticated, "a user without a password cannot sign in");
    redeem_code(context, &code, None, PASSWORD, client_ip(), None).await.unwrap();
    for name in ["anna", "nobody"] {
        let error = sign_in(context, name, "correct horse batterz", client_ip(), None).await.unwrap_err();
        assert_eq!(error.message(), "the user name or password is wrong");
    }
    sign_in(context, "anna", PASSWORD, client_ip(), None).await.unwrap();
    let mut last_error = None;
    for _ in 0..6 {
        last_error = sign_in(context, "anna", "wrong", client_ip(), None).await.err();
    }
    let error = last_error.unwrap();
    assert!(error.message().contains("try again in 30 s"), "{error}");
    let error = sign_in(context, "anna", PASSWORD, client_ip(), None).await.unwrap_err();
    assert_eq!(error.code(), Code::ResourceExhausted, "the lockout also applies to the correct password");

    let disable_anna_command =
        Access::UpdateUser { user: anna_id, grant: None, disabled: Some(true), code: None, basis: None };
    let ben_code = invite_user(&cluster, "ben", Role::Viewer).await.1;
    let ben_session = session(redeem_code(context, &ben_code, None, PASSWORD, None, None).await.unwrap());
    cluster.write(Command::Access(disable_anna_command)).await;
    assert!(authenticate_session(context, &ben_session, None).await.is_some());
    let ben_id = cluster.log.state().people.find_by_name("ben").unwrap().id;
    let disable_ben_command =
        Access::UpdateUser { user: ben_id, grant: None, disabled: Some(true), code: None, basis: None };
    cluster.write(Command::Access(disable_ben_command)).await;
    assert!(
        authenticate_session(context, &ben_session, None).await.is_none(),
        "a disabled user is signed out"
    );
    assert!(sign_in(context, "ben", PASSWORD, None, None).await.is_err());
}

#[tokio::test]
async fn setup_code_adds_nothing_to_the_audit_share_of_a_user() {
    let cluster = Cluster::start(1).await;
    invite_user(&cluster, "anna", Role::Viewer).await;
    for (ttl, reason, actor_ids) in [(1, "has expired", vec![]), (60_000, "already exists", vec![None])] {
        let code = CodeSecret::random(cluster.admin_token.fingerprint());
        cluster.write(Command::Access(Access::SetupCode(NewCode { hash: code.hash(), ttl }))).await;
        while cluster.log.now() < cluster.log.state().clock + 5 {
            tokio::task::yield_now().await;
        }
        let result = redeem_code(context(&cluster), &code.reveal(), Some("anna"), PASSWORD, None, None).await;
        assert!(result.unwrap_err().message().contains(reason), "{reason}");
        let state = cluster.log.state();
        let entries = state.audit.entries.values().filter(|entry| entry.actor == "anna");
        assert_eq!(entries.map(|entry| entry.actor_id).collect::<Vec<_>>(), actor_ids);
    }
}

#[tokio::test]
async fn counted_attempt_gives_up_its_anonymous_slot() {
    let cluster = Cluster::start(1).await;
    let (_, code) = invite_user(&cluster, "anna", Role::Viewer).await;
    let slots = Slots::new(2, 2);
    let [first, second] = [(); 2].map(|()| slots.take(PeerAddress(None)).unwrap());
    redeem_code(context(&cluster), &code, None, PASSWORD, None, Some(&first)).await.unwrap();
    sign_in(context(&cluster), "anna", PASSWORD, None, Some(&second)).await.unwrap();
    assert!(!first.release() && !second.release());
}
