//! Seeded simulation. The first phase injects faults and checks safety. The second phase stops injecting
//! faults and checks that the cluster converges.
//!
//! `TEMPS_SIM_SEED=7` replays one seed. `TEMPS_SIM_SEEDS=5000` runs the seeds below 5000, from
//! `TEMPS_SIM_FIRST_SEED` on. `TEMPS_NEW_SEEDS=1` replaces the fixed seeds by as many random ones.
#![allow(clippy::unwrap_used, clippy::panic, clippy::print_stderr, missing_docs)]

mod bad_days;
#[cfg(test)]
mod cluster_domain;
#[cfg(test)]
mod drain;
#[cfg(test)]
mod operators;
mod order;
#[cfg(test)]
mod requests;
mod volume_moves;
mod world;

use std::ops::Range;

use proptest::prelude::{ProptestConfig, Strategy as _, any, proptest};
use rand::RngExt;
use temps_core::apply::apply;
use temps_core::command::{Command, Entry, LOG_FORMAT, Resource};
use temps_core::model::{
    CanaryStep, Cause, ClusterState, DeploymentKind, EventKind, NodeId, Order, Phase, ReleaseCommand, Schema,
    Spec, Strategy,
};
use temps_core::nodes::assignment::assignment;
use temps_core::plan::plan;
use temps_core::routing::acknowledged::is_served_by_all_edges;
use temps_core::routing::table_builder::routes;

use world::{Behaviour, Faults, TICK, World, spec};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

// Reading environment variables is allowed here, because they only configure the run, such as its seeds.
#[allow(clippy::disallowed_methods)]
fn env_number(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|v| v.parse().ok()).unwrap_or(default)
}

fn seeds(fixed: Range<u64>) -> Range<u64> {
    let seed = env_number("TEMPS_SIM_SEED", u64::MAX);
    if seed != u64::MAX {
        return seed..seed + 1;
    }
    let offset = if env_number("TEMPS_NEW_SEEDS", 0) == 1 { u64::from(rand::random::<u32>()) } else { 0 };
    let start = offset + env_number("TEMPS_SIM_FIRST_SEED", fixed.start);
    let end = offset + env_number("TEMPS_SIM_SEEDS", fixed.end);
    eprintln!("TEMPS_SIM_FIRST_SEED={start} TEMPS_SIM_SEEDS={end}");
    start..end
}

#[test]
fn converges_after_random_faults() {
    check_convergence(seeds(0..25));
}

#[test]
#[ignore = "slow"]
fn converges_after_random_faults_with_more_seeds() {
    check_convergence(seeds(25..500));
}

fn check_convergence(seeds: Range<u64>) {
    let seed_count = seeds.end.saturating_sub(seeds.start);
    let (mut stale_plans, mut replaced_nodes, mut drained_nodes, mut redeployments) = (0, 0, 0, 0);
    let mut phase_counts = std::collections::BTreeMap::<&str, u64>::new();
    for seed in seeds {
        let result = std::panic::catch_unwind(|| run_with_faults(seed));
        match result {
            Ok(world) => {
                stale_plans += world.stale_plans;
                replaced_nodes += world.replaced_nodes;
                redeployments += world.redeployments;
                drained_nodes += world
                    .state
                    .events
                    .values()
                    .filter(|e| matches!(e.kind, EventKind::NodeDrained { .. }))
                    .count();
                for deployment in world.state.deployments.values() {
                    *phase_counts.entry(deployment.phase.as_str()).or_default() += 1;
                }
            }
            Err(panic) => {
                eprintln!("replay with TEMPS_SIM_SEED={seed}");
                std::panic::resume_unwind(panic);
            }
        }
    }
    if seed_count >= 100 {
        // Check that the faults were effective: every terminal phase and many stale plans must have occurred.
        for phase in ["succeeded", "rolled_back", "cancelled", "superseded", "failed"] {
            assert!(
                phase_counts.contains_key(phase),
                "no deployment ended in phase {phase}: {phase_counts:?}"
            );
        }
        assert!(stale_plans > seed_count, "only {stale_plans} stale plans");
        assert!(replaced_nodes > seed_count / 10, "only {replaced_nodes} nodes were removed");
        assert!(redeployments > seed_count, "only {redeployments} redeployments");
        assert!(drained_nodes > 100, "only {drained_nodes} nodes were drained");
    }
}

fn run_with_faults(seed: u64) -> World {
    let mut world = World::new(seed, 3);
    if seed % 2 == 1 {
        world = world.with_containers();
    }
    world.faults = Faults::Enabled;
    world.extra_check = world::rollback::check;
    let ticks = world.rng.random_range(200..600);
    for _ in 0..ticks {
        random_action(&mut world);
        world.tick();
    }
    world.clear_faults();
    // A release that keeps crashing never converges, so finish with a working one.
    let instances = world.rng.random_range(1..4);
    let mut good_spec = spec(instances, 1, 0);
    good_spec.release = world.rng.random_bool(0.5).then(migration);
    let reply = world.deploy(good_spec, Behaviour::Good);
    assert!(matches!(reply.result(), Ok(Resource::Deployment(_))), "{reply:?}");
    world.settle(30 * 60_000);
    world.check_final_state();
    assert_no_false_rollbacks(&world);
    let last_deployment = world.state.deployments.values().next_back().unwrap();
    assert_eq!(last_deployment.phase, Phase::Succeeded, "{:?}", last_deployment.cause);
    let running_count: usize = world.nodes.values().map(world::VirtualNode::running_count).sum();
    assert_eq!(
        running_count, instances as usize,
        "the running instance count should match the desired count"
    );
    world
}

/// Asserts that traffic analysis rolled back only those releases that really return errors.
fn assert_no_false_rollbacks(world: &World) {
    for deployment in world.state.deployments.values() {
        let failed_analysis = matches!(deployment.cause.as_deref(), Some(Cause::Traffic { .. }));
        let release = world.state.release(Some(deployment.to)).filter(|_| failed_analysis);
        let digest = release.and_then(|r| r.artifact.as_ref()).map(|a| &a.digest);
        let behaviour = digest.and_then(|digest| world.conditions.behaviours.get(digest));
        assert!(
            behaviour.is_none_or(|b| *b == Behaviour::FailsRequests),
            "{:?}: {:?}",
            behaviour,
            deployment.cause
        );
    }
}

fn set_strategy(rng: &mut rand::rngs::StdRng, spec: &mut Spec, strategy_index: usize) {
    let strategies = [Strategy::Rolling, Strategy::BlueGreen, Strategy::Canary, Strategy::Recreate];
    spec.deploy.strategy = strategies[strategy_index];
    if spec.deploy.strategy == Strategy::Canary {
        let steps = [(5, rng.random_range(0..20_000)), (50, 3_000)];
        spec.deploy.canary = steps.map(|(weight, hold)| CanaryStep { weight, hold }).into();
        spec.deploy.sticky = rng.random_bool(0.5).then(|| "session".to_owned());
    }
}

fn migration() -> ReleaseCommand {
    ReleaseCommand { command: "./migrate".to_owned(), timeout: 20_000, ..ReleaseCommand::default() }
}

fn random_action(world: &mut World) {
    let node = world.random_node();
    match world.rng.random_range(0..100) {
        0..4 => {
            let behaviour = match world.rng.random_range(0..13) {
                0..5 => Behaviour::Good,
                12 => Behaviour::FailsRequests,
                10 => Behaviour::BuildFails,
                11 => Behaviour::CommandFails,
                5 => Behaviour::NeverHealthy,
                6 => Behaviour::ExitsImmediately,
                7 => Behaviour::Crashes(world.rng.random_range(500..6_000)),
                _ => Behaviour::NeverDrains,
            };
            let (surge, unavailable) = [(1, 0), (1, 1), (2, 0), (0, 1)][world.rng.random_range(0..4)];
            let instances = world.rng.random_range(1..5);
            let mut spec = spec(instances, surge, unavailable);
            spec.release = world.rng.random_bool(0.3).then(migration);
            if let Some(web) = spec.processes.get_mut("web").filter(|_| world.rng.random_bool(0.2)) {
                web.order = Order::StopFirst;
                web.exclusive = web.instances == 1;
            }
            let strategy_index = world.rng.random_range(0..4);
            set_strategy(&mut world.rng, &mut spec, strategy_index);
            spec.rollback.warm = world.rng.random_bool(0.2);
            if world.rng.random_bool(0.3) {
                let schema_version = world.rng.random_range(1..5);
                let min_version = world.rng.random_range(1..=schema_version);
                spec.schema = Some(Schema {
                    provides: schema_version,
                    min: min_version,
                    max: schema_version + world.rng.random_range(0..2),
                });
            }
            if world.uses_containers && world.rng.random_bool(0.2) {
                spec.volumes.insert("data".to_owned(), "/data".to_owned());
            }
            world.deploy(spec, behaviour);
        }
        4 => {
            world.write(Command::Rollback {
                project: world.project.clone(),
                environment: "production".to_owned(),
                to: None,
                secrets: None,
                basis: None,
            });
        }
        5 => {
            if let Some(deployment) = world.state.deployments.last().map(|d| d.id) {
                world.write(Command::Cancel { deployment, basis: None });
            }
        }
        90..93 => {
            if let Some(deployment) = world.state.deployments.last().map(|d| d.id) {
                let skip_all_holds = world.rng.random_bool(0.5);
                let command = match world.rng.random_range(0..4) {
                    0 => Command::Pause { deployment, basis: None },
                    1 => Command::Promote { deployment, all: skip_all_holds, basis: None },
                    _ => Command::Resume { deployment, basis: None },
                };
                world.write(command);
            }
        }
        20..22 => {
            let command = match world.rng.random_range(0..5) {
                0 => Command::CordonNode { node },
                1..3 => Command::UncordonNode { node },
                _ => Command::DrainNode { node },
            };
            world.write(command);
        }
        22..24 => world.replace_node(node),
        24 => world.redeploy_random(),
        25 => {
            let command = world::redeploy::random_settings_change(&mut world.rng, &world.project);
            world.write(command);
        }
        6..9 => {
            if let Some(node) = world.nodes.get_mut(&node) {
                node.up = false;
            }
        }
        9 => {
            if let Some(node) = world.nodes.get_mut(&node) {
                node.power_off();
            }
        }
        10..20 => {
            if let Some(node) = world.nodes.get_mut(&node).filter(|n| !n.up) {
                node.restart();
            }
        }
        _ => {}
    }
}

/// Checks the rollout limits: the minimum number of serving instances and the maximum number of running ones.
fn check_rollout_limits(state: &ClusterState) -> Result<(), String> {
    let Some(environment) = state.environment("shop", "production") else { return Ok(()) };
    let Some(deployment) = state.active_deployment(environment.id).filter(|d| d.from.is_some()) else {
        return Ok(());
    };
    let old_release = state.release(deployment.from).ok_or("no release")?;
    let new_release = state.release(Some(deployment.to)).ok_or("no release")?;
    let desired_count = |spec: &Spec| state.desired_count(environment, spec, "web");
    let strategy = new_release.spec.deploy.strategy;
    let releases: std::collections::BTreeSet<_> =
        state.instances.values().filter(|i| i.occupies_node()).map(|i| i.release).collect();
    if strategy == Strategy::Recreate {
        return if releases.len() < 2 {
            Ok(())
        } else {
            Err(format!("{releases:?} are running at the same time"))
        };
    }
    let min_desired = desired_count(&new_release.spec).min(desired_count(&old_release.spec));
    let min_serving = min_desired.saturating_sub(new_release.spec.deploy.max_unavailable).max(1);
    let routed_count = state
        .instances
        .values()
        .filter(|i| i.is_serving() && i.admitted.is_some_and(|index| is_served_by_all_edges(state, index)))
        .count();
    // An instance counts as serving even if some edges have not added it to their routing tables yet.
    let serving_count = state.instances.values().filter(|i| i.is_serving()).count();
    if routed_count.max(serving_count) < min_serving as usize {
        return Err(format!("{serving_count} instances are serving, expected at least {min_serving}"));
    }
    let max_running = desired_count(&new_release.spec).max(desired_count(&old_release.spec))
        + new_release.spec.deploy.max_surge.max(1);
    let max_running = max_running.max(match strategy {
        Strategy::BlueGreen => desired_count(&old_release.spec) + desired_count(&new_release.spec),
        Strategy::Canary => desired_count(&old_release.spec) + desired_count(&new_release.spec).div_ceil(2),
        Strategy::Rolling | Strategy::Recreate => 0,
    });
    // A rollback starts all instances of the known good release at once.
    let is_rollback =
        deployment.phase == Phase::Reverting || matches!(deployment.kind, DeploymentKind::Rollback { .. });
    let max_running = if is_rollback {
        max_running.max(desired_count(&old_release.spec) + desired_count(&new_release.spec))
    } else {
        max_running
    };
    let running_count = state.instances.values().filter(|i| i.occupies_node()).count();
    if running_count > max_running as usize {
        return Err(format!("{running_count} instances are running, expected at most {max_running}"));
    }
    Ok(())
}

fn surge_and_unavailable() -> impl proptest::prelude::Strategy<Value = (u32, u32)> {
    (0_u32..3, 0_u32..3)
        .prop_filter("surge and unavailable cannot both be 0", |(surge, unavailable)| surge + unavailable > 0)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn rollout_stays_within_limits(
        seed in any::<u64>(), nodes in 1_u64..5, old in 1_u32..6, new in 1_u32..6, rules in surge_and_unavailable(),
        drains in any::<bool>(), strategy_index in 0_usize..4,
    ) {
        let mut world = World::new(seed, nodes);
        world.deploy(spec(old, 1, 0), if drains { Behaviour::Good } else { Behaviour::NeverDrains });
        world.settle(10 * 60_000);
        world.extra_check = check_rollout_limits;
        let mut next_spec = spec(new, rules.0, rules.1);
        set_strategy(&mut world.rng, &mut next_spec, strategy_index);
        world.deploy(next_spec, Behaviour::Good);
        world.settle(10 * 60_000);
        let last_deployment = world.state.deployments.values().next_back().unwrap();
        assert_eq!(last_deployment.phase, Phase::Succeeded);
        world.check_final_state();
    }

    #[test]
    fn bad_release_rolls_back_and_keeps_old_instances(
        seed in any::<u64>(), nodes in 1_u64..5, instances in 1_u32..6, exits in any::<bool>(),
    ) {
        let mut world = World::new(seed, nodes);
        world.deploy(spec(instances, 1, 0), Behaviour::Good);
        world.settle(10 * 60_000);
        let ids_before: Vec<_> = world.state.instances.values().filter(|i| i.is_serving()).map(|i| i.id).collect();
        world.extra_check = check_rollout_limits;
        world.deploy(spec(instances, 1, 0), if exits { Behaviour::ExitsImmediately } else { Behaviour::NeverHealthy });
        let requested_at = world.now;
        world.settle(10 * 60_000);
        let last_deployment = world.state.deployments.values().next_back().unwrap();
        assert_eq!(last_deployment.phase, Phase::RolledBack);
        let ids_after: Vec<_> = world.state.instances.values().filter(|i| i.is_serving()).map(|i| i.id).collect();
        assert_eq!(ids_before, ids_after, "the healthy old instances were replaced");
        assert!(world.now - requested_at <= 8_000 + 20 * TICK, "the rollback took {} ms", world.now - requested_at);
        world.check_final_state();
    }
}

#[test]
fn rolls_back_only_releases_that_fail_requests() {
    for seed in 0..40 {
        let mut world = World::new(seed, 3);
        world.deploy(spec(3, 1, 0), Behaviour::Good);
        world.settle(10 * 60_000);
        world.now += 60_000;
        let mut next_spec = spec(3, 1, 0);
        next_spec.rollback.watch = 60_000;
        set_strategy(&mut world.rng, &mut next_spec, usize::try_from(seed % 3).unwrap());
        next_spec.rollback.warm = seed % 2 == 0;
        let fails_requests = seed % 4 < 2;
        world.deploy(next_spec, if fails_requests { Behaviour::FailsRequests } else { Behaviour::Good });
        world.settle(10 * 60_000);
        let last_deployment = world.state.deployments.values().next_back().unwrap();
        let expected = if fails_requests { Phase::RolledBack } else { Phase::Succeeded };
        assert_eq!(last_deployment.phase, expected, "seed {seed}: {:?}", last_deployment.cause);
        assert_eq!(matches!(last_deployment.cause.as_deref(), Some(Cause::Traffic { .. })), fails_requests);
        world.check_final_state();
    }
}

#[test]
fn newest_of_three_deployments_wins() {
    let mut world = World::new(1, 3);
    world.deploy(spec(3, 1, 0), Behaviour::Good);
    world.tick();
    world.deploy(spec(3, 1, 0), Behaviour::Good);
    let reply = world.deploy(spec(2, 1, 0), Behaviour::Good);
    let Ok(Resource::Deployment(newest)) = reply.result() else { panic!("{reply:?}") };
    world.settle(10 * 60_000);
    let phases: Vec<_> = world.state.deployments.values().map(|d| d.phase).collect();
    assert_eq!(phases, [Phase::Succeeded, Phase::Superseded, Phase::Succeeded]);
    let environment = world.state.environment("shop", "production").unwrap();
    assert_eq!(environment.current, Some(world.state.deployments[&newest].to));
}

#[test]
fn arbitrary_commands_never_panic() {
    apply_arbitrary_commands(seeds(0..50));
}

#[test]
#[ignore = "slow"]
fn arbitrary_commands_never_panic_with_more_seeds() {
    apply_arbitrary_commands(seeds(50..300));
}

fn apply_arbitrary_commands(seeds: Range<u64>) {
    for seed in seeds {
        let mut world = World::new(seed, 3);
        world.deploy(spec(2, 1, 0), Behaviour::Good);
        let mut state = world.state.clone();
        for _ in 0..200 {
            let command = world::hostile::random_command(&mut world.rng, state.revision);
            let entry = Entry {
                version: LOG_FORMAT,
                clock: world.rng.random_range(0..u64::MAX / 2),
                wall_time: 0,
                key: None,
                actor: "eve".to_owned(),
                command,
            };
            let index = state.index + 1;
            apply(&mut state, index, &entry);
            let _ = plan(&state, world.rng.random_range(0..u64::MAX / 2));
            for node in 1..=3 {
                let _ = (assignment(&state, NodeId(node)), routes(&state, NodeId(node)));
            }
        }
        assert_eq!(state.hash().len(), 64);
    }
}
