//! The restart backoff that was used before log format 21. All processes of an environment shared a single
//! delay.

use crate::apply::{MAX_BACKOFF, delay_after};
use crate::model::{Environment, Millis};

impl Environment {
    /// Delays the next instance of every process. A minute without failures resets the delay.
    pub(crate) fn back_off_all_processes(&mut self, now: Millis) {
        if now > self.backoff_until.saturating_add(MAX_BACKOFF) {
            self.crashes = 0;
        }
        self.backoff_until = now.saturating_add(delay_after(self.crashes));
        self.crashes = self.crashes.saturating_add(1);
    }
}
