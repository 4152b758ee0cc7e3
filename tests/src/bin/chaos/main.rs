//! Chaos runs. By default, deploys under load while servers are killed at random times; with containers,
//! engines are also killed and containers are tampered with. Other modes inject a fault at every timeline
//! event or fail whole machines. See `scripts/chaos`.

mod databases;
mod every_event;
mod fault;
mod options;
mod power;
mod round;
mod stack;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use temps_tests::app::App;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::console::{self, Console, Verdict};
use temps_tests::error::Result;
use temps_tests::faults::outages::{OutageTrial, Outcome};
use temps_tests::load::{Load, Report, RequestMix};
use temps_tests::machine::Disk;
use temps_tests::wait;

use crate::fault::Fault;
use crate::round::Round;
use options::{Options, Schedule};

/// Two project names: one is deployed repeatedly, and the other must never receive the first one's requests.
const PROJECTS: [&str; 2] = ["hello", "other"];

/// Maximum time between a kill and the restart, in milliseconds.
const MAX_DOWNTIME_MS: u64 = 4_000;

fn main() -> ExitCode {
    let options = Options::parse();
    console::run(options.json, |console| match &options.schedule()? {
        Schedule::Random { rounds } => run_random(console, &options, *rounds),
        Schedule::EveryEvent { modes, scenarios, event_stride } => {
            every_event::run(console, &options, modes, scenarios, *event_stride)
        }
        Schedule::Databases { rounds, faults } => databases::run(console, options.seed, *rounds, faults),
        Schedule::Power { rounds } => power::run(console, options.seed, *rounds),
        Schedule::Stack { duration, events } => stack::run(console, options.seed, *duration, events),
        Schedule::Machines(trials) => run_machine_faults(console, options.backend(), trials),
    })
}

fn run_machine_faults(console: Console, backend: Backend, trials: &[OutageTrial]) -> Result<Verdict> {
    if backend == Backend::Docker {
        Disk::check_supported()?;
    }
    console.print(&Outcome::header());
    let (mut outcomes, mut failures) = (Vec::new(), Vec::new());
    for trial in trials {
        match trial.run(backend) {
            Ok(outcome) => {
                console.print(&outcome.row());
                failures.extend(outcome.problems());
                outcomes.push(outcome);
            }
            Err(error) if wait::is_interrupted() => return Err(error),
            Err(error) => failures.push(format!("{}: {error}", trial.fault.name())),
        }
    }
    Ok(Verdict { json: json!({ "runtime": backend.as_str(), "trials": outcomes }), failures })
}

/// Counters and failures accumulated over all rounds.
#[derive(Default)]
struct RoundStats {
    stuck_rounds: u64,
    wrong_outcomes: u64,
    /// Address swap counts, as `[successful, attempted]`.
    swap_counts: [u64; 2],
    failures: Vec<String>,
}

fn run_random(console: Console, options: &Options, rounds: u64) -> Result<Verdict> {
    let mut rng = StdRng::seed_from_u64(options.seed);
    console.print(&format!("{rounds} rounds on {} with seed {}", options.backend().as_str(), options.seed));
    let mut cluster = Cluster::start(options.backend())?;
    cluster.deploy_ok(&App::quick("v0")?)?;
    let mut loads = vec![Load::start(cluster.edges(), RequestMix::all_kinds("hello.localhost"))];
    if options.backend() == Backend::Docker {
        cluster.deploy_ok(&App::quick("w0")?.set("project.name", PROJECTS[1])?)?;
        loads.push(Load::start(cluster.edges(), RequestMix::short_requests("other.localhost")));
    }
    let mut tally = RoundStats::default();
    let (mut victims, mut faults): (Vec<usize>, Vec<Fault>) = (Vec::new(), Vec::new());
    // The fault is injected at a random time within the duration of the previous round.
    let mut last_duration = Duration::from_secs(6);
    for number in 1..=rounds {
        let round = Round {
            number,
            version: format!("v{number}{}", if number % 2 == 0 { "a" } else { "b" }),
            victim: draw_from_pool(&mut victims, &mut rng, || (0..cluster.nodes.len()).collect()),
            fault: draw_from_pool(&mut faults, &mut rng, || Fault::all(options.backend())),
            fault_delay: last_duration.mul_f64(rng.random_range(0.0..1.0)),
            downtime: Duration::from_millis(rng.random_range(0..MAX_DOWNTIME_MS)),
        };
        let started = Instant::now();
        round.run(console, &mut cluster, &loads, &mut tally)?;
        last_duration = started.elapsed().clamp(Duration::from_secs(2), Duration::from_secs(12));
    }
    wait::sleep(Duration::from_secs(1))?;
    let reports: Vec<Report> = loads.into_iter().map(Load::stop).collect::<Result<_>>()?;
    let verdict = build_verdict(console, options, rounds, tally, &reports);
    if verdict.failures.is_empty() {
        cluster.close()?;
    }
    Ok(verdict)
}

/// Draws from a shuffled pool and refills it when empty, so that every item is used before any repeats.
fn draw_from_pool<T: Default>(pool: &mut Vec<T>, rng: &mut StdRng, refill: impl FnOnce() -> Vec<T>) -> T {
    if pool.is_empty() {
        *pool = refill();
        pool.shuffle(rng);
    }
    pool.pop().unwrap_or_default()
}

fn build_verdict(
    console: Console,
    options: &Options,
    rounds: u64,
    mut tally: RoundStats,
    reports: &[Report],
) -> Verdict {
    for report in reports {
        console.print(&report.table());
    }
    let sum = |metric: fn(&Report) -> usize| reports.iter().map(metric).sum::<usize>();
    let failed_count = sum(|report| report.failed + report.websockets_cut);
    if failed_count > 0 {
        tally.failures.push(format!("{failed_count} requests failed or were cut"));
    }
    let [successful_swaps, attempted_swaps] = tally.swap_counts;
    if attempted_swaps > 0 && successful_swaps == 0 {
        tally.failures.push(format!("all {attempted_swaps} attempts to swap container addresses failed"));
    }
    let json = json!({
        "runtime": options.backend().as_str(),
        "rounds": rounds,
        "failed": failed_count,
        "stuck": tally.stuck_rounds,
        "wrong_end": tally.wrong_outcomes,
        "seed": options.seed,
        "requests": sum(|report| report.requests),
        "websockets_cut": sum(|report| report.websockets_cut),
        "cut_by_hand": sum(|report| report.excused_failures),
        "answers_of_strangers": sum(Report::wrong_app_responses),
        "addresses_swapped": successful_swaps,
        "failures": reports.iter().flat_map(|report| &report.failures).collect::<Vec<_>>(),
    });
    Verdict { json, failures: tally.failures }
}
