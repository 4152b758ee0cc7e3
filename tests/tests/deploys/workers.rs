//! Workers that are stopped in the middle of a job.

use std::fs;
use std::path::Path;

use temps_tests::app::App;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT, with_cluster};
use temps_tests::error::Result;
use temps_tests::services::webhook::WebhookReceiver;
use temps_tests::{check, check_eq};

#[test]
fn worker_finishes_its_job_behind_any_shell() -> Result {
    with_cluster(Backend::Processes, check_worker_finishes_its_job_behind_any_shell)
}

#[test]
#[ignore = "needs Docker"]
fn worker_finishes_its_job_behind_any_shell_on_containers() -> Result {
    with_cluster(Backend::Docker, check_worker_finishes_its_job_behind_any_shell)
}

fn check_worker_finishes_its_job_behind_any_shell(cluster: &mut Cluster) -> Result {
    let commands = [
        ("variable", "QUEUE=mail ./hello worker"),
        ("list", "cd . && ./hello worker; exit 3"),
        ("exec", "cd . && exec ./hello worker"),
        ("loop", "while :; do ./hello worker; done"),
        ("script", "sh start"),
        ("trap", "QUEUE=mail sh work; exit 3"),
    ];
    let mut app = App::named("shells", "v1")?.without_key("processes").env("JOB_MS", "3000")?;
    app = app.with_file("start", "./hello worker\nexit 3\n").with_build_step("COPY busybox /bin/sh");
    app = app.with_file("work", "trap 'kill $!; wait; exit' TERM\n./hello worker &\nwait\n");
    for (name, command) in commands {
        app = app.set(&format!("processes.{name}.command"), command)?;
    }
    if cluster.backend() == Backend::Docker {
        fs::copy("/bin/busybox", Path::new(&cluster.write_app(&app)?).join("busybox"))?;
    }
    let first = cluster.deploy_ok(&app)?;
    check_eq!(first.instances.len(), commands.len(), "{}", first.timeline());
    let summary = cluster.cli().text(&["restart", "-p", "shells", "--yes"])?;
    check!(
        summary.contains("Not checked: whether loop does its work") && !summary.contains("killed"),
        "{summary}"
    );
    for instance in &first.instances {
        let log = cluster.cli().text(&["logs", "-p", "shells", "--instance", &instance.id])?;
        let is_complete = log.matches(" started").count() == log.matches(" done").count();
        check!(is_complete && log.contains("no job left"), "{}: {log}", instance.process);
    }
    cluster.cli().text(&["stop", "-p", "shells", "--yes"]).map(drop)
}

#[test]
#[ignore = "slow"]
fn killed_worker_is_reported_and_a_raised_timeout_applies_at_once() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let app = |version, job_millis, timeout: &str| {
            let app = App::named("long-jobs", version)?.without_key("processes").env("JOB_MS", job_millis)?;
            app.set("processes.worker.command", "./hello worker")?
                .set("processes.worker.drain_timeout", timeout)
        };
        cluster.deploy_ok(&app("v1", "600000", "1s")?)?;
        let timeline = cluster.deploy_ok(&app("v2", "14000", "1s")?)?.timeline();
        check!(timeline.contains("1 worker was killed") && !timeline.contains("Zero errors"), "{timeline}");
        let timeline = cluster.deploy_ok(&app("v3", "1000", "30s")?)?.timeline();
        check!(timeline.contains("Zero errors."), "{timeline}");
        Ok(())
    })
}

#[test]
fn worker_errors_are_reported_and_rolled_back() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let app = |level: &str| {
            let app = App::named("failing-jobs", "v1")?.without_key("processes");
            app.set("processes.worker.command", format!("while sleep 0.2; do echo '{level} job'; done"))
        };
        let receiver = WebhookReceiver::subscribe(cluster)?;
        cluster.deploy_ok(&app("INFO")?)?;
        let (_, deployment) = cluster
            .deploy(&app("ERROR")?.set("rollback.watch", "1m")?.set("rollback.on_worker_errors", true)?)?;
        let timeline = deployment.timeline();
        check!(
            deployment.phase == "rolled_back"
                && deployment.reason.contains("error lines")
                && !timeline.contains("Zero errors"),
            "{timeline}"
        );
        receiver.await_notification("worker_errors", "the jobs of worker may be failing", DEPLOY_TIMEOUT)?;
        cluster.cli().text(&["stop", "-p", "failing-jobs", "--yes"]).map(drop)
    })
}
