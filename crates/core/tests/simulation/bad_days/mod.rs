//! Days on which releases, dependencies, machines and operators all misbehave. Nobody repairs anything afterwards.

mod actions;
mod day;
mod oracle;

use std::collections::BTreeMap;

use rand::Rng;

use self::day::Day;

#[test]
fn working_release_serves_after_a_bad_day() {
    let mut seeds_by_violation = BTreeMap::<String, Vec<u64>>::new();
    for seed in crate::seeds(300) {
        let violation = match std::panic::catch_unwind(|| run(seed)) {
            Ok(Ok(())) => continue,
            Ok(Err(violation)) => violation,
            Err(_) => "panic".to_owned(),
        };
        seeds_by_violation.entry(violation).or_default().push(seed);
    }
    let lines = seeds_by_violation.iter().map(|(violation, seeds)| {
        format!("{violation}: {} seeds, such as {:?}", seeds.len(), &seeds[..seeds.len().min(8)])
    });
    let report = lines.collect::<Vec<_>>().join("\n");
    assert!(report.is_empty(), "replay one with TEMPS_SIM_SEED\n{report}");
}

fn run(seed: u64) -> Result<(), String> {
    let mut day = Day::random(seed);
    // Short days leave single incidents intact, and long ones pile them up.
    for _ in 0..day.world.rng.random_range(2..14) {
        actions::act(&mut day);
        let longest_pause = [2_000, 15_000, 45_000][day.world.rng.random_range(0..3)];
        let pause = day.world.rng.random_range(0..longest_pause);
        day.run_for(pause);
    }
    let result = day.finish();
    if result.is_err() && crate::seeds(0).count() == 1 {
        eprintln!("{}", day.timeline());
    }
    result
}
