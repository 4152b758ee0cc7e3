//! Formats numbers, times and statuses for templates, consistently with the CLI.

use temps_core::model::{Phase, RunState};
use temps_core::text;
use temps_wire::proto::{Deployment, Node, Notification};
use temps_wire::states::{DeploymentType, InstanceState, NodeState};
pub(super) use temps_wire::wording::commit::format_summary as commit;
pub(super) use temps_wire::wording::responses::{failed_share, last_result};

pub(super) use super::time::{time, with_times};

/// Returns the markup for one of the SVG icons that every page defines.
pub(super) fn icon(name: &'static str) -> String {
    format!("<svg class=\"i\" aria-hidden=\"true\"><use href=\"#{name}\"/></svg>")
}

/// A status as displayed: icon, colour and short text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct StatusLabel {
    pub(super) icon: &'static str,
    /// CSS class: `run` (in progress), `bad`, `warn` or empty.
    pub(super) tone: &'static str,
    pub(super) text: String,
}

impl StatusLabel {
    pub(super) fn new(icon: &'static str, tone: &'static str, text: impl Into<String>) -> Self {
        Self { icon, tone, text: text.into() }
    }
}

/// Returns the status label of a deployment, which also names its release.
pub(super) fn deployment_status(deployment: &Deployment) -> StatusLabel {
    let release = temps_wire::wording::releases::name(deployment);
    let previous_release = deployment.from_release.map(|from| format!("r{from}"));
    let (icon, tone, text) = match deployment.phase() {
        Some(Phase::Queued) => ("none", "", format!("{release} queued")),
        Some(Phase::Building) => ("run", "run", format!("Building {release}")),
        Some(Phase::Releasing | Phase::Stepping) if deployment.kind() == Some(DeploymentType::Rollback) => {
            ("run", "run", format!("Rolling back to {release}"))
        }
        Some(Phase::Releasing | Phase::Stepping) => ("run", "run", format!("Deploying {release}")),
        Some(Phase::Watching) => ("run", "run", format!("Watching {release} for errors")),
        Some(Phase::Reverting) => {
            let text = previous_release
                .map_or_else(|| format!("Rolling back {release}"), |to| format!("Rolling back to {to}"));
            ("back", "bad", text)
        }
        Some(Phase::Succeeded) if deployment.kind() == Some(DeploymentType::Rollback) => {
            ("back", "", format!("Rolled back to {release}"))
        }
        Some(Phase::Succeeded) => ("ok", "", release),
        Some(Phase::RolledBack) => ("back", "bad", format!("{release} rolled back")),
        Some(Phase::Failed) => ("bad", "bad", format!("{release} failed")),
        Some(Phase::Cancelled) => ("stop", "", format!("{release} cancelled")),
        Some(Phase::Superseded) => ("stop", "", format!("{release} skipped")),
        None => ("none", "", format!("{release} {}", humanize(&deployment.phase))),
    };
    let paused_suffix = if deployment.paused.is_empty() { "" } else { ", paused" };
    StatusLabel::new(icon, tone, text + paused_suffix)
}

pub(super) fn instance_status(state: &str) -> StatusLabel {
    let (icon, tone) = match InstanceState::from_name(state) {
        Some(InstanceState::Serving) => ("ok", ""),
        Some(InstanceState::Starting | InstanceState::Ready | InstanceState::Running) => ("run", "run"),
        Some(InstanceState::Draining | InstanceState::Stopping | InstanceState::Gone) => ("stop", ""),
        _ => ("bad", "bad"),
    };
    StatusLabel::new(icon, tone, state)
}

pub(super) fn run_status(state: &str) -> StatusLabel {
    let (icon, tone) = match RunState::from_name(state) {
        Some(RunState::Succeeded) => ("ok", ""),
        Some(RunState::Waiting | RunState::Running) => ("run", "run"),
        Some(RunState::Cancelled) => ("stop", ""),
        _ => ("bad", "bad"),
    };
    StatusLabel::new(icon, tone, state.replace('_', " "))
}

/// Converts a `u64`, `&u64`, `&&u64` and so on to a `u64`. Needed because templates pass their arguments by
/// reference.
pub(super) trait IntoU64 {
    fn into_u64(self) -> u64;
}

impl IntoU64 for u64 {
    fn into_u64(self) -> u64 {
        self
    }
}

impl<T: IntoU64 + Copy> IntoU64 for &T {
    fn into_u64(self) -> u64 {
        (*self).into_u64()
    }
}

/// Returns when a deployment finished, or when it was created if it is still in progress.
pub(super) fn ended_or_created_ms(deployment: &Deployment) -> u64 {
    deployment.ended_ms.unwrap_or(deployment.created_ms)
}

/// Formats a relative time: `just now`, `12 s ago`, `5 min ago`, `3 h ago`, `2 days ago`.
pub(super) fn ago(at_ms: impl IntoU64, now_ms: impl IntoU64) -> String {
    let secs = now_ms.into_u64().saturating_sub(at_ms.into_u64()) / 1_000;
    match secs {
        0..10 => "just now".to_owned(),
        10..60 => format!("{secs} s ago"),
        60..3_600 => format!("{} min ago", secs / 60),
        3_600..86_400 => format!("{} h ago", secs / 3_600),
        86_400..172_800 => "1 day ago".to_owned(),
        _ => format!("{} days ago", secs / 86_400),
    }
}

/// Returns time axis ticks for the past `span` milliseconds: `1 h`, `45 min`, ..., `now`.
pub(super) fn relative_time_ticks(span: u64, now: u64) -> impl Iterator<Item = (u64, String)> {
    // Use round tick labels: split an hour or a day into quarters, and 15 minutes or 30 days into thirds.
    let divisions = if [3_600_000, 86_400_000].contains(&span) { 4 } else { 3 };
    (0..=divisions).map(move |index| {
        let at_ms = now - span + span * index / divisions;
        let label = if index == divisions {
            "now".to_owned()
        } else {
            ago(at_ms, now).trim_end_matches(" ago").to_owned()
        };
        (at_ms, label)
    })
}

/// Formats a byte count, such as `1.2MB`.
pub(super) fn size(bytes: impl IntoU64) -> String {
    text::bytes(bytes.into_u64())
}

/// Formats a duration, rounded down to whole seconds.
pub(super) fn whole_seconds(ms: impl IntoU64) -> String {
    text::duration(ms.into_u64() / 1_000 * 1_000)
}

/// Formats a count with its noun: `1 error`, `78 errors`.
pub(super) fn pluralize(n: usize, noun: &str) -> String {
    let suffix = if n == 1 { "" } else { "s" };
    format!("{} {noun}{suffix}", thousands(n as u64))
}

/// Formats a number with thousands separators: `1,204,310`.
pub(super) fn thousands(n: impl IntoU64) -> String {
    let digits = n.into_u64().to_string();
    let mut text = String::new();
    for (index, digit) in digits.char_indices() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a rate given in thousandths of a request per second.
pub(super) fn per_second(thousandths: impl IntoU64) -> String {
    let thousandths = thousandths.into_u64();
    match thousandths {
        0 => "0/s".to_owned(),
        1..100 => "<0.1/s".to_owned(),
        100..10_000 if !thousandths.is_multiple_of(1_000) => {
            format!("{}.{}/s", thousandths / 1_000, thousandths % 1_000 / 100)
        }
        _ => format!("{}/s", thousands(thousandths / 1_000)),
    }
}

/// Turns a snake_case API value into display text.
pub(super) fn humanize(word: &str) -> String {
    word.replace('_', " ")
}

/// Returns the numeric part of an instance ID, as used in its page's URL.
pub(super) fn instance_number(id: &str) -> &str {
    id.trim_start_matches('i')
}

pub(super) fn duration(ms: &u64) -> String {
    text::duration(*ms)
}

pub(super) fn optional_duration(ms: &Option<u64>) -> String {
    ms.map_or_else(|| "–".to_owned(), text::duration)
}

/// Returns a notification channel's type. Needed because templates cannot access a field named `type`.
pub(super) fn channel_type(notification: &Notification) -> &str {
    &notification.r#type
}

/// Returns the icon shown next to a node's status.
pub(super) fn node_icon(node: &Node) -> &'static str {
    match node_tone(node) {
        "bad" => "bad",
        "warn" => "warn",
        _ => "ok",
    }
}

/// Returns the CSS colour class of a node's badge.
pub(super) fn node_tone(node: &Node) -> &'static str {
    match node.status() {
        Some(NodeState::Lost) => "bad",
        _ if !node.trouble.is_empty() => "warn",
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use temps_wire::proto::Deployment;

    use super::{ago, deployment_status, per_second, relative_time_ticks, thousands};

    #[test]
    fn formats_numbers_and_times() {
        let hour_ms = 3_600_000;
        for (age_ms, text) in [
            (0, "just now"),
            (12_000, "12 s ago"),
            (119_000, "1 min ago"),
            (2 * hour_ms, "2 h ago"),
            (30 * hour_ms, "1 day ago"),
            (49 * hour_ms, "2 days ago"),
        ] {
            assert_eq!(ago(100 * hour_ms - age_ms, 100 * hour_ms), text);
        }
        assert_eq!(ago(5, 0), "just now", "tolerates clock skew between nodes");
        assert_eq!([7, 999, 1_000, 1_204_310].map(thousands), ["7", "999", "1,000", "1,204,310"]);
        let tick_labels = |span| {
            relative_time_ticks(span, 100 * hour_ms).map(|(_, label)| label).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(tick_labels(hour_ms), "1 h 45 min 30 min 15 min now");
        assert_eq!(tick_labels(hour_ms / 4), "15 min 10 min 5 min now");
        let rates = [0, 20, 400, 1_000, 9_940, 38_700, 1_200_000].map(per_second);
        assert_eq!(rates, ["0/s", "<0.1/s", "0.4/s", "1/s", "9.9/s", "38/s", "1,200/s"]);
    }

    #[test]
    fn summarizes_deployment_status() {
        let summarize = |kind: &str, phase: &str, paused: &str| {
            let [kind, phase, paused] = [kind, phase, paused].map(str::to_owned);
            let deployment = Deployment {
                release: 9,
                from_release: Some(8),
                kind,
                phase,
                paused,
                ..Deployment::default()
            };
            let status = deployment_status(&deployment);
            (status.tone, status.text)
        };
        for (kind, phase, paused, tone, text) in [
            ("deploy", "stepping", "", "run", "Deploying r9"),
            ("deploy", "stepping", "anna", "run", "Deploying r9, paused"),
            ("rollback", "stepping", "", "run", "Rolling back to r9"),
            ("deploy", "reverting", "", "bad", "Rolling back to r8"),
            ("deploy", "succeeded", "", "", "r9"),
            ("deploy", "rolled_back", "", "bad", "r9 rolled back"),
        ] {
            assert_eq!(summarize(kind, phase, paused), (tone, text.to_owned()), "{kind} {phase}");
        }
    }
}
