//! Formats what the cluster is waiting for.

use serde_json::{Value, json};
use temps_wire::proto::Wait;

use crate::screen::escape;

/// Formats each reason for waiting as an indented summary line, followed by its details.
pub fn format_lines(waits: &[Wait]) -> Vec<String> {
    let lines = waits.iter().flat_map(|wait| {
        let label = if wait.problem { "problem:" } else { "waiting:" };
        let labels = std::iter::once(label).chain(std::iter::repeat(""));
        labels.zip(&wait.lines).map(|(label, line)| format!("  {label:<8} {}", escape(line)))
    });
    lines.collect()
}

pub fn to_json(waits: &[Wait]) -> Value {
    let one = |wait: &Wait| {
        json!({
            "subject": wait.subject,
            "blocker": wait.blocker,
            "waited_ms": wait.waited_ms,
            "remaining_ms": wait.remaining_ms,
            "on_expiry": wait.on_expiry,
            "command": wait.command,
            "command_ends_wait": wait.command_ends_wait,
            "keep_command": Some(&wait.keep_command).filter(|command| !command.is_empty()),
            "problem": wait.problem,
        })
    };
    waits.iter().map(one).collect()
}
