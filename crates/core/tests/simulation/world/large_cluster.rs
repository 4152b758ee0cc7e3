//! Simulates many environments on many nodes, with faults in any of them.
//!
//! `TEMPS_SIM_SIZE=100,3000,10000` sets the number of nodes, environments and instances.

use temps_core::model::{EnvironmentId, InstanceId, Phase};

use super::{Behaviour, Faults, World, spec};
use crate::random_action;

/// Duration of the fault injection phase, in ticks.
const FAULT_TICKS: u64 = 300;
/// Scales the load with the cluster: each tick performs one extra random action per this many environments.
const ENVIRONMENTS_PER_ACTION: u64 = 250;

/// Reads the cluster size from `TEMPS_SIM_SIZE`.
#[allow(clippy::disallowed_methods)]
fn cluster_size() -> [u64; 3] {
    let Ok(size) = std::env::var("TEMPS_SIM_SIZE") else { return [8, 40, 120] };
    let numbers: Vec<u64> = size.split(',').map(|number| number.parse().unwrap()).collect();
    numbers.try_into().unwrap()
}

#[test]
fn large_cluster_converges_after_random_faults() {
    let [nodes, environments, instances] = cluster_size();
    let mut world = World::new(nodes, nodes);
    // An invariant check scans the whole state, which is slow in a large cluster.
    world.check_interval = (environments / 100).max(1);
    let deploy = |world: &mut World, environment: u64| {
        let instance_count = instances / environments + u64::from(environment < instances % environments);
        world.project = format!("shop-{environment}");
        world.deploy(spec(u32::try_from(instance_count).unwrap(), 1, 0), Behaviour::Good).result().unwrap();
    };
    (0..environments).for_each(|environment| deploy(&mut world, environment));
    world.settle(30 * 60_000);
    let environment_ids: Vec<EnvironmentId> = world.state.environments.keys().copied().collect();

    world.faults = Faults::Enabled;
    for _ in 0..FAULT_TICKS {
        for _ in 0..=environments / ENVIRONMENTS_PER_ACTION {
            let environment = rand::RngExt::random_range(&mut world.rng, 0..environments);
            world.project = format!("shop-{environment}");
            random_action(&mut world);
        }
        world.tick();
    }
    world.clear_faults();
    let is_untouched = |world: &World, environment: EnvironmentId| {
        world.state.deployments_of(environment).count() == 1
            && world.state.environments[&environment].settings.0.is_empty()
    };
    let untouched_ids: Vec<_> = environment_ids.into_iter().filter(|id| is_untouched(&world, *id)).collect();
    for environment in 0..environments {
        let id = world.state.environment(&format!("shop-{environment}"), "production").unwrap().id;
        if !untouched_ids.contains(&id) {
            deploy(&mut world, environment);
        }
    }
    world.settle(60 * 60_000);
    world.check_final_state();

    assert!(!untouched_ids.is_empty() && untouched_ids.len() < world.state.environments.len());
    for environment in world.state.environments.keys() {
        let last_deployment = world.state.deployments_of(*environment).next().unwrap();
        assert_eq!(last_deployment.phase, Phase::Succeeded, "{environment}: {:?}", last_deployment.cause);
    }
    let serving_ids: Vec<InstanceId> =
        world.state.present_instances().filter(|i| i.is_serving()).map(|i| i.id).collect();
    assert_eq!(serving_ids.len() as u64, instances);
    let running_count: usize = world.nodes.values().map(super::VirtualNode::running_count).sum();
    assert_eq!(running_count as u64, instances, "the running instance count should match the desired count");
}
