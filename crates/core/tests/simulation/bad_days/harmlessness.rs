//! Checks that Temps does no harm: a healthy application loses no request, and no rollback undoes a rotation.

use temps_core::model::{Cause, ClusterState, Environment, Instance, Phase, ReleaseId, Verdict};
use temps_core::rollout::strategy::limits;
use temps_core::version::FORMAT_0_17;

use crate::world::instance::API_KEY;
use crate::world::{Behaviour, World};

#[derive(Default)]
pub(super) struct Harmlessness {
    has_seen_fault: bool,
    /// Whether the owner has accepted downtime, by choosing a strategy or by moving volumes.
    has_accepted_downtime: bool,
    /// The newest key whose deployment has passed its whole watch period.
    rotated_key: u64,
    /// The newest instance that has been checked.
    last_instance: u64,
}

impl Harmlessness {
    pub(super) fn check(&mut self, world: &World) -> Result<(), &'static str> {
        let state = &world.state;
        let environment = state.environment("shop", "production").filter(|e| e.status.is_active());
        let Some(environment) = environment.filter(|_| world.log_format >= FORMAT_0_17) else {
            *self =
                Self { has_seen_fault: environment.is_some() || self.last_instance > 0, ..Self::default() };
            return Ok(());
        };
        self.check_key(state, environment)?;
        self.has_seen_fault |= has_fault(world);
        if self.has_seen_fault { Ok(()) } else { self.check_requests(world, environment) }
    }

    fn check_key(&mut self, state: &ClusterState, environment: &Environment) -> Result<(), &'static str> {
        let key = |id: ReleaseId| state.releases.get(&id)?.variables.get(API_KEY)?.0.parse::<u64>().ok();
        let is_new = |i: &&Instance| i.id.0 > self.last_instance && !i.is_one_off();
        let is_undone = state
            .instances_in(environment.id)
            .filter(is_new)
            .any(|i| key(i.release) < Some(self.rotated_key));
        self.last_instance = state.last_ids.instance;
        let passed = state
            .deployments_of(environment.id)
            .filter(|d| d.phase == Phase::Succeeded && d.ended_at >= d.watch_until);
        self.rotated_key = passed.filter_map(|d| key(d.to)).fold(self.rotated_key, u64::max);
        if is_undone { Err("an instance has started with a key that was rotated") } else { Ok(()) }
    }

    fn check_requests(&mut self, world: &World, environment: &Environment) -> Result<(), &'static str> {
        let state = &world.state;
        let mut cut = world
            .nodes
            .values()
            .flat_map(|node| &node.cut_instances)
            .filter_map(|id| state.instances.get(id));
        // Requests may be cut off when an operator rolls back a release that must stop first, because that rollback
        // is urgent.
        let was_urgent = |i: &Instance| {
            state.verdict(i.release) == Verdict::Rejected
                && state.releases.in_group(environment.id).any(|r| limits(&r.spec, "web").surge == 0)
        };
        if cut.any(|instance| !was_urgent(instance)) {
            return Err("a long request of a healthy application was cut");
        }
        let mut causes = state.deployments_of(environment.id).filter_map(|d| d.cause.as_deref());
        if causes.any(|cause| {
            matches!(cause, Cause::Traffic { .. } | Cause::HomePage { .. } | Cause::CrashLoop { .. })
        }) {
            return Err("a healthy release was blamed");
        }
        self.has_accepted_downtime |=
            state.releases.in_group(environment.id).any(|r| limits(&r.spec, "web").allow_zero);
        self.has_accepted_downtime |= temps_core::volumes::is_held(state, environment.id);
        let has_instance = state.instances_of(environment.id, "web").any(Instance::is_routed);
        if environment.current.is_some() && !has_instance && !self.has_accepted_downtime {
            return Err("a healthy application was left without an instance");
        }
        Ok(())
    }
}

fn has_fault(world: &World) -> bool {
    let conditions = &world.conditions;
    let is_good =
        |b: &Behaviour| matches!(b, Behaviour::Good | Behaviour::ConnectsAtStart | Behaviour::NeverDrains);
    !conditions.behaviours.values().all(is_good)
        || conditions.outage_since.is_some()
        || !conditions.outdated.is_empty()
        || !conditions.wrong_passwords.is_empty()
        || world.nodes.values().any(|node| !node.up)
}
