//! What is forgotten of a long history.

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::{Cluster, deploy, spec};
use crate::assignment::assignment;
use crate::command::{Action, Command, Made, Observation};
use crate::model::{DeploymentId, EventGroup, Exit, Instance, NodeId, Phase, Seen, Spec, Want};
use crate::retention::Noted;
use crate::routes::routes;

impl Cluster {
    /// Writes a command, and checks that looking at what it changed forgets the same as looking at everything, and tells
    /// each node to store and to serve the same.
    fn forgets(&mut self, command: Command) -> Option<Made> {
        let mut all = self.clone();
        all.state.noted = Noted::default();
        all.write(command.clone());
        let made = self.write(command).made().ok();
        assert_eq!(self.state.releases, all.state.releases, "at {}", self.state.index);
        assert!(self.state == all.state, "at {}", self.state.index);
        assert_eq!(self.tables.table(&self.state), routes(&all.state, NodeId(1)));
        for node in self.state.nodes.keys() {
            assert_eq!(assignment(&self.state, *node), assignment(&all.state, *node), "of {node}");
        }
        made
    }

    fn plans(&mut self, action: Action) {
        self.forgets(Command::Plan { seen: self.state.revision, actions: vec![action] });
    }
}

fn of(environment: &str, digest: char) -> Command {
    match deploy(digest, Spec { ..spec() }) {
        Command::Deploy { project, source, spec, supersede, .. } => {
            Command::Deploy { project, environment: environment.to_owned(), source, spec, supersede }
        }
        other => other,
    }
}

#[test]
fn what_an_entry_did_not_change_is_not_looked_at_and_nothing_else_is_forgotten() {
    let mut cluster = Cluster::of_three();
    let mut rng = StdRng::seed_from_u64(7);
    let mut seq = 100;
    for round in 0..700_u32 {
        // One of them is deployed rarely, so that its history is old.
        let environment = ["one", "two", "three"][if round % 50 == 0 { 2 } else { rng.random_range(0..2) }];
        let digest = char::from(b'a' + rng.random_range(0..12));
        let Some(Made::Deployment(deployment)) = cluster.forgets(of(environment, digest)) else { continue };
        cluster.plans(Action::Begin { deployment });
        let Some(&crate::model::Deployment { environment, to: release, .. }) =
            cluster.state.deployments.get(&deployment)
        else {
            continue;
        };
        for slot in 0..rng.random_range(0..3) {
            cluster.plans(Action::Start {
                environment,
                deployment: rng.random_bool(0.7).then_some(deployment),
                release,
                process: "web".to_owned(),
                slot,
                node: NodeId(1),
                why: None,
            });
        }
        let phase = if rng.random_bool(0.8) { Phase::Succeeded } else { Phase::Failed };
        cluster.plans(Action::End { deployment, phase });
        let running = cluster.state.instances.values().filter(|i| i.want == Want::Run).map(|i| i.id);
        let running: Vec<_> = running.collect();
        for instance in running.into_iter().rev().skip(6) {
            cluster.plans(Action::Stop { instance, why: None });
            seq += 1;
            let gone = Observation::Instance {
                instance,
                seen: Seen::Gone,
                endpoint: None,
                attempts: 0,
                last_check: None,
                log_tail: Vec::new(),
                exit: Some(Exit { asked: true, ..Exit::default() }),
            };
            cluster.forgets(Command::Report { node: NodeId(1), boot: 1, seq, observations: vec![gone] });
        }
        for command in [Command::CordonNode { node: NodeId(1) }, Command::UncordonNode { node: NodeId(1) }] {
            cluster.forgets(command);
        }
        for node in [1, 2, 3].map(NodeId) {
            seq += 1;
            let digest = char::from(b'a' + rng.random_range(0..12)).to_string().repeat(64);
            let told = Observation::Artifact { digest, stored: rng.random_bool(0.6) };
            cluster.forgets(Command::Report { node, boot: 1, seq, observations: vec![told] });
        }
        match round % 40 {
            10 => _ = cluster.forgets(Command::DrainNode { node: NodeId(2) }),
            20 => _ = cluster.forgets(Command::Liveness { lost: vec![NodeId(3)], back: vec![] }),
            30 => _ = cluster.forgets(Command::Liveness { lost: vec![], back: vec![NodeId(3)] }),
            35 => _ = cluster.forgets(Command::UncordonNode { node: NodeId(2) }),
            _ => {}
        }
    }
    let state = &cluster.state;
    let (all, left) = (state.last.deployment, state.deployments.len());
    assert!(all > 250 && left < 150, "{left} of {all} deployments are remembered");
    assert!(state.instances.len() < 1_400, "{} instances are remembered", state.instances.len());
    assert!(state.events.count(EventGroup::Alone) <= 1_000);
    // The first belongs to the environment that is deployed rarely.
    let remembered = [1, 2].map(|id| state.deployments.contains_key(&DeploymentId(id)));
    assert_eq!(remembered, [true, false]);
    assert_eq!(state.events.count(EventGroup::Of(DeploymentId(2))), 0);
    let known = |i: &Instance| state.releases.contains_key(&i.release);
    assert!(state.instances.values().all(known), "an instance is known, and its release is not");
}
