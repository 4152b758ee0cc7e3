//! `temps maintenance`: toggles maintenance mode, in which the edges respond to every request with 503
//! instead of forwarding it to the application.

use std::time::Duration;

use serde_json::json;
use temps_wire::client::Api;
use temps_wire::proto::{self, SetMaintenanceRequest};

use crate::commands::{Console, parse_duration};
use crate::exit::{Code, Failure};
use crate::settings::Target;

#[derive(Clone, Debug, clap::Subcommand)]
pub enum MaintenanceCommand {
    /// Respond to new requests with 503; in-flight requests finish
    #[command(
        after_help = "Browsers get a maintenance page; other clients get JSON or text. These responses do not count as errors, so they never trigger a rollback. Deployments are not affected.\n\n\
        Example:\n  temps maintenance on -p shop --message 'Back at 18:00' --retry-after 30m"
    )]
    On {
        /// Message to show to visitors
        #[arg(long, value_name = "TEXT")]
        message: Option<String>,
        /// Value of the Retry-After header
        #[arg(long, default_value = "1m", value_name = "DURATION", value_parser = parse_duration)]
        retry_after: Duration,
        #[command(flatten)]
        target: Target,
    },
    /// Turn maintenance mode off
    Off {
        #[command(flatten)]
        target: Target,
    },
}

pub(in crate::commands) async fn run(
    console: &mut Console,
    command: MaintenanceCommand,
) -> Result<Code, Failure> {
    let (maintenance, target) = match command {
        MaintenanceCommand::On { message, retry_after, target } => {
            let retry_after_s = u32::try_from(retry_after.as_secs()).map_err(Failure::usage)?;
            let message = message.unwrap_or_default();
            (Some(proto::Maintenance { message, retry_after_s }), target)
        }
        MaintenanceCommand::Off { target } => (None, target),
    };
    let (project, environment) = (console.project(&target)?, console.environment(&target)?);
    let request = SetMaintenanceRequest { project, environment, maintenance };
    let no_change = console.client()?.send(&request, Api::set_maintenance).await?.no_change;
    let SetMaintenanceRequest { project, environment, maintenance } = request;
    let is_enabled = maintenance.is_some();
    if console.screen.is_json() {
        let value = json!({ "project": project, "environment": environment, "maintenance": is_enabled, "no_change": no_change });
        console.screen.print_json(&value)?;
        return Ok(Code::Success);
    }
    console.screen.print(&match (is_enabled, no_change) {
        (true, false) => {
            format!(
                "{project} ({environment}) is in maintenance mode: every new request gets a 503 response."
            )
        }
        (true, true) => format!("{project} ({environment}) is already in maintenance mode."),
        (false, false) => format!("{project} ({environment}) is no longer in maintenance mode."),
        (false, true) => format!("{project} ({environment}) is not in maintenance mode."),
    })?;
    if is_enabled {
        console.screen.note(&format!(
            "Turn maintenance mode off with  temps maintenance off -p {project} -e {environment}"
        ));
    }
    Ok(Code::Success)
}
