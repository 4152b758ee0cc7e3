//! Tests for application outages and hung instances.

use super::{Cluster, web_spec};
use crate::command::{Command, Lifecycle, Observation};
use crate::model::{EnvironmentId, Exit, InstanceId, NodeId, ObservedState, Order};
use crate::nodes::outage::availability_warnings;
use crate::routing::table_builder::routes;

impl Cluster {
    fn set_hung(&mut self, id: u64, hung: bool) {
        let instance = InstanceId(id);
        self.observe(self.state.instances[&instance].node, Observation::Hung { instance, hung });
    }

    fn notification_text(&self, topic: &str) -> String {
        let notification =
            self.state.notifications.queue.values().find(|n| n.topic.as_str() == topic).unwrap();
        format!("{} {}", notification.title, notification.details.join(" "))
    }

    fn routed_nodes(&self) -> Vec<u64> {
        self.route().backends.iter().map(|choice| choice.node.0).collect()
    }
}

#[test]
fn notifies_outage_with_cause_and_recovery_with_duration() {
    let mut cluster = Cluster::with_deployment(web_spec(1));
    cluster.mark_node_lost(1);
    let text = cluster.notification_text("app_down");
    assert!(
        text.starts_with("shop (production) is down") && text.contains("i1 on n1 was lost with its node"),
        "{text}"
    );
    cluster.now += 4_000;
    cluster.advance(10_000);
    assert_eq!(
        cluster.notification_text("app_recovered").trim(),
        "shop (production) is serving again, 4s after the failure was detected."
    );
}

#[test]
fn oom_crash_loop_sends_each_notification_once() {
    let mut cluster = Cluster::with_deployment(web_spec(1));
    for _ in 0..4 {
        cluster.report_exit(cluster.serving_ids()[0], Exit { oom: true, code: Some(137), ..Exit::default() });
        while cluster.serving_ids().is_empty() {
            cluster.advance(1_000);
        }
    }
    cluster.advance(10_000);
    assert_eq!(cluster.notification_topics(), ["out_of_memory", "app_down", "app_recovered"]);
}

#[test]
fn planned_downtime_or_partial_failure_is_not_an_outage() {
    let mut cluster = Cluster::with_deployment(web_spec(3));
    cluster.report_exit(1, Exit { code: Some(1), ..Exit::default() });
    cluster.advance(20_000);
    let mut stop_first_spec = web_spec(1);
    stop_first_spec.processes.get_mut("web").unwrap().order = Order::StopFirst;
    for digest in ['b', 'c'] {
        cluster.deploy_runnable(digest, stop_first_spec.clone());
        cluster.advance(121_000);
    }
    cluster.write(Command::Lifecycle(Lifecycle::Stop {
        project: "shop".to_owned(),
        environment: "production".to_owned(),
    }));
    cluster.advance(20_000);
    assert_eq!(cluster.notification_topics(), [""; 0]);
}

#[test]
fn hung_instance_gets_no_requests_while_another_serves() {
    let mut cluster = Cluster::with_deployment(web_spec(3));
    cluster.set_hung(2, true);
    assert_eq!((cluster.routed_nodes(), cluster.route().hung_nodes), (vec![1, 3], [NodeId(2)].into()));
    assert!(routes(&cluster.state, NodeId(2)).routes.iter().all(|route| route.local_targets[0].draining));
    cluster.set_hung(1, true);
    cluster.set_hung(3, true);
    assert_eq!(
        (cluster.routed_nodes(), cluster.route().hung_nodes),
        (vec![1, 2, 3], [].into()),
        "all instances stay in routing because one may still respond"
    );
    cluster.set_hung(3, false);
    assert_eq!(cluster.routed_nodes(), [3]);
}

#[test]
fn busy_instance_sends_no_notification_and_keeps_drain_timeout() {
    for (is_unhealthy, notifications) in [(false, 0), (true, 1)] {
        let mut cluster = Cluster::with_deployment(web_spec(1));
        cluster.set_hung(1, true);
        if is_unhealthy {
            cluster.report_state(1, ObservedState::Unready);
            cluster.now += 10_000;
        } else {
            cluster.deploy_runnable('b', web_spec(1));
        }
        cluster.plan();
        cluster.report_ready(2);
        for _ in 0..2 {
            cluster.plan();
            cluster.ack_routing_tables();
        }
        assert_eq!(cluster.state.instances[&InstanceId(1)].drain_deadline, Some(cluster.now + 30_000));
        assert_eq!(cluster.notification_topics().len(), notifications);
    }
}

#[test]
fn warns_about_single_instance_in_production() {
    let warnings_for = |instances| {
        let state = Cluster::with_deployment(web_spec(instances)).state;
        let environment = &state.environments[&EnvironmentId(1)];
        availability_warnings(&state, environment, state.release(environment.current).unwrap()).join("\n")
    };
    assert!(
        warnings_for(1).contains("If n1 fails") && warnings_for(1).contains("temps scale web=2 -p shop"),
        "{}",
        warnings_for(1)
    );
    assert_eq!(warnings_for(2), "");
}

#[test]
fn deployment_with_an_outage_does_not_end_with_zero_errors() {
    let mut cluster = Cluster::with_deployment(web_spec(1));
    cluster.deploy_runnable('b', web_spec(1));
    cluster.advance(1_000);
    cluster.mark_node_lost(cluster.routed_nodes()[0]);
    cluster.advance(200_000);
    let mut lines = cluster.state.events.values().map(|event| event.kind.describe());
    assert!(
        lines.any(|line| line == "Deployment complete. A process was down or hung during the deployment.")
    );
}
