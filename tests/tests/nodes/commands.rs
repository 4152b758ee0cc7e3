//! One-off commands: `temps run` and `temps exec`.

use temps_tests::app::App;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, with_cluster};
use temps_tests::error::Result;
use temps_tests::{check, check_eq};

#[test]
fn runs_commands_with_app_environment_from_any_node() -> Result {
    with_cluster(Backend::Processes, runs_one_off_commands)
}

#[test]
#[ignore = "needs Docker"]
fn runs_commands_with_app_environment_from_any_node_on_containers() -> Result {
    with_cluster(Backend::Docker, runs_one_off_commands)
}

/// Commands run standalone or inside an instance, from any node, with the live release's variables. Their
/// exit code is propagated.
fn runs_one_off_commands(cluster: &mut Cluster) -> Result {
    let app = App::named("handy", "v1")?.set("processes.web.instances", 1)?.env("MIGRATE_EXIT", "5")?;
    cluster.deploy_ok(&app)?;
    let instances = cluster.instances("handy")?;
    let instance = instances.first().map(|i| i.id.clone()).unwrap_or_default();
    for node in 0..cluster.nodes.len() {
        for args in [
            &["run", "-p", "handy", "--", "./hello", "migrate"][..],
            &["exec", &instance, "--", "./hello", "migrate"],
            &["exec", "-p", "handy", "./hello migrate"],
        ] {
            let output = cluster.cli_at(&[node]).run(args)?;
            check_eq!(output.code, 5, "{args:?}: {output:#?}");
            check!(output.stderr.contains("migration exited with code 5"), "{args:?}: {output:#?}");
        }
    }
    check_eq!(cluster.instances("handy")?.len(), 1, "a command must not count as an instance");
    let audit_log = cluster.cli().text(&["audit", "--project", "handy"])?;
    check!(audit_log.contains("command run") && audit_log.contains("./hello migrate"), "{audit_log}");
    Ok(())
}
