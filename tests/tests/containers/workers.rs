//! Worker processes, which do not serve HTTP.

use std::time::Instant;

use temps_tests::app::App;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT, with_cluster};
use temps_tests::error::{Result, TestError};
use temps_tests::services::log_collector::LogCollector;
use temps_tests::{check, check_eq, wait};

/// An app with a web process and an exclusive worker (at most one instance at a time).
fn app(project: &str, version: &str, app_log: &LogCollector) -> Result<App> {
    App::named(project, version)?
        .set("processes.web.instances", 1)?
        .set("processes.worker.command", "/hello worker")?
        .set("processes.worker.instances", 1)?
        .set("processes.worker.order", "stop_first")?
        .set("processes.worker.exclusive", true)?
        .set("processes.worker.drain_timeout", "15s")?
        .env("LOG_TO", &app_log.address())?
        .env("JOB_MS", "1500")
}

/// Returns the node index of each running worker of `project`.
fn nodes_running_worker(cluster: &Cluster, project: &str) -> Result<Vec<usize>> {
    let containers = cluster.containers_of(project)?;
    let running_workers =
        containers.iter().filter(|c| c.container.is_running() && c.container.label("process") == "worker");
    Ok(running_workers.map(|c| c.node).collect())
}

/// The old worker finishes its current job and exits before the new worker starts its first job.
#[test]
#[ignore = "needs Docker"]
fn worker_finishes_its_job_before_replacement_starts() -> Result {
    with_cluster(Backend::Docker, |cluster| {
        let app_log = LogCollector::open(cluster.host_ip())?;
        cluster.deploy_ok(&app("jobs", "v1", &app_log)?)?;
        wait::until("a job", DEPLOY_TIMEOUT, || app_log.count_matching("job 2 started") > 0)?;
        let number = cluster.deploy_detached(&app("jobs", "v2", &app_log)?)?;
        let mut max_workers = 0;
        let deadline = Instant::now() + DEPLOY_TIMEOUT;
        while !cluster.deployment(number)?.ended {
            max_workers = max_workers.max(nodes_running_worker(cluster, "jobs")?.len());
            check!(Instant::now() < deadline, "the deployment did not finish");
        }
        let deployment = cluster.deployment(number)?;
        check_eq!(deployment.phase, "succeeded", "{}", deployment.timeline());
        check_eq!(max_workers, 1, "concurrent workers");
        let lines = app_log.lines();
        let count_v1_lines = |suffix: &str| {
            lines.iter().filter(|line| line.starts_with("v1 ") && line.ends_with(suffix)).count()
        };
        let (jobs_started, jobs_done) = (count_v1_lines(" started"), count_v1_lines(" done"));
        check_eq!(jobs_started, jobs_done, "jobs started but not finished: {lines:?}");
        let v1_last_line =
            lines.iter().rposition(|line| line.starts_with("v1 ") && line.contains("no job left"));
        let v2_first_line =
            lines.iter().position(|line| line.starts_with("v2 ") && line.contains("job 1 started"));
        check!(
            v1_last_line.is_some() && v1_last_line < v2_first_line,
            "the old and new workers overlapped: {lines:?}"
        );
        Ok(())
    })
}

/// If `temps.toml` defines a check command, a worker must pass it; staying up is not enough.
#[test]
#[ignore = "needs Docker"]
fn worker_health_follows_its_check() -> Result {
    with_cluster(Backend::Docker, |cluster| {
        let app_log = LogCollector::open(cluster.host_ip())?;
        let app =
            |version: &str| app("judged", version, &app_log)?.set("processes.worker.check", "/hello check");
        cluster.deploy_ok(&app("v1")?)?;
        let unhealthy_app = app("v2")?.env("CHECK_EXIT", "4")?.set("health.start_period", "1s")?;
        let (output, deployment) = cluster.deploy(&unhealthy_app)?;
        check_eq!(output.code, 3, "exit code\n{}", deployment.timeline());
        check_eq!(deployment.phase, "rolled_back", "{}", deployment.timeline());
        wait::until("the old worker", DEPLOY_TIMEOUT, || {
            nodes_running_worker(cluster, "judged").is_ok_and(|nodes| nodes.len() == 1)
                && app_log
                    .lines()
                    .iter()
                    .rfind(|line| line.contains("job"))
                    .is_some_and(|line| line.starts_with("v1 "))
        })
    })
}

/// A worker on a partitioned node stops before its replacement starts on another node.
#[test]
#[ignore = "needs Docker"]
fn partitioned_worker_stops_itself() -> Result {
    let mut cluster = Cluster::start_with(Backend::Docker, 3, "3s")?;
    // A disconnected node cannot send log lines, so `LOG_TO` is left empty.
    let unused_log = LogCollector::open(cluster.host_ip())?;
    let app =
        app("alone", "v1", &unused_log)?.set("processes.worker.drain_timeout", "1s")?.env("LOG_TO", "")?;
    cluster.deploy_ok(&app)?;
    let initial_nodes = nodes_running_worker(&cluster, "alone")?;
    let node = *initial_nodes.first().ok_or_else(|| TestError::new("no worker runs"))?;
    cluster.nodes[node].netns()?.set_link_down()?;
    let deadline = Instant::now() + DEPLOY_TIMEOUT;
    let mut worker_nodes = initial_nodes;
    // The test queries the engines over their Unix sockets, which the partition does not affect.
    while worker_nodes.is_empty() || worker_nodes.contains(&node) {
        check!(worker_nodes.len() <= 1, "multiple workers, on nodes {worker_nodes:?}");
        check!(Instant::now() < deadline, "no other worker was started: {worker_nodes:?}");
        worker_nodes = nodes_running_worker(&cluster, "alone")?;
    }
    check_eq!(worker_nodes.len(), 1, "workers");
    cluster.heal()?;
    wait::until("one worker", DEPLOY_TIMEOUT, || {
        nodes_running_worker(&cluster, "alone").is_ok_and(|nodes| nodes.len() == 1)
    })?;
    cluster.close()
}
