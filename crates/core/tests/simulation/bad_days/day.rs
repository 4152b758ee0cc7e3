//! One application in a simulated cluster, with the commands of its operator and the faults around it.

use std::collections::BTreeMap;

use rand::RngExt;
use temps_core::command::{Command, NewSecret, Outcome, Rejection, Resource, SecretsChange};
use temps_core::model::{
    ClusterState, DeploymentId, Environment, Instance, Millis, NodeId, Phase, Redacted, ReleaseId,
    SecretForm, Spec,
};
use temps_core::rollout::rollback_target::{goes_further_back, next_older_target, target_before_queued};
use temps_core::waits::Wait;

use super::harmlessness::Harmlessness;
use super::oracle::Oracle;
use super::{actions, waits};
use crate::world::instance::{API_KEY, PASSWORD};
use crate::world::{Behaviour, World};

/// How soon after the last fault a working release must serve. It is long because a bad release that was first seen
/// during an outage is only replaced at a later retry.
const RECOVERY_TIME: Millis = 80 * 60_000;

pub(super) struct Day {
    pub(super) world: World,
    /// The application's first `temps.toml`.
    pub(super) spec: Spec,
    /// When the outage of the shared dependency ends.
    pub(super) outage_until: Millis,
    /// When each machine without power starts again.
    pub(super) power_cuts: BTreeMap<NodeId, Millis>,
    /// The deployments after whose migration the earlier releases no longer start.
    pub(super) breaking_deployments: Vec<DeploymentId>,
    /// Whether the day brings only good releases, commands and long requests.
    pub(super) is_calm: bool,
    pub(super) oracle: Oracle,
    harmlessness: Harmlessness,
    notes: Vec<(Millis, String)>,
}

impl Day {
    /// Deploys a good release, and waits until it has passed.
    pub(super) fn begin(mut world: World, spec: Spec) -> Self {
        world.tick_length = 500;
        world.nodes.values_mut().for_each(|node| node.check_interval = 13);
        let mut day = Self {
            world,
            spec: spec.clone(),
            outage_until: 0,
            power_cuts: BTreeMap::new(),
            breaking_deployments: Vec::new(),
            is_calm: false,
            oracle: Oracle::default(),
            harmlessness: Harmlessness::default(),
            notes: Vec::new(),
        };
        day.run_until(|day| day.world.are_databases_up());
        day.world.write(Command::CreateProject { name: names().0 });
        day.set_secret(PASSWORD, "first");
        day.set_secret(API_KEY, "0");
        let first = day.deploy(spec, Behaviour::ConnectsAtStart).unwrap();
        day.run_until(|day| day.phase(first) == Phase::Succeeded);
        day
    }

    pub(super) fn random(seed: u64) -> Self {
        let mut world = World::new(seed, 3);
        if seed % 2 == 1 {
            world = world.with_containers();
            world.tick();
            if world.rng.random_bool(0.2) {
                world.create_database("db");
            }
        }
        let spec = actions::random_application(&mut world);
        Self { is_calm: seed.is_multiple_of(5), ..Self::begin(world, spec) }
    }

    pub(super) fn state(&self) -> &ClusterState {
        &self.world.state
    }

    pub(super) fn environment(&self) -> Option<&Environment> {
        self.state().environment("shop", "production")
    }

    pub(super) fn phase(&self, id: DeploymentId) -> Phase {
        self.state().deployments[&id].phase
    }

    pub(super) fn instances(&self) -> impl Iterator<Item = &Instance> {
        self.environment().into_iter().flat_map(|e| self.state().instances_in(e.id))
    }

    /// Returns what `temps status --check` reports.
    pub(super) fn problems(&self) -> Vec<Wait> {
        waits::all(self.state(), self.world.now).into_iter().filter(|wait| wait.is_problem).collect()
    }

    pub(super) fn note(&mut self, text: String) {
        self.notes.push((self.world.now, format!("* {text}")));
    }

    /// Returns the notes and the cluster's events, for a person who replays a seed.
    pub(super) fn timeline(&self) -> String {
        let events = self.state().events.values().map(|event| {
            let instance = event.kind.instance().and_then(|(id, _)| self.state().instances.get(&id));
            let subject = instance.map(|i| format!("{} {} {} {}: ", i.id, i.release, i.process, i.node));
            (event.wall_time, format!("{}{}", subject.unwrap_or_default(), event.kind.describe()))
        });
        let mut lines: Vec<_> = self.notes.iter().cloned().chain(events).collect();
        lines.sort_by_key(|(at, _)| *at);
        lines.iter().map(|(at, text)| format!("{:>5} {text}\n", at / 1_000)).collect()
    }

    pub(super) fn send(&mut self, command: Command) -> Result<Resource, Rejection> {
        let reply = self.world.write(command.clone());
        self.note(format!("{command:?}: {:?}", reply.outcome));
        if let Outcome::Done(Resource::Deployment(id)) = reply.outcome {
            self.oracle.observe_command(&self.world.state, &command, id);
        }
        if let Err(refusal) = reply.result() {
            self.oracle.record(waits::check_refusal(
                &self.world.state,
                self.world.now,
                &command,
                &refusal.to_string(),
            ));
        }
        reply.result()
    }

    pub(super) fn deploy(&mut self, spec: Spec, behaviour: Behaviour) -> Option<DeploymentId> {
        let (web, rules) = (&spec.processes["web"], &spec.deploy);
        let shape = (web.instances, web.order, rules.strategy, rules.max_surge, rules.max_unavailable);
        self.note(format!("Deploy {behaviour:?} {shape:?} {:?}", spec.schema));
        accepted(self.world.deploy(spec, behaviour).result())
    }

    /// Does what `temps rollback` does.
    pub(super) fn roll_back(&mut self) -> Option<DeploymentId> {
        let environment = self.environment()?;
        let to = if goes_further_back(self.state(), environment) {
            Some(next_older_target(self.state(), environment)?)
        } else {
            target_before_queued(self.state(), environment)
        };
        let (project, environment) = names();
        accepted(self.send(Command::Rollback { project, environment, to, secrets: None, basis: None }))
    }

    pub(super) fn restart(&mut self) -> Option<DeploymentId> {
        let live = self.state().live_release(self.environment()?)?;
        let deployment = self.state().deployments_of(live.environment).find(|d| d.to == live.id)?.id;
        accepted(self.send(Command::Redeploy { deployment, no_rollback: false, basis: None }))
    }

    pub(super) fn scale(&mut self, count: u32) {
        let (project, environment) = names();
        _ = self.send(Command::Scale { project, environment, instances: [("web".to_owned(), count)].into() });
    }

    pub(super) fn set_secret(&mut self, name: &str, value: &str) {
        let (project, environment) = names();
        let secret = NewSecret { value: Redacted(value.to_owned()), form: SecretForm::Variable };
        let (set, remove, retire) = ([(name.to_owned(), secret)].into(), Vec::new(), Vec::new());
        self.world.write(Command::SetSecrets(SecretsChange {
            project,
            environment,
            set,
            remove,
            retire,
            withdraw: [].into(),
        }));
    }

    /// Occupies all threads of the oldest serving instance with the longest normal requests.
    pub(super) fn send_long_requests(&mut self) {
        let Some((id, node)) =
            self.instances().find(|i| i.is_serving() && i.process == "web").map(|i| (i.id, i.node))
        else {
            return;
        };
        self.note(format!("Long requests occupy {id}"));
        let time = self.world.now..self.world.now + self.world.conditions.longest_request;
        self.world.nodes.entry(node).and_modify(|node| node.occupy(id, time));
    }

    /// Makes the shared dependency fail.
    pub(super) fn begin_outage(&mut self, length: Millis) {
        self.note(format!("Outage of {length} ms"));
        self.outage_until = self.world.now + length;
    }

    pub(super) fn cut_power(&mut self, node: NodeId, length: Millis) {
        self.note(format!("Power cut on {node} for {length} ms"));
        self.world.nodes.get_mut(&node).unwrap().power_off();
        self.power_cuts.insert(node, self.world.now + length);
    }

    pub(super) fn change_behaviour(&mut self, release: ReleaseId, behaviour: Behaviour) {
        self.note(format!("{release} turns to {behaviour:?}"));
        let digest = self.state().releases[&release].artifact.as_ref().unwrap().digest.clone();
        self.world.conditions.behaviours.insert(digest, behaviour);
    }

    pub(super) fn run_for(&mut self, time: Millis) {
        let end = self.world.now + time;
        while self.world.now < end {
            self.tick();
        }
    }

    /// Runs until `is_done` holds, and returns the elapsed time.
    #[track_caller]
    pub(super) fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) -> Millis {
        let start = self.world.now;
        while !is_done(self) {
            assert!(self.world.now < start + 15 * 60_000, "timed out:\n{}", self.timeline());
            self.tick();
        }
        self.world.now - start
    }

    /// Ends the faults, and then waits without sending commands until the cluster has been correct for a minute.
    pub(super) fn finish(&mut self) -> Result<(), String> {
        self.run_until(|day| day.power_cuts.is_empty() && day.world.now >= day.outage_until);
        let (deadline, mut right_since) = (self.world.now + RECOVERY_TIME, self.world.now);
        self.world.tick_length = 1_000;
        while self.world.now < right_since + 60_000 {
            self.tick();
            self.oracle.violation.clone().map_or(Ok(()), Err)?;
            match self.oracle.check_outcome(&self.world).and_then(|()| self.check_problems()) {
                Err(violation) if self.world.now > deadline => return Err(violation.to_owned()),
                Err(_) => right_since = self.world.now,
                Ok(()) => {}
            }
        }
        Ok(())
    }

    fn check_problems(&self) -> Result<(), &'static str> {
        let is_rejected =
            self.environment().and_then(|e| e.current).is_some_and(|id| self.oracle.is_rejected(id));
        match waits::should_report_problem(&self.world).map(|is_wrong| is_wrong || is_rejected) {
            Some(true) if self.problems().is_empty() => Err("a problem is not reported"),
            Some(false) if !self.problems().is_empty() => Err("a problem is reported, although all is well"),
            _ => Ok(()),
        }
    }

    fn tick(&mut self) {
        let world = &mut self.world;
        for (id, _) in self.power_cuts.extract_if(.., |_, until| *until <= world.now) {
            world.nodes.entry(id).and_modify(|node| node.restart());
        }
        let is_down = world.now < self.outage_until || !world.are_databases_up();
        world.conditions.outage_since = is_down.then(|| world.conditions.outage_since.unwrap_or(world.now));
        let deployments = self.breaking_deployments.iter().filter_map(|id| world.state.deployments.get(id));
        for deployment in deployments.filter(|d| d.phase == Phase::Stepping) {
            let releases = world.state.releases.in_group(deployment.environment);
            let artifacts = releases.filter(|r| r.id < deployment.to).filter_map(|r| r.artifact.as_ref());
            world.conditions.outdated.extend(artifacts.map(|artifact| artifact.digest.clone()));
        }
        world.tick();
        world.run_services();
        self.oracle.observe(world);
        self.oracle.record(self.harmlessness.check(world).map_err(str::to_owned));
        if world.rng.random_bool(0.1) && world.state.format().has_verdicts() {
            self.oracle.record(waits::check(&world.state, world.now));
        }
    }
}

/// Returns the names of the application's project and environment.
pub(super) fn names() -> (String, String) {
    ("shop".to_owned(), "production".to_owned())
}

fn accepted(result: Result<Resource, Rejection>) -> Option<DeploymentId> {
    if let Ok(Resource::Deployment(id)) = result { Some(id) } else { None }
}
