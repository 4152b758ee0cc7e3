//! After an upgrade, a downgrade stays possible until the cluster accepts an admin's command to switch the
//! log format.

use nix::sys::signal::Signal;
use temps_tests::app::App;
use temps_tests::clients::cli::Cli;
use temps_tests::clients::repository::Repository;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::json_str;
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT};
use temps_tests::error::Result;
use temps_tests::{check, check_eq, paths, wait};

#[test]
#[ignore = "needs released programs"]
fn only_an_accepted_command_of_an_admin_switches_the_log_format() -> Result {
    let (old_program, new_program) = (paths::released_binary((0, 17))?, paths::temps_binary()?);
    let mut cluster = Cluster::start_n_with_binary(Backend::Processes, 1, &old_program)?;
    cluster.deploy_ok(&App::quick("v1")?)?;
    cluster.use_binary(&new_program);
    upgrade(&mut cluster)?;

    let app = App::quick("v2")?.set("routes.public", false)?;
    let token =
        cluster.cli().json(&["tokens", "create", "ci", "--role", "deployer", "--project", "hello"])?;
    let limited_cli = Cli { token: json_str(&token, "token"), ..cluster.cli() };
    let output = limited_cli.run(&["deploy", &cluster.write_app(&app)?, "-y"])?;
    check!(output.code == 6 && output.stderr.contains("temps cluster upgrade"), "{output:#?}");

    let repository = Repository::init(&cluster, "hello")?;
    repository.commit(&app, "Make it private")?;
    repository.assert_refused(&["push", "temps", "main:feature"], "temps cluster upgrade")?;

    let invalid_app = App::quick("v3")?.set("routes.public", false)?.set("derived_env.URL", "${NOT_SET}")?;
    let output = cluster.cli().run(&["deploy", &cluster.write_app(&invalid_app)?, "-y"])?;
    check!(output.code == 6 && output.stderr.contains("NOT_SET"), "{output:#?}");

    check_eq!(cluster.log_format()?, 22, "the log format");
    cluster.restart_with_binary(0, &old_program, Signal::SIGTERM)?;
    upgrade(&mut cluster)?;

    cluster.deploy_ok(&app)?;
    check!(cluster.log_format()? > 22, "the admin's deployment has not switched the log format");
    let audit = cluster.cli().text(&["audit"])?;
    check_eq!(audit.matches("cluster upgrade").count(), 1, "{audit}");
    cluster.close()
}

fn upgrade(cluster: &mut Cluster) -> Result {
    cluster.restart_with_binary(0, &paths::temps_binary()?, Signal::SIGTERM)?;
    wait::until("the node to report its new version", DEPLOY_TIMEOUT, || {
        cluster
            .cli()
            .json(&["cluster", "status"])
            .is_ok_and(|status| status["known_version"].as_u64() > Some(22))
    })
}
