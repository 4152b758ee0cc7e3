//! Rolls back or restarts several services, each once the previous one is live.

use temps_deploy::outcome::{WaitOptions, WaitUntil};
use temps_deploy::review::{AcceptBy, Review};
use temps_deploy::screen::ConfirmMode;
use temps_deploy::services::{self, Service};
use temps_wire::client::{Api, Client, ClientError};
use temps_wire::proto::{Accepted, Comparison, RestartRequest, RollbackRequest};

use crate::commands::Console;
use crate::exit::{Code, Failure};
use crate::screen::escape;

pub(in crate::commands) enum Step {
    Rollback(RollbackRequest),
    Restart(RestartRequest),
    /// The service is already where the command would take it, through this deployment.
    Done(u64),
}

impl Step {
    async fn compare(&self, client: &Client) -> Result<Comparison, ClientError> {
        match self {
            Self::Rollback(request) => client.send(request, Api::compare_rollback).await,
            Self::Restart(request) => client.send(request, Api::compare_restart).await,
            Self::Done(_) => Ok(Comparison { no_change: true, ..Comparison::default() }),
        }
    }

    async fn send(&self, client: &Client) -> Result<Accepted, ClientError> {
        match self {
            Self::Rollback(request) => client.send(request, Api::rollback).await,
            Self::Restart(request) => client.send(request, Api::restart).await,
            Self::Done(number) => {
                Ok(Accepted { deployment: *number, no_change: true, ..Accepted::default() })
            }
        }
    }
}

/// Changes nothing unless the cluster would accept every step. A failure stops the rest.
pub(in crate::commands) async fn run(
    console: &mut Console,
    mut steps: Vec<(String, Step)>,
    environment: &str,
    (question, mode): (&str, ConfirmMode),
    options: WaitOptions,
) -> Result<Code, Failure> {
    let (client, screen) = (console.client()?, &mut console.screen);
    let mut last_change = 0;
    for (index, (_, step)) in steps.iter_mut().enumerate() {
        let comparison = step.compare(&client).await?;
        if !comparison.no_change {
            last_change = index;
        }
        let review = Review::show(screen, Ok(comparison), AcceptBy::Flag)?;
        if let Step::Rollback(request) = step {
            request.seen = review
                .comparison()
                .filter(|_| mode == ConfirmMode::Prompt)
                .map(|shown| shown.newest_deployment);
        }
    }
    screen.confirm(&escape(question), mode)?;
    let service = |(project, _): &(String, Step)| Service {
        project: project.clone(),
        environment: environment.to_owned(),
        accepted: None,
    };
    let mut all: Vec<_> = steps.iter().map(service).collect();
    let mut result = Ok(Code::Success);
    for (index, ((_, step), service)) in steps.iter().zip(&mut all).enumerate() {
        let until = if index < last_change { WaitUntil::Live } else { options.until };
        result = match step.send(&client).await {
            Ok(accepted) => {
                service.accepted = Some(accepted);
                services::follow(screen, &client, service, WaitOptions { until, ..options }).await
            }
            Err(error) => Err(error.into()),
        };
        if result != Ok(Code::Success) {
            break;
        }
    }
    match result {
        Ok(code) => services::finish(screen, &client, &all, options, code).await,
        Err(failure) => {
            let left: Vec<_> =
                all.iter().filter(|service| service.accepted.is_none()).map(|s| s.project.as_str()).collect();
            let hint = format!("nothing was started for {}; repeat the command to go on", left.join(", "));
            Err(if left.is_empty() { failure } else { failure.help(hint) })
        }
    }
}
