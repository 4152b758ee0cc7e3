//! Turns what a person asked for into a command for the log, and compares its release with the previous one.
//!
//! Every interface sends a [`Request`], and this is the only place that fills in what the request leaves out. The
//! result is no part of `apply`, so the rules can change without a new log format. The planner's repairs and
//! rollbacks do not pass through here, and so are never refused.

mod built_values;
mod comparison;
mod deploy;
mod harm;
mod rollback;

use std::borrow::Cow;
use std::collections::BTreeSet;

pub use comparison::{Comparison, ValueChange};
pub use deploy::{Deploy, GivenSettings};
pub(crate) use harm::ROLLED_BACK;
pub use harm::{Harm, OLDER_COMMIT, Scaling};

use crate::apply::apply;
use crate::command::{Basis, Command, Entry, LOG_FORMAT, Outcome, Rejection, Resource};
use crate::model::{
    ClusterState, DeploymentId, DeploymentKind, Environment, Release, RotatedSecrets, Variables,
};
use crate::rollout::kept;
use crate::version::{self, FORMAT_0_18};

#[derive(Clone, Debug)]
pub struct Request {
    pub project: String,
    pub environment: String,
    pub intent: Intent,
    /// The [names](Harm::name) of the harms that the person accepts.
    pub accepted: BTreeSet<String>,
    /// The environment's newest deployment when the person confirmed a comparison, or 0 if it had none. The request
    /// is refused if that has changed.
    pub seen: Option<u64>,
}

#[derive(Clone, Debug)]
pub enum Intent {
    Deploy(Box<Deploy>),
    Restart { no_rollback: bool },
    Redeploy { deployment: DeploymentId, no_rollback: bool },
    Rollback { to: Option<DeploymentId>, secrets: Option<RotatedSecrets> },
}

/// A command, and what it would do.
#[derive(Clone, Debug)]
pub struct Prepared {
    /// Must not be proposed if the comparison has a [refusal](Comparison::refusal).
    pub command: Command,
    /// The error is the rejection that the command would get.
    pub comparison: Result<Comparison, Rejection>,
}

/// The release that a command would deploy.
struct Trial {
    release: Release,
    /// The deployment that a rollback would return to.
    target: Option<DeploymentId>,
    no_change: bool,
}

/// Returns the command for a request by `actor`.
///
/// # Errors
/// Fails if the request has a mistyped name, lacks something that the environment cannot supply, or was confirmed for
/// an earlier state.
pub fn prepare(state: &ClusterState, actor: &str, request: &Request) -> Result<Prepared, Rejection> {
    let environment = state.environment(&request.project, &request.environment);
    let newest = environment.and_then(|e| state.deployments_of(e.id).next()).map_or(0, |d| d.id.0);
    if request.seen.is_some_and(|seen| seen != newest) {
        return Err(Rejection::Conflict {
            reason: format!(
                "{} ({}) was deployed to or removed in the meantime, so nothing was changed; repeat the request to see what it would do now",
                request.project, request.environment
            ),
        });
    }
    if let Intent::Deploy(deploy) = &request.intent {
        deploy.check_names(state, actor, request)?;
    }
    let repeats_newest = match &request.intent {
        Intent::Deploy(deploy) => deploy.source.is_none(),
        intent => matches!(intent, Intent::Restart { .. }),
    };
    if let Some(waiting) = environment.and_then(|e| state.pending_deployment(e.id))
        && repeats_newest
        && crate::rollout::order::blocker(state, waiting).is_some()
    {
        return Err(Rejection::Conflict {
            reason: format!(
                "deployment {} of {} waits for other services, and this would run its code before them; wait for it, or cancel it",
                waiting.id, request.project
            ),
        });
    }
    let is_tied = state.format().checks_releases() || needs_newest_format(state, actor, request)?;
    let basis = is_tied.then(|| Basis::of(state, environment));
    let base = environment.and_then(|e| accepted_release(state, e));
    let command = match base.as_deref().and_then(|base| without_build(state, actor, request, base, basis)) {
        Some(command) => command,
        None => to_command(state, request, basis)?,
    };
    let trial =
        version::for_command(state, &command).and_then(|format| try_out(state, actor, format, &command));
    let trial = match trial {
        Ok(trial) => trial,
        Err(rejection) => {
            let command = to_command(state, request, is_tied.then_some(Basis::Revision(state.revision)))?;
            return Ok(Prepared { command, comparison: Err(rejection) });
        }
    };
    let mut comparison = Comparison::new(state, base.as_deref(), &trial.release, trial.target);
    (comparison.no_change, comparison.newest_deployment) = (trial.no_change, newest);
    if let Intent::Deploy(deploy) = &request.intent {
        comparison.take_build(state, deploy.build_of);
    }
    if let Intent::Rollback { to, .. } = request.intent {
        rollback::check(state, request, to, &trial, &comparison)?;
    }
    if let Some((environment, base)) = environment.zip(base.as_deref()).filter(|_| !trial.no_change) {
        // A rollback may undo a deployment that never went live, with everything that it would have added.
        let live = state.watched_deployment(environment.id).map(|d| d.to).or(environment.current);
        let is_rollback = matches!(request.intent, Intent::Rollback { .. });
        let from = state.release(live).filter(|_| is_rollback).unwrap_or(base);
        let change = harm::Change { state, actor, request, environment, from, to: &trial.release };
        comparison.removed.extend(change.discarded_data().map(|data| format!("the data in {}", data.path)));
        comparison.harms = change.harms();
    }
    if !trial.no_change {
        comparison.harms.extend(harm::covered_code(state, request, &trial.release));
        comparison.harms.extend(built_values::harms(state, request, &trial.release));
    }
    Ok(Prepared { command, comparison: Ok(comparison) })
}

/// Returns the release that the environment will run once its deployments have succeeded. New releases are compared
/// with this one, because a request takes effect after those that were accepted before it.
#[must_use]
pub fn accepted_release<'a>(state: &'a ClusterState, environment: &Environment) -> Option<Cow<'a, Release>> {
    if let Some(pending) = state.pending_deployment(environment.id) {
        return state.releases.get(&pending.to).map(Cow::Borrowed);
    }
    let current = state.release(environment.current)?;
    // The rollback of a deployment that has just been cancelled may not have made its copy yet.
    let copy = kept::copy(state, environment, current, &Variables::new(), RotatedSecrets::Keep);
    Some(copy.map_or(Cow::Borrowed(current), Cow::Owned))
}

/// Returns the release that a restart repeats, and that supplies what a request leaves out: the accepted one, or
/// else the one that has failed last.
#[must_use]
pub fn newest_release<'a>(state: &'a ClusterState, environment: &Environment) -> Option<Cow<'a, Release>> {
    let failed = || state.release(state.deployments_of(environment.id).next().map(|d| d.to));
    accepted_release(state, environment).or_else(|| failed().map(Cow::Borrowed))
}

/// Returns the deployment of the [`accepted_release`], if a release is live.
#[must_use]
pub fn deployment_to_restart(state: &ClusterState, environment: &Environment) -> Option<DeploymentId> {
    let live = state.live_release(environment)?;
    state.pending_deployment(environment.id).or_else(|| state.deployment_of(live)).map(|d| d.id)
}

#[must_use]
pub fn no_release_error(project: &str, environment: &str) -> Rejection {
    Rejection::Invalid {
        reason: format!(
            "{project} ({environment}) has no release to restart; deploy one with `temps deploy`"
        ),
    }
}

/// Builds the command. Without a basis, it is one that log format 22 has.
fn to_command(state: &ClusterState, request: &Request, basis: Option<Basis>) -> Result<Command, Rejection> {
    let (project, environment) = (request.project.clone(), request.environment.clone());
    Ok(match request.intent {
        Intent::Deploy(ref deploy) => deploy.to_command(state, request, basis)?,
        Intent::Redeploy { deployment, no_rollback } => Command::Redeploy { deployment, no_rollback, basis },
        Intent::Rollback { to, secrets } => {
            let to =
                to.map_or_else(|| rollback::default_target(state, request, secrets), |to| Ok(Some(to)))?;
            Command::Rollback { project, environment, to, secrets, basis }
        }
        Intent::Restart { no_rollback } if basis.is_some() => {
            Command::Restart { project, environment, no_rollback, basis }
        }
        Intent::Restart { no_rollback } => {
            let deployment = state.environment(&project, &environment).and_then(|e| {
                deployment_to_restart(state, e).or_else(|| state.deployments_of(e.id).next().map(|d| d.id))
            });
            let deployment = deployment.ok_or_else(|| no_release_error(&project, &environment))?;
            Command::Redeploy { deployment, no_rollback, basis }
        }
    })
}

/// Returns a command that keeps the code of `base`, if the request has changed none of its watched files and nothing
/// else calls for a build.
fn without_build(
    state: &ClusterState,
    actor: &str,
    request: &Request,
    base: &Release,
    basis: Option<Basis>,
) -> Option<Command> {
    let Intent::Deploy(deploy) = &request.intent else { return None };
    let command = deploy.with_files_of(base)?.to_command(state, request, basis).ok()?;
    let trial = try_out(state, actor, version::for_command(state, &command).ok()?, &command).ok()?;
    (trial.no_change || trial.release.artifact.is_some()).then_some(command)
}

/// Whether a cluster that has not yet switched to log format 23 should do so for a rollback or a restart, which it
/// would get wrong. If it cannot, the request is checked for harms as it is, so that a repair stays possible.
fn needs_newest_format(state: &ClusterState, actor: &str, request: &Request) -> Result<bool, Rejection> {
    if !matches!(request.intent, Intent::Rollback { .. } | Intent::Restart { .. })
        || !version::can_switch_to(state, actor, FORMAT_0_18)
    {
        return Ok(false);
    }
    let command = to_command(state, request, None)?;
    let [old, new] =
        [version::current(state), LOG_FORMAT].map(|format| try_out(state, actor, format, &command));
    Ok(old
        .ok()
        .zip(new.ok())
        .is_some_and(|(old, new)| old.no_change != new.no_change || !old.release.is_equivalent(&new.release)))
}

/// Applies the command to a copy of the state.
fn try_out(state: &ClusterState, actor: &str, version: u16, command: &Command) -> Result<Trial, Rejection> {
    let (mut state, actor, command) = (state.clone(), actor.to_owned(), command.clone());
    let entry = Entry { version, clock: state.clock, wall_time: 0, key: None, actor, command };
    let index = state.index.saturating_add(1);
    let reply = apply(&mut state, index, &entry);
    let deployment =
        if let Resource::Deployment(id) = reply.result()? { state.deployments.get(&id) } else { None };
    let no_change = matches!(reply.outcome, Outcome::NoChange(_));
    let trial = deployment.and_then(|deployment| {
        let (release, target) = match (&entry.command, deployment.kind) {
            // A rollback that changes nothing returns the deployment of the current release, which may be a copy.
            (Command::Rollback { to, .. }, _) if no_change => {
                (state.environments.get(&deployment.environment)?.current?, *to)
            }
            (Command::Rollback { .. }, DeploymentKind::Rollback { target }) => (deployment.to, Some(target)),
            _ => (deployment.to, None),
        };
        Some(Trial { release: state.releases.get(&release)?.clone(), target, no_change })
    });
    trial.ok_or_else(|| Rejection::NotFound { subject: "release to deploy".to_owned() })
}
