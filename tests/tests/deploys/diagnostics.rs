//! Diagnostics for an application that fails to start: its logs and the reported reason.

use temps_tests::app::App;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT, with_cluster};
use temps_tests::error::Result;
use temps_tests::{check, check_eq, wait};

#[test]
fn retains_final_logs_of_exited_instance() -> Result {
    with_cluster(Backend::Processes, retains_final_logs)
}

#[test]
#[ignore = "needs Docker"]
fn retains_final_logs_of_exited_instance_on_containers() -> Result {
    with_cluster(Backend::Docker, retains_final_logs)
}

/// An instance's logs remain available after its removal, and can be queried by environment, instance or
/// deployment.
fn retains_final_logs(cluster: &mut Cluster) -> Result {
    let app = App::named("brief", "v1")?.set("processes.web.instances", 1)?.env("CRASH_AFTER_MS", "300")?;
    let (_, failed_deployment) = cluster.deploy(&app.env("START_DELAY_MS", "30000")?)?;
    check_eq!(failed_deployment.phase, "failed", "{}", failed_deployment.timeline());
    let instance = failed_deployment.instances.first().map(|i| i.id.clone()).unwrap_or_default();
    let all_instances_removed = || {
        let deployment = cluster.deployment(failed_deployment.number);
        deployment.is_ok_and(|deployment| deployment.instances.iter().all(|i| i.state == "gone"))
    };
    wait::until("its instances are removed", DEPLOY_TIMEOUT, all_instances_removed)?;
    let number = failed_deployment.number.to_string();
    for args in [
        // The command that the failure message suggests.
        &["logs", "-p", "brief", "-e", "production"][..],
        &["logs", "--instance", &instance],
        &["logs", "--deployment", &number],
    ] {
        for node in 0..cluster.nodes.len() {
            let logs = cluster.cli_at(&[node]).text(args)?;
            check!(logs.contains("simulated fault") && logs.contains(&instance), "{args:?}: {logs:?}");
        }
    }
    let output = cluster.cli().run(&["logs", "-p", "brief", "--instance", "i999999"])?;
    check!(output.code != 0 && output.stderr.contains("i999999"), "{output:#?}");
    Ok(())
}

/// The failure reason explains why the instance does not respond, and how to fix it.
#[test]
fn explains_why_instance_is_unreachable() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let app = |name: &str| App::named(name, "v1")?.set("processes.web.instances", 1);
        let (output, deployment) = cluster.deploy(&app("elsewhere")?.env("OTHER_PORT", "9124")?)?;
        let reason = &deployment.reason;
        check!(reason.contains("listens on port 9124; make it listen on $PORT"), "the reason: {reason}");
        check!(format!("{}{}", output.stdout, output.stderr).contains("listens on port 9124"), "{output:#?}");

        let (_, deployment) = cluster.deploy(&app("behind")?.set("processes.web.command", "./hello &")?)?;
        let reason = &deployment.reason;
        check!(reason.contains("the application went to the background"), "the reason: {reason}");
        Ok(())
    })
}
