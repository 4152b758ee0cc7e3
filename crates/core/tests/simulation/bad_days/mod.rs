//! Days on which releases, dependencies, machines and operators all misbehave. Nobody repairs anything afterwards.

mod actions;
mod day;
mod harmlessness;
mod incidents;
mod oracle;
mod repairs;
mod rollbacks;
mod waits;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use rand::RngExt;

use self::day::Day;

#[test]
fn working_release_serves_after_a_bad_day() {
    check_days(crate::seeds(0..15));
}

#[test]
#[ignore = "slow"]
fn working_release_serves_after_a_bad_day_with_more_seeds() {
    check_days(crate::seeds(15..150));
}

#[test]
fn days_that_once_ended_badly_end_well() {
    check_days([288, 666, 1_190, 5_735, 6_256, 8_160, 8_302]);
}

fn check_days(seeds: impl IntoIterator<Item = u64>) {
    let mut seeds_by_violation = BTreeMap::<String, Vec<u64>>::new();
    for seed in seeds {
        if let Err(violation) = run(seed) {
            seeds_by_violation.entry(violation).or_default().push(seed);
        }
    }
    let lines = seeds_by_violation.iter().map(|(violation, seeds)| {
        format!("{violation}: {} seeds, such as {:?}", seeds.len(), &seeds[..seeds.len().min(8)])
    });
    let report = lines.collect::<Vec<_>>().join("\n");
    assert!(report.is_empty(), "replay one with TEMPS_SIM_SEED\n{report}");
}

fn run(seed: u64) -> Result<(), String> {
    let mut day = Day::random(seed);
    let result = catch_unwind(AssertUnwindSafe(|| {
        // Vary the number of actions: short days test single incidents, and long ones test their combinations.
        for _ in 0..day.world.rng.random_range(2..14) {
            actions::act(&mut day);
            let longest_pause = [2_000, 15_000, 45_000][day.world.rng.random_range(0..3)];
            let pause = day.world.rng.random_range(0..longest_pause);
            day.run_for(pause);
        }
        day.finish()
    }))
    .unwrap_or_else(|_| Err("panic".to_owned()));
    if result.is_err() && crate::env_number("TEMPS_SIM_SEED", u64::MAX) == seed {
        eprintln!("{}{:?}", day.timeline(), waits::all(day.state(), day.world.now));
    }
    result
}
