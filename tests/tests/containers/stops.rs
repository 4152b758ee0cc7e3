//! Tests how containers exit, and which exits count as application failures.

use std::time::Duration;

use temps_tests::app::App;
use temps_tests::clients::http_client;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{DEPLOY_TIMEOUT, with_cluster};
use temps_tests::error::Result;
use temps_tests::faults::tamper;
use temps_tests::load::{Load, RequestMix};
use temps_tests::services::log_collector::LogCollector;
use temps_tests::{check, check_eq, faults, wait};

/// A container that shuts down slowly gets its full grace period, even beyond the engine's default timeout,
/// and exits by itself.
#[test]
#[ignore = "needs Docker"]
fn waits_for_slow_graceful_shutdown() -> Result {
    with_cluster(Backend::Docker, |cluster| {
        let logs = LogCollector::open(cluster.host_ip())?;
        let app = |version: &str| {
            App::named("slowly", version)?
                .set("processes.web.instances", 1)?
                .set("deploy.stop_grace", "40s")?
                .env("EXIT_ON_TERM", "12000")?
                .env("LOG_TO", &logs.address())
        };
        cluster.deploy_ok(&app("v1")?)?;
        let deployment = cluster.deploy_ok(&app("v2")?)?;
        let killed_count =
            deployment.events.iter().filter(|e| e.kind == "removed" && e.text.contains("killed")).count();
        check_eq!(killed_count, 0, "{}", deployment.timeline());
        check_eq!(
            logs.count_matching("v1 i"),
            logs.lines().iter().filter(|line| line.starts_with("v1 ")).count(),
            "log lines that name their instance"
        );
        check!(
            logs.lines().iter().any(|line| line.starts_with("v1 ") && line.contains("work finished")),
            "the instance was stopped before it finished: {:?}",
            logs.lines()
        );
        Ok(())
    })
}

/// The kernel kills a container that exceeds its memory limit, and the failure reason says so.
#[test]
#[ignore = "needs Docker"]
fn reports_out_of_memory_as_failure_reason() -> Result {
    with_cluster(Backend::Docker, |cluster| {
        let app = |version: &str| {
            App::named("hungry", version)?
                .set("processes.web.memory", "64M")?
                .set("processes.web.instances", 1)?
                .set("rollback.watch", "10s")?
                .set("rollback.crash_limit", 1)
        };
        cluster.deploy_ok(&app("v1")?.set("rollback.watch", "1s")?)?;
        let (output, deployment) = cluster.deploy(&app("v2")?.env("EAT_MEMORY_AFTER_MS", "1500")?)?;
        check_eq!(output.code, 3, "exit code\n{}", deployment.timeline());
        check!(
            deployment.reason.contains("out of memory"),
            "unexpected failure reason: {}",
            deployment.reason
        );
        cluster.await_settled("hungry", 1, "v1")
    })
}

/// A container that is removed, stopped or restarted manually through the engine is replaced promptly and
/// does not count as a crash.
#[test]
#[ignore = "needs Docker"]
fn manual_container_removal_is_not_a_crash() -> Result {
    with_cluster(Backend::Docker, |cluster| {
        cluster.deploy_ok(&App::named("handled", "v1")?.set("rollback.crash_limit", 1)?)?;
        for round in 0..3 {
            let node = round % cluster.nodes.len();
            let engine = cluster.engine(node)?;
            let Some(container) = tamper::find_running_container(engine, "handled")? else {
                continue;
            };
            let id = container.id;
            match round {
                0 => engine.remove(&id)?,
                1 => engine.stop_container(&id)?,
                _ => {
                    engine.stop_container(&id)?;
                    engine.start_container(&id)?;
                }
            }
            let replacement_result = wait::until("a replacement container", Duration::from_secs(15), || {
                let containers = cluster.containers_of("handled").unwrap_or_default();
                containers.iter().filter(|c| c.container.is_running() && c.container.id != id).count() == 3
                    && containers.iter().all(|c| c.container.id != id)
            });
            replacement_result
                .map_err(|error| temps_tests::error::TestError::new(format!("round {round}: {error}")))?;
            cluster.await_settled("handled", 3, "v1")?;
        }
        cluster.await_no_stray_containers("handled", 3, Duration::from_secs(30))
    })
}

/// A temporarily unresponsive engine delays a deployment without failing it, and the node reports the
/// problem.
#[test]
#[ignore = "needs Docker"]
fn hung_engine_does_not_fail_deployment() -> Result {
    with_cluster(Backend::Docker, |cluster| {
        cluster.deploy_ok(&App::named("patient", "v1")?)?;
        let load = Load::start(cluster.edges(), RequestMix::all_kinds("patient.localhost"));
        let engine = &cluster.nodes[1].machine()?.engine;
        let pid = engine.pid().unwrap_or_default();
        faults::freeze(pid)?;
        let number = cluster.deploy_detached(&App::named("patient", "v2")?);
        let report_result =
            wait::until("the node to report its engine problem", Duration::from_secs(30), || {
                let nodes = cluster.cli().json(&["nodes", "list"]).unwrap_or_default();
                nodes.to_string().contains("engine") || nodes.to_string().contains("Docker")
            });
        faults::thaw(pid)?;
        let deployment = cluster.await_finished(number?, DEPLOY_TIMEOUT)?;
        let report = load.stop()?;
        report_result?;
        check_eq!(deployment.phase, "succeeded", "{}", deployment.timeline());
        // An instance that is stuck waiting for the engine is rescheduled to another node.
        check_eq!(deployment.count_events("healthy"), 3, "{}", deployment.timeline());
        check!(report.has_no_failures(), "{}\n{}", report.table(), deployment.timeline());
        cluster.await_settled("patient", 3, "v2")
    })
}

/// The same containers keep serving when engines are stopped or killed outside a deployment.
#[test]
#[ignore = "needs Docker"]
fn engine_restart_keeps_instances_running() -> Result {
    with_cluster(Backend::Docker, |cluster| {
        cluster.deploy_ok(&App::named("steady", "v1")?)?;
        let instances_before = cluster.instances("steady")?;
        let pids_before = cluster.app_pids("steady");
        let load = Load::start(cluster.edges(), RequestMix::all_kinds("steady.localhost"));
        for node in 0..cluster.nodes.len() {
            let engine = &mut cluster.nodes[node].machine_mut()?.engine;
            if node == 0 {
                engine.stop()?
            } else {
                engine.kill()?
            }
            wait::sleep(Duration::from_secs(2))?;
            cluster.nodes[node].machine_mut()?.engine.start()?;
        }
        wait::sleep(Duration::from_secs(3))?;
        let report = load.stop()?;
        check_eq!(cluster.instances("steady")?, instances_before, "the instances changed");
        check_eq!(cluster.app_pids("steady"), pids_before, "the processes changed");
        check!(report.has_no_failures(), "{}", report.table());
        // A container that exits while its engine is down is detected once the engine is back.
        let engine = &mut cluster.nodes[2].machine_mut()?.engine;
        let victim = tamper::find_running_container(engine, "steady")?;
        engine.kill()?;
        if let Some(container) = victim {
            faults::sigkill(engine.find_process(&container.id, "hello")?)?;
        }
        cluster.nodes[2].machine_mut()?.engine.start()?;
        cluster.await_settled("steady", 3, "v1")?;
        check_eq!(
            http_client::get(cluster.nodes[2].config.edge_addr, "steady.localhost", "/")?.version(),
            "v1",
            "the version after recovery"
        );
        Ok(())
    })
}
