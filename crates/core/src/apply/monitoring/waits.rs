//! Records when each [wait](crate::waits) began, such as a deployment's wait for a free node. Sends a
//! notification when a wait becomes a problem.

use crate::apply::ApplyContext;
use crate::model::{TargetEvent, WaitRecord, WaitSubject};

impl ApplyContext<'_> {
    pub(in crate::apply) fn record_wait(
        &mut self,
        subject: &WaitSubject,
        record: Option<WaitRecord>,
        report: &[String],
    ) {
        let environment = subject.environment();
        let exists = environment.is_none_or(|id| self.state.environments.contains_key(&id));
        match record.filter(|_| exists) {
            Some(record) => self.state.waits.insert(subject.clone(), record),
            None => self.state.waits.remove(subject),
        };
        if let Some(first_line) = report.first().filter(|_| exists) {
            let event = match record.is_some_and(|record| record.is_reported) {
                true => TargetEvent::Blocked { lines: report.to_vec() },
                false => TargetEvent::Unblocked { subject: first_line.clone() },
            };
            self.emit_target_event(None, environment, event);
        }
    }
}
