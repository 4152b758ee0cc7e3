//! Secrets, registry credentials and backup destinations in the API and the dashboard.

use temps_core::command::Command;
use temps_core::model::Role;
use temps_identity::recovery::RecoverySecret;
use temps_identity::token::ApiToken;
use temps_ledger::Ledger;
use temps_wire::proto::{
    AddBackupPlaceRequest, ListBackupPlacesRequest, ListRegistriesRequest, ListSecretsRequest, NewSecret,
    SetRegistryRequest, SetSecretsRequest, SetVariablesRequest, UpgradeClusterRequest,
};

use super::cluster::Cluster;
use super::dashboard::Browser;

const SECRET_VALUE: &str = "CANARY-7f3a91";

#[tokio::test]
async fn never_returns_secret_values() {
    let cluster = Cluster::start(1).await;
    cluster.create_project("shop").await;
    let client = cluster.client_with_token(&cluster.admin_token);
    let target = || ("shop".to_owned(), "production".to_owned());
    let set_request = |name: &str, file| {
        let ((project, environment), name) = (target(), name.to_owned());
        let new_secrets = vec![NewSecret { name, value: SECRET_VALUE.to_owned(), file, base64: false }];
        SetSecretsRequest { project, environment, set: new_secrets, ..Default::default() }
    };
    for template in [set_request("DB_PASSWORD", false), set_request("tls.key", true)] {
        client
            .call(|mut api| {
                let request = template.clone();
                async move { api.set_secrets(request).await }
            })
            .await
            .unwrap();
    }
    let (project, environment) = target();
    let list_request = ListSecretsRequest { project, environment };
    let listing = client
        .call(|mut api| {
            let request = list_request.clone();
            async move { api.list_secrets(request).await }
        })
        .await
        .unwrap();
    let names: Vec<_> = listing.secrets.iter().map(|secret| (secret.name.as_str(), secret.file)).collect();
    assert_eq!(names, [("DB_PASSWORD", false), ("tls.key", true)]);
    assert!(!format!("{listing:?}").contains(SECRET_VALUE));

    // A plain environment variable cannot replace a secret. The error names the command to use instead.
    let (project, environment) = target();
    let variables = [("DB_PASSWORD".to_owned(), "other".to_owned())].into();
    let variables_request = SetVariablesRequest { project, environment, set: variables, remove: Vec::new() };
    let error = client
        .call(|mut api| {
            let request = variables_request.clone();
            async move { api.set_variables(request).await }
        })
        .await
        .unwrap_err();
    assert!(error.to_string().contains("temps secrets set DB_PASSWORD"), "{error}");

    let browser = Browser::sign_in(&cluster).await;
    let page = browser.get("/projects/shop/production/variables").await.text;
    assert!(page.contains("/run/secrets/tls.key") && !page.contains(SECRET_VALUE), "{page}");
    assert!(!browser.get("/audit").await.text.contains(SECRET_VALUE));
}

#[tokio::test]
async fn never_returns_registry_or_bucket_credentials() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client_with_token(&cluster.admin_token);
    let (host, user, password) = ("ghcr.io".to_owned(), "ci".to_owned(), SECRET_VALUE.to_owned());
    let registry_request = SetRegistryRequest { host, user, password };
    client
        .call(|mut api| {
            let request = registry_request.clone();
            async move { api.set_registry(request).await }
        })
        .await
        .unwrap();
    let destination_request = AddBackupPlaceRequest {
        name: "offsite".to_owned(),
        to: "s3://shop/temps/".to_owned(),
        endpoint: super::backups::start_store().await,
        access_key: "writer".to_owned(),
        is_write_only: Some(true),
        secret_key: SECRET_VALUE.to_owned(),
        ..AddBackupPlaceRequest::default()
    };
    let add_destination = || super::backups::add(&cluster, &destination_request, Ok(()));
    let error = add_destination().await.unwrap_err();
    assert!(error.contains("temps cluster recovery-key"), "{error}");
    let key = RecoverySecret::random();
    cluster
        .write(Command::SetRecoveryKey { recipient: key.recipient(), verifier: key.verifying_key() })
        .await;
    add_destination().await.unwrap();

    let viewer_token = ApiToken::random(cluster.admin_token.fingerprint());
    cluster.register_token("viewer", &viewer_token, Role::Viewer).await;
    let viewer_client = cluster.client_with_token(&viewer_token);
    let registries = viewer_client
        .call(|mut api| async move { api.list_registries(ListRegistriesRequest {}).await })
        .await;
    let destinations = viewer_client
        .call(|mut api| async move { api.list_backup_places(ListBackupPlacesRequest {}).await })
        .await;
    let debug_output = format!("{registries:?}{destinations:?}");
    assert!(debug_output.contains("s3://shop/temps\"") && debug_output.contains("ghcr.io"), "{debug_output}");
    assert!(!debug_output.contains(SECRET_VALUE), "{debug_output}");
    let browser = Browser::sign_in(&cluster).await;
    let page = browser.get("/cluster").await.text;
    assert!(page.contains("offsite") && page.contains("ghcr.io") && !page.contains(SECRET_VALUE), "{page}");
}

#[tokio::test]
async fn upgrade_is_noop_at_latest_log_format() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client_with_token(&cluster.admin_token);
    let response =
        client.call(|mut api| async move { api.upgrade_cluster(UpgradeClusterRequest {}).await }).await;
    assert_eq!(response.unwrap().no_change, cluster.log.state().version == temps_core::command::LOG_FORMAT);
}
