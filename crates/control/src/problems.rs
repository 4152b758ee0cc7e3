//! Records when problems begin and end. `temps_core::problems` decides what a problem is.

use std::sync::Arc;
use std::time::Duration;

use temps_core::problems::{Clocks, plan_records};
use temps_ledger::{Ledger, wall_clock};
use temps_schedule::next_time;

use crate::duty::{Duty, propose, run_blocking};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

pub struct ProblemReporter {
    ledger: Arc<dyn Ledger>,
}

impl ProblemReporter {
    #[must_use]
    pub fn new(ledger: Arc<dyn Ledger>) -> Self {
        Self { ledger }
    }
}

impl Duty for ProblemReporter {
    const NAME: &str = "the reporting of problems";

    fn ledger(&self) -> &dyn Ledger {
        &*self.ledger
    }

    async fn tick(&mut self) -> Result<Duration, String> {
        let (state, now, wall_now) = (self.ledger.state(), self.ledger.now(), wall_clock());
        let plan = move || plan_records(&state, &Clocks { now, wall_now, next_time });
        if let Some(command) = run_blocking(plan).await {
            propose(&*self.ledger, command).await?;
        }
        Ok(CHECK_INTERVAL)
    }
}
