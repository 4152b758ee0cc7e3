//! Formats deployment events as timeline lines.

use jiff::Timestamp;
use jiff::tz::TimeZone;
use temps_core::model::EventType;
use temps_wire::proto::Event;

use crate::screen::{ColourMode, Tone, escape};

/// Formats an event, such as `14:31:03  Old container draining (12 active connections)  i7 on n2`.
#[must_use]
pub fn format_event(event: &Event, zone: &TimeZone, colours: ColourMode) -> String {
    let time = colours.paint(Tone::Dim, &time_of_day(event.wall_ms, zone));
    let text = escape(&event.text);
    let text = match event_tone(event) {
        Some(tone) => colours.paint(tone, &text),
        None => text,
    };
    let mut line = format!("{time}  {text}");
    if !event.instance.is_empty() {
        line.push_str("  ");
        line.push_str(&colours.paint(Tone::Dim, &format_location(event)));
    }
    line
}

/// Formats the instance and node of an event, such as `i7 on n2`.
pub fn format_location(event: &Event) -> String {
    format!("{} on {}", escape(&event.instance), escape(&event.node))
}

/// Formats Unix milliseconds as `14:31:03`.
pub fn time_of_day(wall_ms: u64, zone: &TimeZone) -> String {
    match timestamp(wall_ms) {
        Some(time) => time.to_zoned_datetime(zone.clone()).strftime("%H:%M:%S").to_string(),
        None => "--:--:--".to_owned(),
    }
}

/// Formats Unix milliseconds as `2026-02-12 14:31:03`.
pub fn format_date(wall_ms: u64, zone: &TimeZone) -> String {
    match timestamp(wall_ms) {
        Some(time) => time.to_zoned_datetime(zone.clone()).strftime("%Y-%m-%d %H:%M:%S").to_string(),
        None => "-".to_owned(),
    }
}

pub fn now_ms() -> u64 {
    u64::try_from(Timestamp::now().as_millisecond()).unwrap_or_default()
}

/// Converts Unix milliseconds to a timestamp. Returns `None` if the value is out of range, as in a corrupt
/// response.
pub fn timestamp(wall_ms: u64) -> Option<Timestamp> {
    Timestamp::from_millisecond(i64::try_from(wall_ms).ok()?).ok()
}

fn event_tone(event: &Event) -> Option<Tone> {
    match event.kind()? {
        EventType::AssetsArchived if event.warning() => Some(Tone::Warn),
        EventType::Crashed | EventType::Reverting => Some(Tone::Error),
        EventType::Unhealthy
        | EventType::WorkerErrors
        | EventType::PathsBroken
        | EventType::DrainTimedOut
        | EventType::NodeLost => Some(Tone::Warn),
        EventType::UnsavedData
        | EventType::DataKept
        | EventType::DataNotKept
        | EventType::VolumeUnmounted => Some(Tone::Warn),
        EventType::Ended => Some(Tone::Strong),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use jiff::tz::TimeZone;
    use temps_core::model::{EventKind, InstanceId, NodeId, Phase};
    use temps_wire::proto::Event;

    use super::{format_event, time_of_day};
    use crate::screen::ColourMode;

    /// Builds an event as a node would send it, at the given time on 12 February 2026.
    fn event(time: &str, kind: &EventKind) -> Event {
        let timestamp: jiff::Timestamp = format!("2026-02-12T{time}Z").parse().unwrap();
        let location = kind.instance();
        Event {
            wall_ms: u64::try_from(timestamp.as_millisecond()).unwrap(),
            text: kind.describe(),
            instance: location.map_or(String::new(), |(instance, _)| instance.to_string()),
            node: location.map_or(String::new(), |(_, node)| node.to_string()),
            ..Event::default()
        }
    }

    #[test]
    fn formats_successful_deployment_timeline() {
        let (old, new, node) = (InstanceId(3), InstanceId(7), NodeId(2));
        let events = [
            ("14:30:48", EventKind::Starting { instance: new, node }),
            ("14:31:02", EventKind::Healthy { instance: new, node, attempts: 3 }),
            ("14:31:03", EventKind::Admitted { instance: new, node }),
            ("14:31:03", EventKind::Draining { instance: old, node, in_flight: 12, is_new: false }),
            ("14:31:18", EventKind::Drained { instance: old, node }),
            ("14:31:18", EventKind::Removed { instance: old, node, killed: false, is_new: false }),
            (
                "14:31:18",
                EventKind::Ended { phase: Phase::Succeeded, errors: Some(0), incidents: Default::default() },
            ),
        ];
        let lines: Vec<String> = events
            .iter()
            .map(|(time, kind)| format_event(&event(time, kind), &TimeZone::UTC, ColourMode::Off))
            .collect();
        assert_eq!(
            lines.join("\n"),
            "\
14:30:48  New container starting  i7 on n2
14:31:02  Health check passed (attempt 3)  i7 on n2
14:31:03  Traffic shifting to new container  i7 on n2
14:31:03  Old container draining (12 active connections)  i3 on n2
14:31:18  All connections drained  i3 on n2
14:31:18  Old container removed  i3 on n2
14:31:18  Deployment complete. Zero errors."
        );
    }

    #[test]
    fn uses_time_zone_and_tolerates_invalid_times() {
        let kind = EventKind::Drained { instance: InstanceId(1), node: NodeId(1) };
        let berlin_zone = TimeZone::fixed(jiff::tz::offset(1));
        assert!(
            format_event(&event("23:30:00", &kind), &berlin_zone, ColourMode::Off)
                .starts_with("00:30:00  All")
        );
        assert_eq!(time_of_day(u64::MAX, &TimeZone::UTC), "--:--:--");
    }

    #[test]
    fn escapes_control_characters() {
        let malicious_event = Event {
            text: "Health check failing (\x1b[2J\n14:00:00  Deployment complete.)".to_owned(),
            instance: "i1\x07".to_owned(),
            node: "n\u{202e}1".to_owned(),
            ..Event::default()
        };
        assert_eq!(
            format_event(&malicious_event, &TimeZone::UTC, ColourMode::Off),
            "00:00:00  Health check failing (\\x1b[2J\\n14:00:00  Deployment complete.)  i1\\x07 on n\\u{202e}1"
        );
    }
}
