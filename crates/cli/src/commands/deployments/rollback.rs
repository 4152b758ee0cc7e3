//! `temps deployments rollback`: rolls back to the release of an earlier deployment.

use temps_core::text;
use temps_deploy::review::{AcceptBy, Review};
use temps_deploy::screen::ConfirmMode;
use temps_wire::client::{Api, Client, ClientError};
use temps_wire::proto::{Deployment, ListDeploymentsRequest, RollbackRequest};

use super::super::{Console, parse_deployment_number};
use super::{AcceptArgs, WaitArgs, report_or_wait};
use crate::exit::{Code, Failure};
use crate::screen::escape;
use crate::settings::{ConfirmArgs, Target};
use crate::timeline::now_ms;
use crate::watch::get_deployment;

#[derive(Clone, Debug, clap::Args)]
pub struct RollbackArgs {
    #[command(flatten)]
    target: Target,
    /// A deployment number or a commit hash (at least 7 digits); defaults to the last successful deployment
    /// of a different release
    #[arg(long, value_name = "ID|COMMIT", value_parser = parse_target)]
    to: Option<RollbackTarget>,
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

/// The value of `--to`.
#[derive(Clone, Debug, PartialEq, Eq)]
enum RollbackTarget {
    Deployment(u64),
    /// A commit hash prefix.
    Commit(String),
}

/// Matches the default length of git's abbreviated hashes.
const MIN_HASH_LEN: usize = 7;

fn parse_target(text: &str) -> Result<RollbackTarget, String> {
    let is_hash =
        |text: &str| (MIN_HASH_LEN..=64).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_hexdigit());
    match parse_deployment_number(text) {
        // A number with seven or more digits is treated as a hash: no cluster has that many deployments.
        Ok(number) if text.len() < MIN_HASH_LEN || text.starts_with('#') => {
            Ok(RollbackTarget::Deployment(number))
        }
        _ if is_hash(text) => Ok(RollbackTarget::Commit(text.to_ascii_lowercase())),
        Ok(number) => Ok(RollbackTarget::Deployment(number)),
        Err(_) => {
            Err("expected a deployment number, such as 42, or at least 7 digits of a commit hash".to_owned())
        }
    }
}

/// Returns the newest deployment of commit `hash` that the environment can roll back to.
async fn find_by_commit(
    client: &Client,
    project: &str,
    environment: &str,
    hash: &str,
) -> Result<u64, Failure> {
    let request = ListDeploymentsRequest {
        project: project.to_owned(),
        environment: environment.to_owned(),
        limit: 500,
    };
    let deployments = client.send(&request, Api::list_deployments).await?.deployments;
    let matches_hash =
        |d: &&Deployment| d.commit.as_ref().is_some_and(|commit| commit.hash.starts_with(hash));
    let newest_match = deployments.iter().filter(matches_hash).find(|d| d.rollback_target);
    newest_match.map(|d| d.number).ok_or_else(|| {
        Failure::other(format!("{project} ({environment}) cannot be rolled back to commit {hash}"))
            .help("run `temps deployments list` to find the commit's deployment; `temps deployments show` tells you whether you can roll back to it")
    })
}

pub(in crate::commands) async fn rollback(
    console: &mut Console,
    args: RollbackArgs,
) -> Result<Code, Failure> {
    let RollbackArgs { target, to, keep_secrets, restore_secrets, consent, waiting, accept } = args;
    let (project, environment) = console.target(&target)?;
    let confirm_mode = console.settings.confirm_mode(consent);
    let keep_secrets = (keep_secrets || restore_secrets).then_some(keep_secrets);
    let client = console.client()?;
    let target_number = match to {
        Some(RollbackTarget::Deployment(number)) => Some(number),
        Some(RollbackTarget::Commit(hash)) => {
            Some(find_by_commit(&client, &project, &environment, &hash).await?)
        }
        None => None,
    };
    let mut request = RollbackRequest {
        project,
        environment,
        to: target_number,
        keep_secrets,
        accept: accept.accept,
        seen: None,
    };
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
        "r{} (deployment #{}, created {} ago)",
        deployment.release,
        deployment.number,
        text::duration(age_ms)
    )
}

#[cfg(test)]
mod tests {
    use super::{RollbackTarget, parse_target};

    #[test]
    fn parses_deployment_number_or_commit_hash() {
        for (text, expected) in [
            ("42", RollbackTarget::Deployment(42)),
            ("#1234567", RollbackTarget::Deployment(1_234_567)),
            ("1A2b3c4", RollbackTarget::Commit("1a2b3c4".to_owned())),
            ("1234567", RollbackTarget::Commit("1234567".to_owned())),
        ] {
            assert_eq!(parse_target(text), Ok(expected), "{text}");
        }
        assert!(parse_target("main").is_err() && parse_target("abc").is_err());
    }
}
