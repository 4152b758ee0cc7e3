//! Shows the progress of a cluster's recovery, and what was lost.

use serde_json::{Value, json};
use temps_wire::proto::{RecoveryItem, RecoveryReport};
use temps_wire::states::RecoveryState;

use crate::commands::Console;
use crate::exit::Failure;
use crate::json;
use crate::screen::{Table, escape};
use crate::timeline::timestamp;

pub(super) fn is_complete(report: &RecoveryReport) -> bool {
    report.items.iter().all(|item| item.state() == Some(RecoveryState::Done))
}

pub(super) fn print(console: &mut Console, report: &RecoveryReport) -> Result<(), Failure> {
    let mut table = Table::new([if report.is_rehearsal { "REHEARSAL" } else { "RECOVERY" }, "STATE", "LOST"]);
    let mut advice = Vec::new();
    for item in &report.items {
        let time = item.restored_to_ms.and_then(timestamp);
        let time = time.map(|time| time.to_zoned_datetime(console.screen.options.zone.clone()));
        let loss = time.map(|time| format!("changes after {}", time.strftime("%F %T %Z")));
        let is_blocked = item.state() == Some(RecoveryState::Blocked);
        advice.extend(is_blocked.then(|| format!("{}: {}", item.subject, item.detail)));
        let state = if is_blocked { &item.state } else { &item.detail };
        table.add_row([escape(&item.subject), escape(state), loss.unwrap_or_default()]);
    }
    console.screen.print(&table.render())?;
    for lines in [&report.other_losses, &advice].into_iter().filter(|lines| !lines.is_empty()) {
        let lines: Vec<_> = lines.iter().map(|line| escape(line)).collect();
        console.screen.print(&format!("\n{}", lines.join("\n")))?;
    }
    Ok(())
}

pub(super) fn to_json(report: &RecoveryReport) -> Value {
    let item_json = |item: &RecoveryItem| {
        json!({
            "kind": item.kind,
            "subject": item.subject,
            "project": json::text_or_null(&item.project),
            "environment": json::text_or_null(&item.environment),
            "state": item.state,
            "detail": item.detail,
            "restored_to": json::time(item.restored_to_ms),
        })
    };
    json!({
        "backup": report.backup,
        "is_rehearsal": report.is_rehearsal,
        "is_complete": is_complete(report),
        "items": report.items.iter().map(item_json).collect::<Vec<_>>(),
        "other_losses": report.other_losses,
    })
}
