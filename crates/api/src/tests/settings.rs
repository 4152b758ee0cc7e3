use temps_core::command::{Action, Observation};
use temps_core::model::{DeploymentId, Phase};
use temps_ledger::Ledger;
use temps_wire::client::{Api, Client, ClientError};
use temps_wire::proto::{
    Accepted, GetDeploymentRequest, GetSettingsRequest, GetSettingsResponse, RedeployRequest,
    SetSettingsRequest, SetSettingsResponse, Setting,
};

use super::cluster::{Cluster, deploy, deploy_request, digest, put_bundle};

async fn set_settings(
    client: &Client,
    pairs: &[(&str, &str)],
    unset: &[&str],
) -> Result<SetSettingsResponse, ClientError> {
    let request = SetSettingsRequest {
        project: "shop".to_owned(),
        environment: "production".to_owned(),
        set: pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect(),
        unset: unset.iter().map(|key| (*key).to_owned()).collect(),
    };
    let call = client.send(&request, Api::set_settings);
    call.await
}

async fn get_settings(client: &Client) -> GetSettingsResponse {
    let request = GetSettingsRequest { project: "shop".to_owned(), environment: "production".to_owned() };
    let call = client.send(&request, Api::get_settings);
    call.await.unwrap()
}

async fn redeploy(client: &Client, deployment: u64) -> Result<Accepted, ClientError> {
    client
        .call(
            |mut api| async move { api.redeploy(RedeployRequest { deployment, ..Default::default() }).await },
        )
        .await
}

fn find_setting(response: &GetSettingsResponse, key: &str) -> Setting {
    response.settings.iter().find(|setting| setting.key == key).unwrap().clone()
}

fn overrides(accepted: &Accepted) -> Vec<(&str, &str, Option<&str>)> {
    accepted.covered.iter().map(|c| (c.key.as_str(), c.value.as_str(), c.file.as_deref())).collect()
}

async fn complete_deployment(cluster: &Cluster, number: u64) {
    let deployment = DeploymentId(number);
    cluster
        .apply_plan(vec![Action::Begin { deployment }, Action::End { deployment, phase: Phase::Succeeded }])
        .await;
}

#[tokio::test]
async fn reports_origin_and_running_value_of_settings() {
    let cluster = Cluster::start(1).await;
    cluster.create_project("shop").await;
    let client = cluster.client();
    let response = set_settings(&client, &[("health.path", "/up")], &[]).await.unwrap();
    assert_eq!((response.no_change, response.deployment), (false, None), "nothing runs yet");
    let settings = get_settings(&client).await;
    let path_setting = find_setting(&settings, "health.path");
    assert_eq!((settings.release, settings.pending), (None, false));
    assert_eq!(
        (path_setting.value.as_deref(), path_setting.running, path_setting.file),
        (Some("/up"), None, None)
    );
    assert!(path_setting.description.contains("health checks"), "{}", path_setting.description);

    let first_deployment = deploy(&client, "v1").await;
    complete_deployment(&cluster, first_deployment).await;
    cluster.report(1, Observation::Artifact { digest: digest("v1"), stored: true }).await;
    let settings = get_settings(&client).await;
    let path_setting = find_setting(&settings, "health.path");
    assert_eq!((settings.deployment, settings.pending), (Some(first_deployment), false));
    assert_eq!(
        (path_setting.running.as_deref(), path_setting.file.as_deref(), path_setting.origin.as_str()),
        (Some("/up"), Some("/"), "cluster")
    );
    let host_setting = find_setting(&settings, "health.host");
    assert_eq!(
        (host_setting.running, host_setting.default_value, host_setting.origin.as_str()),
        (None, None, "default")
    );

    // The changes are pending, and the response names the deployment to redeploy.
    let pairs = [("deploy.drain_timeout", "10m"), ("rollback.error_rate_floor", "0.5%")];
    let response = set_settings(&client, &pairs, &["health.path"]).await.unwrap();
    assert_eq!(response.deployment, Some(first_deployment));
    assert!(set_settings(&client, &pairs, &["health.path"]).await.unwrap().no_change);
    let settings = get_settings(&client).await;
    let (path_setting, drain_setting) =
        (find_setting(&settings, "health.path"), find_setting(&settings, "deploy.drain_timeout"));
    assert!(settings.pending);
    assert_eq!(
        (path_setting.value, path_setting.running.as_deref(), path_setting.next.as_deref()),
        (None, Some("/up"), Some("/"))
    );
    assert_eq!((drain_setting.running.as_deref(), drain_setting.next.as_deref()), (Some("30s"), Some("10m")));

    let response = redeploy(&client, first_deployment).await.unwrap();
    assert!(response.deployment > first_deployment && !response.no_change);
    let expected =
        [("deploy.drain_timeout", "10m", Some("30s")), ("rollback.error_rate_floor", "0.5%", Some("5%"))];
    assert_eq!(overrides(&response), expected);
    let number = response.deployment;
    let detail_call =
        client.call(|mut api| async move { api.get_deployment(GetDeploymentRequest { number }).await });
    let deployment = detail_call.await.unwrap().deployment.unwrap();
    assert_eq!((deployment.kind.as_str(), deployment.covered), ("deploy", response.covered));
    complete_deployment(&cluster, number).await;
    assert!(!get_settings(&client).await.pending);
}

#[tokio::test]
async fn deploy_reports_settings_overridden_by_cluster() {
    let cluster = Cluster::start(1).await;
    cluster.create_project("shop").await;
    let client = cluster.client();
    set_settings(&client, &[("health.path", "/up"), ("health.interval", "5s")], &[]).await.unwrap();
    put_bundle(&client, &digest("v1"), "v1").await.unwrap();
    let request = deploy_request("v1");
    let preview_call = client.send(&request, Api::preview_deployment);
    let previewed_overrides = preview_call.await.unwrap().covered;
    for no_change in [false, true] {
        let deploy_call = client.send(&request, Api::deploy);
        let response = deploy_call.await.unwrap();
        assert_eq!(response.no_change, no_change);
        // A setting stored in the cluster is not reported as an override if it equals the value in
        // `temps.toml`.
        assert_eq!(overrides(&response), [("health.path", "/up", Some("/"))]);
        assert_eq!(previewed_overrides, response.covered);
    }
}

#[tokio::test]
async fn invalid_settings_get_descriptive_errors() {
    let cluster = Cluster::start(1).await;
    cluster.create_project("shop").await;
    let client = cluster.client();
    let initial_index = cluster.log.state().index;
    let long_path = format!("/{}", "x".repeat(300));
    for (pair, expected) in [
        (
            ("health.pth", "/up"),
            "unknown setting \"health.pth\"; valid settings: health.path, health.interval",
        ),
        (("health.path", "up"), "health.path: path must start with `/`"),
        (("health.interval", "5"), "use a value such as \"5s\""),
        (("health.path", long_path.as_str()), "the limit is 256"),
    ] {
        match set_settings(&client, &[pair], &[]).await {
            Err(ClientError::Invalid { message }) => assert!(message.contains(expected), "{message:?}"),
            other => panic!("{other:?}"),
        }
    }
    assert!(matches!(set_settings(&client, &[], &["x"]).await, Err(ClientError::Invalid { .. })));
    assert_eq!(cluster.log.state().index, initial_index, "invalid requests never reach the log");
    assert!(
        matches!(redeploy(&client, 9).await, Err(ClientError::NotFound { message }) if message.contains("#9"))
    );
    let request = GetSettingsRequest { project: "nope".to_owned(), environment: "production".to_owned() };
    let call = client.send(&request, Api::get_settings);
    assert!(matches!(call.await, Err(ClientError::NotFound { message }) if message.contains("nope")));
}
