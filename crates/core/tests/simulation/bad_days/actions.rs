//! The random applications, releases, faults and commands of a bad day.

use rand::RngExt;
use rand::seq::IndexedRandom;
use temps_core::command::{Command, JobCommand, JobOperation, Lifecycle, Reboot};
use temps_core::model::{CronSchedule, JobSpec, Order, ProcessSpec, Schema, Spec};

use super::day::{Day, names};
use crate::world::instance::{API_KEY, PASSWORD};
use crate::world::{Behaviour, World};
use crate::{migration, set_strategy};

pub(super) const JOB: &str = "report";

/// Returns an application with one HTTP process.
pub(super) fn application(instances: u32) -> Spec {
    let mut spec = crate::world::spec(instances, 1, 0);
    spec.rollback.watch = 40_000;
    spec
}

pub(super) fn add_worker(spec: &mut Spec) {
    let worker = ProcessSpec { command: "./worker".to_owned(), instances: 1, ..ProcessSpec::default() };
    spec.processes.insert("worker".to_owned(), worker);
}

pub(super) fn add_job(spec: &mut Spec) {
    let job = JobSpec {
        command: "./report".to_owned(),
        schedule: CronSchedule { expression: "0 3 * * *".to_owned(), timezone: "UTC".to_owned() },
        timeout: 90_000,
        process: "web".to_owned(),
        memory: None,
        cpus: None,
    };
    spec.jobs.insert(JOB.to_owned(), job);
}

pub(super) fn make_exclusive(spec: &mut Spec) {
    let web = spec.processes.get_mut("web").unwrap();
    (web.instances, web.order, web.exclusive) = (1, Order::StopFirst, true);
}

pub(super) fn random_application(world: &mut World) -> Spec {
    let rng = &mut world.rng;
    let mut spec = application(rng.random_range(1..4));
    spec.deploy.drain_timeout = *[10_000, 120_000].choose(rng).unwrap();
    for (chance, change) in [(0.3, add_worker as fn(&mut Spec)), (0.3, add_job), (0.2, make_exclusive)] {
        if rng.random_bool(chance) {
            change(&mut spec);
        }
    }
    if world.uses_containers && rng.random_bool(0.2) {
        spec.volumes.insert("data".to_owned(), "/data".to_owned());
    }
    spec.schema = rng.random_bool(0.15).then_some(Schema { provides: 1, min: 1, max: 1 });
    world.conditions.is_quiet = rng.random_bool(0.15);
    world.conditions.warm_up = if rng.random_bool(0.3) { 15_000 } else { 0 };
    if rng.random_bool(0.3) {
        world.conditions.longest_request = 55_000;
        let response_timeout = (spec.deploy.drain_timeout < 60_000).then_some(60_000);
        spec.processes.get_mut("web").unwrap().requests.response_timeout = response_timeout;
    }
    spec
}

/// Causes one fault, or sends one command.
pub(super) fn act(day: &mut Day) {
    let Some(application) = day.environment() else { return };
    let (current, id) = (application.current, application.id);
    let active_deployment = day.state().active_deployment(id).map(|d| d.id);
    let (node, (project, environment)) = (day.world.random_node(), names());
    let rng = &mut day.world.rng;
    let command = match (rng.random_range(0..115), current, active_deployment) {
        (0..22 | 35..47 | 100..107, ..) if day.is_calm => return day.send_long_requests(),
        (0..16, ..) => {
            let length = *[5_000, 5_000, 12_000, 25_000, 70_000].choose(rng).unwrap();
            return day.begin_outage(length);
        }
        (16..22, Some(release), _) => {
            let behaviours = [Behaviour::NeverHealthy, Behaviour::Crashes(4_000), Behaviour::WorkerExits];
            let behaviour = *behaviours.choose(rng).unwrap();
            return day.change_behaviour(release, behaviour);
        }
        (22..30, ..) => {
            day.roll_back();
            return;
        }
        (30..35, ..) => {
            let count = rng.random_range(1..5);
            return day.scale(count);
        }
        (35..40, ..) => return rotate_password(day),
        (40..43, ..) => return revoke_old_passwords(day),
        (43..47, ..) if day.power_cuts.is_empty() => {
            let length = rng.random_range(1_000..40_000);
            return day.cut_power(node, length);
        }
        (47..49, ..) => return day.world.replace_node(node),
        (49..53, ..) => Command::DrainNode { node },
        (53..57, ..) => Command::Reboot(Reboot::Begin { node, force: false }),
        (57..61, ..) => {
            let (job, operation) = (JOB.to_owned(), JobOperation::Run);
            Command::Jobs(JobCommand::Control { project, environment, job, operation })
        }
        (61..64, _, Some(deployment)) => Command::Cancel { deployment, basis: None },
        (64, ..) => Command::Lifecycle(Lifecycle::Remove { project, environment: None }),
        (65..70, ..) => {
            push(day);
            day.run_for(1_000);
            return push(day);
        }
        (100..107, ..) => return day.send_long_requests(),
        (107..111, ..) => {
            day.set_secret(API_KEY, &day.state().index.to_string());
            day.restart();
            return;
        }
        (111.., _, Some(deployment)) if day.is_calm => {
            Command::Promote { deployment, all: false, basis: None }
        }
        _ => return push(day),
    };
    _ = day.send(command);
}

fn push(day: &mut Day) {
    let (mut spec, node) = (day.spec.clone(), day.world.random_node());
    let schema_version = day.environment().and_then(|e| e.schema);
    let rng = &mut day.world.rng;
    let good = [Behaviour::Good, Behaviour::NeverDrains, Behaviour::ConnectsAtStart];
    let bad = [
        Behaviour::NeverHealthy,
        Behaviour::ExitsImmediately,
        Behaviour::Crashes(4_000),
        Behaviour::BuildFails,
        Behaviour::BuildHangs,
        Behaviour::CommandHangs,
        Behaviour::FailsAllRequests,
        Behaviour::FailsAllRequests,
        Behaviour::FailsRequests,
        Behaviour::ExitsOn(node),
        Behaviour::WorkerExits,
    ];
    let behaviour =
        *if day.is_calm || rng.random_bool(0.5) { good.choose(rng) } else { bad.choose(rng) }.unwrap();
    if let Some(web) = spec.processes.get_mut("web").filter(|web| !web.exclusive) {
        web.instances = rng.random_range(1..4);
    }
    (spec.deploy.max_surge, spec.deploy.max_unavailable) =
        *[(1, 0), (1, 0), (2, 1), (0, 1)].choose(rng).unwrap();
    let strategy_index = *[0, 0, 0, 1, 2, 2, 3].choose(rng).unwrap();
    set_strategy(rng, &mut spec, strategy_index);
    spec.deploy.overlap_drains = spec.deploy.max_surge == 1;
    spec.rollback.warm = rng.random_bool(0.1);
    spec.release = rng.random_bool(0.4).then(migration);
    spec.release.iter_mut().for_each(|command| command.rehearse = strategy_index == 0);
    spec.schema = schema_version.map(|min| {
        let provides = min + u64::from(spec.release.is_some());
        Schema { provides, min, max: provides }
    });
    let is_breaking = !day.is_calm && spec.release.is_some() && spec.schema.is_none() && rng.random_bool(0.5);
    if let Some(deployment) = day.deploy(spec, behaviour).filter(|_| is_breaking) {
        day.note(format!("The migration of {deployment} breaks the start of earlier releases"));
        day.breaking_deployments.push(deployment);
    }
}

fn rotate_password(day: &mut Day) {
    let password = day.state().index.to_string();
    if day.world.rng.random_bool(0.3) {
        day.note("The new password is wrong".to_owned());
        day.world.conditions.wrong_passwords.insert(password.clone());
    }
    day.set_secret(PASSWORD, &password);
    day.restart();
}

/// Revokes the passwords of the releases before the live one.
pub(super) fn revoke_old_passwords(day: &mut Day) {
    let Some(live) = day.environment().and_then(|e| day.state().live_release(e)) else { return };
    let earlier = day.state().releases.in_group(live.environment).filter(|r| r.id < live.id);
    let passwords = earlier.filter_map(|r| r.variables.get(PASSWORD));
    let revoked: Vec<_> =
        passwords.filter(|old| Some(*old) != live.variables.get(PASSWORD)).map(|old| old.0.clone()).collect();
    day.note(format!("Revoked {revoked:?}"));
    day.world.conditions.wrong_passwords.extend(revoked);
}
