//! A short version of `scripts/chaos --stack`.

use temps_tests::check_eq;
use temps_tests::error::Result;
use temps_tests::stack::{Event, StackTrial};

#[test]
#[ignore = "needs Docker"]
fn whole_application_loses_no_order_timed() -> Result {
    let mut trial = StackTrial::start(1)?;
    for event in [Event::DroppedColumn, Event::ValkeyPowerLoss] {
        trial.run(event)?;
    }
    check_eq!(trial.finish()?.problems, [""; 0], "the problems");
    Ok(())
}
