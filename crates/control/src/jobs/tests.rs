//! Simulates years of schedules with the real timer, state machine and planner, and leaders whose clocks differ.

use std::collections::{BTreeMap, BTreeSet};

use jiff::civil::date;
use jiff::{Timestamp, ToSpan};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use temps_core::apply::apply;
use temps_core::command::{Command, Entry, JobCommand, LOG_FORMAT};
use temps_core::model::{
    Artifact, ClusterState, CronSchedule, EventKind, JobSpec, Millis, NodeId, ProcessSpec, Source, Spec,
};
use temps_core::plan::plan;
use temps_core::rollout::dry_run::simulated_report;

use super::{DueTimes, due_jobs};
use crate::testing::new_node_request;

const MINUTE: Millis = 60_000;
const DAY: Millis = 24 * 60 * MINUTE;
/// 2027-01-01 00:00 UTC.
const START: Millis = 1_798_761_600_000;

/// Each zone has a time of day that its clock skips or repeats, if there is one.
const SCHEDULES: [(&str, &str); 20] = [
    ("UTC", "0 0"),
    ("Europe/Berlin", "30 2"),
    ("Europe/London", "30 1"),
    ("Europe/Dublin", "0 1"),
    ("Europe/Athens", "0 3"),
    ("America/New_York", "30 1"),
    ("America/Los_Angeles", "30 2"),
    ("America/St_Johns", "0 2"),
    ("America/Santiago", "0 0"),
    ("America/Havana", "30 0"),
    ("America/Nuuk", "0 23"),
    ("Atlantic/Azores", "15 0"),
    ("Africa/Cairo", "0 0"),
    ("Africa/Casablanca", "30 2"),
    ("Asia/Kathmandu", "59 23"),
    ("Australia/Lord_Howe", "15 2"),
    ("Australia/Adelaide", "30 2"),
    ("Pacific/Chatham", "0 3"),
    ("Pacific/Kiritimati", "0 12"),
    ("Antarctica/Troll", "30 1"),
];

struct Simulation {
    state: ClusterState,
    /// The true time.
    now: Millis,
    /// The due times of the runs that got an instance, by job.
    started: BTreeMap<String, Vec<Millis>>,
    last_instance: u64,
}

impl Simulation {
    /// Deploys one job for each pair of a zone and a cron expression.
    fn new(schedules: impl Iterator<Item = (&'static str, String)>) -> Self {
        let mut simulation =
            Self { state: ClusterState::default(), now: START, started: BTreeMap::new(), last_instance: 0 };
        let jobs = schedules.enumerate().map(|(n, (zone, expression))| {
            let schedule = CronSchedule { expression, timezone: zone.to_owned() };
            let (command, process) = ("./job".to_owned(), "web".to_owned());
            (
                format!("job-{n}"),
                JobSpec { command, schedule, timeout: MINUTE, process, memory: None, cpus: None },
            )
        });
        let web = ProcessSpec { command: "./web".to_owned(), instances: 1, ..ProcessSpec::default() };
        let spec =
            Spec { processes: [("web".to_owned(), web)].into(), jobs: jobs.collect(), ..Spec::default() };
        simulation
            .write(START, Command::Init { domain: "localhost".to_owned(), token_hash: "00".to_owned() });
        simulation.write(START, Command::AddNode(new_node_request("n1")));
        let deploy = Command::Deploy {
            project: "shop".to_owned(),
            environment: "production".to_owned(),
            source: Source::Bundle { bundle: Artifact::bundle("a".repeat(64), 1) },
            spec,
            supersede: false,
            upload_time: None,
            build_of: None,
            turn: None,
            no_rollback: false,
            basis: None,
        };
        simulation.write(START, deploy);
        simulation.settle(START);
        simulation
    }

    fn write(&mut self, wall_time: Millis, command: Command) {
        let entry = Entry {
            version: LOG_FORMAT,
            clock: self.now,
            wall_time,
            key: None,
            actor: String::new(),
            command,
        };
        let index = self.state.index + 1;
        apply(&mut self.state, index, &entry).result().unwrap();
    }

    fn queue(&mut self, wall_time: Millis, commands: Vec<JobCommand>) {
        commands.into_iter().for_each(|command| self.write(wall_time, Command::Jobs(command)));
        self.settle(wall_time);
    }

    /// Plans and reports until nothing is left to do. Every run succeeds at once.
    fn settle(&mut self, wall_time: Millis) {
        loop {
            let (revision, actions) = (self.state.revision, plan(&self.state, self.now).actions);
            if !actions.is_empty() {
                self.write(wall_time, Command::Plan { revision, actions });
                self.record_new_runs();
            }
            let (node, seq) = (NodeId(1), self.state.index);
            let observations = simulated_report(&self.state, node);
            if !observations.is_empty() {
                self.write(wall_time, Command::Report { node, boot: 1, seq, observations });
            }
            if self.state.revision == revision {
                return;
            }
        }
    }

    fn record_new_runs(&mut self) {
        for instance in self.state.present_instances().filter(|i| i.id.0 > self.last_instance) {
            let Some(job) = instance.job() else { continue };
            let run = self.state.environments[&instance.environment].jobs[job].run_of(instance.id).unwrap();
            self.started.entry(job.to_owned()).or_default().push(run.due_at);
        }
        self.last_instance = self.state.last_ids.instance;
    }

    fn problems(&self) -> Vec<String> {
        let kinds = self.state.events.values().map(|event| &event.kind);
        kinds.filter(|kind| matches!(kind, EventKind::JobProblem { .. })).map(EventKind::describe).collect()
    }
}

#[test]
#[ignore = "slow"]
fn daily_jobs_run_once_a_day_for_two_years_in_twenty_zones_whoever_leads() {
    let mut rng = StdRng::seed_from_u64(1);
    let mut simulation =
        Simulation::new(SCHEDULES.into_iter().map(|(zone, time)| (zone, format!("{time} * * *"))));
    // The clocks are up to two hours apart.
    let mut leaders = [0, MINUTE / 2, 120 * MINUTE].map(|offset| (offset, DueTimes::default()));
    let mut delayed_commands = Vec::new();
    while simulation.now < START + 735 * DAY {
        simulation.now += rng.random_range(0..8 * 60 * MINUTE);
        let (offset, due_times) = &mut leaders[rng.random_range(0..3)];
        let wall_time = simulation.now + *offset;
        let commands = due_jobs(due_times, &simulation.state, wall_time);
        // A deposed leader's proposals may be written again much later.
        if rng.random_bool(0.1) {
            simulation.queue(wall_time, std::mem::replace(&mut delayed_commands, commands.clone()));
        }
        simulation.queue(wall_time, commands);
    }
    let (first_day, last_day) = (date(2027, 1, 3), date(2029, 1, 2));
    let expected_days: Vec<_> = first_day.series(1.day()).take_while(|day| *day <= last_day).collect();
    for (n, (zone, time)) in SCHEDULES.into_iter().enumerate() {
        let due_times = &simulation.started[&format!("job-{n}")];
        assert_eq!(due_times.iter().collect::<BTreeSet<_>>().len(), due_times.len(), "{zone}");
        // In Nuuk, the clock jumps from 23:00 to the next day.
        let shift = if time == "0 23" { MINUTE } else { 0 };
        let to_day = |time: &Millis| {
            Timestamp::from_millisecond((time - shift).try_into().unwrap())
                .unwrap()
                .in_tz(zone)
                .unwrap()
                .date()
        };
        let days: Vec<_> =
            due_times.iter().map(to_day).filter(|day| (first_day..=last_day).contains(day)).collect();
        assert!(days == expected_days, "{zone}: {:?}", days.iter().zip(&expected_days).find(|(a, b)| a != b));
    }
}

#[test]
fn outage_makes_up_only_the_newest_run_and_is_reported() {
    let mut simulation = Simulation::new([("UTC", "@hourly".to_owned())].into_iter());
    let mut due_times = DueTimes::default();
    for minutes in [60, 130, 400, 401] {
        simulation.now = START + minutes * MINUTE;
        let commands = due_jobs(&mut due_times, &simulation.state, simulation.now);
        simulation.queue(simulation.now, commands);
    }
    assert_eq!(simulation.started["job-0"], [60, 120, 360].map(|minutes| START + minutes * MINUTE));
    let expected = [
        "Job job-0 missed a run, which is made up 10m late",
        "Job job-0 missed at least 4 runs; only the newest is made up",
    ];
    assert_eq!(simulation.problems(), expected);
}

#[test]
fn schedule_recovers_from_a_clock_that_was_far_ahead_but_not_from_one_that_is_behind() {
    let mut simulation = Simulation::new([("UTC", "@hourly".to_owned())].into_iter());
    let mut due_times = DueTimes::default();
    let year = 365 * 24 * 60;
    for minutes in [60, 120, 180, 50, 61, year, 190, 240] {
        let wall_time = START + minutes * MINUTE;
        let commands = due_jobs(&mut due_times, &simulation.state, wall_time);
        simulation.queue(wall_time, commands);
    }
    assert_eq!(
        simulation.started["job-0"],
        [60, 120, 180, year, 240].map(|minutes| START + minutes * MINUTE)
    );
}
