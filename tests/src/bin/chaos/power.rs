//! Cuts the power of one machine or of all, at random moments of deployments, backups and moves.

use serde_json::json;
use temps_tests::console::{Console, Verdict};
use temps_tests::error::{Context, Result};
use temps_tests::faults::power::{Activity, Extent, Outcome, PowerTrial};

pub(crate) fn run(console: Console, seed: u64, rounds: usize) -> Result<Verdict> {
    console.print(&format!(
        "seed {seed}\n{:<7}{:<12}{:<10}{:>14}  stage and result",
        "round", "activity", "machines", "boot to writes"
    ));
    let mut trial = PowerTrial::start(seed)?;
    let mut outcomes = Vec::new();
    for index in 0..rounds {
        // One round of every three hits all machines, each time in another activity.
        let extent = if index % 3 == index / 3 % 3 { Extent::AllMachines } else { Extent::OneMachine };
        let (round, activity) = (index + 1, Activity::ALL[index % 3]);
        let outcome =
            trial.interrupt(activity, extent).context(format!("round {round}, {activity:?}, {extent:?}"))?;
        let Outcome { stage, seconds_to_writes, result, .. } = &outcome;
        let (activity, machines) = (format!("{activity:?}"), outcome.machines.join(" "));
        console.print(&format!(
            "{round:<7}{activity:<12}{machines:<10}{seconds_to_writes:>12.1} s  {stage}; {result}"
        ));
        outcomes.push(outcome);
    }
    let [postgres, sqlite] = trial.finish()?;
    console.print(&format!(
        "None of {postgres} confirmed rows in PostgreSQL and {sqlite} in SQLite was lost in {rounds} power losses."
    ));
    let json =
        json!({ "seed": seed, "confirmed": { "postgres": postgres, "sqlite": sqlite }, "trials": outcomes });
    Ok(Verdict { json, failures: Vec::new() })
}
