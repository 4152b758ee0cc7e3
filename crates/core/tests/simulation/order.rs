//! Sends a second request after each step of a deployment. The later request must win.

use temps_core::command::{Command, Reply, Resource};
use temps_core::model::{DeploymentId, Phase};

use crate::world::{Behaviour, VirtualNode, World, spec};

const TIMEOUT: u64 = 10 * 60_000;

#[test]
fn later_deployment_wins_at_every_offset() {
    at_every_offset(|world, first| {
        let second = accepted(&world.deploy(spec(3, 1, 0), Behaviour::Good));
        assert_settles_on(world, second, 3);
        let phase = world.state.deployments[&first].phase;
        assert!(matches!(phase, Phase::Succeeded | Phase::Superseded), "{phase:?}");
    });
}

#[test]
fn later_rollback_wins_at_every_offset() {
    at_every_offset(|world, first| {
        let previous_release = world.state.deployments[&DeploymentId(first.0 - 1)].to;
        let (project, environment) = (world.project.clone(), "production".to_owned());
        let rollback = accepted(&world.write(Command::Rollback {
            project,
            environment,
            to: None,
            secrets: None,
            basis: None,
        }));
        assert_settles_on(world, rollback, 2);
        assert_eq!(world.state.deployments[&rollback].to, previous_release);
    });
}

#[test]
#[ignore = "slow"]
fn later_scaling_wins_at_every_offset() {
    for count in [1, 3] {
        at_every_offset(|world, first| {
            let (project, environment) = (world.project.clone(), "production".to_owned());
            let instances = [("web".to_owned(), count)].into();
            world.write(Command::Scale { project, environment, instances }).result().unwrap();
            assert_settles_on(world, first, count as usize);
        });
    }
}

/// Replays a deployment up to each of its ticks, from its acceptance to its end, and calls `race` there.
fn at_every_offset(race: impl Fn(&mut World, DeploymentId)) {
    for uses_containers in [false, true] {
        let mut phases = Vec::new();
        while phases.last() != Some(&Phase::Succeeded) {
            assert!(phases.len() < 200, "the deployment does not succeed: {phases:?}");
            let mut world = World::new(1, 3);
            if uses_containers {
                world = world.with_containers();
            }
            // A longer tick skips no step, because the planner takes at most one in each tick. It only shortens the
            // waits.
            world.tick_length = 1_000;
            // Skip the invariant checks here, because other tests cover an undisturbed deployment.
            world.check_interval = u64::MAX;
            for _ in 0..2 {
                world.deploy(spec(2, 1, 0), Behaviour::Good);
                world.settle(TIMEOUT);
            }
            let first = accepted(&world.deploy(spec(2, 1, 0), Behaviour::Good));
            (0..phases.len()).for_each(|_| world.tick());
            let phase = world.state.deployments[&first].phase;
            eprintln!("containers: {uses_containers}, tick {}, {phase:?}", phases.len());
            phases.push(phase);
            world.check_interval = 1;
            race(&mut world, first);
        }
        for phase in [Phase::Queued, Phase::Stepping, Phase::Watching] {
            assert!(phases.contains(&phase), "no request arrived in {phase:?}: {phases:?}");
        }
    }
}

fn accepted(reply: &Reply) -> DeploymentId {
    let Ok(Resource::Deployment(id)) = reply.result() else { panic!("{reply:?}") };
    id
}

fn assert_settles_on(world: &mut World, winner: DeploymentId, instances: usize) {
    world.settle(TIMEOUT);
    world.check_final_state();
    let winner = &world.state.deployments[&winner];
    assert_eq!(winner.phase, Phase::Succeeded);
    assert_eq!(world.state.environments[&winner.environment].current, Some(winner.to));
    assert_eq!(world.nodes.values().map(VirtualNode::running_count).sum::<usize>(), instances);
}
