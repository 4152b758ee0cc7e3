//! A request changes only the settings that it names.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use temps_core::command::{AcmeUpdate, Command, DatabaseRequest, NewDatabase};
use temps_core::model::{Acme, AddressMethod, Artifact, Redacted, Repository, Role, SecretForm};
use temps_identity::token::ApiToken;
use temps_ledger::Ledger;
use temps_wire::client::{Api, Client};
use temps_wire::proto::Grant;
use temps_wire::wording::responses;

use super::cluster::{Cluster, project_grant};

/// Sends a request that is written as JSON, and returns the error as text.
macro_rules! send {
    ($client:expr, $call:ident($message:ident), $request:expr) => {{
        let request: temps_wire::proto::$message = serde_json::from_value($request).unwrap();
        $client.send(&request, Api::$call).await.map_err(|error| error.to_string())
    }};
}

async fn with_projects(size: u64, names: &[&str]) -> (Cluster, Client) {
    let cluster = Cluster::start(size).await;
    for name in names {
        cluster.create_project(name).await;
    }
    let client = cluster.client();
    (cluster, client)
}

fn with(mut request: Value, fields: Value) -> Value {
    request.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    request
}

#[tokio::test]
async fn role_change_keeps_the_scope() {
    let (_cluster, client) = with_projects(1, &["wiki", "blog"]).await;
    send!(
        client,
        add_person(AddPersonRequest),
        json!({ "name": "ben", "grant": { "projects": { "wiki": "deployer" } } })
    )
    .unwrap();
    for (change, expected) in [
        (json!({ "grant": { "role": "admin" } }), "admin in wiki"),
        (json!({ "grant": { "projects": { "blog": "viewer" } } }), "viewer in blog, admin in wiki"),
        (json!({ "disabled": true }), "viewer in blog, admin in wiki"),
        (json!({ "remove_projects": ["wikki"] }), "ben has no role in \"wikki\""),
        (json!({ "remove_projects": ["wiki"] }), "viewer in blog"),
        (json!({ "remove_projects": ["blog"] }), "ben would have no project left"),
        (json!({ "all_projects": true }), "access to all projects needs a role"),
        (json!({ "all_projects": true, "grant": { "role": "deployer" } }), "deployer"),
        (json!({ "grant": { "role": "viewer" } }), "viewer"),
        (json!({ "remove_projects": ["blog"] }), "ben has a role in the whole cluster"),
        (json!({ "grant": { "projects": { "blog": "admin" } } }), "admin in blog"),
    ] {
        match send!(client, set_person(SetPersonRequest), with(json!({ "person": "ben" }), change)) {
            Ok(response) => assert_eq!(responses::grant(response.person.unwrap().grant.as_ref()), expected),
            Err(error) => assert!(expected.len() > 20 && error.contains(expected), "{expected}: {error}"),
        }
    }
}

#[tokio::test]
async fn concurrent_changes_do_not_undo_each_other() {
    let names = ["a", "b", "c", "d", "e", "f", "g", "h"];
    let (cluster, client) = with_projects(3, &names).await;
    send!(
        client,
        add_person(AddPersonRequest),
        json!({ "name": "ben", "grant": { "projects": { "a": "viewer" } } })
    )
    .unwrap();
    let changes = names.iter().enumerate().map(|(n, name)| {
        let client = cluster.client_for_node(n % 3);
        let request = json!({ "person": "ben", "grant": { "projects": { *name: "admin" } } });
        async move { send!(client, set_person(SetPersonRequest), request).unwrap() }
    });
    futures_util::future::join_all(changes).await;
    let projects = BTreeMap::from(names.map(|name| (name.to_owned(), "admin".to_owned())));
    let people = send!(client, list_people(ListPeopleRequest), json!({})).unwrap().people;
    assert_eq!(people[0].grant, Some(Grant { role: String::new(), projects }));
}

#[tokio::test]
async fn acme_keeps_its_settings_and_its_account() {
    let (cluster, client) = with_projects(1, &[]).await;
    let stored = || cluster.log.state().tls.acme.clone().unwrap();
    let directory = "https://ca.test/directory";
    let all = json!({
        "directory": directory, "email": "a@shop.test", "terms_agreed": true, "root": "PEM", "profile": "short",
        "external_id": "id", "external_key": "a2V5",
        "dns": { "provider": "cloudflare", "zones": ["shop.test"], "settings": { "token": "t", "wait": "5" } },
    });
    send!(client, set_acme(SetAcmeRequest), all.clone()).unwrap();
    let account =
        AcmeUpdate::Account { directory: directory.to_owned(), account: Redacted("account".into()) };
    cluster.write(Command::Certify(account)).await;
    let first = stored();
    assert!(send!(client, set_acme(SetAcmeRequest), all).unwrap().no_change);
    assert!(
        send!(client, set_acme(SetAcmeRequest), json!({ "dns": { "settings": { "token": "t" } } }))
            .unwrap()
            .no_change
    );

    let outdated =
        Command::SetAcme { acme: Some(first.clone()), basis: None }.based_on_record(&cluster.log.state());
    send!(client, set_acme(SetAcmeRequest), json!({ "email": "b@shop.test" })).unwrap();
    let proposal = temps_ledger::Proposal { key: None, actor: "colleague".to_owned(), command: outdated };
    assert!(cluster.log.propose(proposal).await.unwrap().result().is_err());
    assert_eq!(stored(), Acme { contact: Some("mailto:b@shop.test".to_owned()), ..first.clone() });

    for (request, expected) in [
        (json!({ "directory": "https://other.test/" }), "terms of service"),
        (json!({ "dns": { "settings": { "url": "https://other.test" } } }), "give `token` again"),
        (json!({ "email": "c@shop.test", "unset": ["email"] }), "both set and unset"),
        (json!({ "unset": ["mail"] }), "cannot unset"),
    ] {
        let error = send!(client, set_acme(SetAcmeRequest), request).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    send!(
        client,
        set_acme(SetAcmeRequest),
        json!({ "directory": "https://other.test/", "terms_agreed": true })
    )
    .unwrap();
    let moved = stored();
    assert_eq!((moved.account, moved.external_account, moved.root_cert), (None, None, None));
    assert_eq!((moved.dns, moved.profile), (first.dns, first.profile));

    send!(client, set_acme(SetAcmeRequest), json!({ "unset": ["email", "profile", "dns_zones"] })).unwrap();
    assert!(
        stored().contact.is_none() && stored().profile.is_none() && stored().dns.unwrap().zones.is_empty()
    );
    send!(client, set_acme(SetAcmeRequest), json!({ "unset": ["dns"] })).unwrap();
    assert_eq!(stored().dns, None);
    send!(client, set_acme(SetAcmeRequest), json!({ "directory": "" })).unwrap();
    assert_eq!(cluster.log.state().tls.acme, None);
}

#[tokio::test]
async fn repository_keeps_its_settings_and_lends_its_token_to_nobody() {
    let (cluster, admin) = with_projects(1, &["shop"]).await;
    let token = ApiToken::random(cluster.admin_token.fingerprint());
    cluster.register_token("ci", &token, project_grant("shop", Role::Deployer)).await;
    let deployer = cluster.client_with_token(&token);
    let connect = async |client: &Client, fields| {
        send!(
            client,
            connect_repository(ConnectRepositoryRequest),
            with(json!({ "project": "shop" }), fields)
        )
        .map(drop)
    };
    let stored = || -> Repository { cluster.log.state().repositories.values().next().unwrap().clone() };
    let all = json!({
        "url": "git.test/ann/shop", "forge": "gitlab", "directory": "web", "token": "old", "root": "PEM",
        "api": "https://git.test/api", "allow_private": true,
    });
    connect(&admin, all).await.unwrap();
    let first = stored();
    connect(&admin, json!({ "token": "new" })).await.unwrap();
    assert_eq!(Repository { secret: first.secret.clone(), ..stored() }, first);

    let error = connect(&deployer, json!({ "token": "own" })).await.unwrap_err();
    assert!(error.contains("private network"), "{error}");
    connect(&admin, json!({ "unset": ["allow_private"] })).await.unwrap();
    for (client, fields, expected) in [
        (&admin, json!({ "url": "git.test/ann/payroll" }), "give the token"),
        (&admin, json!({ "api": "https://other.test/api" }), "give the token"),
        (&admin, json!({ "root": "OTHER" }), "give the token"),
        (&admin, json!({ "url": "other.test/ann/shop", "forge": "gitlab" }), "requires an access token"),
        (&deployer, json!({ "directory": "payroll" }), "of your own"),
    ] {
        let error = connect(client, fields).await.unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    let url = "git.test/ann/shop";
    let own = json!({ "url": url, "token": "own", "api": "https://own.test/api", "root": "OWN" });
    connect(&deployer, own.clone()).await.unwrap();
    connect(&deployer, json!({ "unset": ["directory"] })).await.unwrap();
    assert_eq!(
        (stored().directory.as_str(), stored().api_url.as_deref()),
        ("", Some("https://own.test/api"))
    );

    // The admin's token must not reach a server that the deployer chose.
    for (fields, expected) in [
        (json!({ "token": "admin", "unset": ["api", "root"] }), "give the URL again"),
        (json!({ "token": "admin", "url": url, "unset": ["root"] }), "https://own.test/api"),
        (json!({ "token": "admin", "url": url, "unset": ["api"] }), "--unset root"),
        (json!({ "directory": "web" }), "ci chose the server"),
    ] {
        let error = connect(&admin, fields).await.unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    connect(&admin, json!({ "token": "admin", "url": url, "unset": ["api", "root"] })).await.unwrap();
    assert_eq!((stored().api_url, stored().root_cert), (None, None));
    connect(&deployer, own).await.unwrap();
    connect(&deployer, json!({ "url": "other.test/ann/shop", "forge": "git" })).await.unwrap();
    assert_eq!((stored().api_url, stored().root_cert), (None, None));
}

#[tokio::test]
async fn address_keeps_its_interface_and_provider_settings() {
    let (cluster, client) = with_projects(1, &[]).await;
    let address = json!({ "address": "192.0.2.10", "method": "virtual" });
    send!(client, add_address(AddAddressRequest), with(address.clone(), json!({ "interface": "eth1" })))
        .unwrap();
    assert!(send!(client, add_address(AddAddressRequest), address.clone()).unwrap().no_change);
    send!(client, add_address(AddAddressRequest), with(address, json!({ "unset": ["interface"] }))).unwrap();
    assert_eq!(
        cluster.log.state().addresses["192.0.2.10"].method,
        AddressMethod::Virtual { interface: None }
    );

    let add = async |provider: &str, settings: Value| {
        let request =
            json!({ "address": "lb.shop.test", "method": "dns", "provider": provider, "settings": settings });
        send!(client, add_address(AddAddressRequest), request)
    };
    add("cloudflare", json!({ "token": "old", "wait": "5" })).await.unwrap();
    add("cloudflare", json!({ "token": "new" })).await.unwrap();
    assert!(add("cloudflare", json!({ "token": "new", "wait": "5" })).await.unwrap().no_change);
    assert!(add("hetzner", json!({})).await.unwrap_err().contains("needs the setting `token`"));
}

#[tokio::test]
async fn maintenance_keeps_its_message_and_a_secret_stays_a_file() {
    let (cluster, client) = with_projects(1, &[]).await;
    super::cluster::deploy(&client, "v1").await;
    let project = cluster.log.state().projects.values().next().unwrap().name.clone();
    let target = json!({ "project": project, "environment": "production" });
    for (fields, expected) in [
        (json!({ "maintenance": { "message": "later" } }), ("later", 60)),
        (json!({ "maintenance": { "retry_after_s": 5 } }), ("later", 5)),
        (json!({ "maintenance": {}, "unset": ["message"] }), ("", 5)),
    ] {
        let result = send!(client, set_maintenance(SetMaintenanceRequest), with(target.clone(), fields))
            .unwrap()
            .maintenance
            .unwrap();
        assert_eq!((result.message.as_str(), result.retry_after_s), expected);
    }
    for (fields, expected) in [
        (json!({ "set": [{ "name": "KEY", "value": "a", "file": true }] }), Some(SecretForm::File)),
        (json!({ "set": [{ "name": "KEY", "value": "b" }] }), Some(SecretForm::File)),
        (json!({ "remove": ["KEY"] }), None),
        (json!({ "set": [{ "name": "KEY", "value": "c" }] }), Some(SecretForm::Variable)),
    ] {
        send!(client, set_secrets(SetSecretsRequest), with(target.clone(), fields)).unwrap();
        let state = cluster.log.state();
        let secret = state.environment(&project, "production").unwrap().secrets.get("KEY");
        assert_eq!(secret.map(|secret| secret.form), expected);
    }
}

#[tokio::test]
async fn repeated_link_keeps_the_pool() {
    let cluster = Cluster::start(1).await.with_containers().await;
    cluster.create_project("shop").await;
    let (secret, context) = (Redacted("secret".to_owned()), Artifact::bundle("c".repeat(64), 1));
    let request =
        DatabaseRequest::Create(Box::new(NewDatabase { secret, context, ..NewDatabase::default() }));
    cluster.write(Command::Database { name: "db".to_owned(), request }).await;
    for (fields, replace, expected) in
        [(json!({ "pool": true }), false, true), (json!({}), false, true), (json!({}), true, false)]
    {
        let link = with(json!({ "project": "shop" }), fields);
        send!(
            cluster.client(),
            link_database(LinkDatabaseRequest),
            json!({ "database": "db", "link": link, "replace": replace })
        )
        .unwrap();
        let state = cluster.log.state();
        let (_, link) = state.databases.values().next().unwrap().all_links().last().unwrap();
        assert_eq!(link.is_pooled, expected);
    }
}
