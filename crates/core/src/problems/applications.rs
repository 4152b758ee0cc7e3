//! The problems of environments: outages, waits, jobs, and advice about their releases.

use std::collections::BTreeMap;

use super::{Advice, List, Owner, Problem, ProblemKind as Kind, ProblemSeverity, basic_auth, days, values};
use crate::apply::MAX_CLOCK_SKEW;
use crate::container_data;
use crate::model::{DAY, Environment, Job, Millis, RunOutcome, Source, WaitSubject};
use crate::nodes::drain::display_name;
use crate::nodes::outage;
use crate::rollout::caveats;
use crate::waits::{self, Wait};
use crate::workload::Workload;

/// Age at which an image gets a warning, because it probably lacks security updates.
const OLD_IMAGE_AGE: Millis = 90 * DAY;
/// How late a scheduled job may be queued before that counts as a problem. This allows for a leader election,
/// and for clock skew between nodes.
const SCHEDULE_TOLERANCE: Millis = 10 * 60_000;

pub(super) fn add(list: &mut List<'_>) {
    let (state, is_selected) = (list.state, list.is_selected);
    for environment in state.environments.values().filter(|e| is_selected(Owner::Environment(e.id))) {
        match Workload::of(state, environment) {
            Workload::Application => {
                add_waits(list, environment);
                add_outage(list, Owner::Environment(environment.id), environment);
                environment.jobs.iter().for_each(|(name, job)| add_job(list, environment, name, job));
                add_old_image(list, environment);
                values::add(list, environment);
            }
            Workload::DatabasePart(..) => add_outage(list, Owner::DatabasePart(environment.id), environment),
            Workload::Preview | Workload::DatabaseImage(_) => {}
        }
        add_advice(list, environment);
    }
    add_memory_warnings(list);
}

fn add_memory_warnings(list: &mut List<'_>) {
    let state = list.state;
    let instances = state.near_memory_limit.iter().filter_map(|id| state.instances.get(id));
    let processes = instances.filter(|i| i.occupies_node()).map(|i| ((i.environment, &i.process), i));
    for ((id, process), instance) in BTreeMap::from_iter(processes) {
        let limit = state.release(Some(instance.release)).and_then(|r| r.spec.processes.get(process)?.memory);
        let Some((environment, limit)) = state.environments.get(&id).zip(limit) else { continue };
        let note = format!(
            "{} of {process} has nearly used its {} MiB of memory, and is killed at that limit. Raise `memory` in temps.toml, or look for a leak.",
            instance.id,
            limit >> 20
        );
        let problem = add_note(list, Kind::NearMemoryLimit, environment, note, "temps metrics");
        for text in [&mut problem.subject, &mut problem.text] {
            text.insert_str(0, &format!("{process} of "));
        }
    }
}

/// Adds a problem of an environment. `note` is its text without the environment's name.
pub(super) fn add_note<'a>(
    list: &'a mut List<'_>,
    kind: Kind,
    environment: &Environment,
    note: String,
    command: &str,
) -> &'a mut Problem {
    let (owner, name) = (Owner::Environment(environment.id), display_name(list.state, Some(environment)));
    let command = format!("{command} {}", owner.flags(list.state));
    let problem = list.add(kind, (owner, &name), format!("{name}: {note}"), command);
    problem.note = Some(note);
    problem
}

fn add_waits(list: &mut List<'_>, environment: &Environment) {
    let down = outage::process_in_outage(list.state, environment);
    for wait in waits::of_environment(list.state, environment, list.clocks.now) {
        if !matches!(&wait.subject, WaitSubject::Process(_, name) if Some(name.as_str()) == down) {
            add_wait(list, Some(environment), &wait);
        }
    }
}

pub(super) fn add_wait(list: &mut List<'_>, environment: Option<&Environment>, wait: &Wait) {
    if !wait.is_problem {
        return;
    }
    let state = list.state;
    let owner = environment.map_or(Owner::Cluster, |e| Owner::Environment(e.id));
    let prefix = environment.map_or_else(String::new, |_| format!("{}: ", display_name(state, environment)));
    let subject = format!("{prefix}{}", waits::describe_subject(state, &wait.subject));
    let lines = wait.lines(state, list.clocks.now);
    let [summary, next, steps @ ..] = lines.as_slice() else { return };
    let (text, since) = (format!("{prefix}{summary}. {next}"), wait.since.map(|time| list.wall_time(time)));
    let problem = list.add(Kind::Blocked, (owner, &subject), text, wait.way_out.command(state));
    (problem.advice, problem.since) = (Advice::Step(steps.join(". ")), since);
}

fn add_outage(list: &mut List<'_>, owner: Owner, environment: &Environment) {
    let state = list.state;
    let (name, flags) = (display_name(state, Some(environment)), owner.flags(state));
    let advice = || format!("see `temps status {flags}` and `temps logs {flags}`");
    if let Some(reason) = outage::current_cause(state, environment) {
        let (kind, command) = match environment.status.is_active() {
            true => (Kind::AppDown, format!("temps logs {flags}")),
            false => (Kind::VolumesLost, format!("temps volumes restore {flags}")),
        };
        let since =
            state.notifications.outages.get(&environment.id).map(|outage| list.wall_time(outage.since));
        list.add(kind, (owner, &name), format!("{name} is down: {reason}"), command)
            .explain(advice())
            .since = since;
        return;
    }
    // Check instance counts only outside deployments, during which missing instances are normal.
    let is_settled = state.open_deployments_of(environment.id).next().is_none();
    let Some(release) = state.release(environment.current).filter(|_| is_settled) else { return };
    for process in release.spec.processes.keys() {
        let wanted = state.desired_count(environment, &release.spec, process);
        let serving =
            state.instances_of(environment.id, process).filter(|i| outage::is_available(state, i)).count();
        if (serving as u64) < u64::from(wanted) {
            let text = format!("{name}: {serving} of {wanted} instances of `{process}` are serving");
            list.add(Kind::InstancesMissing, (owner, &name), text, format!("temps status {flags}"))
                .explain(advice());
        }
    }
}

/// Adds the problems of a job, unless it is paused or its application is stopped.
fn add_job(list: &mut List<'_>, environment: &Environment, name: &str, job: &Job) {
    let Some(schedule) = &job.schedule else { return };
    let (owner, wall_now) = (Owner::Environment(environment.id), list.clocks.wall_now);
    let flags = owner.flags(list.state);
    let label = format!("the job {name} of {}", display_name(list.state, Some(environment)));
    let details = || ("For details", format!("temps jobs list {flags}"));
    let stop = match list.clocks.next_due(schedule, job.handled_until.min(wall_now)) {
        Err(error) => {
            Some((format!("does not run, because its schedule cannot be read: {error}"), details()))
        }
        Ok(Some(due_at)) if due_at.saturating_add(SCHEDULE_TOLERANCE) < wall_now => {
            Some((format!("was due {} ago, and has not been started", days(wall_now - due_at)), details()))
        }
        Ok(Some(due_at)) if due_at.saturating_add(MAX_CLOCK_SKEW) < job.handled_until => {
            let gap = days(job.handled_until.saturating_sub(wall_now));
            let step = ("If this node's clock is right", format!("temps jobs resume {name} {flags}"));
            Some((format!("does not run for {gap}, because a leader's clock was that far ahead"), step))
        }
        Ok(_) => None,
    };
    if let Some((stop, (purpose, command))) = stop {
        list.add(Kind::ScheduleStopped, (owner, &label), format!("{label} {stop}"), command).step(purpose);
    }
    // Ignore failed manual runs, because whoever started them has seen the failure. A successful manual run does end
    // the problem.
    let ended = job.runs.iter().rev().filter_map(|run| Some((run, &run.end.as_ref()?.outcome)));
    let failure = ended
        .take_while(|(_, outcome)| **outcome != RunOutcome::Succeeded)
        .filter(|(run, _)| run.requested_by.is_none())
        .find_map(|(run, outcome)| Some((run.number, outcome, outcome.failure()?)));
    if let Some((run, outcome, reason)) = failure {
        let command = format!("temps jobs logs {name} --run {run} {flags}");
        let text = format!("{label} failed in run {run}: {reason}");
        let problem = list.add(Kind::JobFailing, (owner, &label), text, command).step("For its output");
        if *outcome == RunOutcome::Unknown {
            problem.severity = ProblemSeverity::Warning;
        }
    }
}

/// Returns a warning if the environment's live image is at least [`OLD_IMAGE_AGE`] old. The text is meant to
/// follow the environment's name.
pub(super) fn describe_old_image(list: &List<'_>, environment: &Environment) -> Option<String> {
    let built_at = list.state.image_built_at(list.state.live_release(environment)?)?;
    let age = list.clocks.wall_now.saturating_sub(built_at);
    (age >= OLD_IMAGE_AGE)
        .then(|| format!("runs an image that is {} old, and may lack security updates", days(age)))
}

fn add_old_image(list: &mut List<'_>, environment: &Environment) {
    let state = list.state;
    if let Some(phrase) = describe_old_image(list, environment).filter(|_| environment.status.is_active())
        && let Some(release) = state.live_release(environment)
    {
        let (owner, name) = (Owner::Environment(environment.id), display_name(state, Some(environment)));
        let command = match state.deployments_of(environment.id).find(|d| d.to == release.id) {
            Some(deployment) => format!("temps deployments redeploy {} --rebuild", deployment.id.0),
            None => format!("temps deploy --rebuild {}", owner.flags(state)),
        };
        let is_pulled = matches!(release.source, Source::Image { .. });
        let purpose = if is_pulled { "Deploy a newer tag, or pull this one again" } else { "To get them" };
        list.add(Kind::OldImage, (owner, &name), format!("{name} {phrase}"), command).step(purpose);
    }
}

fn add_advice(list: &mut List<'_>, environment: &Environment) {
    let state = list.state;
    let target = state.release(state.active_deployment(environment.id).map(|d| d.to).or(environment.current));
    let single_instances = target.map(|release| outage::availability_warnings(state, environment, release));
    let login = state.release(environment.current).and_then(basic_auth::login_warning);
    for (kind, notes, command) in [
        (Kind::SingleInstance, single_instances.unwrap_or_default(), "temps status"),
        (
            Kind::DataAtRisk,
            container_data::warnings::of_environment(state, environment),
            "temps volumes list",
        ),
        (Kind::DeploymentCaveat, caveats::warnings(state, environment), "temps logs"),
        (Kind::UnusableLogin, Vec::from_iter(login), "temps secrets list"),
    ] {
        for note in notes {
            add_note(list, kind, environment, note, command);
        }
    }
}
