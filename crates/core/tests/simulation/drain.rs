//! Tests that draining a node keeps each process's instance count within its limits.

use proptest::prelude::{ProptestConfig, any, proptest};
use temps_core::command::{Command, Resource};
use temps_core::model::{CanaryStep, ClusterState, NodeId, Phase, Strategy};
use temps_core::routing::acknowledged::is_served_by_all_edges;

use super::world::{Behaviour, World, spec};
use super::{set_strategy, surge_and_unavailable};

/// Checks that the instance counts stay within the release's limits while nodes are drained.
fn check_drain_limits(state: &ClusterState) -> Result<(), String> {
    let Some(environment) = state.environment("shop", "production") else { return Ok(()) };
    let Some(release) = state.release(environment.current) else { return Ok(()) };
    let desired_count = state.desired_count(environment, &release.spec, "web");
    let rules = &release.spec.deploy;
    let (min_serving, surge) = if rules.strategy == Strategy::Recreate {
        (desired_count, 1)
    } else if rules.max_unavailable >= desired_count {
        (1, rules.max_surge.max(1))
    } else {
        (desired_count - rules.max_unavailable, rules.max_surge)
    };
    let is_on_all_edges = |index: &u64| is_served_by_all_edges(state, *index);
    let instances = || state.instances.values();
    let routed_count =
        instances().filter(|i| i.is_serving() && i.admitted.as_ref().is_some_and(is_on_all_edges)).count();
    let serving_count = instances().filter(|i| i.is_serving()).count();
    if routed_count.max(serving_count) < min_serving as usize {
        return Err(format!("{serving_count} instances are serving, expected at least {min_serving}"));
    }
    let running_count = instances().filter(|i| i.occupies_node()).count();
    if running_count > (desired_count + surge) as usize {
        return Err(format!(
            "{running_count} instances are running, expected at most {}",
            desired_count + surge
        ));
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn drain_empties_node_without_losing_capacity(
        seed in any::<u64>(), nodes in 2_u64..5, instances in 1_u32..6, rules in surge_and_unavailable(),
        drains in any::<bool>(), strategy_index in 0_usize..4,
    ) {
        let mut world = World::new(seed, nodes);
        let mut release_spec = spec(instances, rules.0, rules.1);
        set_strategy(&mut world.rng, &mut release_spec, strategy_index);
        world.deploy(release_spec, if drains { Behaviour::Good } else { Behaviour::NeverDrains });
        world.settle(10 * 60_000);
        world.extra_check = check_drain_limits;
        let node = world.random_node();
        world.write(Command::DrainNode { node }).result().unwrap();
        for _ in 0..3_000 {
            world.tick();
        }
        let remaining_items = temps_core::nodes::drain::remaining_items(&world.state, node);
        assert!(remaining_items.is_empty(), "{remaining_items:?}");
        assert!(world.is_settled());
        world.check_final_state();
        world.extra_check = |_| Ok(());
        if nodes > 2 || world.state.up_nodes().count() > 1 {
            world.write(Command::RemoveNode { node, force: false }).result().unwrap();
            assert!(!world.state.nodes.contains_key(&node));
            world.nodes.remove(&node);
            world.settle(60_000);
        }
    }

    #[test]
    fn rollout_and_drain_run_concurrently(
        seed in any::<u64>(), nodes in 2_u64..5, old_count in 1_u32..6, new_count in 1_u32..6, rules in surge_and_unavailable(),
        strategy_index in 0_usize..4, ticks in 0_u32..60,
    ) {
        let mut world = World::new(seed, nodes);
        world.deploy(spec(old_count, 1, 0), Behaviour::Good);
        world.settle(10 * 60_000);
        let mut next_spec = spec(new_count, rules.0, rules.1);
        set_strategy(&mut world.rng, &mut next_spec, strategy_index);
        world.deploy(next_spec, Behaviour::Good);
        for _ in 0..ticks {
            world.tick();
        }
        let node = world.random_node();
        world.write(Command::DrainNode { node }).result().unwrap();
        world.settle(20 * 60_000);
        for _ in 0..600 {
            world.tick();
        }
        let last_deployment = world.state.deployments.values().next_back().unwrap();
        assert_eq!(last_deployment.phase, Phase::Succeeded);
        let remaining_items = temps_core::nodes::drain::remaining_items(&world.state, node);
        assert!(remaining_items.is_empty(), "{remaining_items:?}");
        world.check_final_state();
    }
}

#[test]
fn waiting_or_paused_deployment_does_not_block_drain() {
    for (seed, paused) in [(1, false), (2, true), (3, false), (4, true)] {
        let mut world = World::new(seed, 3);
        world.deploy(spec(3, 1, 0), Behaviour::Good);
        world.settle(10 * 60_000);
        let mut next_spec = spec(3, 1, 0);
        if !paused {
            next_spec.deploy.strategy = Strategy::Canary;
            next_spec.deploy.canary = vec![CanaryStep { weight: 5, hold: 60 * 60_000 }];
        }
        let reply = world.deploy(next_spec, Behaviour::Good);
        let Ok(Resource::Deployment(deployment)) = reply.result() else { panic!("{reply:?}") };
        world.tick();
        if paused {
            world.write(Command::Pause { deployment, basis: None }).result().unwrap();
        }
        for _ in 0..200 {
            world.tick();
        }
        let node = NodeId(seed % 3 + 1);
        world.write(Command::DrainNode { node }).result().unwrap();
        for _ in 0..600 {
            world.tick();
        }
        let remaining_items = temps_core::nodes::drain::remaining_items(&world.state, node);
        assert!(remaining_items.is_empty(), "{remaining_items:?}");
        assert_eq!(world.state.deployments[&deployment].phase, Phase::Stepping);
        let serving_count = |is_new: bool| {
            let d = &world.state.deployments[&deployment];
            world.state.instances.values().filter(|i| i.is_serving() && (i.release == d.to) == is_new).count()
        };
        assert_eq!(serving_count(true) + serving_count(false), if paused { 3 } else { 4 });
    }
}
