//! The state of a deployment and its instances, derived from its events.

use std::time::Instant;

use temps_core::model::EventType;
use temps_core::text;
use temps_wire::proto::Event;

use crate::timeline;

const SERVING_STATE: &str = "serving";
const REPLACING_PHASE: &str = "replacing instances";
/// The phases that end with the first event of an instance. Storing the image does not, because the first
/// instance can start meanwhile.
const EARLY_PHASES: [&str; 3] = ["waiting to start", "copying the image", "running the release command"];

/// Tracks a deployment's current phase and its instances. Instances are listed in the order they first
/// appeared.
#[derive(Debug)]
pub(super) struct ProgressBoard {
    phase: &'static str,
    phase_started_at: Instant,
    rows: Vec<InstanceRow>,
}

#[derive(Debug)]
struct InstanceRow {
    instance: String,
    location: String,
    state: &'static str,
    state_changed_at: Instant,
}

impl ProgressBoard {
    pub(super) fn new(now: Instant) -> Self {
        Self { phase: "waiting to start", phase_started_at: now, rows: Vec::new() }
    }

    /// Updates the board with an event received at `now`.
    pub(super) fn apply(&mut self, event: &Event, now: Instant) {
        let Some(kind) = event.kind() else { return };
        let state = match kind {
            EventType::Starting => "starting",
            EventType::Healthy | EventType::SmokeTestPassed => "healthy",
            EventType::SmokeTestStarted => "testing",
            EventType::Admitted => SERVING_STATE,
            EventType::Unhealthy => "unhealthy",
            EventType::Draining => "draining",
            EventType::Drained | EventType::DrainTimedOut => "stopping",
            EventType::Removed | EventType::Crashed => {
                self.rows.retain(|row| row.instance != event.instance);
                return;
            }
            EventType::Building => return self.enter_phase("building the image", now),
            EventType::Storing => return self.enter_phase("storing the image", now),
            // Skip the "copying the image" phase if instances already started while the image was being
            // stored.
            EventType::Built if !self.rows.is_empty() => return self.enter_phase(REPLACING_PHASE, now),
            EventType::Built => return self.enter_phase("copying the image", now),
            EventType::RehearsalStarted => return self.enter_phase("rehearsing the release command", now),
            EventType::ReleaseCommandStarted => return self.enter_phase("running the release command", now),
            EventType::ReleaseCommandDone => return self.enter_phase(REPLACING_PHASE, now),
            EventType::Watching => return self.enter_phase("watching the release", now),
            EventType::Reverting => return self.enter_phase("rolling back", now),
            _ => return,
        };
        if EARLY_PHASES.contains(&self.phase) {
            self.enter_phase(REPLACING_PHASE, now);
        }
        match self.rows.iter_mut().find(|row| row.instance == event.instance) {
            Some(row) => {
                row.state = state;
                row.state_changed_at = now;
            }
            None => self.rows.push(InstanceRow {
                instance: event.instance.clone(),
                location: timeline::format_location(event),
                state,
                state_changed_at: now,
            }),
        }
    }

    fn enter_phase(&mut self, phase: &'static str, now: Instant) {
        if self.phase != phase {
            self.phase = phase;
            self.phase_started_at = now;
        }
    }

    /// Returns one line for the deployment, followed by one per instance.
    pub(super) fn render_lines(&self, now: Instant) -> Vec<String> {
        let width = self.rows.iter().map(|row| row.location.chars().count()).max().unwrap_or_default();
        let headline = format!("{}  {}", self.phase, format_elapsed(now, self.phase_started_at));
        let rows = self.rows.iter().map(|row| {
            let elapsed_text = format_elapsed(now, row.state_changed_at);
            format!("{:<width$}  {:<9}  {elapsed_text}", row.location, row.state)
        });
        std::iter::once(headline).chain(rows).collect()
    }

    /// Returns a one-line summary, such as `still replacing instances (30s): i7 on n2 starting (17s)`.
    pub(super) fn heartbeat_line(&self, now: Instant) -> String {
        let headline = format!("still {} ({})", self.phase, format_elapsed(now, self.phase_started_at));
        let busy_instances: Vec<String> = self
            .rows
            .iter()
            .filter(|row| row.state != SERVING_STATE)
            .map(|row| {
                format!("{} {} ({})", row.location, row.state, format_elapsed(now, row.state_changed_at))
            })
            .collect();
        if busy_instances.is_empty() {
            headline
        } else {
            format!("{headline}: {}", busy_instances.join(", "))
        }
    }
}

/// Formats the elapsed time in whole seconds, so that the line does not flicker.
fn format_elapsed(now: Instant, since: Instant) -> String {
    match now.saturating_duration_since(since).as_secs() {
        0 => "0s".to_owned(),
        seconds => text::duration(seconds.saturating_mul(1_000)),
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use temps_wire::proto::Event;

    use super::ProgressBoard;

    fn event(kind: &str, instance: &str) -> Event {
        Event {
            kind: kind.to_owned(),
            instance: instance.to_owned(),
            node: "n2".to_owned(),
            ..Event::default()
        }
    }

    #[test]
    fn shows_one_line_per_affected_instance() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut board = ProgressBoard::new(start);
        assert_eq!(board.render_lines(at(4)), ["waiting to start  4s"]);
        assert_eq!(board.heartbeat_line(at(15)), "still waiting to start (15s)");
        board.apply(&event("accepted", ""), at(5));
        board.apply(&event("starting", "i10"), at(10));
        assert_eq!(board.heartbeat_line(at(25)), "still replacing instances (15s): i10 on n2 starting (15s)");
        board.apply(&event("healthy", "i10"), at(30));
        board.apply(&event("admitted", "i10"), at(31));
        board.apply(&event("draining", "i3"), at(31));
        assert_eq!(
            board.render_lines(at(40)),
            ["replacing instances  30s", "i10 on n2  serving    9s", "i3 on n2   draining   9s"]
        );
        assert_eq!(board.heartbeat_line(at(46)), "still replacing instances (36s): i3 on n2 draining (15s)");
        board.apply(&event("drained", "i3"), at(41));
        board.apply(&event("removed", "i3"), at(42));
        board.apply(&event("watching", ""), at(43));
        assert_eq!(board.render_lines(at(45)), ["watching the release  2s", "i10 on n2  serving    14s"]);
        board.apply(&event("crashed", "i10"), at(50));
        board.apply(&event("reverting", ""), at(50));
        assert_eq!(board.render_lines(at(163)), ["rolling back  1m53s"]);
    }

    #[test]
    fn shows_build_and_release_command_phases() {
        let start = Instant::now();
        let mut board = ProgressBoard::new(start);
        for (kind, expected) in [
            ("building", "building the image  0s"),
            ("storing", "storing the image  0s"),
            ("built", "copying the image  0s"),
            ("rehearsal_started", "rehearsing the release command  0s"),
            ("release_started", "running the release command  0s"),
            ("release_done", "replacing instances  0s"),
        ] {
            board.apply(&event(kind, ""), start);
            assert_eq!(board.render_lines(start), [expected]);
        }
        board.apply(&event("building", ""), start);
        board.apply(&event("storing", ""), start);
        assert_eq!(board.render_lines(start), ["storing the image  0s"]);
        board.apply(&event("starting", "i7"), start);
        assert_eq!(board.render_lines(start), ["storing the image  0s", "i7 on n2  starting   0s"]);
        board.apply(&event("built", ""), start);
        assert_eq!(board.render_lines(start)[0], "replacing instances  0s");
    }

    #[test]
    fn escapes_control_characters_in_names() {
        let mut board = ProgressBoard::new(Instant::now());
        board.apply(&event("starting", "i1\x1b[2J"), Instant::now());
        assert!(board.render_lines(Instant::now())[1].starts_with("i1\\x1b[2J on n2"));
    }
}
