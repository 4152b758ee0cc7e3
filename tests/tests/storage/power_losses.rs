//! A short version of `scripts/chaos --power`.

use std::io::{self, Write};

use temps_tests::error::{Context, Result};
use temps_tests::faults::power::{Activity, Extent, PowerTrial};

#[test]
#[ignore = "needs Docker"]
fn power_losses_need_no_command_and_lose_no_row() -> Result {
    let seed = match std::env::var("TEMPS_SIM_SEED") {
        Ok(seed) => seed.parse()?,
        Err(_) if std::env::var("TEMPS_NEW_SEEDS").is_ok_and(|value| value == "1") => rand::random(),
        Err(_) => 1,
    };
    writeln!(io::stderr(), "TEMPS_SIM_SEED={seed}")?;
    let mut trial = PowerTrial::start(seed)?;
    for (activity, extent) in
        [(Activity::Deployment, Extent::AllMachines), (Activity::Move, Extent::OneMachine)]
    {
        trial.interrupt(activity, extent).context(format!("{activity:?} with TEMPS_SIM_SEED={seed}"))?;
    }
    trial.finish().map(drop)
}
