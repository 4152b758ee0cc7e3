//! `temps deployments cancel`, `pause`, `resume` and `promote`.

use serde_json::json;
use temps_core::model::EventType;
use temps_wire::client::Api;
use temps_wire::proto::{CancelRequest, Deployment, PauseRequest, PromoteRequest, ResumeRequest};

use crate::commands::{Console, parse_deployment_number};
use crate::exit::{Code, Failure};
use crate::settings::{ConfirmArgs, Owner};
use crate::watch::get_deployment;

// The deployment that a command changes.
#[derive(Clone, Debug, clap::Args)]
pub struct DeploymentArgs {
    /// The deployment number
    #[arg(value_name = "ID", value_parser = parse_deployment_number)]
    pub(super) number: u64,
    #[command(flatten)]
    owner: Owner,
}

impl DeploymentArgs {
    /// Returns the deployment with its name, such as `#7 of shop (production)`.
    pub(super) async fn find(&self, console: &Console) -> Result<(String, Deployment), Failure> {
        let found = get_deployment(&console.client()?, self.number).await?.deployment.unwrap_or_default();
        let name = console.check_owner(
            &format!("#{}", self.number),
            (&found.project, &found.environment),
            &self.owner,
        )?;
        Ok((name, found))
    }
}

pub(super) async fn cancel(
    console: &mut Console,
    args: &DeploymentArgs,
    consent: ConfirmArgs,
) -> Result<Code, Failure> {
    let (number, name) = (args.number, args.find(console).await?.0);
    let client = console.client()?;
    console.confirm(&format!("Cancel deployment {name} and roll back to the previous release?"), consent)?;
    let request = CancelRequest { deployment: number, seen: None };
    let response = client.send(&request, Api::cancel).await?;
    let value = json!({ "deployment": response.deployment, "cancelling": !response.no_change });
    if response.no_change {
        let text = format!("Deployment {name} is already being cancelled or has finished.");
        return console.print_result(&value, &text);
    }
    let hint = format!("Follow it with  temps deployments watch {number}");
    console.print_with_hint(&value, &format!("Deployment {name} is being cancelled."), &hint)
}

/// An operator action on a deployment in progress.
#[derive(Clone, Copy, Debug)]
pub(super) enum Action {
    Pause,
    Resume,
    Promote { all: bool },
}

pub(super) async fn send(
    console: &mut Console,
    args: &DeploymentArgs,
    action: Action,
) -> Result<Code, Failure> {
    let (deployment, name) = (args.number, args.find(console).await?.0);
    let call = |mut api: Api| async move {
        match action {
            Action::Pause => api.pause(PauseRequest { deployment, seen: None }).await,
            Action::Resume => api.resume(ResumeRequest { deployment, seen: None }).await,
            Action::Promote { all } => api.promote(PromoteRequest { deployment, all, seen: None }).await,
        }
    };
    let client = console.client()?;
    let response = client.call(call).await?;
    if console.screen.is_json() {
        console.screen.print_json(&json!({ "deployment": deployment, "no_change": response.no_change }))?;
        return Ok(Code::Success);
    }
    if let Action::Promote { .. } = action
        && let Ok(detail) = get_deployment(&client, deployment).await
        && detail.events.iter().any(|event| event.kind() == Some(EventType::ReleasePromoted))
    {
        console.screen.print(&format!(
            "The release of deployment {name} is kept, and will not be rolled back automatically."
        ))?;
        return Ok(Code::Success);
    }
    let status = match (action, response.no_change) {
        (Action::Pause, false) => "will pause after its current step",
        (Action::Pause, true) => "is already paused",
        (Action::Resume, false) => "continues",
        (Action::Resume, true) => "is not paused",
        (Action::Promote { all: false }, false) => "continues with its next step",
        (Action::Promote { all: true }, false) => "continues and skips all remaining hold times",
        (Action::Promote { .. }, true) => "is not waiting between steps",
    };
    console.screen.print(&format!("Deployment {name} {status}."))?;
    if let (Action::Pause, false) = (action, response.no_change) {
        console.screen.note(&format!("Resume it with  temps deployments resume {deployment}"));
    }
    Ok(Code::Success)
}
