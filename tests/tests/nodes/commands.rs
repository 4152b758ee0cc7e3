//! One-off commands: `temps run` and `temps exec`.

use temps_tests::app::App;
use temps_tests::clients::cli::Cli;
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

#[test]
fn owner_opens_a_failed_release_and_restarts_it_with_a_corrected_variable() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let cli = cluster.cli();
        let app = |version| App::named("shop", version)?.set("processes.web.instances", 1);
        let version = |cli: &Cli, options: &[&str]| {
            cli.run(&[&["run", "-p", "shop"], options, &["--", "printenv", "VERSION"]].concat())
        };
        let (output, _) = cluster.deploy(&app("v1")?.env("EXIT_AT_ONCE", "1")?)?;
        check!(output.code != 0, "{output:#?}");
        let output = version(&cli, &[])?;
        check!(output.code == 0 && output.stdout == "v1\n", "{output:#?}");
        check_eq!(output.stderr, "Using release r1 of deployment #1, which is not live.\n", "the note");

        let output = cli.run(&["env", "set", "-p", "shop", "EXIT_AT_ONCE="])?;
        check!(output.stderr.contains("temps restart -p shop -e production"), "{output:#?}");
        let output = cli.run(&["restart", "-p", "shop", "-y"])?;
        check!(output.code == 0 && output.stderr.contains("repeats deployment #1"), "{output:#?}");
        cluster.await_settled("shop", 1, "v1")?;

        check_eq!(
            cluster.deploy(&app("v2")?.env("NEVER_HEALTHY", "1")?)?.1.phase,
            "rolled_back",
            "the phase"
        );
        let output = version(&cli, &[])?;
        check!(output.stdout == "v1\n" && output.stderr.contains("the live release r2"), "{output:#?}");
        check!(output.stderr.contains("add `--deployment 3`"), "{output:#?}");
        for node in 0..cluster.nodes.len() {
            check_eq!(
                version(&cluster.cli_at(&[node]), &["--deployment", "3"])?.stdout,
                "v2\n",
                "node {node}"
            );
        }
        let output = version(&cli, &["--deployment", "3", "--json"])?;
        check_eq!(output.stdout.lines().count(), 2, "the output and the exit code: {output:#?}");
        let audit_log = cli.text(&["audit", "--project", "shop"])?;
        check!(audit_log.contains("printenv VERSION (deployment #3)"), "{audit_log}");
        let output = cli.run(&["restart", "-p", "shop", "-y", "--detach"])?;
        check!(output.stderr.contains("temps deployments redeploy 3"), "{output:#?}");

        let other = cluster.deploy_ok(&App::named("blog", "v9")?)?.number.to_string();
        cli.text(&["projects", "create", "shop", "-e", "staging"])?;
        cli.text(&["env", "set", "-p", "shop", "-e", "staging", "A=1"])?;
        let deployer = cluster.cli_with_role("deployer", &["shop"])?;
        check_eq!(version(&deployer, &["--deployment", "3"])?.stdout, "v2\n", "a deployer's output");
        for (environment, number) in [("production", &*other), ("production", "99"), ("staging", "3")] {
            let output = version(&deployer, &["-e", environment, "--deployment", number])?;
            let message = format!(
                "error: shop ({environment}) has no deployment #{number}; see `temps deployments list`\n"
            );
            check!(output.code == 1 && output.stderr == message, "{output:#?}");
        }
        let output = version(&cluster.cli_with_role("viewer", &["shop"])?, &["--deployment", "3"])?;
        check!(output.code == 7 && output.stdout.is_empty(), "{output:#?}");
        Ok(())
    })
}
