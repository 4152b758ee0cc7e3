//! The command that tests a release before it gets traffic.

use std::fs;
use std::path::Path;
use std::time::Duration;

use temps_tests::app::App;
use temps_tests::app::gate::{Gate, Point};
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, with_cluster};
use temps_tests::error::Result;
use temps_tests::{check, check_eq};

const REQUEST: &str = "./busybox wget -qO- --header \"Host: $TEMPS_SMOKE_HOST\" $TEMPS_SMOKE_URL/env | ./busybox grep -q $VERSION";
const TIMEOUT: Duration = Duration::from_secs(60);

fn tested_app(cluster: &Cluster, version: &str, command: &str) -> Result<App> {
    let app = App::named("smoke", version)?
        .set("processes.web.instances", 1)?
        .set("smoke_test.command", command)?
        .with_build_step("COPY busybox /bin/sh\nCOPY busybox /");
    fs::copy("/bin/busybox", Path::new(&cluster.write_app(&app)?).join("busybox"))?;
    Ok(app)
}

#[test]
#[ignore = "slow"]
fn smoke_test_guards_the_live_release() -> Result {
    with_cluster(Backend::Processes, guards_the_live_release)
}

#[test]
#[ignore = "needs Docker"]
fn smoke_test_guards_the_live_release_on_containers() -> Result {
    with_cluster(Backend::Docker, guards_the_live_release)
}

fn guards_the_live_release(cluster: &mut Cluster) -> Result {
    let gate = Gate::start(cluster)?;
    gate.hold("v1", Point::Command);
    let app = gate.attach(tested_app(cluster, "v1", &format!("./hello migrate; {REQUEST}"))?)?;
    let number = cluster.deploy_detached(&app)?;
    gate.await_held()?;
    let testing =
        cluster.await_deployment(number, "to be tested", TIMEOUT, |d| d.has_event("smoke_test_started"))?;
    let node = cluster.node_index(&testing.instances[0].node)?;
    cluster.nodes[node].kill()?;
    check!(!testing.has_event("smoke_test_passed"), "{}", testing.timeline());
    gate.release();
    cluster.nodes[node].restart()?;
    let first = cluster.await_finished(number, TIMEOUT)?;
    check!(first.has_event("smoke_test_passed"), "{first:?}");
    cluster.await_settled("smoke", 1, "v1")?;
    let live = cluster.instances("smoke")?;

    for (version, end, timeout, reason) in
        [("v2", "exit 3", "1m", "exit code 3"), ("v3", "./busybox sleep 600", "2s", "timed out after 2")]
    {
        let app = tested_app(cluster, version, &format!("echo no login at $TEMPS_SMOKE_HOST; {end}"))?;
        let dir = cluster.write_app(&app.set("smoke_test.timeout", timeout)?)?;
        let output = cluster.cli().run(&["deploy", "-p", "smoke", &dir, "-y"])?;
        let text = format!("{}{}", output.stdout, output.stderr);
        for expected in [reason, "last line of the smoke test", "no login at smoke.localhost"] {
            check!(output.code != 0 && text.contains(expected), "{expected:?} is missing from: {text}");
        }
        check_eq!(cluster.instances("smoke")?, live, "the live instances");
    }
    Ok(())
}
