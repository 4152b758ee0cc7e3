//! Tests for edges that cannot reach each other.

use super::{Cluster, web_spec};
use crate::command::{Command, Observation};
use crate::model::{DeploymentId, EnvironmentId, NodeId, Phase, ReleaseId, Traffic, TrafficStats};
use crate::nodes::reach::node_problem;
use crate::routing::table_builder::routes;

impl Cluster {
    fn set_unreachable(&mut self, from: u64, to: &[u64]) {
        self.update_facts(from, |facts| facts.unreachable_peers = to.iter().copied().map(NodeId).collect());
    }

    fn node_problem(&self, node: u64) -> Option<String> {
        node_problem(&self.state, &self.state.nodes[&NodeId(node)])
    }

    fn out_of_service_nodes(&self) -> Vec<u64> {
        (1..=3).filter(|node| routes(&self.state, NodeId(*node)).out_of_service).collect()
    }

    /// Deploys a release and reports 800 requests during the rollout, of which `refused` reached no instance.
    fn deploy_with_refused_requests(&mut self, digest: char, refused: u64) {
        self.deploy_runnable(digest, web_spec(1));
        self.plan();
        for (requests, refused) in [(0, 0), (800, refused)] {
            let stats = TrafficStats {
                traffic: Traffic { requests, refused, ..Traffic::default() },
                ..TrafficStats::default()
            };
            self.observe(NodeId(2), Observation::Traffic { environment: EnvironmentId(1), stats });
        }
        self.advance(121_000);
    }
}

#[test]
fn evicts_instances_and_reports_port_when_node_port_is_blocked() {
    let mut cluster = Cluster::with_deployment(web_spec(1));
    cluster.set_unreachable(2, &[1]);
    cluster.set_unreachable(3, &[1]);
    assert_eq!(
        cluster.node_problem(1).unwrap(),
        "n2 and n3 cannot connect to 10.0.0.1:7401 (the TCP port for edges), so the target machine is down or a firewall blocks that port"
    );
    cluster.advance(15_000);
    assert_eq!(cluster.serving_nodes(), [2]);
    assert_eq!(cluster.notification_topics(), ["app_down", "app_recovered", "node_trouble"]);
    assert_eq!(cluster.out_of_service_nodes(), [0; 0], "the edge on n1 can still reach its peers");
    cluster.deploy_runnable('b', web_spec(3));
    cluster.advance(121_000);
    assert_eq!((cluster.phase(), cluster.serving_nodes().contains(&1)), (Phase::Succeeded, false));
    cluster.set_unreachable(2, &[]);
    cluster.set_unreachable(3, &[]);
    cluster.advance(60_000);
    assert_eq!(cluster.serving_nodes(), [1, 2, 3]);
    assert_eq!(cluster.notification_topics().last(), Some(&"node_recovered"));
}

#[test]
fn keeps_instance_while_an_edge_cannot_reach_its_replacement() {
    let mut cluster = Cluster::with_deployment(web_spec(1));
    cluster.deploy_runnable('b', web_spec(1));
    assert_eq!(cluster.plan(), ["start 0 on n2"]);
    cluster.set_unreachable(3, &[2]);
    cluster.advance(20_000);
    assert_eq!(cluster.serving_nodes(), [1, 2]);
    assert!(cluster.node_problem(3).unwrap().starts_with("n3 cannot connect to 10.0.0.2:7401"));
    cluster.set_unreachable(3, &[]);
    cluster.advance(121_000);
    assert_eq!((cluster.phase(), cluster.serving_nodes()), (Phase::Succeeded, vec![2]));
}

#[test]
fn rolls_back_and_reports_port_when_replacement_stays_unreachable() {
    let mut cluster = Cluster::with_deployment(web_spec(1));
    cluster.deploy_runnable('b', web_spec(1));
    cluster.plan();
    cluster.set_unreachable(3, &[2]);
    cluster.advance(900_000);
    assert_eq!((cluster.phase(), cluster.serving_nodes()), (Phase::RolledBack, vec![1]));
    assert!(
        cluster.failure_cause().contains("n3 cannot connect to 10.0.0.2:7401"),
        "{}",
        cluster.failure_cause()
    );
}

#[test]
fn draining_and_cut_off_nodes_are_out_of_service() {
    let mut cluster = Cluster::with_deployment(web_spec(3));
    cluster.set_unreachable(3, &[1, 2]);
    assert_eq!(cluster.out_of_service_nodes(), [0; 0], "n3 may just be the first to detect a failure");
    cluster.advance(3_000);
    assert_eq!(cluster.out_of_service_nodes(), [3]);
    cluster.set_unreachable(3, &[]);
    cluster.write(Command::DrainNode { node: NodeId(2) });
    assert_eq!(cluster.out_of_service_nodes(), [2]);
}

#[test]
fn deployment_with_unserved_requests_fails_but_remains_rollback_target() {
    let mut cluster = Cluster::with_deployment(web_spec(1));
    cluster.deploy_with_refused_requests('b', 772);
    assert_eq!(cluster.phase(), Phase::Failed);
    assert!(cluster.failure_cause().contains("772 of 800"), "{}", cluster.failure_cause());
    cluster.deploy_runnable('c', web_spec(1));
    cluster.advance(121_000);
    cluster.write(Command::Rollback {
        project: "shop".to_owned(),
        environment: "production".to_owned(),
        to: None,
        secrets: None,
        basis: None,
    });
    assert_eq!(cluster.state.deployments[&DeploymentId(4)].to, ReleaseId(2));
}

#[test]
fn few_refused_requests_do_not_fail_deployment() {
    let mut cluster = Cluster::with_deployment(web_spec(1));
    cluster.deploy_with_refused_requests('b', 2);
    assert_eq!(cluster.phase(), Phase::Succeeded);
}
