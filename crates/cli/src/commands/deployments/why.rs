//! `temps deployments why`: explains why an instance was started and what happened to it.

use temps_core::text::explain::DecisionKind;
use temps_wire::client::Api;
use temps_wire::proto::{ExplainInstanceRequest, InstanceStory};

use crate::commands::Console;
use crate::exit::{Code, Failure};
use crate::screen::{Tone, escape};
use crate::{json, timeline, waits};

pub(super) async fn run(console: &mut Console, instance: u64) -> Result<Code, Failure> {
    let history = console.client()?.send(&ExplainInstanceRequest { instance }, Api::explain_instance).await?;
    if console.screen.is_json() {
        console.screen.print_json(&json::instance_history(&history))?;
        return Ok(Code::Success);
    }
    console.screen.print(&format_headline(&history))?;
    let (zone, colours) = (console.screen.options.zone.clone(), console.screen.options.stdout_colours);
    for line in &history.lines {
        let time = colours.paint(Tone::Dim, &timeline::time_of_day(line.wall_ms, &zone));
        let is_decision = DecisionKind::from_name(&line.kind).is_some();
        let text = escape(&line.text);
        let text = if is_decision { colours.paint(Tone::Strong, &text) } else { text };
        console.screen.print(&format!("{time}  {text}"))?;
    }
    for line in waits::format_lines(&history.waiting) {
        console.screen.print(&line)?;
    }
    Ok(Code::Success)
}

/// Formats the first line, such as `i7  web of shop (production), release r3, on n2: serving`.
fn format_headline(history: &InstanceStory) -> String {
    let instance = history.instance.clone().unwrap_or_default();
    let exit_note =
        if instance.exit.is_empty() { String::new() } else { format!(" ({})", escape(&instance.exit)) };
    format!(
        "{}  {} of {} ({}), release r{}, on {}: {}{exit_note}",
        escape(&instance.id),
        escape(&instance.process),
        escape(&instance.project),
        escape(&instance.environment),
        instance.release,
        escape(&instance.node),
        escape(&instance.state),
    )
}

/// Parses an instance ID given as `i7` or `7`.
pub(in crate::commands) fn parse_instance_id(text: &str) -> Result<u64, String> {
    text.strip_prefix('i')
        .unwrap_or(text)
        .parse()
        .map_err(|_| "expected an instance ID, such as i7".to_owned())
}

#[cfg(test)]
mod tests {
    use super::parse_instance_id;

    #[test]
    fn parses_instance_ids() {
        assert_eq!(parse_instance_id("i7"), Ok(7));
        assert_eq!(parse_instance_id("7"), Ok(7));
        for text in ["", "i", "n7", "i-1", "ii7"] {
            assert!(parse_instance_id(text).is_err(), "{text}");
        }
    }
}
