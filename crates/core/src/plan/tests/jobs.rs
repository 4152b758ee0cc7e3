use super::{Cluster, bundle, web_spec, with_first_release};
use crate::apply::{Recovery, recover};
use crate::command::{Command, JobCommand, JobOperation, Lifecycle, Observation, Rejection, Resource};
use crate::model::{
    CronSchedule, EnvironmentId, EventKind, Exit, InstanceId, Job, JobSpec, NodeId, ObservedState, Phase,
    ReleaseCommand, Schema, Spec,
};
use crate::nodes::assignment::assignment;
use crate::rollout::dry_run::simulated_report;

const ENVIRONMENT: EnvironmentId = EnvironmentId(1);
const MINUTE: u64 = 60_000;
const NOTHING: [&str; 0] = [];

fn spec_with_job() -> Spec {
    let job = JobSpec {
        command: "./report".to_owned(),
        schedule: CronSchedule { expression: "* * * * *".to_owned(), timezone: "UTC".to_owned() },
        timeout: 60 * MINUTE,
        process: "web".to_owned(),
        memory: None,
        cpus: None,
    };
    let mut spec = Spec { jobs: [("report".to_owned(), job)].into(), ..web_spec(3) };
    spec.rollback.watch = 0;
    spec
}

/// Returns a cluster whose release r2 has the job `report` and the instances i4 to i6.
fn with_job() -> Cluster {
    let mut cluster = with_first_release();
    cluster.deploy_with(bundle('b'), spec_with_job());
    cluster.roll_out_beside_jobs();
    cluster
}

impl Cluster {
    fn job(&self) -> &Job {
        &self.state.environments[&ENVIRONMENT].jobs["report"]
    }

    fn run_states(&self) -> Vec<&str> {
        self.job().runs.iter().map(|run| run.state().as_str()).collect()
    }

    fn job_problems(&self) -> Vec<String> {
        let kinds = self.state.events.values().map(|event| &event.kind);
        kinds.filter(|kind| matches!(kind, EventKind::JobProblem { .. })).map(EventKind::describe).collect()
    }

    fn pass_due_time(&mut self) -> Command {
        self.now += MINUTE;
        let (job, after) = ("report".to_owned(), self.job().handled_until);
        let due =
            JobCommand::Due { environment: ENVIRONMENT, job, after, due_at: self.now, skipped_count: 0 };
        self.write(Command::Jobs(due.clone()));
        Command::Jobs(due)
    }

    /// Starts a scheduled run, and returns its instance.
    fn start_run(&mut self) -> u64 {
        self.pass_due_time();
        self.plan();
        let instance = self.job().running().unwrap().instance.0;
        self.report_state(instance, ObservedState::Starting);
        instance
    }

    fn exit_run(&mut self, id: u64, code: i32) {
        let instance = InstanceId(id);
        let observation = Observation::Instance {
            instance,
            observed: ObservedState::Gone,
            endpoint: None,
            attempts: 0,
            last_check: None,
            log_tail: Vec::new(),
            exit: Some(Exit { code: Some(code), ..Exit::default() }),
        };
        self.observe(self.state.instances[&instance].node, observation);
    }

    fn complete_run(&mut self, code: i32) {
        let instance = self.start_run();
        self.exit_run(instance, code);
    }

    fn has_instance_of_run(&self, number: u64) -> bool {
        let start = self.job().runs.iter().find(|run| run.number == number).and_then(|run| run.start);
        start.is_some_and(|start| self.state.instances.contains_key(&start.instance))
    }

    fn control_job(&mut self, operation: JobOperation) -> Result<Resource, Rejection> {
        let [project, environment, job] = ["shop", "production", "report"].map(str::to_owned);
        self.try_write(Command::Jobs(JobCommand::Control { project, environment, job, operation }))
    }

    /// Lets the nodes do all their work at once, except that runs keep running.
    fn roll_out_beside_jobs(&mut self) {
        for _ in 0..30 {
            self.plan();
            for node in (1..=3).map(NodeId) {
                for observation in simulated_report(&self.state, node) {
                    let is_run = |id| self.state.instances[id].job().is_some();
                    if !matches!(&observation, Observation::Instance { instance, .. } if is_run(instance)) {
                        self.observe(node, observation);
                    }
                }
            }
        }
    }

    fn newest_phase(&self) -> Phase {
        self.state.deployments_of(ENVIRONMENT).next().unwrap().phase
    }
}

#[test]
fn due_time_starts_once_however_often_it_is_proposed() {
    let mut cluster = with_job();
    let due = cluster.pass_due_time();
    cluster.write(due.clone());
    assert_eq!(cluster.plan(), ["job report of r2 on n1"]);
    let task = &assignment(&cluster.state, NodeId(1)).instances[&InstanceId(7)];
    assert!(task.run_once && task.needs_lease() && task.process.command == "./report");
    cluster.exit_run(7, 0);
    cluster.write(due);
    assert_eq!(cluster.plan(), NOTHING);
    assert_eq!((cluster.run_states(), cluster.job_problems().len()), (vec!["succeeded"], 0));
}

#[test]
fn slow_run_is_followed_only_by_the_newest_due_time() {
    let mut cluster = with_job();
    let instance = cluster.start_run();
    for _ in 0..3 {
        cluster.pass_due_time();
        assert_eq!(cluster.plan(), NOTHING);
    }
    assert!(
        cluster
            .control_job(JobOperation::Run)
            .unwrap_err()
            .to_string()
            .contains("run 1 of job report is still running")
    );
    cluster.exit_run(instance, 0);
    assert_eq!(cluster.plan(), ["job report of r2 on n1"]);
    assert_eq!(cluster.run_states(), ["succeeded", "missed", "missed", "running"]);
    assert_eq!(
        cluster.job_problems(),
        ["Job report missed run 2, which could not start before the next was due"]
    );
}

#[test]
fn repeated_failures_are_reported_every_half_hour_and_history_is_bounded() {
    let mut cluster = with_job();
    for code in [3; 31].into_iter().chain([0, 4]) {
        let instance = cluster.start_run();
        cluster.exit_run(instance, code);
    }
    let expected = [(1, 3), (31, 3), (33, 4)]
        .map(|(run, code)| format!("Job report failed in run {run}: exit code {code}"));
    assert_eq!(cluster.job_problems(), expected);
    assert!(cluster.job().runs.iter().map(|run| run.number).eq([1].into_iter().chain(14..=33)));
    assert_eq!(cluster.state.instances_of(ENVIRONMENT, "job.report").count(), 21);
    assert_eq!(cluster.state.environments[&ENVIRONMENT].crashes, 0);
}

#[test]
fn every_failure_that_was_reported_in_the_last_day_keeps_its_instance() {
    let mut cluster = with_job();
    // A run every ten minutes for 30 hours, of which every third is reported.
    for _ in 0..180 {
        cluster.now += 9 * MINUTE;
        cluster.complete_run(3);
    }
    for number in (34..=180).step_by(3) {
        assert!(cluster.job_problems().contains(&format!("Job report failed in run {number}: exit code 3")));
        assert!(cluster.has_instance_of_run(number), "{number}");
    }
    assert_eq!(cluster.state.instances_of(ENVIRONMENT, "job.report").count(), 70);

    cluster.now += 7 * 24 * 60 * MINUTE;
    cluster.complete_run(0);
    assert_eq!(cluster.state.instances_of(ENVIRONMENT, "job.report").count(), 20);
}

#[test]
fn job_that_fails_every_other_run_keeps_a_failure_of_each_half_hour() {
    let mut cluster = with_job();
    for code in [3, 0].repeat(100) {
        cluster.complete_run(code);
    }
    assert!((1..200).step_by(30).chain(181..=200).all(|number| cluster.has_instance_of_run(number)));
    assert_eq!(cluster.job().runs.len(), 70);
}

#[test]
fn run_is_stopped_at_its_timeout_and_the_next_waits_for_its_exit() {
    let mut cluster = with_job();
    let instance = cluster.start_run();
    cluster.now += 58 * MINUTE;
    cluster.pass_due_time();
    assert_eq!(cluster.plan(), NOTHING);
    cluster.now += MINUTE;
    assert_eq!(cluster.plan(), ["stop i7"]);
    assert_eq!(cluster.run_states(), ["timed_out", "waiting"]);
    cluster.exit_run(instance, 0);
    assert_eq!(cluster.plan(), ["job report of r2 on n1"]);
    assert_eq!(cluster.run_states(), ["timed_out", "running"]);
}

#[test]
fn run_on_lost_node_is_not_retried_and_the_next_waits_until_it_is_fenced() {
    let mut cluster = with_job();
    cluster.start_run();
    cluster.pass_due_time();
    cluster.write(Command::Liveness { lost: vec![NodeId(1)], returned: Vec::new() });
    cluster.now += 14_000;
    cluster.plan();
    assert_eq!(cluster.run_states(), ["running", "waiting"]);
    cluster.now += 1_000;
    assert_eq!(cluster.plan(), ["stop i7", "job report of r2 on n3"]);
    assert_eq!(cluster.run_states(), ["unknown", "running"]);
}

#[test]
fn run_outlasts_a_deployment_that_removes_its_job() {
    let mut cluster = with_job();
    let instance = cluster.start_run();
    cluster.deploy_with(bundle('c'), Spec { jobs: [].into(), ..spec_with_job() });
    cluster.roll_out_beside_jobs();
    assert_eq!(cluster.newest_phase(), Phase::Succeeded);
    assert!(cluster.state.instances[&InstanceId(instance)].is_active() && cluster.job().schedule.is_none());
    cluster.exit_run(instance, 0);
    assert_eq!(cluster.run_states(), ["succeeded"]);
}

#[test]
fn incompatible_migration_waits_for_a_long_run_of_the_previous_release() {
    let mut cluster = with_first_release();
    let schema = |provides, min| Some(Schema { provides, min, max: provides });
    cluster.deploy_with(bundle('b'), Spec { schema: schema(1, 1), ..spec_with_job() });
    cluster.roll_out_beside_jobs();
    let instance = cluster.start_run();
    let release = Some(ReleaseCommand {
        command: "./migrate".to_owned(),
        timeout: MINUTE,
        ..ReleaseCommand::default()
    });
    cluster.deploy_with(bundle('c'), Spec { schema: schema(2, 1), release, ..spec_with_job() });
    cluster.roll_out_beside_jobs();
    cluster.now += 30 * MINUTE;
    assert_eq!(cluster.plan(), NOTHING);
    cluster.exit_run(instance, 0);
    assert_eq!(cluster.plan(), ["release command on n1"]);
    cluster.pass_due_time();
    assert_eq!(cluster.plan(), NOTHING, "a run started during the migration");
    cluster.roll_out_beside_jobs();
    assert_eq!(
        (cluster.newest_phase(), cluster.run_states()),
        (Phase::Succeeded, vec!["succeeded", "running"])
    );
}

#[test]
fn pausing_and_stopping_make_up_nothing() {
    let mut cluster = with_job();
    cluster.start_run();
    cluster.pass_due_time();
    cluster.control_job(JobOperation::Pause).unwrap();
    cluster.pass_due_time();
    assert_eq!(cluster.run_states(), ["running", "cancelled"]);
    cluster.control_job(JobOperation::Resume).unwrap();
    assert_eq!(cluster.job().handled_until, cluster.now);

    let (project, environment) = ("shop".to_owned(), "production".to_owned());
    cluster.write(Command::Lifecycle(Lifecycle::Stop { project, environment }));
    assert!(cluster.plan().contains(&"stop i7".to_owned()));
    cluster.pass_due_time();
    assert!(cluster.control_job(JobOperation::Run).is_err());
    assert_eq!((cluster.run_states(), cluster.job_problems().len()), (vec!["cancelled"; 2], 0));
}

#[test]
fn resume_repairs_a_schedule_after_a_clock_was_ahead() {
    let mut cluster = with_job();
    let (job, after, due_at) = ("report".to_owned(), cluster.job().handled_until, u64::MAX / 2);
    cluster.write(Command::Jobs(JobCommand::Due {
        environment: ENVIRONMENT,
        job,
        after,
        due_at,
        skipped_count: 0,
    }));
    cluster.control_job(JobOperation::Resume).unwrap();
    assert_eq!(cluster.job().handled_until, cluster.now);
}

#[test]
fn recovery_repeats_no_run_and_a_trial_starts_none() {
    for is_trial in [false, true] {
        let mut cluster = with_job();
        cluster.start_run();
        cluster.pass_due_time();
        let wall_time = cluster.now + 600 * MINUTE;
        let recovery =
            Recovery { abandoned_nodes: vec![NodeId(1)], wall_time, is_trial, ..Recovery::default() };
        recover(&mut cluster.state, &recovery);
        assert_eq!(cluster.run_states(), ["unknown", "cancelled"]);
        assert_eq!((cluster.job().handled_until, cluster.job().schedule.is_none()), (wall_time, is_trial));
    }
}

#[test]
fn missed_runs_do_not_push_a_hanging_run_out_of_the_history() {
    let mut cluster = with_job();
    let instance = cluster.start_run();
    for _ in 0..30 {
        cluster.pass_due_time();
    }
    cluster.exit_run(instance, 1);
    cluster.pass_due_time();
    // The reported failure is kept in addition to the last 20 runs.
    assert_eq!((cluster.run_states()[0], cluster.run_states().len()), ("failed", 21));
}

#[test]
fn simultaneous_runs_spread_over_the_nodes_and_reserve_memory() {
    let (mut cluster, mut spec) = (with_first_release(), spec_with_job());
    spec.jobs.insert("backup".to_owned(), spec.jobs["report"].clone());
    cluster.deploy_with(bundle('b'), spec);
    cluster.roll_out_beside_jobs();
    let release = cluster.state.releases.get_mut(&crate::model::ReleaseId(2)).unwrap();
    std::sync::Arc::make_mut(&mut release.spec).jobs.get_mut("backup").unwrap().memory = Some(1 << 30);
    for job in ["backup", "report"] {
        let [project, environment, job] = ["shop", "production", job].map(str::to_owned);
        cluster.write(Command::Jobs(JobCommand::Control {
            project,
            environment,
            job,
            operation: JobOperation::Run,
        }));
    }
    assert_eq!(cluster.plan(), ["job backup of r2 on n1", "job report of r2 on n2"]);
    assert_eq!(crate::nodes::capacity::reserved_memory(&cluster.state, NodeId(1)), 1 << 30);
}
