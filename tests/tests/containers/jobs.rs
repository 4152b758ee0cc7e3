//! Scheduled jobs: what a user sees of a run, and that no failure doubles one.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use serde_json::Value;
use temps_tests::app::App;
use temps_tests::app::gate::{Gate, Point};
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::json_list;
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT, with_cluster};
use temps_tests::error::Result;
use temps_tests::services::log_collector::LogCollector;
use temps_tests::services::webhook::WebhookReceiver;
use temps_tests::{check, check_eq, wait};

/// Long enough for the next due time of a job that runs every minute.
const DUE_TIMEOUT: Duration = Duration::from_secs(120);

fn with_job(app: App, name: &str, command: &str, schedule: &str) -> Result<App> {
    app.set(&format!("jobs.{name}.command"), command)?.set(&format!("jobs.{name}.schedule"), schedule)
}

/// Returns a job's runs, newest first, or none while the cluster has no leader.
fn runs(cluster: &Cluster, project: &str, job: &str) -> Vec<Value> {
    let job = cluster.cli().json(&["jobs", "show", job, "-p", project]).unwrap_or_default();
    json_list(&job, "runs").to_vec()
}

fn await_run(cluster: &Cluster, project: &str, job: &str, number: u64, state: &str) -> Result<Value> {
    wait::find(&format!("run {number} of {job} to be {state}"), DUE_TIMEOUT, || {
        runs(cluster, project, job).into_iter().find(|run| run["number"] == number && run["state"] == state)
    })
}

#[test]
#[ignore = "needs Docker"]
fn jobs_run_on_schedule_and_on_request_and_report_failures() -> Result {
    with_cluster(Backend::Docker, |cluster| {
        let (log, receiver) = (LogCollector::open(cluster.host_ip())?, WebhookReceiver::subscribe(cluster)?);
        let app = |version, exit_code| {
            let app =
                App::named("cron", version)?.env("LOG_TO", &log.address())?.env("MIGRATE_EXIT", exit_code)?;
            let app = with_job(app.env("MIGRATE_MS", "100")?, "report", "/hello migrate", "0 0 29 2 *")?;
            let app = with_job(app, "endless", "/hello worker", "0 0 29 2 *")?;
            let app =
                with_job(app, "stuck", "/hello worker", "0 0 29 2 *")?.set("jobs.stuck.timeout", "1s")?;
            with_job(app, "tick", "/hello check", "* * * * *")
        };
        let cli = cluster.cli();
        let jobs = |arguments: &[&str]| cli.run(&[&["jobs"], arguments, &["-p", "cron"]].concat());
        cluster.deploy_ok(&app("v1", "0")?)?;
        let output = jobs(&["run", "report"])?;
        check!(output.code == 0 && output.stdout.matches("migration started").count() == 1, "{output:#?}");
        check!(output.stdout.contains("migration exited with code 0"), "{output:#?}");

        check_eq!(jobs(&["run", "endless", "--detach"])?.code, 0, "exit code");
        wait::until("the run to begin", DEPLOY_TIMEOUT, || log.count_matching("job 1 started") == 1)?;
        check_eq!(jobs(&["run", "endless"])?.code, 6, "exit code of an overlapping run");
        cluster.deploy_ok(&app("v2", "7")?)?;
        check_eq!(runs(cluster, "cron", "endless")[0]["state"], "running", "after the deployment");
        check_eq!(jobs(&["cancel", "endless"])?.code, 0, "exit code");
        wait::until("the run to exit", DEPLOY_TIMEOUT, || log.count_matching("no job left") == 1)?;

        check_eq!(jobs(&["run", "report"])?.code, 7, "exit code of a failed run");
        check!(jobs(&["logs", "report"])?.stdout.contains("exited with code 7"), "the log of the last run");
        check!(
            jobs(&["logs", "report", "--run", "1"])?.stdout.contains("exited with code 0"),
            "the log of the first run"
        );
        for command in ["run", "show", "logs", "pause"] {
            check_eq!(
                jobs(&[command, "unknown"])?.code,
                1,
                "exit code of `jobs {command}` for an unknown job"
            );
        }
        let output = jobs(&["run", "stuck"])?;
        check!(output.code == 1 && output.stderr.contains("within its timeout"), "{output:#?}");
        wait::until("two notifications", DEPLOY_TIMEOUT, || {
            let webhooks = receiver.received_webhooks();
            let failures = webhooks.iter().filter(|webhook| webhook.body["topic"] == "job_failed");
            failures.map(|webhook| &webhook.id).collect::<BTreeSet<_>>().len() == 2
        })?;

        await_run(cluster, "cron", "tick", 1, "succeeded")?;
        check_eq!(jobs(&["pause", "tick"])?.code, 0, "exit code");
        check!(jobs(&["list"])?.stdout.contains("paused by"), "the list does not show the pause");
        cli.text(&["notifications", "rm", "hook"])?;
        cluster.await_no_stray_containers("cron", 3, DEPLOY_TIMEOUT)
    })
}

/// Kills the leader just before each due time, once the run is queued, while it is held, and after its exit.
#[test]
#[ignore = "needs Docker"]
fn jobs_run_once_while_leaders_die() -> Result {
    const RUN_COUNT: usize = 3;
    let mut cluster = Cluster::start_with(Backend::Docker, 3, "15s")?;
    let log = LogCollector::open(cluster.host_ip())?;
    let gate = Gate::start(&cluster)?;
    let app =
        gate.attach(App::named("cron", "v1")?.env("LOG_TO", &log.address())?.env("MIGRATE_MS", "100")?)?;
    let second_of_minute = || SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() % 60;
    wait::until("the start of a minute", DUE_TIMEOUT, || second_of_minute() < 20)?;
    cluster.deploy_ok(&with_job(app, "tick", "/hello migrate", "* * * * *")?)?;
    let kill_leader = |cluster: &mut Cluster| {
        let leader = cluster.leader()?;
        cluster.nodes[leader].kill()?;
        cluster.nodes[leader].restart()
    };
    for count in 1..=RUN_COUNT {
        gate.hold("v1", Point::Command);
        wait::until("the due time", DUE_TIMEOUT, || second_of_minute() == 59)?;
        kill_leader(&mut cluster)?;
        wait::until("the run to be queued", DUE_TIMEOUT, || runs(&cluster, "cron", "tick").len() >= count)?;
        kill_leader(&mut cluster)?;
        gate.await_held()?;
        kill_leader(&mut cluster)?;
        check_eq!(log.count_matching("migration exited"), count - 1, "finished runs when the leader died");
        gate.release();
        wait::until("the run to exit", DUE_TIMEOUT, || log.count_matching("migration exited") >= count)?;
        kill_leader(&mut cluster)?;
        await_run(&cluster, "cron", "tick", u64::try_from(count)?, "succeeded")?;
    }
    cluster.cli().text(&["jobs", "pause", "tick", "-p", "cron"])?;
    let runs = runs(&cluster, "cron", "tick");
    let due_times: BTreeSet<_> = runs.iter().map(|run| run["due_at"].to_string()).collect();
    check_eq!(
        (due_times.len(), log.count_matching("migration started")),
        (RUN_COUNT, RUN_COUNT),
        "{runs:#?}"
    );
    cluster.close()
}

/// A run on a node that is cut off stops before the next run starts elsewhere.
#[test]
#[ignore = "needs Docker"]
fn jobs_never_overlap_across_a_partition() -> Result {
    let mut cluster = Cluster::start_with(Backend::Docker, 3, "3s")?;
    let app = with_job(App::named("cron", "v1")?, "endless", "/hello worker", "* * * * *")?;
    cluster.deploy_ok(&app)?;
    let running_nodes = |cluster: &Cluster| -> Result<Vec<usize>> {
        let containers = cluster.containers_of("cron")?;
        let runs = containers
            .iter()
            .filter(|c| c.container.is_running() && c.container.label("process") == "job.endless");
        Ok(runs.map(|c| c.node).collect())
    };
    let first_node =
        wait::find("the first run", DUE_TIMEOUT, || running_nodes(&cluster).ok()?.first().copied())?;
    cluster.nodes[first_node].netns()?.set_link_down()?;
    let nodes = wait::find("the next run", DUE_TIMEOUT, || {
        running_nodes(&cluster).ok().filter(|nodes| nodes.iter().any(|node| *node != first_node))
    })?;
    check_eq!(nodes.len(), 1, "concurrent runs");
    cluster.heal()?;
    let first_run = await_run(&cluster, "cron", "endless", 1, "unknown")?;
    check!(first_run["detail"].to_string().contains("its node was lost"), "{first_run}");
    cluster.close()
}

#[test]
#[ignore = "slow"]
fn reported_failure_keeps_its_output_while_the_job_keeps_failing() -> Result {
    let cluster = Cluster::start_with(Backend::Processes, 1, "10s")?;
    let app = App::named("night", "v1")?.env("MIGRATE_EXIT", "7")?.env("MIGRATE_MS", "1")?;
    cluster.deploy_ok(&with_job(app, "report", "./hello migrate", "0 0 29 2 *")?)?;
    let cli = cluster.cli();
    for _ in 0..22 {
        check_eq!(cli.run(&["jobs", "run", "report", "-p", "night"])?.code, 7, "exit code of a failed run");
    }
    let first_output = || cli.text(&["jobs", "logs", "report", "--run", "1", "-p", "night"]);
    let output = first_output()?;
    check!(output.contains("exited with code 7") && !output.contains("unavailable"), "{output}");

    // Delete the run's log, as a runtime does when later runs print too much. The archive still has it.
    let run = await_run(&cluster, "night", "report", 1, "failed")?;
    let instance = run["instance"].as_str().unwrap_or("none");
    std::fs::remove_dir_all(cluster.nodes[0].dir().join("logs").join(instance))?;
    check_eq!(first_output()?, output, "the output from the archive");
    std::fs::remove_dir_all(cluster.nodes[0].dir().join("logs/archive"))?;
    let output = first_output()?;
    check!(output.contains("exited with code 7") && output.contains("full log is unavailable"), "{output}");
    cluster.close()
}
