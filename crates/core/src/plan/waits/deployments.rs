//! Explains why a deployment has not finished.

use super::{processes, wait};
use crate::databases::migrations;
use crate::model::{ClusterState, Deployment, Environment, Millis, Phase, Timings, WaitSubject};
use crate::plan::judge::Watch;
use crate::plan::{Plan, builders, placement, rollback};
use crate::rollout::order::{self, Blocker};
use crate::rollout::promotion::can_keep;
use crate::rollout::waiting::{activity, max_remaining_time};
use crate::waits::{Wait, WayOut};

/// How long a deployment may wait for another build to finish before the wait counts as a problem.
const BUILDER_WAIT_LIMIT: Millis = 5 * 60_000;
const FAILS: &str = "the deployment fails";

pub(super) fn find(
    state: &ClusterState,
    environment: &Environment,
    deployment: &Deployment,
    now: Millis,
    plan: &mut Plan,
) -> Wait {
    let id = deployment.id;
    let subject = WaitSubject::Deployment(environment.id, id);
    let (cancel, fails) = (way_to_cancel(deployment), (deployment.deadline, FAILS));
    let release = state.releases.get(&deployment.to);
    let command =
        deployment.command_instance.and_then(|id| state.instances.get(&id)).filter(|i| i.is_active());
    let hold_end = deployment
        .progress
        .values()
        .filter_map(|progress| progress.hold_until)
        .max()
        .filter(|end| *end > now);
    let needs_node = match deployment.phase {
        Phase::Building => deployment.builder.is_none(),
        phase => phase == Phase::Releasing && deployment.command_instance.is_none(),
    };
    if let Some(blocker) = order::idle_for(state, deployment) {
        let (blocker, expiry) = match blocker {
            Blocker::Requests => {
                let deadline = deployment.created_at.saturating_add(order::REQUEST_TIMEOUT);
                (
                    "the requests for the other services".to_owned(),
                    (Some(deadline), "the deployment is cancelled"),
                )
            }
            Blocker::Build(other) => (
                format!("the build of deployment {other}"),
                (None, "it continues once all services are built"),
            ),
            Blocker::Rollout(other) => (
                format!("deployment {other}, which comes first"),
                (None, "it is cancelled if that one fails"),
            ),
        };
        wait(subject, blocker, expiry, cancel)
    } else if deployment.phase == Phase::Queued {
        for_turn(state, subject, deployment, now)
    } else if deployment.phase == Phase::Reverting {
        let expiry =
            (rollback::deadline(state, deployment), "the deployment fails, and the repair continues");
        wait(subject, "its rollback to finish", expiry, WayOut::ShowLogs(environment.id))
    } else if let Some(blocker) = migrations::blocker(state, deployment, now) {
        let starts_anyway =
            deployment.open_checks().is_some_and(|checks| !checks.open_transactions.is_empty());
        let on_expiry = if starts_anyway { "the release command starts" } else { FAILS };
        wait(subject, blocker, (migrations::deadline(deployment), on_expiry), cancel)
    } else if let Some(command) = command {
        let blocker = format!("its release command, {} on {}", command.id, state.node_name(command.node));
        wait(
            subject,
            blocker,
            (deployment.deadline, "the command is stopped, and the deployment fails"),
            cancel,
        )
    } else if let Some(user) = &deployment.paused_by {
        wait(
            subject,
            format!("the end of the pause by {user}"),
            (None, "it stays at this step"),
            WayOut::Resume(id),
        )
    } else if needs_node
        && release.is_some_and(|r| placement::candidate_nodes(state, environment, r).next().is_none())
    {
        let found = processes::no_node(state, subject, environment, release);
        Wait { deadline: deployment.deadline, on_expiry: FAILS.to_owned(), ..found }
    } else if deployment.phase == Phase::Building {
        let fails = match builders::deadline(state, deployment) {
            None => (None, "its time limit begins with its build"),
            Some(_) => fails,
        };
        match (deployment.builder, builders::blocking_build(state, deployment)) {
            _ if release.is_some_and(|r| r.artifact.is_some()) => {
                wait(subject, "a second node to copy its image", fails, cancel)
            }
            (Some(node), _) => {
                wait(subject, format!("its build on {}", state.node_name(node)), fails, cancel)
            }
            (None, Some((other, node))) => {
                let blocker =
                    format!("a free builder: {} is building deployment {other}", state.node_name(node));
                let is_problem = plan
                    .check_due(now, deployment.started_at.unwrap_or(now).saturating_add(BUILDER_WAIT_LIMIT));
                Wait { is_problem, ..wait(subject, blocker, fails, WayOut::Cancel(other)) }
            }
            (None, None) => wait(subject, "its build to start", fails, cancel),
        }
    } else if deployment.phase == Phase::Releasing {
        wait(subject, "its release command", fails, cancel)
    } else if deployment.phase == Phase::Watching {
        if deployment.contracts_schema && deployment.watch_until.is_some_and(|end| end <= now) {
            let runs = environment.jobs.values().filter_map(|job| job.running()).map(|run| run.deadline);
            let expiry = (deployment.deadline.max(runs.max()), FAILS);
            return wait(
                subject,
                "its release to pass, and earlier instances and jobs to exit",
                expiry,
                cancel,
            );
        }
        let (blocker, expiry) = match Watch::of_deployment(state, deployment, now) {
            Some(watch) if watch.is_postponed(deployment) => {
                ("a linked database to recover", (None, "its watch period continues afterwards"))
            }
            Some(_) | None => {
                ("the end of its watch period", (deployment.watch_until, "the release has passed"))
            }
        };
        let keep = can_keep(state, deployment).then_some(id);
        Wait { keep, ..wait(subject, blocker, expiry, cancel) }
    } else if hold_end.is_some() {
        let step = deployment.shifting_process().map_or(0, |(_, progress)| progress.current_step) + 1;
        wait(
            subject,
            format!("the end of canary step {step}"),
            (hold_end, "the next step begins"),
            WayOut::SkipWait(id),
        )
    } else {
        wait(subject, "its instances to be replaced", (rollback::deadline(state, deployment), FAILS), cancel)
    }
}

/// Returns when the deployment's current stage began. The stored wait record cannot provide this time,
/// because a deployment has a single record for all of its stages.
pub(super) fn stage_start(state: &ClusterState, deployment: &Deployment) -> Option<Millis> {
    let Timings { copied_at, released_at, live_at, .. } = deployment.timings;
    let command_start =
        deployment.command_instance.and_then(|id| state.instances.get(&id)).map(|i| i.created_at);
    let hold_starts =
        deployment.progress.values().map(|p| p.hold_until?.checked_sub(p.steps.get(p.current_step)?.hold));
    [deployment.started_at, copied_at, released_at, live_at, command_start]
        .into_iter()
        .chain(hold_starts)
        .max()?
}

fn for_turn(state: &ClusterState, subject: WaitSubject, queued: &Deployment, now: Millis) -> Wait {
    let Some(active) = state.active_deployment(queued.environment) else {
        let is_held = crate::volumes::is_held(state, queued.environment);
        let blocker =
            if is_held { "the volumes to be replaced" } else { "the previous deployment's work to end" };
        return wait(subject, blocker, (None, "it begins afterwards"), WayOut::Cancel(queued.id));
    };
    let deadline =
        active.paused_by.is_none().then(|| now.saturating_add(max_remaining_time(state, active, now)));
    let blocker = format!("deployment {}, which {}", active.id, activity(active));
    wait(
        subject,
        blocker,
        (deadline, "it begins once that deployment is live or has ended"),
        way_to_cancel(active),
    )
}

fn way_to_cancel(deployment: &Deployment) -> WayOut {
    if deployment.is_being_undone() {
        WayOut::ShowLogs(deployment.environment)
    } else {
        WayOut::Cancel(deployment.id)
    }
}
