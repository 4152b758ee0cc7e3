//! Per-instance timelines of a deployment, derived from the events that the deployment page lists.

use std::collections::BTreeMap;

use temps_core::model::EventType;
use temps_core::text;
use temps_wire::proto::{Event, Instance};

/// Maximum number of health checks drawn per segment.
const MAX_CHECK_MARKS: u64 = 40;

/// The state of an instance during one segment of its timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Activity {
    Starting,
    Serving,
    Draining,
    /// The instance exited unexpectedly.
    Crashed,
}

impl Activity {
    fn label(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Serving => "serving",
            Self::Draining => "draining",
            Self::Crashed => "crashed",
        }
    }
}

/// A period during which an instance stays in one [`Activity`]. Times are in Unix milliseconds. `checks` is
/// the number of health checks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Segment {
    pub(super) from: u64,
    pub(super) to: u64,
    pub(super) activity: Activity,
    pub(super) checks: u32,
    /// Whether the segment ends because the node was lost, so that the instance's later state is unknown.
    ends_with_lost_node: bool,
}

impl Segment {
    /// Returns the times at which to draw the health checks. Only the number of checks is known, so the times
    /// are spread evenly.
    pub(super) fn check_times(&self) -> impl Iterator<Item = u64> {
        let n = u64::from(self.checks).min(MAX_CHECK_MARKS);
        (1..=n).map(move |check| self.from + (self.to - self.from) * check / (n + 1))
    }

    /// Describes the segment, with times relative to `start`.
    pub(super) fn describe(&self, start: u64) -> String {
        let format_offset = |at_ms: u64| text::duration(at_ms.saturating_sub(start));
        let checks_text = match self.checks {
            0 => String::new(),
            1 => ", 1 health check".to_owned(),
            n => format!(", {n} health checks"),
        };
        let suffix = if self.ends_with_lost_node { ", when its node was lost" } else { "" };
        format!(
            "{} from {} to {}{checks_text}{suffix}",
            self.activity.label(),
            format_offset(self.from),
            format_offset(self.to)
        )
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct InstanceTimeline {
    pub(super) id: String,
    pub(super) node: String,
    /// Whether the instance runs the release being deployed.
    pub(super) is_new: bool,
    /// Whether the instance existed before the deployment.
    pub(super) preexisting: bool,
    pub(super) segments: Vec<Segment>,
}

impl InstanceTimeline {
    /// Returns the time at which the last segment ends.
    pub(super) fn end_ms(&self) -> u64 {
        self.segments.last().map_or(0, |segment| segment.to)
    }

    /// Returns when `activity` first started.
    pub(super) fn started_at(&self, activity: Activity) -> Option<u64> {
        self.segments.iter().find(|segment| segment.activity == activity).map(|segment| segment.from)
    }

    pub(super) fn last_activity_is(&self, activity: Activity) -> bool {
        self.segments.last().is_some_and(|segment| segment.activity == activity)
    }
}

/// Returns the timeline of every instance that the deployment started or replaced, ordered by instance
/// number. The release command is excluded. Open segments extend to `until`.
pub(super) fn build_timelines(
    events: &[Event],
    instances: &[Instance],
    release: u64,
    (from, until): (u64, u64),
) -> Vec<InstanceTimeline> {
    // Maps each instance to its node, which never changes. The key is numeric so that i10 follows i9.
    let mut instance_nodes = BTreeMap::<(u64, &str), &str>::new();
    for event in events.iter().filter(|event| !event.instance.is_empty()) {
        let number = event.instance.trim_start_matches('i').parse().unwrap_or(u64::MAX);
        let node = instance_nodes.entry((number, &event.instance)).or_default();
        if node.is_empty() {
            *node = &event.node;
        }
    }
    let to_timeline = |((_, id), node): (&(u64, &str), &&str)| {
        let instance = instances.iter().find(|i| i.id == **id);
        let is_relevant =
            |event: &&Event| event.instance == **id || (is_node_event(event) && event.node == **node);
        // An instance that starts while its image is being stored is healthy long before it serves.
        let is_early = started_while_storing(events, id);
        let events: Vec<_> = events
            .iter()
            .filter(is_relevant)
            .filter(|event| !(is_early && event.kind() == Some(EventType::Healthy)))
            .collect();
        let first_kind = events.iter().find(|event| !event.instance.is_empty())?.kind();
        let is_preexisting = first_kind != Some(EventType::Starting);
        (first_kind != Some(EventType::ReleaseCommandStarted)).then(|| InstanceTimeline {
            id: (*id).to_owned(),
            node: (*node).to_owned(),
            is_new: instance.map_or(!is_preexisting, |i| i.release == release),
            preexisting: is_preexisting,
            segments: build_segments(&events, (from, until), instance.map_or(0, |i| i.attempts)),
        })
    };
    instance_nodes.iter().filter_map(to_timeline).collect()
}

fn started_while_storing(events: &[Event], instance: &str) -> bool {
    let before_start = events.iter().take_while(|event| event.instance != instance);
    let last_build_event = before_start
        .filter(|event| matches!(event.kind(), Some(EventType::Storing | EventType::Built)))
        .last();
    last_build_event.is_some_and(|event| event.kind() == Some(EventType::Storing))
}

/// Splits an instance's events into consecutive segments. A pre-existing instance counts as serving until its
/// first event. While the instance's node is lost, the timeline has a gap, and events take effect only when
/// the node returns. `checks` is the number of health checks so far, for an instance that is still starting.
fn build_segments(events: &[&Event], (start, until): (u64, u64), checks: u32) -> Vec<Segment> {
    let mut segments = Vec::<Segment>::new();
    let first_kind = events.iter().find(|event| !event.instance.is_empty()).and_then(|event| event.kind());
    let is_preexisting = !matches!(first_kind, Some(EventType::Starting | EventType::ReleaseCommandStarted));
    let mut open_segment = is_preexisting.then_some((start, Activity::Serving));
    // `Some` while the node is lost. Holds the activity to resume when the node returns.
    let mut activity_to_resume: Option<Option<Activity>> = None;
    for event in events {
        match (event.kind(), activity_to_resume) {
            (Some(EventType::NodeLost), None) => {
                let segment = open_segment.take().map(|(from, activity)| Segment {
                    from,
                    to: event.wall_ms.max(from),
                    activity,
                    checks: 0,
                    ends_with_lost_node: true,
                });
                activity_to_resume = Some(segment.as_ref().map(|segment| segment.activity));
                segments.extend(segment);
                continue;
            }
            (Some(EventType::NodeReturned), Some(activity)) => {
                (open_segment, activity_to_resume) =
                    (activity.map(|activity| (event.wall_ms, activity)), None);
                continue;
            }
            _ => {}
        }
        let current_activity = activity_to_resume.unwrap_or(open_segment.map(|(_, activity)| activity));
        let next_activity = match event.kind() {
            Some(EventType::Starting | EventType::ReleaseCommandStarted | EventType::SmokeTestStarted) => {
                Some(Activity::Starting)
            }
            Some(EventType::Healthy | EventType::Admitted) => Some(Activity::Serving),
            Some(EventType::Draining) => Some(Activity::Draining),
            Some(EventType::Crashed) => Some(Activity::Crashed),
            Some(EventType::Drained | EventType::DrainTimedOut)
                if current_activity == Some(Activity::Draining) =>
            {
                current_activity
            }
            Some(EventType::Removed | EventType::ReleaseCommandDone) => None,
            _ => continue,
        };
        if activity_to_resume.is_some() {
            activity_to_resume = Some(next_activity);
            continue;
        }
        if let Some((from, activity)) = open_segment {
            if Some(activity) == next_activity {
                continue;
            }
            let default_checks = if event.kind() == Some(EventType::Admitted) { checks } else { 0 };
            // Timestamps can go backwards after a leader change, because the leaders' clocks differ.
            segments.push(Segment {
                from,
                to: event.wall_ms.max(from),
                activity,
                checks: event.attempts.unwrap_or(default_checks),
                ends_with_lost_node: false,
            });
        }
        open_segment = next_activity.map(|activity| (event.wall_ms, activity));
    }
    segments.extend(open_segment.map(|(from, activity)| {
        let checks = if activity == Activity::Starting { checks } else { 0 };
        Segment { from, to: until.max(from), activity, checks, ends_with_lost_node: false }
    }));
    segments
}

/// Whether an event concerns a node, and therefore affects all instances on that node.
fn is_node_event(event: &Event) -> bool {
    matches!(event.kind(), Some(EventType::NodeLost | EventType::NodeReturned))
}

#[cfg(test)]
mod tests {
    use temps_wire::proto::{Event, Instance};

    use super::{Activity, InstanceTimeline, build_timelines};

    fn event(offset_ms: u64, kind: &str, instance: &str) -> Event {
        Event {
            wall_ms: 1_000 + offset_ms,
            kind: kind.to_owned(),
            text: kind.to_owned(),
            instance: instance.to_owned(),
            node: "n1".to_owned(),
            attempts: (kind == "healthy").then_some(3),
            ..Event::default()
        }
    }

    fn timelines_until(events: &[Event], until: u64) -> Vec<InstanceTimeline> {
        build_timelines(events, &[], 2, (1_000, 1_000 + until))
    }

    fn descriptions(timeline: &InstanceTimeline) -> Vec<String> {
        timeline.segments.iter().map(|segment| segment.describe(1_000)).collect()
    }

    #[test]
    fn events_become_consecutive_segments() {
        let events = [
            event(0, "accepted", ""),
            event(10, "release_started", "i3"),
            event(20, "release_done", "i3"),
            event(100, "starting", "i2"),
            event(300, "healthy", "i2"),
            event(310, "admitted", "i2"),
            event(320, "draining", "i1"),
            event(600, "drained", "i1"),
            event(610, "removed", "i1"),
            event(1_000, "ended", ""),
        ];
        let [old_timeline, new_timeline] = timelines_until(&events, 1_000).try_into().unwrap();
        assert_eq!(
            (old_timeline.id.as_str(), old_timeline.preexisting, old_timeline.is_new),
            ("i1", true, false)
        );
        assert_eq!(
            (new_timeline.id.as_str(), new_timeline.preexisting, new_timeline.is_new),
            ("i2", false, true)
        );
        assert_eq!(
            descriptions(&old_timeline),
            ["serving from 0ms to 320ms", "draining from 320ms to 610ms"]
        );
        assert_eq!(
            descriptions(&new_timeline),
            ["starting from 100ms to 300ms, 3 health checks", "serving from 300ms to 1s"]
        );
        assert_eq!(new_timeline.segments[0].check_times().collect::<Vec<_>>(), [1_150, 1_200, 1_250]);
        assert_eq!(
            (
                old_timeline.end_ms(),
                new_timeline.started_at(Activity::Serving),
                new_timeline.last_activity_is(Activity::Serving)
            ),
            (1_610, Some(1_300), true)
        );
        assert_eq!(timelines_until(&[], 7), []);
    }

    #[test]
    fn segment_ends_on_node_loss_and_resumes_on_return() {
        let events = [
            event(0, "accepted", ""),
            event(100, "starting", "i2"),
            event(200, "healthy", "i2"),
            event(500, "node_lost", ""),
            Event { node: "n2".to_owned(), ..event(600, "draining", "i3") },
            // The cluster tells i1 to drain, but its node is lost, so the cluster cannot know whether i1
            // drains.
            event(700, "draining", "i1"),
            event(800, "node_returned", ""),
            event(1_000, "watching", ""),
        ];
        let describe_all =
            |events: &[Event]| timelines_until(events, 1_000).iter().map(descriptions).collect::<Vec<_>>();
        let [old, new, other_node_segments] = describe_all(&events).try_into().unwrap();
        assert_eq!(old, ["serving from 0ms to 500ms, when its node was lost", "draining from 800ms to 1s"]);
        assert_eq!(
            new[1..],
            ["serving from 200ms to 500ms, when its node was lost", "serving from 800ms to 1s"]
        );
        assert_eq!(other_node_segments, ["serving from 0ms to 600ms", "draining from 600ms to 1s"]);
        let [_, new, _] = describe_all(&[&events[..6], &events[7..]].concat()).try_into().unwrap();
        assert_eq!(
            new[1..],
            ["serving from 200ms to 500ms, when its node was lost"],
            "the node has not returned"
        );
    }

    #[test]
    fn open_segment_extends_to_end_of_range() {
        let instance = Instance { id: "i7".to_owned(), attempts: 2, release: 1, ..Instance::default() };
        let [timeline] = build_timelines(&[event(0, "starting", "i7")], &[instance], 2, (1_000, 2_000))
            .try_into()
            .unwrap();
        assert_eq!(
            (timeline.segments[0].to, timeline.segments[0].check_times().count(), timeline.is_new),
            (2_000, 2, false)
        );
    }

    #[test]
    fn tolerates_clock_going_backwards() {
        let events = [event(5, "starting", "i9"), event(1, "healthy", "i9"), event(0, "drained", "i9")];
        assert_eq!(timelines_until(&events, 5).len(), 1);
    }

    #[test]
    fn instance_that_starts_early_serves_only_once_admitted() {
        let events = [
            event(0, "storing", ""),
            event(100, "starting", "i2"),
            event(200, "healthy", "i2"),
            event(800, "built", ""),
            event(900, "admitted", "i2"),
        ];
        let timelines = build_timelines(&events, &[], 2, (1_000, 3_000));
        assert_eq!(timelines[0].started_at(Activity::Serving), Some(1_900));
    }
}
