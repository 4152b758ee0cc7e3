//! Health checks: which responses pass, and how long an instance has to become healthy.

use std::io::ErrorKind;
use std::net::TcpListener;

use temps_tests::app::App;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, with_cluster};
use temps_tests::error::Result;
use temps_tests::load::{Load, RequestMix};
use temps_tests::{check, check_eq};

pub(crate) const UNEXPECTED_STATUSES: [&str; 8] = ["301", "302", "307", "304", "204", "401", "404", "500"];

/// Unexpected statuses fail the check, and redirects to another host are not followed.
#[test]
#[ignore = "slow"]
fn only_the_expected_status_is_healthy() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        cluster.deploy_ok(&App::quick("v1")?)?;
        let redirect_target = TcpListener::bind((cluster.host_ip(), 0))?;
        redirect_target.set_nonblocking(true)?;
        let location = format!("http://{}/ok", redirect_target.local_addr()?);
        let load = Load::start(cluster.edges(), RequestMix::short_requests("hello.localhost"));
        for status in UNEXPECTED_STATUSES {
            let app = App::quick(&format!("ill-{status}"))?
                .set("health.start_period", "2s")?
                .env("HEALTH_STATUS", status)?
                .env("LOCATION", &location)?;
            let (output, deployment) = cluster.deploy(&app)?;
            check_eq!(output.code, 3, "exit code with health status {status}");
            check_eq!(deployment.phase, "rolled_back", "{}", deployment.timeline());
            check!(deployment.reason.contains(status), "the reason names the status: {}", deployment.reason);
            let startup_line = format!("starting ill-{status} on port");
            check!(
                deployment.log_tail.iter().any(|l| l.contains(&startup_line)),
                "{:?}",
                deployment.log_tail
            );
            check_eq!(deployment.count_events("admitted"), 0, "{}", deployment.timeline());
        }
        let report = load.stop()?;
        check!(report.has_no_failures(), "{}", report.table());
        check_eq!(
            report.versions_since(0).into_iter().collect::<Vec<_>>(),
            ["v1"],
            "versions that users saw"
        );
        let accept_result = redirect_target.accept().map(|_| ());
        check!(accept_result.is_err_and(|e| e.kind() == ErrorKind::WouldBlock), "a redirect was followed");
        Ok(())
    })
}

/// A deployment succeeds even if the app opens its port late, returns 503 during warm-up, or times out on the
/// first check. It does not wait for the end of the start period.
#[test]
#[ignore = "slow"]
fn tolerates_slow_start_within_start_period() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let cases = [
            ("late", "START_DELAY_MS", "2500"),
            ("warm", "WARM_UP_MS", "2500"),
            ("first", "FIRST_SLOW_MS", "1500"),
        ];
        for (version, name, value) in cases {
            let app = App::quick(version)?
                .set("project.name", "slow")?
                .set("processes.web.instances", 1)?
                .set("health.start_period", "1h")?
                .set("deploy.deadline", "2h")?
                .env(name, value)?;
            let deployment = cluster.deploy_ok(&app)?;
            check_eq!(deployment.count_events("unhealthy"), 0, "{}", deployment.timeline());
        }
        Ok(())
    })
}

#[test]
fn exit_during_start_period_fails_immediately() -> Result {
    with_cluster(Backend::Processes, fails_on_exit_during_start)
}

#[test]
#[ignore = "needs Docker"]
fn exit_during_start_period_fails_immediately_on_containers() -> Result {
    with_cluster(Backend::Docker, fails_on_exit_during_start)
}

/// An exit during startup fails the deployment without waiting for the start period.
fn fails_on_exit_during_start(cluster: &mut Cluster) -> Result {
    let app = App::quick("v9")?
        .set("project.name", "early")?
        .set("health.start_period", "1h")?
        .set("deploy.deadline", "2h")?
        .env("START_DELAY_MS", "3600000")?
        .env("CRASH_AFTER_MS", "500")?;
    let (output, deployment) = cluster.deploy(&app)?;
    check_eq!(output.code, 4, "exit code with no release to roll back to");
    check_eq!(deployment.phase, "failed", "{}", deployment.timeline());
    check!(deployment.reason.contains("exit code 1"), "{}", deployment.reason);
    check!(deployment.log_tail.iter().any(|l| l.contains("simulated fault")), "{:?}", deployment.log_tail);
    Ok(())
}

/// The check sends the app's host name, so frameworks with a host allowlist accept it.
#[test]
fn health_check_sends_app_host_header() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let app = App::quick("v1")?.set("project.name", "picky")?.set("processes.web.instances", 1)?;
        cluster.deploy_ok(&app.env("HEALTH_HOST", "picky.localhost")?)?;
        Ok(())
    })
}
