//! Tests for environment settings and redeploying.

use serde_json::{Value, json};
use temps_wire::proto::{CoveredSetting, GetSettingsResponse, Setting};

use super::{SUCCESS_TIMELINE, TestUser, detail, success_events};

fn setting(
    key: &str,
    value: Option<&str>,
    running: Option<&str>,
    next: Option<&str>,
    origin: &str,
) -> Setting {
    let to_owned = |text: Option<&str>| text.map(str::to_owned);
    Setting {
        key: key.to_owned(),
        value: to_owned(value),
        running: to_owned(running),
        next: to_owned(next),
        origin: origin.to_owned(),
        ..Setting::default()
    }
}

fn setting_override(key: &str, value: &str, file: Option<&str>) -> CoveredSetting {
    CoveredSetting { key: key.to_owned(), value: value.to_owned(), file: file.map(str::to_owned) }
}

#[tokio::test]
async fn set_and_unset_report_when_change_takes_effect() {
    let user = TestUser::new().await;
    user.cluster().settings.deployment = Some(42);
    let output = user
        .run("projects set my-app health.path=/api/health deploy.drain_timeout=10m --unset health.host --unset deploy.deadline")
        .await;
    assert_eq!(output.code, 0, "{output:?}");
    assert_eq!(
        output.stdout,
        "Set deploy.drain_timeout = 10m, health.path = /api/health for my-app (production).\n\
         Unset health.host, deploy.deadline for my-app (production): the values in temps.toml apply again.\n"
    );
    assert!(
        output.stderr.contains("Running instances keep their current settings until the next deployment."),
        "{output:?}"
    );
    assert!(output.stderr.contains("temps deployments redeploy 42"), "{output:?}");
    let request = user.cluster().settings_updates[0].clone();
    assert_eq!((request.project.as_str(), request.environment.as_str()), ("my-app", "production"));
    assert_eq!(request.set["health.path"], "/api/health");
    assert_eq!(request.unset, ["health.host", "deploy.deadline"]);

    // The project defaults to the one in temps.toml, and a value may contain any character.
    user.write_file("temps.toml", "[project]\nname = \"shop\"\n");
    let output = user.run("project set health.path=/up?a=b -e staging --json").await;
    let report: Value = serde_json::from_str(&output.stdout).unwrap();
    let expected = json!({
        "project": "shop", "environment": "staging", "set": { "health.path": "/up?a=b" }, "unset": [],
        "no_change": false, "deployment": 42,
    });
    assert_eq!(report, expected);
    user.cluster().no_change = true;
    let output = user.run("projects set --unset health.path").await;
    assert_eq!(
        (output.code, output.stdout.as_str(), output.stderr.as_str()),
        (0, "shop (production) already has these settings.\n", "")
    );
}

#[tokio::test]
async fn rejects_invalid_settings_before_sending_request() {
    let user = TestUser::new().await;
    for (line, expected_error) in [
        (
            "projects set my-app health.pth=/up",
            "there is no setting \"health.pth\"\n  did you mean `health.path`?",
        ),
        ("projects set my-app drain_timeout=1s", "did you mean `deploy.drain_timeout`?"),
        ("projects set my-app --unset nonsense.of.a.key", "known settings: health.path, health.interval"),
        ("projects set my-app health.path=up", "health.path: path must start with `/`; write \"/up\""),
        ("projects set my-app health.interval=5", "use a value such as \"5s\""),
        ("projects set my-app deploy.strategy=blue-green", "\"blue_green\""),
        ("projects set my-app health.path=/a health.path=/b", "health.path is specified twice"),
        ("projects set my-app health.path=/a oops", "write KEY=VALUE, not \"oops\""),
        ("projects set my-app", "nothing to set"),
        ("projects set my-app -p other health.path=/a", "both specify a project"),
        ("projects set health.path=/a", "no project specified"),
    ] {
        let output = user.run(line).await;
        assert_eq!((output.code, output.stdout.as_str()), (2, ""), "{line}: {output:?}");
        assert!(output.stderr.contains(expected_error), "{line}: {output:?}");
    }
    assert!(user.cluster().mutating_calls.is_empty());
}

#[tokio::test]
async fn show_prints_origin_of_each_setting() {
    let user = TestUser::new().await;
    user.cluster().variables = [("TOKEN".to_owned(), "CANARY".to_owned())].into();
    let health_path = Setting {
        file: Some("/".to_owned()),
        ..setting("health.path", Some("/up"), Some("/up"), Some("/up"), "cluster")
    };
    user.cluster().settings = GetSettingsResponse {
        settings: vec![
            health_path,
            setting("health.host", None, None, None, "default"),
            setting("deploy.drain_timeout", Some("10m"), Some("30s"), Some("10m"), "cluster"),
            setting("rollback.keep", None, Some("9"), Some("9"), "temps.toml"),
        ],
        release: Some(7),
        deployment: Some(42),
        pending: true,
    };
    let output = user.run("projects show my-app").await;
    assert_eq!(output.code, 0, "{output:?}");
    assert_eq!(
        output.stdout,
        "\
my-app (production)
  Release    r7, since deployment #42
  Variables  TOKEN

SETTING               VALUE  FROM        IN EFFECT  IN TEMPS.TOML
health.path           /up    cluster     /up        /
health.host           -      default     -
deploy.drain_timeout  10m    cluster     30s        30s
rollback.keep         9      temps.toml  9
"
    );
    assert!(
        output.stderr.contains("To apply the new settings now:  temps deployments redeploy 42"),
        "{output:?}"
    );
    let output = user.run("projects show my-app --json").await;
    let report: Value = serde_json::from_str(&output.stdout).unwrap();
    assert_eq!(
        (&report["release"], &report["deployment"], &report["pending"]),
        (&json!(7), &json!(42), &json!(true))
    );
    assert_eq!((&report["variables"], &report["settings"][0]["file"]), (&json!(["TOKEN"]), &json!("/")));
    assert!(!format!("{output:?}").contains("CANARY"));
}

#[tokio::test]
async fn deploy_reports_cluster_overrides_of_temps_toml() {
    let user = TestUser::new().await;
    user.write_file("temps.toml", "[project]\nname = \"my-app\"\n[processes.web]\ncommand = \"./server\"\n");
    user.cluster().events = success_events();
    let mut deployment_detail = detail("succeeded");
    let overrides = vec![
        setting_override("health.path", "/up", Some("/")),
        setting_override("health.host", "a.example", None),
    ];
    deployment_detail.deployment.as_mut().unwrap().covered = overrides.clone();
    user.cluster().deployment_detail = deployment_detail;
    user.cluster().setting_overrides = overrides;
    let override_lines = "health.path is /up (set in the cluster); temps.toml sets /\n\
                 health.host is a.example (set in the cluster); temps.toml sets nothing\n";
    let expected_json = json!([
        { "key": "health.path", "value": "/up", "file": "/" },
        { "key": "health.host", "value": "a.example", "file": null },
    ]);
    let output = user.run("deploy -y").await;
    assert!(
        output.stderr.ends_with(&format!("{override_lines}Deployment #42 accepted\n{SUCCESS_TIMELINE}")),
        "{output:?}"
    );
    for line in ["deploy -y --json", "deploy -y --json --detach", "deployments show 42 --json"] {
        let output = user.run(line).await;
        let value: Value = serde_json::from_str(&output.stdout).unwrap();
        assert_eq!(value["covered"], expected_json, "{line}");
    }
    let output = user.run("deployments show 42").await;
    assert!(
        output.stdout.contains("  Setting   health.path is /up (set in the cluster); temps.toml sets /"),
        "{output:?}"
    );
    user.cluster().no_change = true;
    let output = user.run("deploy -y").await;
    assert!(output.stderr.ends_with(override_lines), "{output:?}");
    let overrides = user.cluster().setting_overrides.clone();
    user.cluster().preview = Some(temps_wire::proto::DeploymentPreview {
        no_change: true,
        covered: overrides,
        ..Default::default()
    });
    let output = user.run("deploy --dry-run --json").await;
    assert!(output.stderr.contains(override_lines), "{output:?}");
    let value: Value = serde_json::from_str(&output.stdout).unwrap();
    assert_eq!(value["plan"]["covered"], expected_json);
}

#[tokio::test]
async fn redeploy_confirms_watches_and_can_detach() {
    let mut user = TestUser::new().await;
    user.cluster().events = success_events();
    user.cluster().deployment_detail = detail("succeeded");
    let output = user.run("deployments redeploy 41").await;
    assert_eq!(output.code, 2);
    assert!(output.stderr.contains("add -y"), "{output:?}");
    let output = user.run("deployments redeploy #41 -y").await;
    assert_eq!((output.code, user.cluster().redeploys.clone()), (0, vec![41]));
    assert_eq!(output.stderr, format!("Deployment #42 accepted\n{SUCCESS_TIMELINE}"));
    let output = user.run("deployments redeploy 41 -y --detach --json").await;
    let value: Value = serde_json::from_str(&output.stdout).unwrap();
    assert_eq!(value, json!({ "deployment": 42, "detached": true, "covered": [] }));
    user.cluster().deployment_detail = detail("rolled_back");
    assert_eq!(user.run("deployments redeploy 41 -y").await.code, 3);
    user.is_terminal = true;
    user.stdin = "n\n".to_owned();
    let output = user.run("deployments redeploy 41").await;
    assert_eq!(output.code, 1);
    assert!(
        output
            .stderr
            .starts_with("Deploy the source of deployment #41 to my-app (production) again? (cluster at"),
        "{output:?}"
    );
    assert_eq!(user.cluster().redeploys.len(), 3);
}
