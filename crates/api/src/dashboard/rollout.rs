//! The rollout chart of a deployment: instance timelines above traffic charts, on a shared time axis.

use temps_core::model::EventType;
use temps_core::text;
use temps_wire::proto::{Deployment, Event, GetHistoryResponse, Instance};
use temps_wire::states::InstanceState;
use temps_wire::wording::responses::failed_share;

use super::canvas::{Canvas, DataTable, Label, Lane, Marker, Readout, TimeAxis};
use super::format;
use super::instance_timeline::{Activity, InstanceTimeline, Segment, build_timelines};
use super::plot::{Span, escape_html, format_percent};
use super::traffic_lanes::{ReleaseTraffic, format_offset};

/// Maximum number of instance rows in the chart. The table lists all instances.
const MAX_INSTANCE_LANES: usize = 20;
/// An instance is drawn as failing if its error rate exceeds this percentage.
const FAILING_ERROR_PERCENT: u64 = 5;
/// Minimum and maximum time that the chart shows before the first instance starts, in milliseconds. Within
/// these bounds, the lead-in is a sixth of the rollout's duration.
const LEAD_IN_RANGE_MS: (u64, u64) = (5_000, 60_000);

/// The deployment data from which the chart, progress and timeline are built.
pub(super) struct Rollout<'a> {
    pub(super) deployment: &'a Deployment,
    pub(super) events: &'a [Event],
    pub(super) instances: &'a [Instance],
    /// Running instances of the previous release. Empty once the deployment has finished.
    pub(super) old_instances: &'a [Instance],
    /// Desired instance count of the new release.
    pub(super) desired: u64,
    pub(super) now: u64,
}

/// An old instance and its replacement.
#[derive(Debug, Default)]
struct Replacement {
    old: Vec<InstanceTimeline>,
    new: Option<InstanceTimeline>,
}

/// A timeline entry: a single event, or all events of one instance replacement.
#[derive(Debug)]
pub(super) struct TimelineEntry {
    /// Time of the entry's latest event.
    pub(super) at_ms: u64,
    /// Summary of the replacement. Empty for a single event.
    pub(super) summary: String,
    pub(super) detail: String,
    /// The entry's events, oldest first.
    pub(super) events: Vec<Event>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    /// Number of serving instances of the new release.
    pub(super) done: u64,
    /// Number of starting instances of the new release.
    pub(super) starting: u64,
    pub(super) desired: u64,
    /// Estimated milliseconds until all instances are replaced, based on the pace so far. `None` until the
    /// first instance is replaced.
    pub(super) remaining_ms: Option<u64>,
}

impl Progress {
    /// Returns `(state, x, width)` for each segment of the progress bar. The state is `done`, `busy` or
    /// `next`. There is one segment per instance, up to 50.
    pub(super) fn bar_segments(&self) -> impl Iterator<Item = (&'static str, String, String)> {
        let Self { done, starting, desired, .. } = *self;
        let segment_count = desired.clamp(1, 50);
        // The gap and the width are in hundredths of a percent.
        let gap = 70.min(2_000 / segment_count);
        let width = (10_000 - gap * (segment_count - 1)) / segment_count;
        (0..segment_count).map(move |index| {
            let instance = index * desired.max(1) / segment_count;
            let state = match instance {
                instance if instance < done => "done",
                instance if instance < done + starting => "busy",
                _ => "next",
            };
            (state, format_percent(index * (width + gap)), format_percent(width))
        })
    }
}

impl Rollout<'_> {
    /// Returns the earliest time at which an instance started or began draining. If neither has happened yet,
    /// returns the time at which the deployment was requested.
    fn start_ms(&self) -> u64 {
        let first_instance_event = self
            .events
            .iter()
            .find(|event| matches!(event.kind(), Some(EventType::Starting | EventType::Draining)));
        first_instance_event.or(self.events.first()).map_or(self.deployment.created_ms, |event| event.wall_ms)
    }

    fn end_ms(&self) -> u64 {
        let last_event_ms = self.events.iter().map(|event| event.wall_ms).max().unwrap_or_default();
        self.deployment.ended_ms.unwrap_or(self.now).max(last_event_ms)
    }

    /// Returns the instance timelines. Pre-existing instances are shown as serving since `from`.
    fn instance_timelines(&self, from: u64) -> Vec<InstanceTimeline> {
        build_timelines(self.events, self.instances, self.deployment.release, (from, self.end_ms()))
    }

    pub(super) fn progress(&self) -> Progress {
        let timelines = self.instance_timelines(self.start_ms());
        let new_instances = || {
            timelines
                .iter()
                .filter(|timeline| timeline.is_new && !timeline.last_activity_is(Activity::Crashed))
        };
        let ready_times: Vec<_> = new_instances()
            .filter(|timeline| timeline.last_activity_is(Activity::Serving))
            .filter_map(|timeline| timeline.started_at(Activity::Serving))
            .collect();
        let done = ready_times.len() as u64;
        let starting =
            new_instances().filter(|timeline| timeline.last_activity_is(Activity::Starting)).count() as u64;
        let desired = self.desired.max(done);
        // Time spent paused or waiting at a traffic step would distort the estimate.
        let is_waiting = !self.deployment.paused.is_empty()
            || self.events.iter().any(|event| event.kind() == Some(EventType::TrafficShifted));
        let last_ready_ms = ready_times.iter().max().copied();
        let remaining_ms = last_ready_ms.filter(|_| !is_waiting && done < desired).map(|last_ready_ms| {
            let per_instance_ms = last_ready_ms.saturating_sub(self.start_ms()) / done.max(1);
            (per_instance_ms * (desired - done))
                .saturating_sub(self.now.saturating_sub(last_ready_ms))
                .max(1_000)
        });
        Progress { done, starting, desired, remaining_ms }
    }

    /// Returns the chart's time range and the timestamp that is labelled as zero on its axis.
    pub(super) fn time_range(&self) -> (Span, u64) {
        let (start, end) = (self.start_ms(), self.end_ms());
        let lead_in_ms = ((end - start.min(end)) / 6).clamp(LEAD_IN_RANGE_MS.0, LEAD_IN_RANGE_MS.1);
        let remaining_ms =
            if self.deployment.ended { 0 } else { self.progress().remaining_ms.unwrap_or_default() };
        // Add a margin so that the chart does not rescale every second.
        let to = if remaining_ms == 0 { end } else { end + remaining_ms + remaining_ms / 5 };
        (Span { from: start.saturating_sub(lead_in_ms), to: to.max(start + 1_000), now: end }, start)
    }

    /// Builds all of the rollout's charts and tables.
    pub(super) fn canvas(&self, history: &GetHistoryResponse) -> Canvas {
        let (span, start) = self.time_range();
        let to_marker = |event: &Event| {
            let (class, label) = match event.kind()? {
                EventType::Reverting => ("went", "rollback".to_owned()),
                EventType::Watching => ("flag", "watching for errors".to_owned()),
                EventType::TrafficShifted | EventType::Paused | EventType::Resumed | EventType::Promoted => {
                    ("flag", format::humanize(&event.kind))
                }
                EventType::NodeLost => ("went", format!("{} lost", event.node)),
                EventType::NodeReturned => ("flag", format!("{} back", event.node)),
                _ => return None,
            };
            Some(Marker { at_ms: event.wall_ms, class, label })
        };
        let mut markers: Vec<_> = self.events.iter().filter_map(to_marker).collect();
        if !self.deployment.ended {
            markers.push(Marker { at_ms: span.now, class: "now", label: "now".to_owned() });
        }
        let axis = TimeAxis { span, markers };
        let timelines = self.instance_timelines(span.from);
        let instance_table = DataTable {
            caption: "Instances",
            headers: ["Instance", "Release", "Activity"].map(str::to_owned).into(),
            rows: timelines.iter().map(|timeline| self.table_row(timeline, start)).collect(),
        };
        let pairs = pair_replacements(timelines);
        let hidden_count = pairs.len().saturating_sub(MAX_INSTANCE_LANES);
        let mut lanes: Vec<_> = axis.marker_label_lane().into_iter().collect();
        if hidden_count > 0 {
            let label = Label { text: format!("{hidden_count} earlier"), ..Label::default() };
            lanes.push(Lane {
                class: "slot one".to_owned(),
                labels: vec![label],
                height: 16,
                ..Lane::default()
            });
        }
        lanes.extend(
            pairs.iter().skip(hidden_count).map(|pair| self.replacement_lane(&axis, pair, history, start)),
        );
        lanes.extend(self.pending_instances_lane(&axis, &pairs));
        let releases = ReleaseTraffic {
            history,
            new_release: self.deployment.release,
            old_release: self.deployment.from_release,
            in_progress: !self.deployment.ended,
        };
        lanes.extend(releases.lanes(&axis));
        lanes.push(axis.tick_label_lane(axis_ticks(span, start)));
        let mut tables = vec![instance_table];
        if !history.points.is_empty() {
            tables.push(releases.table(start));
        }
        Canvas { lanes, tables }
    }

    /// Returns the timeline entries, newest first.
    pub(super) fn timeline_entries(&self) -> Vec<TimelineEntry> {
        let pairs = pair_replacements(self.instance_timelines(self.start_ms()));
        let pair_index = |event: &Event| {
            let matches_event = |timeline: &InstanceTimeline| timeline.id == event.instance;
            pairs.iter().position(|pair| pair.old.iter().chain(&pair.new).any(matches_event))
        };
        let mut events_by_pair = vec![Vec::new(); pairs.len()];
        let mut entries = Vec::new();
        for event in self.events {
            match pair_index(event) {
                Some(pair) => events_by_pair[pair].push(event.clone()),
                None => entries.push(TimelineEntry {
                    at_ms: event.wall_ms,
                    summary: String::new(),
                    detail: String::new(),
                    events: vec![event.clone()],
                }),
            }
        }
        for (pair, events) in pairs.iter().zip(events_by_pair) {
            let Some(at_ms) = events.last().map(|event| event.wall_ms) else { continue };
            let (summary, detail) = self.summarize(pair);
            entries.push(TimelineEntry { at_ms, summary, detail, events });
        }
        // Entries with the same timestamp are ordered by log position.
        let log_position = |entry: &TimelineEntry| {
            entry.events.first().and_then(|event| event.id).map(|id| (id.index, id.place))
        };
        entries.sort_by_key(|entry| std::cmp::Reverse((entry.at_ms, log_position(entry))));
        entries
    }

    fn summarize(&self, pair: &Replacement) -> (String, String) {
        let label = |timeline: &InstanceTimeline| format!("{} on {}", timeline.id, timeline.node);
        let Some(new) = &pair.new else {
            let names: Vec<_> = pair.old.iter().map(label).collect();
            return (names.join(", then "), String::new());
        };
        let (class, readout) = self.replacement_status(pair, None);
        let text = match (class, pair.old.first()) {
            ("done", Some(old)) => format!("{} replaced {}", label(new), old.id),
            ("done", None) => format!("{} is serving", label(new)),
            _ if new.last_activity_is(Activity::Starting) && !self.deployment.ended => {
                format!("{} is starting", label(new))
            }
            _ if new.last_activity_is(Activity::Crashed) => label(new),
            (_, Some(old)) if !self.deployment.ended => format!("{} replaces {}", label(new), old.id),
            (_, Some(old)) => format!("{} in place of {}", label(new), old.id),
            (_, None) => label(new),
        };
        (text, readout.value)
    }

    fn release_of(&self, timeline: &InstanceTimeline) -> u64 {
        self.deployment.from_release.filter(|_| !timeline.is_new).unwrap_or(self.deployment.release)
    }

    /// Returns the failed and total request counts of the instance's release on its node during a segment. Returns
    /// `None` unless the instance was serving, and the error rate exceeds [`FAILING_ERROR_PERCENT`].
    fn elevated_errors(
        &self,
        history: &GetHistoryResponse,
        timeline: &InstanceTimeline,
        segment: &Segment,
    ) -> Option<(u64, u64)> {
        let points = history.points.iter().filter(|p| (segment.from..segment.to).contains(&p.at_ms));
        let nodes = points.flat_map(|p| &p.nodes).filter(|metrics| metrics.node == timeline.node);
        let metrics =
            nodes.flat_map(|node| &node.releases).filter(|r| r.release == self.release_of(timeline));
        let (failed, total) =
            metrics.fold((0, 0), |(failed, total), r| (failed + failed_share(r).count, total + r.requests));
        let is_elevated = failed > 0 && failed * 100 > total * FAILING_ERROR_PERCENT;
        (segment.activity == Activity::Serving && is_elevated).then_some((failed, total))
    }

    fn table_row(&self, timeline: &InstanceTimeline, start: u64) -> Vec<String> {
        let activities: Vec<_> = timeline.segments.iter().map(|segment| segment.describe(start)).collect();
        vec![
            format!("{} on {}", timeline.id, timeline.node),
            format!("r{}", self.release_of(timeline)),
            activities.join("; "),
        ]
    }

    /// Returns a single chart row for all old instances that are still waiting to be replaced.
    fn pending_instances_lane(&self, axis: &TimeAxis, pairs: &[Replacement]) -> Option<Lane> {
        let is_paired =
            |i: &Instance| pairs.iter().flat_map(|pair| &pair.old).any(|timeline| timeline.id == i.id);
        let pending_count = self
            .old_instances
            .iter()
            .filter(|i| i.state() == Some(InstanceState::Serving) && !is_paired(i))
            .count();
        let bar_svg = format!(
            "<rect class=\"old\" x=\"0\" y=\"2\" width=\"{}\" height=\"13\" rx=\"2.5\"/>",
            axis.span.x_percent(axis.span.now)
        );
        let description = format!("{pending_count} instances still serve the previous release");
        let lane = axis.lane("slot one", &format!("{pending_count} more"), 28, description, &bar_svg);
        (pending_count > 0).then(|| Lane {
            readouts: vec![Readout { value: "next".to_owned(), ..Readout::default() }],
            ..lane
        })
    }

    fn replacement_lane(
        &self,
        axis: &TimeAxis,
        pair: &Replacement,
        history: &GetHistoryResponse,
        start: u64,
    ) -> Lane {
        let mut svg = String::new();
        let timelines = pair
            .old
            .iter()
            .map(|timeline| (timeline, 0))
            .chain(pair.new.iter().map(|timeline| (timeline, 16)));
        let mut new_instance_errors = None;
        for (timeline, y_offset) in timelines {
            for segment in &timeline.segments {
                let error_counts = self.elevated_errors(history, timeline, segment);
                new_instance_errors = new_instance_errors.or(error_counts.filter(|_| timeline.is_new));
                let (class, fill) = match (segment.activity, timeline.is_new) {
                    (Activity::Serving, _) if error_counts.is_some() => ("failing", "failing"),
                    (Activity::Serving, true) => ("new", ""),
                    (Activity::Serving, false) => ("old", ""),
                    (Activity::Starting, true) => ("start", ""),
                    (Activity::Starting, false) => ("start-old", ""),
                    (Activity::Draining, true) => ("drain", "drain-new"),
                    (Activity::Draining, false) => ("drain", "drain"),
                    (Activity::Crashed, _) => ("failing", "failing"),
                };
                let fill_attribute =
                    if fill.is_empty() { String::new() } else { format!(" fill=\"url(#{fill})\"") };
                let error_note = error_counts.map_or_else(String::new, |(failed, total)| {
                    format!(", {failed} of {total} requests failed")
                });
                svg.push_str(&format!(
                    "<rect class=\"{class}\"{fill_attribute} x=\"{}\" y=\"{}\" width=\"{}\" height=\"13\" rx=\"2.5\"><title>{}</title></rect>",
                    axis.span.x_percent(segment.from),
                    2 + y_offset,
                    axis.span.width_percent(segment.from, segment.to, 30),
                    escape_html(&format!("{} {}{error_note}", timeline.id, segment.describe(start)))
                ));
                let class = if timeline.is_new { "check" } else { "check-old" };
                for at_ms in segment.check_times() {
                    let x = axis.span.x_percent(at_ms);
                    svg.push_str(&format!(
                        "<circle class=\"{class}\" cx=\"{x}\" cy=\"{}\" r=\"2\"/>",
                        8 + y_offset
                    ));
                }
            }
        }
        let Span { to, now, .. } = axis.span;
        if now < to && pair.new.as_ref().is_some_and(|new| !new.last_activity_is(Activity::Crashed)) {
            svg.push_str(&format!(
                "<rect class=\"plan\" x=\"{}\" y=\"18\" width=\"{}\" height=\"13\" rx=\"2.5\"/>",
                axis.span.x_percent(now),
                axis.span.width_percent(now, to, 0)
            ));
        }
        let labelled_timelines = pair.old.first().into_iter().chain(&pair.new);
        let labels: Vec<_> = labelled_timelines
            .map(|timeline| Label {
                text: timeline.id.clone(),
                link: format!("/instances/{}", format::instance_number(&timeline.id)),
                detail: timeline.node.clone(),
            })
            .collect();
        let descriptions: Vec<_> =
            labels.iter().map(|label| format!("{} on {}", label.text, label.detail)).collect();
        let lane = axis.lane("slot", "", 42, descriptions.join(", replaced by "), &svg);
        let (class, readout) = self.replacement_status(pair, new_instance_errors);
        Lane { class: format!("slot {class}"), labels, readouts: vec![readout], ..lane }
    }

    /// Returns the CSS class and summary value that show the status of an instance replacement.
    fn replacement_status(
        &self,
        pair: &Replacement,
        error_counts: Option<(u64, u64)>,
    ) -> (&'static str, Readout) {
        let readout = |value: String| Readout { value, ..Readout::default() };
        if let Some((failed, total)) = error_counts {
            let error_percent = failed * 100 / total.max(1);
            return ("", Readout { tone: "bad", ..readout(format!("{error_percent}% errors")) });
        }
        let Some(new) = &pair.new else { return ("", readout(String::new())) };
        let old_has_stopped = pair.old.iter().all(|old| {
            !old.last_activity_is(Activity::Serving)
                && (old.end_ms() < self.end_ms() || self.deployment.ended)
        });
        if new.last_activity_is(Activity::Crashed) {
            return ("", Readout { tone: "bad", ..readout("crashed".to_owned()) });
        }
        if new.last_activity_is(Activity::Serving) && old_has_stopped {
            let started_at = new.segments.first().map_or(0, |segment| segment.from);
            let serving_since = new.started_at(Activity::Serving).unwrap_or(started_at);
            let end_ms = pair.old.iter().map(InstanceTimeline::end_ms).fold(serving_since, u64::max);
            return (
                "done",
                Readout { icon: "ok", ..readout(text::duration(end_ms.saturating_sub(started_at))) },
            );
        }
        let instance = self.instances.iter().find(|i| i.id == new.id);
        let text = match instance.filter(|i| i.state() == Some(InstanceState::Starting)) {
            Some(instance) if instance.last_check.is_empty() => "starting",
            Some(instance) => &instance.last_check,
            None => "",
        };
        ("busy", readout(text.to_owned()))
    }
}

/// Pairs each old instance with its replacement. Old instances are taken in drain order and new instances in
/// start order. An instance started by a rollback reuses the chart row of a removed old instance.
fn pair_replacements(timelines: Vec<InstanceTimeline>) -> Vec<Replacement> {
    let (mut new, old): (Vec<_>, Vec<_>) = timelines.into_iter().partition(|timeline| timeline.is_new);
    let (mut preexisting, mut rollback_timelines): (Vec<_>, Vec<_>) =
        old.into_iter().partition(|timeline| timeline.preexisting);
    let start_time =
        |timeline: &InstanceTimeline| timeline.segments.first().map_or(u64::MAX, |segment| segment.from);
    preexisting.sort_by_key(|timeline| timeline.started_at(Activity::Draining).unwrap_or(u64::MAX));
    rollback_timelines.sort_by_key(start_time);
    new.sort_by_key(start_time);
    let pair_count = preexisting.len().max(new.len());
    let (mut preexisting, mut new) = (preexisting.into_iter(), new.into_iter());
    let next_pair = |_| Replacement { old: preexisting.next().into_iter().collect(), new: new.next() };
    let mut pairs: Vec<_> = (0..pair_count).map(next_pair).collect();
    for timeline in rollback_timelines {
        let has_free_slot = |pair: &&mut Replacement| {
            pair.old.len() < 2 && pair.old.iter().all(|old| old.end_ms() <= start_time(&timeline))
        };
        match pairs.iter_mut().find(has_free_slot) {
            Some(pair) => pair.old.push(timeline),
            None => pairs.push(Replacement { old: vec![timeline], new: None }),
        }
    }
    pairs
}

/// Returns axis ticks at round intervals after `start`.
fn axis_ticks(span: Span, start: u64) -> impl Iterator<Item = (u64, String)> {
    const STEP_SECS: [u64; 14] = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 1_800, 3_600, 7_200, 21_600];
    let length_secs = span.to.saturating_sub(start) / 1_000;
    let step = STEP_SECS.into_iter().find(|step| length_secs / step <= 6).unwrap_or(86_400) * 1_000;
    (0..)
        .map(move |n| start + n * step)
        .take_while(move |at| *at <= span.to)
        .map(move |at| (at, if at == start { "0s".to_owned() } else { format_offset(start, at) }))
}

#[cfg(test)]
mod tests;
