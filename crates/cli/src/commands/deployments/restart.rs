//! `temps restart`: replaces all instances of an environment with its newest code.

use temps_core::model::Phase;
use temps_deploy::review::{AcceptBy, Review};
use temps_wire::client::{Api, Client, ClientError};
use temps_wire::proto::{
    Accepted, GetSettingsRequest, ListDeploymentsRequest, RedeployRequest, RestartRequest,
};

use super::in_order::{self, Step};
use super::{RepeatArgs, report_or_wait};
use crate::commands::Console;
use crate::exit::{Code, Failure};
use crate::settings::Targets;

#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "All instances are replaced as in any deployment, so no request fails. A restart deploys the newest code that the\n\
    environment has accepted, with the current variables and settings. If nothing is live, it repeats the deployment that\n\
    has failed last.\n\n\
    Exit codes are the same as for `temps deployments watch`."
)]
pub struct RestartArgs {
    #[command(flatten)]
    target: Targets,
    #[command(flatten)]
    repeat: RepeatArgs,
}

pub(in crate::commands) async fn restart(console: &mut Console, args: RestartArgs) -> Result<Code, Failure> {
    let (projects, environment) = console.targets(&args.target)?;
    let RepeatArgs { rebuild, consent, waiting, no_rollback, accept } = args.repeat;
    let to_request = |project: &String| RestartRequest {
        project: project.clone(),
        environment: environment.clone(),
        rebuild,
        no_rollback: no_rollback.no_rollback,
        accept: accept.accept.clone(),
        seen: None,
    };
    let [project] = projects.as_slice() else {
        let steps =
            projects.iter().map(|project| (project.clone(), Step::Restart(to_request(project)))).collect();
        let question = format!("Restart all instances of {} ({environment})?", projects.join(", then "));
        let mode = console.settings.confirm_mode(consent);
        return in_order::run(console, steps, &environment, (&question, mode), waiting.into()).await;
    };
    let client = console.client()?;
    let request = GetSettingsRequest { project: project.clone(), environment: environment.clone() };
    let live = client.send(&request, Api::get_settings).await?.deployment;
    let request =
        ListDeploymentsRequest { project: project.clone(), environment: environment.clone(), limit: 1 };
    let newest = client.send(&request, Api::list_deployments).await?.deployments.into_iter().next();
    let has_failed =
        newest.as_ref().is_some_and(|d| matches!(d.phase(), Some(Phase::Failed | Phase::RolledBack)));
    let Some(deployment) = live.or(newest.as_ref().map(|d| d.number)) else {
        return Err(Failure::other(format!("{project} ({environment}) has no release to restart"))
            .help("deploy a release with `temps deploy`"));
    };
    let mut question = format!("Restart all instances of {project} ({environment})?");
    if live.is_none() {
        console.screen.note(&format!("Nothing is live, so this repeats deployment #{deployment}."));
        question = format!("Deploy its source to {project} ({environment}) again?");
    } else if let Some(failed) = newest.filter(|d| has_failed && d.number != deployment) {
        console.screen.note(&format!(
            "This restarts the live release. To try the failed one again:  temps deployments redeploy {}",
            failed.number
        ));
    }
    let request = to_request(project);
    let review =
        Review::show(&mut console.screen, client.send(&request, Api::compare_restart).await, AcceptBy::Flag)?;
    // The answer also holds for code that a colleague deploys while the question is open.
    console.confirm(&question, consent)?;
    let accepted = send(&client, &request, deployment).await?;
    review.finish(&mut console.screen, &accepted);
    report_or_wait(console, &accepted, (&request.project, &request.environment), waiting).await
}

/// Sends the request. A node of version 0.17 lacks the operation, and is asked to repeat `deployment` instead.
async fn send(client: &Client, request: &RestartRequest, deployment: u64) -> Result<Accepted, ClientError> {
    let RestartRequest { rebuild, no_rollback, .. } = *request;
    match client.send(request, Api::restart).await {
        Err(ClientError::Unsupported { .. }) => {
            let request = RedeployRequest { deployment, rebuild, no_rollback, ..RedeployRequest::default() };
            client.send(&request, Api::redeploy).await
        }
        result => result,
    }
}
