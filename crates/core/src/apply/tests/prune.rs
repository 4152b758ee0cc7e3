//! Tests for pruning old history.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{Cluster, deploy, spec};
use crate::command::{Action, Command, Observation, Resource};
use crate::model::{
    DeploymentId, DesiredState, EventGroup, Exit, Instance, NodeId, ObservedState, Phase, Spec,
};
use crate::nodes::assignment::assignment;
use crate::nodes::retention::DerivedState;
use crate::routing::table_builder::routes;

impl Cluster {
    /// Applies a command and checks that incremental pruning gives the same result as a full scan. Compares
    /// the cluster state and each node's assignment and routing table.
    fn write_checked(&mut self, command: Command) -> Option<Resource> {
        let mut uncached_cluster = self.clone();
        uncached_cluster.state.derived = DerivedState::default();
        uncached_cluster.write(command.clone());
        let resource = self.write(command).result().ok();
        assert_eq!(
            self.state.releases, uncached_cluster.state.releases,
            "releases differ at log index {}",
            self.state.index
        );
        assert!(self.state == uncached_cluster.state, "states differ at log index {}", self.state.index);
        assert_eq!(self.table_builder.build(&self.state), routes(&uncached_cluster.state, NodeId(1)));
        for node in self.state.nodes.keys() {
            assert_eq!(
                assignment(&self.state, *node),
                assignment(&uncached_cluster.state, *node),
                "node {node}"
            );
        }
        resource
    }

    fn apply_action_checked(&mut self, action: Action) {
        self.write_checked(Command::Plan { revision: self.state.revision, actions: vec![action] });
    }
}

fn deploy_to(environment: &str, digest: char) -> Command {
    match deploy(digest, Spec { ..spec() }) {
        Command::Deploy { project, source, spec, supersede, .. } => Command::Deploy {
            project,
            environment: environment.to_owned(),
            source,
            spec,
            supersede,
            upload_time: None,
            build_of: None,
            turn: None,
            no_rollback: false,
            basis: None,
        },
        other => other,
    }
}

#[test]
#[ignore = "slow"]
fn incremental_pruning_matches_full_scan() {
    let mut cluster = Cluster::with_three_nodes();
    let mut rng = StdRng::seed_from_u64(7);
    let mut seq = 100;
    for round in 0..700_u32 {
        // One environment is rarely deployed, so its history is old.
        let environment = ["one", "two", "three"][if round % 50 == 0 { 2 } else { rng.random_range(0..2) }];
        let digest = char::from(b'a' + rng.random_range(0..12));
        let Some(Resource::Deployment(deployment)) = cluster.write_checked(deploy_to(environment, digest))
        else {
            continue;
        };
        cluster.apply_action_checked(Action::Begin { deployment });
        let Some(&crate::model::Deployment { environment, to: release, .. }) =
            cluster.state.deployments.get(&deployment)
        else {
            continue;
        };
        for slot in 0..rng.random_range(0..3) {
            cluster.apply_action_checked(Action::Start {
                environment,
                deployment: rng.random_bool(0.7).then_some(deployment),
                release,
                process: "web".to_owned(),
                slot,
                node: NodeId(1),
                reason: None,
            });
        }
        let phase = if rng.random_bool(0.8) { Phase::Succeeded } else { Phase::Failed };
        cluster.apply_action_checked(Action::End { deployment, phase });
        let running_ids =
            cluster.state.instances.values().filter(|i| i.desired == DesiredState::Run).map(|i| i.id);
        let running_ids: Vec<_> = running_ids.collect();
        for instance in running_ids.into_iter().rev().skip(6) {
            cluster.apply_action_checked(Action::Stop { instance, reason: None });
            seq += 1;
            let observation = Observation::Instance {
                instance,
                observed: ObservedState::Gone,
                endpoint: None,
                attempts: 0,
                last_check: None,
                log_tail: Vec::new(),
                exit: Some(Exit { requested: true, ..Exit::default() }),
            };
            cluster.write_checked(Command::Report {
                node: NodeId(1),
                boot: 1,
                seq,
                observations: vec![observation],
            });
        }
        for command in [Command::CordonNode { node: NodeId(1) }, Command::UncordonNode { node: NodeId(1) }] {
            cluster.write_checked(command);
        }
        for node in [1, 2, 3].map(NodeId) {
            seq += 1;
            let digest = char::from(b'a' + rng.random_range(0..12)).to_string().repeat(64);
            let observation = Observation::Artifact { digest, stored: rng.random_bool(0.6) };
            cluster.write_checked(Command::Report { node, boot: 1, seq, observations: vec![observation] });
        }
        match round % 40 {
            10 => _ = cluster.write_checked(Command::DrainNode { node: NodeId(2) }),
            20 => _ = cluster.write_checked(Command::Liveness { lost: vec![NodeId(3)], returned: vec![] }),
            30 => _ = cluster.write_checked(Command::Liveness { lost: vec![], returned: vec![NodeId(3)] }),
            35 => _ = cluster.write_checked(Command::UncordonNode { node: NodeId(2) }),
            _ => {}
        }
    }
    let state = &cluster.state;
    let (total, retained_count) = (state.last_ids.deployment, state.deployments.len());
    assert!(total > 250 && retained_count < 150, "{retained_count} of {total} deployments are retained");
    assert!(state.instances.len() < 1_400, "{} instances are retained", state.instances.len());
    assert!(state.events.count(EventGroup::Standalone) <= 1_000);
    // Deployment #1 belongs to the rarely deployed environment.
    let deployments_exist = [1, 2].map(|id| state.deployments.contains_key(&DeploymentId(id)));
    assert_eq!(deployments_exist, [true, false]);
    assert_eq!(state.events.count(EventGroup::ByDeployment(DeploymentId(2))), 0);
    let has_release = |i: &Instance| state.releases.contains_key(&i.release);
    assert!(state.instances.values().all(has_release), "an instance refers to a pruned release");
}
