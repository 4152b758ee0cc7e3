//! Caches the next time of cron schedules, which the timers ask for every second.

use std::collections::BTreeMap;

use temps_core::model::{CronSchedule, Millis};
use temps_schedule::Schedule;
use tracing::warn;

#[derive(Default)]
pub(crate) struct DueTimes<K>(BTreeMap<K, NextTime>);

struct NextTime {
    source: CronSchedule,
    after: Millis,
    /// The schedule and its first time after `after`. `None` if this node cannot interpret the schedule.
    next: Option<(Schedule, Millis)>,
    is_used: bool,
}

impl<K: Ord> DueTimes<K> {
    /// Returns the parsed schedule if it has a time later than `after` and not later than `now`.
    pub(crate) fn due_schedule(
        &mut self,
        key: K,
        source: &CronSchedule,
        after: Millis,
        now: Millis,
    ) -> Option<&Schedule> {
        let entry = self.0.entry(key).or_insert_with(|| NextTime::new(source, after));
        if entry.after != after || entry.source != *source {
            *entry = NextTime::new(source, after);
        }
        entry.is_used = true;
        entry.next.as_ref().filter(|(_, time)| *time <= now).map(|(schedule, _)| schedule)
    }

    /// Drops the entries that were not asked for since the last call.
    pub(crate) fn drop_unused(&mut self) {
        self.0.retain(|_, entry| std::mem::take(&mut entry.is_used));
    }
}

impl NextTime {
    fn new(source: &CronSchedule, after: Millis) -> Self {
        let schedule = Schedule::parse(&source.expression, &source.timezone)
            .inspect_err(|error| warn!(%error, "a schedule is ignored while this node is the leader"));
        let next = schedule.ok().and_then(|schedule| {
            let time = schedule.times_after(after).next()?;
            Some((schedule, time))
        });
        Self { source: source.clone(), after, next, is_used: true }
    }
}
