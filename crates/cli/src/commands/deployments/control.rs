//! `temps deployments cancel`, `pause`, `resume`, `skip-wait` and `keep`.

use serde_json::json;
use temps_core::model::{EventType, Phase};
use temps_wire::client::Api;
use temps_wire::proto::{CancelRequest, Deployment, PauseRequest, PromoteRequest, ResumeRequest};

use super::lookup::DeploymentArgs;
use crate::commands::Console;
use crate::exit::{Code, Failure};
use crate::settings::ConfirmArgs;
use crate::watch::get_deployment;

impl DeploymentArgs {
    /// Returns the deployment with its name, such as `#7 of shop (production)`.
    pub(super) async fn find(&self, console: &Console) -> Result<(String, Deployment), Failure> {
        let number = self.number(console).await?;
        let found = get_deployment(&console.client()?, number).await?.deployment.unwrap_or_default();
        let name =
            console.check_owner(&format!("#{number}"), (&found.project, &found.environment), &self.owner)?;
        Ok((name, Deployment { number, ..found }))
    }
}

pub(super) async fn cancel(
    console: &mut Console,
    args: &DeploymentArgs,
    consent: ConfirmArgs,
) -> Result<Code, Failure> {
    let (name, Deployment { number, .. }) = args.find(console).await?;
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
    SkipWait {
        all: bool,
    },
    Keep,
    /// Whichever of the two applies.
    Promote {
        all: bool,
    },
}

pub(super) async fn send(
    console: &mut Console,
    args: &DeploymentArgs,
    action: Action,
) -> Result<Code, Failure> {
    let (name, found) = args.find(console).await?;
    let (deployment, client) = (found.number, console.client()?);
    // The cluster has one operation for both, which acts by the deployment's position.
    let seen = match action {
        Action::SkipWait { .. } if found.promotable => {
            return Err(Failure::new(
                Code::Conflict,
                format!("deployment {name} has no steps left, and is being watched"),
            )
            .help(format!(
                "to end that, and with it the automatic rollback:  temps deployments keep {deployment}"
            )));
        }
        Action::Keep if !found.promotable && found.phase().is_none_or(|phase| phase < Phase::Watching) => {
            return Err(Failure::new(
                Code::Conflict,
                format!("deployment {name} is not live yet, so it cannot be kept"),
            )
            .help(format!("follow it with  temps deployments watch {deployment}")));
        }
        Action::SkipWait { .. } => Some(found.position).filter(|position| !position.is_empty()),
        _ => None,
    };
    let response = match action {
        Action::Pause => client.send(&PauseRequest { deployment, seen }, Api::pause).await?,
        Action::Resume => client.send(&ResumeRequest { deployment, seen }, Api::resume).await?,
        Action::Keep => client.send(&PromoteRequest { deployment, all: false, seen }, Api::promote).await?,
        Action::SkipWait { all } | Action::Promote { all } => {
            client.send(&PromoteRequest { deployment, all, seen }, Api::promote).await?
        }
    };
    if console.screen.is_json() {
        console.screen.print_json(&json!({ "deployment": deployment, "no_change": response.no_change }))?;
        return Ok(Code::Success);
    }
    if let Action::Keep | Action::Promote { .. } = action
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
        (Action::Keep, _) => "is kept",
        (Action::SkipWait { all: true } | Action::Promote { all: true }, false) => {
            "continues and skips all remaining hold times"
        }
        (Action::SkipWait { .. } | Action::Promote { .. }, false) => "continues with its next step",
        (Action::SkipWait { .. } | Action::Promote { .. }, true) => "is not waiting between steps",
    };
    console.screen.print(&format!("Deployment {name} {status}."))?;
    if let (Action::Pause, false) = (action, response.no_change) {
        console.screen.note(&format!("Resume it with  temps deployments resume {deployment}"));
    }
    Ok(Code::Success)
}
