//! Edges that cannot reach each other.

use super::{Cluster, web};
use crate::command::{Command, Observation};
use crate::model::{DeploymentId, EnvironmentId, Measured, NodeId, Phase, ReleaseId, Traffic};
use crate::reach::problem;
use crate::routes::routes;

impl Cluster {
    fn cannot_reach(&mut self, from: u64, to: &[u64]) {
        self.report(from, |facts| facts.unreachable = to.iter().copied().map(NodeId).collect());
    }

    fn problem_of(&self, node: u64) -> Option<String> {
        problem(&self.state, &self.state.nodes[&NodeId(node)])
    }

    fn out_of_service(&self) -> Vec<u64> {
        (1..=3).filter(|node| routes(&self.state, NodeId(*node)).out_of_service).collect()
    }

    /// Deploys a release during whose rollout so many of 800 requests reach no instance.
    fn deploy_with_refused(&mut self, digest: char, refused: u64) {
        self.deploy_runnable(digest, web(1));
        self.plan();
        for (requests, refused) in [(0, 0), (800, refused)] {
            let measured = Measured {
                traffic: Traffic { requests, refused, ..Traffic::default() },
                ..Measured::default()
            };
            self.see(NodeId(2), Observation::Traffic { environment: EnvironmentId(1), measured });
        }
        self.pass(121_000);
    }
}

#[test]
fn instances_leave_a_node_with_a_blocked_port_and_the_port_is_named() {
    let mut cluster = Cluster::deployed(web(1));
    cluster.cannot_reach(2, &[1]);
    cluster.cannot_reach(3, &[1]);
    assert_eq!(
        cluster.problem_of(1).unwrap(),
        "n2 and n3 cannot connect to 10.0.0.1:7401 (the TCP port for edges), so its machine is down or a firewall blocks that port"
    );
    cluster.pass(15_000);
    assert_eq!(cluster.hosts(), [2]);
    assert_eq!(cluster.notified(), ["app_down", "app_recovered", "node_trouble"]);
    assert_eq!(cluster.out_of_service(), [0; 0], "its own edge reaches the others");
    cluster.deploy_runnable('b', web(3));
    cluster.pass(121_000);
    assert_eq!((cluster.phase(), cluster.hosts().contains(&1)), (Phase::Succeeded, false));
    cluster.cannot_reach(2, &[]);
    cluster.cannot_reach(3, &[]);
    cluster.pass(60_000);
    assert_eq!(cluster.hosts(), [1, 2, 3]);
    assert_eq!(cluster.notified().last(), Some(&"node_recovered"));
}

#[test]
fn an_instance_is_not_withdrawn_while_an_edge_cannot_reach_its_successor() {
    let mut cluster = Cluster::deployed(web(1));
    cluster.deploy_runnable('b', web(1));
    assert_eq!(cluster.plan(), ["start 0 on n2"]);
    cluster.cannot_reach(3, &[2]);
    cluster.pass(20_000);
    assert_eq!(cluster.hosts(), [1, 2]);
    assert!(cluster.problem_of(3).unwrap().starts_with("n3 cannot connect to 10.0.0.2:7401"));
    cluster.cannot_reach(3, &[]);
    cluster.pass(121_000);
    assert_eq!((cluster.phase(), cluster.hosts()), (Phase::Succeeded, vec![2]));
}

#[test]
fn a_deployment_whose_successor_stays_unreachable_is_rolled_back_and_names_the_port() {
    let mut cluster = Cluster::deployed(web(1));
    cluster.deploy_runnable('b', web(1));
    cluster.plan();
    cluster.cannot_reach(3, &[2]);
    cluster.pass(900_000);
    assert_eq!((cluster.phase(), cluster.hosts()), (Phase::RolledBack, vec![1]));
    assert!(cluster.cause().contains("n3 cannot connect to 10.0.0.2:7401"), "{}", cluster.cause());
}

#[test]
fn a_drained_node_and_one_that_is_cut_off_are_out_of_service() {
    let mut cluster = Cluster::deployed(web(3));
    cluster.cannot_reach(3, &[1, 2]);
    assert_eq!(cluster.out_of_service(), [0; 0], "it may be the first to notice");
    cluster.pass(3_000);
    assert_eq!(cluster.out_of_service(), [3]);
    cluster.cannot_reach(3, &[]);
    cluster.write(Command::DrainNode { node: NodeId(2) });
    assert_eq!(cluster.out_of_service(), [2]);
}

#[test]
fn a_deployment_whose_visitors_reached_no_instance_fails_and_can_be_rolled_back_to() {
    let mut cluster = Cluster::deployed(web(1));
    cluster.deploy_with_refused('b', 772);
    assert_eq!(cluster.phase(), Phase::Failed);
    assert!(cluster.cause().contains("772 of 800"), "{}", cluster.cause());
    cluster.deploy_runnable('c', web(1));
    cluster.pass(121_000);
    cluster.write(Command::Rollback {
        project: "shop".to_owned(),
        environment: "production".to_owned(),
        to: None,
    });
    assert_eq!(cluster.state.deployments[&DeploymentId(4)].to, ReleaseId(2));
}

#[test]
fn a_few_refused_requests_fail_no_deployment() {
    let mut cluster = Cluster::deployed(web(1));
    cluster.deploy_with_refused('b', 2);
    assert_eq!(cluster.phase(), Phase::Succeeded);
}
