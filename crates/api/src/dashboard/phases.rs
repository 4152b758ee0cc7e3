//! The row of phases on a deployment's page, with the duration of each.

use temps_core::model::{EventType, Phase};
use temps_core::text;
use temps_wire::proto::{Deployment, Event};
use temps_wire::wording::timings::notable_queue_ms;

/// A phase in the progress indicator. `state` is `done`, `now`, `next` or `bad`.
pub(super) struct PhaseProgress {
    pub(super) state: &'static str,
    pub(super) name: &'static str,
    /// The phase's duration, or the time elapsed so far.
    pub(super) duration: String,
}

/// Returns the deployment's past, current and upcoming phases. The timeline provides the durations that the
/// cluster has not recorded.
pub(super) fn phase_progress(deployment: &Deployment, events: &[Event], now: u64) -> Vec<PhaseProgress> {
    // A build starts again if its node is lost.
    let events =
        &events[events.iter().rposition(|event| event.kind() == Some(EventType::Building)).unwrap_or(0)..];
    let event_time = |kind| events.iter().find(|event| event.kind() == Some(kind)).map(|event| event.wall_ms);
    let succeeded_at = deployment.ended_ms.filter(|_| deployment.phase() == Some(Phase::Succeeded));
    let live_at = event_time(EventType::Watching).or(succeeded_at);
    let built_at = event_time(EventType::Storing).or(event_time(EventType::Built));
    let copied_at = match deployment.stages {
        Some(stages) => built_at.zip(stages.copy_ms).map(|(built_at, ms)| built_at.saturating_add(ms)),
        None => {
            built_at.and(event_time(EventType::ReleaseCommandStarted).or(event_time(EventType::Starting)))
        }
    };
    // The first instance can start during the copy. That counts as the rollout only if the instance fails.
    let (copy_at, rollout_at) = match (built_at, copied_at, event_time(EventType::Starting)) {
        (Some(_), Some(copied_at), started_at) => (built_at, started_at.map(|at| at.max(copied_at))),
        (Some(_), None, Some(at)) if !deployment.reason.is_empty() && !deployment.build_failed => {
            (None, Some(at))
        }
        (Some(_), None, _) => (built_at, None),
        (None, _, started_at) => (None, started_at),
    };
    let stages = deployment.stages.unwrap_or_default();
    let release_started_at = event_time(EventType::ReleaseCommandStarted);
    let released_at = event_time(EventType::ReleaseCommandDone);
    // Name, recorded duration, start, end, and whether the phase is shown before it starts.
    let phases = [
        ("Upload", stages.upload_ms, None, None, false),
        ("Queue", notable_queue_ms(&stages), None, None, false),
        ("Build", stages.build_ms, event_time(EventType::Building), built_at, false),
        ("Copy", stages.copy_ms, copy_at, copied_at, false),
        ("Release command", stages.release_command_ms, release_started_at, released_at, false),
        ("Rollout", stages.rollout_ms, rollout_at, live_at, true),
        ("Watch for errors", None, event_time(EventType::Watching), succeeded_at, true),
    ];
    let progress =
        phases.into_iter().filter_map(|(name, recorded_ms, started_at, ended_at, is_announced)| {
            let timeline_ms = started_at.zip(ended_at).map(|(start, end)| end.saturating_sub(start));
            let (state, duration) = match (recorded_ms.or(timeline_ms), started_at) {
                (Some(ms), _) => ("done", text::duration(ms)),
                (None, Some(_)) if deployment.ended => ("bad", String::new()),
                (None, Some(start)) => ("now", text::duration(now.saturating_sub(start) / 1_000 * 1_000)),
                (None, None) if is_announced && !deployment.ended => ("next", String::new()),
                (None, None) => return None,
            };
            Some(PhaseProgress { state, name, duration })
        });
    progress.collect()
}

#[cfg(test)]
mod tests {
    use temps_wire::proto::{Deployment, Event, StageDurations};

    use super::phase_progress;

    /// Describes the phases at second 30, given the second at which each event happened.
    fn describe(deployment: &Deployment, timeline: &[(u64, &str)]) -> String {
        let events: Vec<_> = timeline
            .iter()
            .map(|(second, kind)| Event {
                wall_ms: second * 1_000,
                kind: (*kind).to_owned(),
                ..Event::default()
            })
            .collect();
        let phases = phase_progress(deployment, &events, 30_000);
        let phases: Vec<_> =
            phases.iter().map(|p| format!("{} {} {}", p.name, p.state, p.duration)).collect();
        phases.iter().map(|phase| phase.trim_end()).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn instance_that_starts_during_the_copy_does_not_start_the_rollout() {
        let timeline = [(0, "building"), (15, "storing"), (16, "starting")];
        let mut stages = StageDurations {
            upload_ms: Some(2_000),
            queue_ms: Some(5),
            build_ms: Some(15_000),
            ..StageDurations::default()
        };
        let copying = Deployment { stages: Some(stages), ..Deployment::default() };
        assert_eq!(
            describe(&copying, &timeline),
            "Upload done 2s, Build done 15s, Copy now 15s, Rollout next, Watch for errors next"
        );
        let crashed = Deployment { ended: true, reason: "it failed".to_owned(), ..copying };
        assert_eq!(describe(&crashed, &timeline), "Upload done 2s, Build done 15s, Rollout bad");
        let not_stored = Deployment { build_failed: true, ..crashed };
        assert_eq!(describe(&not_stored, &timeline), "Upload done 2s, Build done 15s, Copy bad");
        stages.copy_ms = Some(3_000);
        assert_eq!(
            describe(&Deployment { stages: Some(stages), ..Deployment::default() }, &timeline),
            "Upload done 2s, Build done 15s, Copy done 3s, Rollout now 12s, Watch for errors next"
        );
    }

    #[test]
    fn uses_the_timeline_if_no_timings_were_recorded() {
        let timeline = [(0, "building"), (15, "built"), (17, "starting"), (25, "watching")];
        assert_eq!(
            describe(&Deployment::default(), &timeline),
            "Build done 15s, Copy done 2s, Rollout done 8s, Watch for errors now 5s"
        );
    }
}
