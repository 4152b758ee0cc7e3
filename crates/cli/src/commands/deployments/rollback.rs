//! `temps rollback`: rolls back to the release of an earlier deployment.

use temps_core::model::Phase;
use temps_core::text;
use temps_deploy::review::{AcceptBy, Review};
use temps_deploy::screen::ConfirmMode;
use temps_wire::client::{Api, ClientError};
use temps_wire::proto::{Accepted, Deployment, RollbackRequest};
use temps_wire::reference::{Reference, is_rollback_candidate};
use temps_wire::wording::releases;

use super::super::Console;
use super::in_order::{self, Step};
use super::{AcceptArgs, WaitArgs, report_or_wait};
use crate::exit::{Code, Failure};
use crate::screen::escape;
use crate::settings::{ConfirmArgs, Targets};
use crate::timeline::now_ms;
use crate::watch::get_deployment;

#[derive(Clone, Debug, clap::Args)]
pub struct RollbackArgs {
    #[command(flatten)]
    target: Targets,
    /// A deployment's number, a release such as r12, or a commit; defaults to the last successful deployment of a
    /// different release
    #[arg(long, value_name = "ID")]
    to: Option<Reference>,
    /// Also keep a secret's new value if its deployment has not succeeded yet
    #[arg(long)]
    keep_secrets: bool,
    /// Restore the secret values that the release ran with
    #[arg(long, conflicts_with = "keep_secrets")]
    restore_secrets: bool,
    #[command(flatten)]
    consent: ConfirmArgs,
    #[command(flatten)]
    waiting: WaitArgs,
    #[command(flatten)]
    accept: AcceptArgs,
}

/// Returns the step that takes the request's environment to what `to` names.
async fn step_to(console: &Console, to: &Reference, request: RollbackRequest) -> Result<Step, Failure> {
    if let Reference::Deployment(number) = to {
        return Ok(Step::Rollback(RollbackRequest { to: Some(*number), ..request }));
    }
    let (project, environment) = (&request.project, &request.environment);
    let deployments = console.deployments_of((project, environment)).await?;
    if let Some(live) =
        deployments.first().filter(|d| to.matches_exactly(d) && d.phase() == Some(Phase::Watching))
    {
        return Ok(Step::Done(live.number));
    }
    match to.find(deployments.iter().filter(|d| is_rollback_candidate(d))).map_err(Failure::usage)? {
        Some(found) => Ok(Step::Rollback(RollbackRequest { to: Some(found.number), ..request })),
        None => Err(Failure::other(format!("{project} ({environment}) cannot be rolled back to {to}, because no deployment of it has succeeded there"))
            .help(format!("see  temps deployments list -p {project} -e {environment}"))),
    }
}

pub(in crate::commands) async fn rollback(
    console: &mut Console,
    args: RollbackArgs,
) -> Result<Code, Failure> {
    let RollbackArgs { target, to, keep_secrets, restore_secrets, consent, waiting, accept } = args;
    let (projects, environment) = console.targets(&target)?;
    let confirm_mode = console.settings.confirm_mode(consent);
    let keep_secrets = (keep_secrets || restore_secrets).then_some(keep_secrets);
    if projects.len() > 1 && !matches!(to, Some(Reference::Commit(_))) {
        return Err(Failure::usage(
            "several services go back to a commit, because their previous releases may not belong together",
        )
        .help("name a commit with --to, as  temps status  shows it"));
    }
    // What was deployed last may depend on what came before it, so it goes back first.
    let mut steps = Vec::new();
    for project in projects.into_iter().rev() {
        let request = RollbackRequest {
            project: project.clone(),
            environment: environment.clone(),
            to: None,
            keep_secrets,
            accept: accept.accept.clone(),
            seen: None,
        };
        let step = match &to {
            Some(to) => step_to(console, to, request).await?,
            None => Step::Rollback(request),
        };
        steps.push((project, step));
    }
    match steps.as_slice() {
        [(_, Step::Rollback(request))] => {
            roll_back_one(console, request.clone(), confirm_mode, waiting).await
        }
        [(project, Step::Done(number))] => {
            let accepted = Accepted { deployment: *number, no_change: true, ..Accepted::default() };
            report_or_wait(console, &accepted, (project, &environment), waiting).await
        }
        _ => {
            let names: Vec<_> = steps.iter().map(|(project, _)| project.as_str()).collect();
            let goal = to.map(|to| to.to_string()).unwrap_or_default();
            let question = format!("Roll {} ({environment}) back to {goal}?", names.join(", then "));
            in_order::run(console, steps, &environment, (&question, confirm_mode), waiting.into()).await
        }
    }
}

async fn roll_back_one(
    console: &mut Console,
    mut request: RollbackRequest,
    confirm_mode: ConfirmMode,
    waiting: WaitArgs,
) -> Result<Code, Failure> {
    let (client, target_number, keep_secrets) = (console.client()?, request.to, request.keep_secrets);
    let comparison = match client.send(&request, Api::compare_rollback).await {
        // Do not ask about a rollback that is impossible.
        Err(error @ (ClientError::Invalid { .. } | ClientError::NotFound { .. }))
            if confirm_mode == ConfirmMode::Prompt =>
        {
            return Err(error.into());
        }
        result => result,
    };
    let review = Review::show(&mut console.screen, comparison, AcceptBy::Flag)?;
    let detail = match target_number.or(review.comparison().and_then(|comparison| comparison.target)) {
        Some(number) => get_deployment(&client, number).await.ok(),
        None => None,
    };
    let description = match (target_number, detail.as_ref().and_then(|detail| detail.deployment.as_ref())) {
        (Some(number), _) => format!("the release of deployment #{number}"),
        (None, Some(deployment)) => describe_release(deployment),
        (None, None) => "the previous release".to_owned(),
    };
    if let Some(detail) = detail.filter(|detail| keep_secrets.is_none() && !detail.rotated_secrets.is_empty())
    {
        let names = escape(&detail.rotated_secrets.join(", "));
        match detail.keeps_secrets {
            true => console.screen.note(&format!("To restore the earlier value of {names}, add --restore-secrets.")),
            false => console.screen.warn(&format!(
                "the rollback restores the earlier value of {names}, which may be revoked; to keep the new one, add --keep-secrets"
            )),
        }
    }
    let question = format!("Roll {} ({}) back to {description}?", request.project, request.environment);
    request.seen = review.confirm(&mut console.screen, &question, confirm_mode)?;
    let accepted = client.send(&request, Api::rollback).await?;
    review.finish(&mut console.screen, &accepted);
    report_or_wait(console, &accepted, (&request.project, &request.environment), waiting).await
}

fn describe_release(deployment: &Deployment) -> String {
    let age_ms = (now_ms() / 1_000).saturating_sub(deployment.created_ms / 1_000) * 1_000;
    format!(
        "{} (deployment #{}, created {} ago)",
        releases::name(deployment),
        deployment.number,
        text::duration(age_ms)
    )
}
