//! What `temps doctor` says about volumes.

use std::time::Duration;

use temps_tests::app::App;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::error::Result;
use temps_tests::{check_eq, wait};

#[test]
#[ignore = "needs Docker"]
fn doctor_names_a_failing_backup_once() -> Result {
    let mut cluster = Cluster::start_with(Backend::Docker, 1, "15s")?;
    // The simulated machine runs no registry, so every backup fails.
    cluster.nodes[0].configure("docker", "restic_image = \"127.0.0.1:1/restic:none\"")?;
    cluster.nodes[0].kill()?;
    cluster.heal()?;
    let app = App::quick("v1")?.set("processes.web.instances", 1)?.set("deploy.strategy", "recreate")?;
    cluster.deploy_ok(&app.set("volumes.data", "/data")?)?;
    let cli = cluster.cli();
    let findings = wait::find("repeated failures to become a problem", Duration::from_secs(120), || {
        cli.run(&["volumes", "backup", "-p", "hello"]).ok()?;
        Some(cli.run(&["doctor"]).ok()?.stdout).filter(|text| text.contains("hello (production) fail: "))
    })?;
    check_eq!(findings.lines().filter(|line| line.contains("restic:none")).count(), 1, "{findings}");
    cluster.close()
}
