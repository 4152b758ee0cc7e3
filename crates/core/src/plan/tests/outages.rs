//! Applications that are down, and instances that hang.

use super::{Cluster, web};
use crate::command::{Command, Lifecycle, Observation};
use crate::model::{EnvironmentId, Exit, InstanceId, NodeId, Order, Seen};
use crate::outage::risks;
use crate::routes::routes;

impl Cluster {
    fn hangs(&mut self, id: u64, hung: bool) {
        let instance = InstanceId(id);
        self.see(self.state.instances[&instance].node, Observation::Hung { instance, hung });
    }

    fn notice_text(&self, topic: &str) -> String {
        let notice =
            self.state.notifications.notices.values().find(|notice| notice.topic.word() == topic).unwrap();
        format!("{} {}", notice.title, notice.lines.join(" "))
    }

    fn chosen(&self) -> Vec<u64> {
        self.route().choices.iter().map(|choice| choice.node.0).collect()
    }
}

#[test]
fn an_outage_is_notified_with_its_cause_and_its_end_with_its_length() {
    let mut cluster = Cluster::deployed(web(1));
    cluster.lose(1);
    let text = cluster.notice_text("app_down");
    assert!(
        text.starts_with("shop (production) is down") && text.contains("i1 on n1 was lost with its node"),
        "{text}"
    );
    cluster.now += 4_000;
    cluster.pass(10_000);
    assert_eq!(
        cluster.notice_text("app_recovered").trim(),
        "shop (production) serves again, 4s after the failure was detected."
    );
}

#[test]
fn a_crash_loop_is_one_outage_and_one_notice_about_memory() {
    let mut cluster = Cluster::deployed(web(1));
    for _ in 0..4 {
        cluster.exits(cluster.serving()[0], Exit { oom: true, code: Some(137), ..Exit::default() });
        while cluster.serving().is_empty() {
            cluster.pass(1_000);
        }
    }
    cluster.pass(10_000);
    assert_eq!(cluster.notified(), ["out_of_memory", "app_down", "app_recovered"]);
}

#[test]
fn what_is_planned_or_leaves_other_instances_is_no_outage() {
    let mut cluster = Cluster::deployed(web(3));
    cluster.exits(1, Exit { code: Some(1), ..Exit::default() });
    cluster.pass(20_000);
    let mut stops_first = web(1);
    stops_first.processes.get_mut("web").unwrap().order = Order::StopFirst;
    for digest in ['b', 'c'] {
        cluster.deploy_runnable(digest, stops_first.clone());
        cluster.pass(121_000);
    }
    cluster.write(Command::Lifecycle(Lifecycle::Stop {
        project: "shop".to_owned(),
        environment: "production".to_owned(),
    }));
    cluster.pass(20_000);
    assert_eq!(cluster.notified(), [""; 0]);
}

#[test]
fn a_hung_instance_gets_no_requests_while_another_serves() {
    let mut cluster = Cluster::deployed(web(3));
    cluster.hangs(2, true);
    assert_eq!((cluster.chosen(), cluster.route().hung), (vec![1, 3], [NodeId(2)].into()));
    assert!(routes(&cluster.state, NodeId(2)).routes.iter().all(|route| route.local[0].draining));
    cluster.hangs(1, true);
    cluster.hangs(3, true);
    assert_eq!((cluster.chosen(), cluster.route().hung), (vec![1, 2, 3], [].into()), "one may still respond");
    cluster.hangs(3, false);
    assert_eq!(cluster.chosen(), [3]);
}

#[test]
fn an_instance_that_is_only_busy_notifies_nobody_and_keeps_its_drain_timeout() {
    for (is_unhealthy, drain, notified) in [(false, 30_000, 0), (true, 5_000, 1)] {
        let mut cluster = Cluster::deployed(web(1));
        cluster.hangs(1, true);
        if is_unhealthy {
            cluster.sight(1, Seen::Unready);
            cluster.now += 10_000;
        } else {
            cluster.deploy_runnable('b', web(1));
        }
        cluster.plan();
        cluster.ready(2);
        for _ in 0..2 {
            cluster.plan();
            cluster.serve();
        }
        assert_eq!(cluster.state.instances[&InstanceId(1)].drain_deadline, Some(cluster.now + drain));
        assert_eq!(cluster.notified().len(), notified);
    }
}

#[test]
fn a_single_instance_in_production_is_warned_of() {
    let warnings = |instances| {
        let state = Cluster::deployed(web(instances)).state;
        let environment = &state.environments[&EnvironmentId(1)];
        risks(&state, environment, state.release(environment.current).unwrap()).join("\n")
    };
    assert!(
        warnings(1).contains("If n1 fails") && warnings(1).contains("temps scale web=2 -p shop"),
        "{}",
        warnings(1)
    );
    assert_eq!(warnings(2), "");
}
