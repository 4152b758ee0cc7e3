//! Checks that every difference has a wait, and that the commands which waits and refusals recommend work.

use temps_core::apply::apply;
use temps_core::command::{Command, Entry, JobCommand, JobOperation, LOG_FORMAT, Outcome};
use temps_core::model::{ClusterState, DeploymentId, Millis, NodeId, Phase, WaitSubject};
use temps_core::nodes::drain::{self, Departure};
use temps_core::plan::plan;
use temps_core::waits::{self, Wait, WayOut};

use super::actions::JOB;
use super::day::names;
use super::oracle::{is_complete, serves_well, works};
use crate::world::World;

pub(super) fn all(state: &ClusterState, now: Millis) -> Vec<Wait> {
    let application = state.environment("shop", "production").map(|e| waits::of_environment(state, e, now));
    [application.unwrap_or_default(), waits::of_nodes(state, now)].concat()
}

/// Checks the waits of a moment at which the planner has nothing to do.
pub(super) fn check(state: &ClusterState, now: Millis) -> Result<(), String> {
    if !plan(state, now).actions.is_empty() {
        return Ok(());
    }
    let waits = all(state, now);
    let is_recorded =
        |subject: &WaitSubject| waits.iter().any(|w| w.subject == *subject && w.since.is_some());
    if let Some(subject) = differences(state).into_iter().find(|subject| !is_recorded(subject)) {
        return Err(format!("{subject:?} has no wait"));
    }
    for (wait, deployment) in waits.iter().filter_map(|wait| Some((wait, wait.keep?))) {
        let kept = after(state, now, Command::Promote { deployment, all: false, basis: None });
        if kept.is_none_or(|state| all(&state, now).iter().any(|other| other.keep == wait.keep)) {
            return Err(format!("a promotion does not end the wait for {}", wait.blocker));
        }
    }
    for wait in waits.iter().filter(|wait| wait.way_out.ends_wait()) {
        let is_same = |other: &Wait| {
            (&other.subject, &other.blocker, &other.way_out) == (&wait.subject, &wait.blocker, &wait.way_out)
        };
        if after(state, now, command(&wait.way_out)).is_none_or(|state| all(&state, now).iter().any(is_same))
        {
            return Err(format!("{:?} does not end the wait for {}", wait.way_out, wait.blocker));
        }
    }
    Ok(())
}

/// Checks that the command which a refusal recommends is accepted, and changes the answer.
pub(super) fn check_refusal(
    state: &ClusterState,
    now: Millis,
    refused: &Command,
    message: &str,
) -> Result<(), String> {
    let number = |prefix: &str| message.split_once(prefix)?.1.split_once('`')?.0.parse().ok();
    let advice = (number("`temps deployments cancel ").map(|id| WayOut::Cancel(DeploymentId(id))))
        .or(number("`temps nodes uncordon n").map(|id| WayOut::Uncordon(NodeId(id))))
        .or(message
            .contains("`temps jobs cancel")
            .then(|| WayOut::CancelJob(Default::default(), JOB.to_owned())));
    let Some(advice) = advice else { return Ok(()) };
    let outcome =
        after(state, now, command(&advice)).map(|mut state| write(&mut state, now, refused.clone()));
    match outcome {
        Some(Outcome::Rejected(again)) if again.to_string() == message => {
            Err(format!("advice does not help: {message}"))
        }
        Some(_) => Ok(()),
        None => Err(format!("advice has no effect: {message}")),
    }
}

/// Returns whether `temps status --check` should fail at the end of a day, or `None` if the cluster cannot know.
pub(super) fn should_report_problem(world: &World) -> Option<bool> {
    let state = &world.state;
    let environment = state.environment("shop", "production")?;
    let release = state.release(environment.current)?;
    let mut draining = state.nodes.values().filter(|n| n.rebooting.is_some() || n.draining && !n.drained);
    if !serves_well(world, environment) {
        // The cluster may miss failing requests after a release has passed, or on a quiet site.
        let is_unseen = environment.probation.is_none()
            && world.conditions.has_wrong_password(&release.variables)
            || world.conditions.is_quiet && is_complete(world, environment);
        return (!is_unseen).then_some(true);
    }
    let is_stuck = draining.any(|n| !drain::stuck_environments(state, n.id, Departure::Drain).is_empty());
    // On a quiet site, the cluster cannot know that a broken home page works again.
    if world.conditions.is_quiet
        && environment.archives.get(&release.id).is_some_and(|a| a.home_status == Some(500))
    {
        return None;
    }
    // If the release runs but could not start again, the cluster cannot know that until it tries.
    (is_stuck || works(world, release)).then_some(is_stuck)
}

/// Returns the subjects that are not as they should be.
fn differences(state: &ClusterState) -> Vec<WaitSubject> {
    let draining = state.nodes.values().filter(|n| n.rebooting.is_some() || n.draining && !n.drained);
    let mut subjects: Vec<_> = draining.map(|node| WaitSubject::Node(node.id)).collect();
    let Some(environment) = state.environment("shop", "production") else { return subjects };
    let id = environment.id;
    subjects.extend(state.open_deployments_of(id).map(|d| WaitSubject::Deployment(id, d.id)));
    let waiting_jobs = environment.jobs.iter().filter(|(_, job)| job.waiting_run().is_some());
    subjects.extend(waiting_jobs.map(|(name, _)| WaitSubject::Job(id, name.clone())));
    if temps_core::volumes::is_held(state, id) {
        return [subjects, vec![WaitSubject::Volumes(id)]].concat();
    }
    let phase = state.active_deployment(id).map(|d| d.phase);
    let Some(release) = state.release(environment.current) else { return subjects };
    for name in release.spec.processes.keys() {
        let is_early = |release_id| phase == Some(Phase::Building) && release_id != release.id;
        let instances: Vec<_> = state
            .instances_in(id)
            .filter(|i| i.process == *name && !i.lost && !is_early(i.release))
            .collect();
        let is_complete = instances.len() == state.desired_count(environment, &release.spec, name) as usize
            && instances.iter().all(|i| i.release == release.id);
        if instances.iter().any(|i| !i.is_serving()) || phase.is_none() && !is_complete {
            subjects.push(WaitSubject::Process(id, name.clone()));
        }
    }
    subjects
}

pub(super) fn command(way_out: &WayOut) -> Command {
    let (project, environment) = names();
    match way_out.clone() {
        WayOut::Cancel(deployment) => Command::Cancel { deployment, basis: None },
        WayOut::SkipWait(deployment) => Command::Promote { deployment, all: false, basis: None },
        WayOut::Resume(deployment) => Command::Resume { deployment, basis: None },
        WayOut::RollBackTo(_, to) => {
            Command::Rollback { project, environment, to: Some(to), secrets: None, basis: None }
        }
        WayOut::Uncordon(node) => Command::UncordonNode { node },
        WayOut::CancelJob(_, job) => {
            Command::Jobs(JobCommand::Control { project, environment, job, operation: JobOperation::Cancel })
        }
        other => panic!("{other:?} changes nothing"),
    }
}

/// Returns a copy of the state after a command and the planner's reaction, or `None` if the command had no effect.
fn after(state: &ClusterState, now: Millis, command: Command) -> Option<ClusterState> {
    let mut state = state.clone();
    let Outcome::Done(_) = write(&mut state, now, command) else { return None };
    for _ in 0..5 {
        let command = Command::Plan { revision: state.revision, actions: plan(&state, now).actions };
        write(&mut state, now, command);
    }
    Some(state)
}

fn write(state: &mut ClusterState, now: Millis, command: Command) -> Outcome {
    let entry = Entry {
        version: LOG_FORMAT,
        clock: now,
        wall_time: now,
        key: None,
        actor: "sim".to_owned(),
        command,
    };
    apply(state, state.index + 1, &entry).outcome
}
