//! `temps deployments why`: explains why an instance was started or stopped.

use std::collections::BTreeSet;

use temps_tests::app::App;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT, with_cluster};
use temps_tests::error::{Context, Result};
use temps_tests::{check, check_eq, faults, wait};

/// Returns the explanation for `instance`, once all nodes agree on it.
fn explanation(cluster: &Cluster, instance: &str) -> Result<String> {
    let explain_on = |node| cluster.cli_at(&[node]).text(&["deployments", "why", instance]);
    let first_explanation = explain_on(0)?;
    for node in 1..cluster.nodes.len() {
        let has_same_explanation = || explain_on(node).is_ok_and(|other| other == first_explanation);
        wait::until("all nodes to give the same explanation", DEPLOY_TIMEOUT, has_same_explanation)
            .context(&first_explanation)?;
    }
    Ok(first_explanation)
}

fn serving_instance_ids(cluster: &Cluster) -> Result<BTreeSet<String>> {
    let instances = cluster.instances("reasons")?.into_iter().filter(|i| i.state == "serving");
    Ok(instances.map(|i| i.id).collect())
}

/// Checks the explanations after a rollout, a crash and a scale-down.
#[test]
#[ignore = "slow"]
fn every_node_explains_why_instance_started_or_stopped() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        cluster.deploy_ok(&App::named("reasons", "v1")?)?;
        let old_instance = cluster.instances("reasons")?[0].id.clone();
        let deployment = cluster.deploy_ok(&App::named("reasons", "v2")?)?;
        let text = explanation(cluster, &old_instance)?;
        for decision in [
            "Started on ",
            "Withdrawn from routing: replaced in step ",
            &format!("of deployment #{} (rolling)", deployment.number),
            "Stop requested: all requests finished",
        ] {
            check!(text.contains(decision), "{decision:?} is missing\n{text}");
        }

        let ids_before = serving_instance_ids(cluster)?;
        let killed_instance_id = ids_before.first().cloned().unwrap_or_default();
        faults::sigkill(cluster.app_pid(&killed_instance_id)?)?;
        let ids_after_crash = wait::find("a replacement instance", DEPLOY_TIMEOUT, || {
            serving_instance_ids(cluster)
                .ok()
                .filter(|ids| ids.len() == 3 && !ids.contains(&killed_instance_id))
        })?;
        for replacement in ids_after_crash.difference(&ids_before) {
            let text = explanation(cluster, replacement)?;
            check!(
                text.contains(&format!("in place of {killed_instance_id}, which exited unexpectedly")),
                "{text}"
            );
        }

        cluster.cli().text(&["scale", "web=2", "-p", "reasons"])?;
        cluster.await_settled("reasons", 2, "v2")?;
        let ids_after_scale = serving_instance_ids(cluster)?;
        for removed_id in ids_after_crash.difference(&ids_after_scale) {
            let text = explanation(cluster, removed_id)?;
            check!(text.contains("scaled down"), "{text}");
        }

        let output = cluster.cli().run(&["deployments", "why", "i999999"])?;
        check_eq!(output.code, 1, "{output:#?}");
        check!(output.stderr.contains("i999999"), "{output:#?}");
        Ok(())
    })
}
