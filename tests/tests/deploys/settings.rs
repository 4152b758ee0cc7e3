//! Settings stored in the cluster, and how a redeployment applies them.

use std::collections::BTreeSet;

use serde_json::Value;
use temps_tests::app::App;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::{Deployment, deployment_number};
use temps_tests::cluster::{Cluster, with_cluster};
use temps_tests::error::Result;
use temps_tests::load::{Load, RequestMix};
use temps_tests::{check, check_eq};

/// Redeploys deployment `number` and waits for it to finish. Returns the exit code and the new deployment.
fn redeploy(cluster: &Cluster, number: u64) -> Result<(i32, Deployment)> {
    let output = cluster.cli().run(&["deployments", "redeploy", &number.to_string(), "-y", "--json"])?;
    let number = deployment_number(&output.json()?)?;
    Ok((output.code, cluster.deployment(number)?))
}

/// Returns the setting `key` from `temps projects show`, and whether any changes are pending.
fn show_setting(cluster: &Cluster, key: &str) -> Result<(Value, bool)> {
    let project = cluster.cli().json(&["projects", "show", "kept"])?;
    let settings = project.get("settings").and_then(Value::as_array).cloned().unwrap_or_default();
    let setting =
        settings.into_iter().find(|setting| setting.get("key").and_then(Value::as_str) == Some(key));
    Ok((setting.unwrap_or_default(), project.get("pending").and_then(Value::as_bool).unwrap_or(false)))
}

/// A stored setting takes effect only on the next deployment, without failing a request.
#[test]
#[ignore = "slow"]
fn stored_settings_override_file_on_redeploy() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let first_deployment = cluster.deploy_ok(&App::named("kept", "v1")?)?;
        let instance_ids = |deployment: &Deployment| -> BTreeSet<String> {
            deployment.instances.iter().map(|instance| instance.id.clone()).collect()
        };
        let load = Load::start(cluster.edges(), RequestMix::all_kinds("kept.localhost"));

        // The application has no such page, so its instances never become healthy.
        cluster.cli().text(&["projects", "set", "kept", "health.path=/nowhere"])?;
        let (setting, is_pending) = show_setting(cluster, "health.path")?;
        check!(is_pending, "the setting should be pending: {setting}");
        check_eq!(setting.get("running").and_then(Value::as_str), Some("/up"), "{setting}");
        let (code, failed_deployment) = redeploy(cluster, first_deployment.number)?;
        check_eq!(
            (code, failed_deployment.phase.as_str()),
            (3, "rolled_back"),
            "{}",
            failed_deployment.timeline()
        );
        check!(
            failed_deployment.reason.contains("404"),
            "the reason names the status of /nowhere: {}",
            failed_deployment.reason
        );

        // With a valid health path, all instances are replaced by new ones of the same version.
        cluster.cli().text(&[
            "projects",
            "set",
            "kept",
            "health.path=/headers",
            "deploy.drain_timeout=20s",
        ])?;
        let (code, second_deployment) = redeploy(cluster, first_deployment.number)?;
        check_eq!(
            (code, second_deployment.phase.as_str()),
            (0, "succeeded"),
            "{}",
            second_deployment.timeline()
        );
        check!(
            instance_ids(&first_deployment).is_disjoint(&instance_ids(&second_deployment)),
            "new instances serve: {}",
            second_deployment.timeline()
        );
        check_eq!(second_deployment.instances.len(), 3, "{}", second_deployment.timeline());
        let (setting, is_pending) = show_setting(cluster, "health.path")?;
        check!(!is_pending, "the setting should be applied: {setting}");
        check_eq!(setting.get("running").and_then(Value::as_str), Some("/headers"), "{setting}");
        check_eq!(setting.get("file").and_then(Value::as_str), Some("/up"), "{setting}");

        // Once the settings are unset, the values in `temps.toml` apply again.
        cluster.cli().text(&[
            "projects",
            "set",
            "kept",
            "--unset",
            "health.path",
            "--unset",
            "deploy.drain_timeout",
        ])?;
        let (code, third_deployment) = redeploy(cluster, second_deployment.number)?;
        check_eq!(
            (code, third_deployment.phase.as_str()),
            (0, "succeeded"),
            "{}",
            third_deployment.timeline()
        );
        let (setting, _) = show_setting(cluster, "health.path")?;
        check_eq!(setting.get("running").and_then(Value::as_str), Some("/up"), "{setting}");

        let report = load.stop()?;
        check!(report.has_no_failures(), "{}\n{}", report.table(), second_deployment.timeline());
        check_eq!(
            report.versions_since(0).into_iter().collect::<Vec<_>>(),
            ["v1"],
            "versions that users saw"
        );
        Ok(())
    })
}
