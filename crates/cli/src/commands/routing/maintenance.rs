//! `temps maintenance`: toggles maintenance mode, in which the edges respond to every request with 503
//! instead of forwarding it to the application.

use std::time::Duration;

use serde_json::json;
use temps_deploy::versions;
use temps_wire::client::Api;
use temps_wire::proto::{self, SetMaintenanceRequest, SetMaintenanceResponse};

use crate::commands::{Console, parse_duration};
use crate::exit::{Code, Failure};
use crate::json::text_or_null;
use crate::screen::escape;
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
        /// Value of the Retry-After header; 1m at first
        #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
        retry_after: Option<Duration>,
        /// Clear a setting while maintenance mode stays on
        #[arg(long, value_name = "SETTING", value_parser = ["message"])]
        unset: Vec<String>,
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
    let (maintenance, unset, target) = match command {
        MaintenanceCommand::On { message, retry_after, unset, target } => {
            let retry_after_s = match retry_after.map(|delay| delay.as_secs()) {
                Some(0) => return Err(Failure::usage("--retry-after must be at least 1s")),
                Some(seconds) => u32::try_from(seconds).map_err(Failure::usage)?,
                // Maintenance mode must work during an upgrade, and older nodes have no default.
                None if versions::require(&console.client()?, "a default").await.is_err() => 60,
                None => 0,
            };
            let message = message.unwrap_or_default();
            (Some(proto::Maintenance { message, retry_after_s }), unset, target)
        }
        MaintenanceCommand::Off { target } => (None, Vec::new(), target),
    };
    let (project, environment) = console.target(&target)?;
    let request = SetMaintenanceRequest { project, environment, maintenance, unset };
    let SetMaintenanceResponse { no_change, maintenance: result } =
        console.client()?.send(&request, Api::set_maintenance).await?;
    let SetMaintenanceRequest { project, environment, maintenance, .. } = request;
    let is_enabled = maintenance.is_some();
    if console.screen.is_json() {
        let value = json!({
            "project": project, "environment": environment, "maintenance": is_enabled, "no_change": no_change,
            "message": result.as_ref().map(|result| text_or_null(&result.message)),
            "retry_after_s": result.as_ref().map(|result| result.retry_after_s),
        });
        console.screen.print_json(&value)?;
        return Ok(Code::Success);
    }
    let state = match (is_enabled, no_change) {
        (true, false) => "in maintenance mode: every new request gets a 503 response",
        (true, true) => "already in maintenance mode",
        (false, false) => "no longer in maintenance mode",
        (false, true) => "not in maintenance mode",
    };
    console.screen.print(&format!("{project} ({environment}) is {state}."))?;
    if let Some(proto::Maintenance { message, retry_after_s }) = result {
        let message =
            if message.is_empty() { "none".to_owned() } else { format!("\"{}\"", escape(&message)) };
        console.screen.note(&format!("Message: {message}. Retry-After: {retry_after_s} seconds."));
    }
    if is_enabled {
        console.screen.note(&format!(
            "Turn maintenance mode off with  temps maintenance off -p {project} -e {environment}"
        ));
    }
    Ok(Code::Success)
}
