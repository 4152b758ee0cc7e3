//! Wall clock skew and jumps.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, Instant};

use temps_tests::app::App;
use temps_tests::clients::cli::Cli;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::node::Node;
use temps_tests::error::Result;
use temps_tests::load::{Load, RequestMix};
use temps_tests::{check, check_eq, paths, wait};

/// A node lease that is short enough for tests, but more than twice as long as an election.
const LEASE: &str = "3s";
const TIMEOUT: Duration = Duration::from_secs(60);
/// Library from Debian's `faketime` package. A program that preloads it reads its wall clock offset from a
/// file.
const LIBFAKETIME: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketime.so.1";
/// Lifetime of the test token, and the deployment's deadline.
const DEADLINE: Duration = Duration::from_secs(15);

/// One node is an hour ahead and one an hour behind; then the leader's clock jumps. No deadline fires early
/// or late.
#[test]
#[ignore = "needs faketime"]
fn clock_skew_does_not_affect_deadlines_timed() -> Result {
    let mut cluster = Cluster::start_with(Backend::Processes, 3, LEASE)?;
    let root = cluster.root().to_owned();
    let clock_file = |name: &str| root.join(format!("{name}.clock"));
    for (node, offset) in cluster.nodes.iter_mut().zip(["+3600", "-3600", "+0"]) {
        fs::write(clock_file(&node.name), offset)?;
        use_clock_file(node, &clock_file(&node.name))?;
        node.kill()?;
        node.restart()?;
    }
    wait::until("all nodes to be up", TIMEOUT, || cluster.up_node_count() == 3 && cluster.leader().is_ok())?;
    cluster.deploy_ok(&App::quick("v1")?)?;

    let load = Load::start(cluster.edges(), RequestMix::all_kinds("hello.localhost"));
    let start = Instant::now();
    let token = cluster.cli().text(&["tokens", "create", "short", "--role", "viewer", "--expires", "15s"])?;
    let viewer_cli = Cli { token: token.trim().to_owned(), ..cluster.cli() };
    let unhealthy_app = App::quick("v2")?
        .set("deploy.deadline", "15s")?
        .set("health.start_period", "10s")?
        .set("health.unhealthy_threshold", 50)?
        .set("health.path", "/nowhere")?;
    let number = cluster.deploy_detached(&unhealthy_app)?;
    for jump in ["+7200", "-7200"] {
        let leader = cluster.leader()?;
        fs::write(clock_file(&cluster.nodes[leader].name), jump)?;
        let output = viewer_cli.run(&["status"])?;
        check!(output.code == 0 || start.elapsed() > DEADLINE, "the token expired early: {output:#?}");
        let fired_early = cluster.deployment(number)?.ended && start.elapsed() < DEADLINE;
        check!(!fired_early, "the deadline fired early");
    }
    cluster.await_finished(number, DEADLINE + TIMEOUT)?;
    check!(start.elapsed() >= DEADLINE, "the deadline fired after {:?}", start.elapsed());
    check!(start.elapsed() < DEADLINE * 3, "the deadline fired after {:?}", start.elapsed());
    check_eq!(viewer_cli.run(&["status"])?.code, 7, "the token should have expired");
    check_eq!(cluster.up_node_count(), 3, "a node was declared lost");
    let report = load.stop()?;
    check!(report.has_no_failures(), "{}", report.table());
    cluster.close()
}

#[test]
fn expired_token_stays_expired_after_a_restart() -> Result {
    let mut cluster = Cluster::start_with(Backend::Processes, 1, LEASE)?;
    let cli = cli_with_token(&cluster, "short", "8s")?;
    wait::until("the token to expire", TIMEOUT, || is_expired(&cli))?;
    cluster.nodes[0].kill()?;
    cluster.heal()?;
    check!(is_expired(&cli), "the token works again");
    cluster.close()
}

#[test]
#[ignore = "needs faketime"]
fn token_expires_during_downtime_and_a_wrong_clock_does_no_lasting_harm() -> Result {
    let mut cluster = Cluster::start_with(Backend::Processes, 1, LEASE)?;
    let (week, quarter) =
        (cli_with_token(&cluster, "week", "7d")?, cli_with_token(&cluster, "quarter", "90d")?);
    let clock_file = cluster.root().join("wall.clock");
    fs::write(&clock_file, "+9d")?;
    use_clock_file(&mut cluster.nodes[0], &clock_file)?;
    cluster.nodes[0].kill()?;
    cluster.heal()?;
    check!(is_expired(&week), "the token outlasted the downtime");
    quarter.text(&["whoami"])?;

    fs::write(&clock_file, "+400d")?;
    check!(is_expired(&quarter), "the clock did not jump");
    cli_with_token(&cluster, "meanwhile", "1h")?.text(&["whoami"])?;
    fs::write(&clock_file, "+9d")?;
    quarter.text(&["whoami"])?;
    check!(is_expired(&week), "the token works again");
    cluster.close()
}

fn cli_with_token(cluster: &Cluster, name: &str, lifetime: &str) -> Result<Cli> {
    let token = cluster.cli().text(&["tokens", "create", name, "--role", "admin", "--expires", lifetime])?;
    Ok(Cli { token: token.trim().to_owned(), ..cluster.cli() })
}

fn is_expired(cli: &Cli) -> bool {
    cli.run(&["whoami"]).is_ok_and(|output| output.code == 7 && output.stderr.contains("has expired"))
}

/// From its next start, the node reads the offset of its wall clock from `clock_file`.
fn use_clock_file(node: &mut Node, clock_file: &Path) -> Result {
    check!(fs::exists(LIBFAKETIME)?, "the package faketime is missing");
    let wrapper_script = clock_file.with_extension("sh");
    let variables = format!(
        "LD_PRELOAD={LIBFAKETIME} FAKETIME_TIMESTAMP_FILE={} FAKETIME_NO_CACHE=1 FAKETIME_DONT_FAKE_MONOTONIC=1",
        clock_file.display()
    );
    fs::write(
        &wrapper_script,
        format!("#!/bin/sh\n{variables} exec {} \"$@\"\n", paths::temps_binary()?.display()),
    )?;
    fs::set_permissions(&wrapper_script, fs::Permissions::from_mode(0o755))?;
    node.use_binary(&wrapper_script);
    Ok(())
}
