//! Shows what would be lost if one machine, or all machines, failed now.

use serde_json::{Value, json};
use temps_wire::proto::{Exposure, Loss};
use temps_wire::wording::backups::describe_loss;

use crate::commands::Console;
use crate::exit::Failure;
use crate::json;
use crate::screen::{Table, escape};

/// Prints a table of the data that would be lost if machines failed. Prints nothing if `exposures` is empty.
pub(super) fn print(console: &mut Console, exposures: &[Exposure]) -> Result<(), Failure> {
    if exposures.is_empty() {
        return Ok(());
    }
    let mut table = Table::new(["WHAT WOULD BE LOST NOW", "WITH ONE MACHINE", "WITH ALL MACHINES"]);
    for exposure in exposures {
        let [one, all] =
            [&exposure.one_machine, &exposure.all_machines].map(|loss| escape(&describe_loss(loss.as_ref())));
        table.add_row([escape(&exposure.subject), one, all]);
    }
    console.screen.print(&format!("\n{}", table.render()))?;
    for exposure in exposures.iter().filter(|exposure| !exposure.advice.is_empty()) {
        console.screen.note(&format!("For {}, {}.", escape(&exposure.subject), escape(&exposure.advice)));
    }
    Ok(())
}

pub(super) fn to_json(exposures: &[Exposure]) -> Value {
    let loss_json = |loss: &Option<Loss>| {
        loss.as_ref().map(|loss| json!({ "extent": loss.extent, "age_ms": loss.age_ms }))
    };
    let exposure_json = |exposure: &Exposure| {
        json!({
            "kind": exposure.kind,
            "subject": exposure.subject,
            "one_machine": loss_json(&exposure.one_machine),
            "all_machines": loss_json(&exposure.all_machines),
            "advice": json::text_or_null(&exposure.advice),
        })
    };
    exposures.iter().map(exposure_json).collect()
}
