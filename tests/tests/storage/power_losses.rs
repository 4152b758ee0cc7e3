//! A short version of `scripts/chaos --power`.

use temps_tests::error::{Context, Result};
use temps_tests::faults::power::{Activity, Extent, PowerTrial};

#[test]
#[ignore = "needs Docker"]
fn power_losses_need_no_command_and_lose_no_row() -> Result {
    let seed = std::env::var("TEMPS_SIM_SEED").map_or_else(|_| Ok(rand::random()), |seed| seed.parse())?;
    let mut trial = PowerTrial::start(seed)?;
    for (activity, extent) in
        [(Activity::Deployment, Extent::AllMachines), (Activity::Move, Extent::OneMachine)]
    {
        trial.interrupt(activity, extent).context(format!("{activity:?} with TEMPS_SIM_SEED={seed}"))?;
    }
    trial.finish().map(drop)
}
