//! Tests for non-rolling strategies and for manual pause, resume and promote.

use super::{Cluster, bundle, web_spec, with_first_release};
use crate::command::{Command, Observation, Rejection};
use crate::model::{CanaryStep, DeploymentId, DesiredState, InstanceId, Phase, ReleaseId, Spec, Strategy};
use crate::routing::table::StickyCookie;

const SECOND_DEPLOY: DeploymentId = DeploymentId(2);

fn spec_with_strategy(strategy: Strategy) -> Spec {
    let mut spec = web_spec(3);
    spec.deploy.strategy = strategy;
    spec
}

fn canary_spec() -> Spec {
    let mut spec = spec_with_strategy(Strategy::Canary);
    spec.deploy.canary =
        [(5, 60_000), (25, 900_000)].map(|(weight, hold)| CanaryStep { weight, hold }).into();
    spec.deploy.sticky = Some("session".to_owned());
    spec
}

impl Cluster {
    /// Returns each release's share of the traffic, in percent.
    pub(super) fn traffic_shares(&self) -> Vec<(u64, u32)> {
        let route = self.route();
        let backends = &route.backends;
        let total: u32 = backends.iter().map(|c| c.weight).sum();
        let mut releases: Vec<ReleaseId> = backends.iter().map(|c| c.release).collect();
        releases.dedup();
        let weight_of =
            |r: ReleaseId| backends.iter().filter(|c| c.release == r).map(|c| c.weight).sum::<u32>();
        releases.into_iter().map(|r| (r.0, weight_of(r) * 100 / total)).collect()
    }

    fn sticky(&self) -> Option<StickyCookie> {
        self.route().sticky
    }

    pub(super) fn phase_of(&self, deployment: DeploymentId) -> Phase {
        self.state.deployments[&deployment].phase
    }

    /// Drains and stops an instance that has been removed from routing.
    pub(super) fn drain_and_remove(&mut self, id: u64) {
        self.ack_routing_tables();
        let instance = InstanceId(id);
        let node = self.state.instances[&instance].node;
        self.observe(node, Observation::Drained { instance });
        self.plan();
        self.report_removed(id);
    }

    fn timeline(&self) -> Vec<String> {
        self.state
            .events
            .values()
            .filter(|e| e.deployment == Some(SECOND_DEPLOY))
            .map(|e| e.kind.describe())
            .collect()
    }

    fn has_event(&self, line: &str) -> bool {
        self.timeline().iter().any(|l| l == line)
    }
}

#[test]
fn blue_green_switches_all_traffic_at_once() {
    let mut cluster = with_first_release();
    cluster.deploy_with(bundle('b'), spec_with_strategy(Strategy::BlueGreen));
    assert_eq!(cluster.plan(), ["start 0 on n1", "start 1 on n2", "start 2 on n3"]);
    for id in 4..=6 {
        cluster.report_ready(id);
        cluster.plan();
        assert_eq!(
            cluster.traffic_shares(),
            [(1, 100), (2, 0)],
            "no traffic shifts until all new instances are ready"
        );
    }
    cluster.ack_routing_tables();
    assert_eq!(cluster.plan(), ["drain i3", "drain i2", "drain i1"]);
    assert!(cluster.has_event("All requests go to new containers"), "{:?}", cluster.timeline());
    assert_eq!(cluster.traffic_shares(), [(2, 100)]);
    for id in 1..=3 {
        cluster.drain_and_remove(id);
    }
    cluster.plan();
    assert_eq!(cluster.phase_of(SECOND_DEPLOY), Phase::Watching);
}

/// Returns a cluster in the middle of a blue-green deployment, with one of three new instances ready.
fn partial_blue_green() -> Cluster {
    let mut cluster = with_first_release();
    cluster.deploy_with(bundle('b'), spec_with_strategy(Strategy::BlueGreen));
    cluster.plan();
    cluster.report_ready(4);
    cluster.plan();
    cluster
}

#[test]
fn bad_blue_green_release_rolls_back_without_receiving_traffic() {
    let mut cluster = partial_blue_green();
    cluster.report_state(5, crate::model::ObservedState::Unready);
    let actions = cluster.plan();
    assert_eq!(actions, ["revert", "stop i5", "stop i6", "drain i4"]);
    assert_eq!(cluster.traffic_shares(), [(1, 100)]);
}

#[test]
fn traffic_goes_to_other_release_when_one_has_no_healthy_instances() {
    let mut cluster = partial_blue_green();
    for id in 1..=3 {
        cluster.report_state(id, crate::model::ObservedState::Unready);
    }
    assert_eq!(
        cluster.traffic_shares(),
        [(2, 100)],
        "the new release gets all traffic despite its zero weight"
    );
}

#[test]
fn canary_holds_each_weight_then_rolls_out() {
    let mut cluster = with_first_release();
    cluster.deploy_with(bundle('b'), canary_spec());
    assert_eq!(cluster.plan(), ["start 0 on n1"]);
    assert_eq!(cluster.sticky(), None, "only one release serves so far");
    cluster.report_ready(4);
    assert_eq!(cluster.plan(), ["admit i4"]);
    assert_eq!(cluster.traffic_shares(), [(1, 95), (2, 5)], "all three old instances stay");
    let release = ReleaseId(2);
    let sticky = |share| Some(StickyCookie { cookie: "session".to_owned(), release, share });
    assert_eq!(cluster.sticky(), sticky(500));
    cluster.ack_routing_tables();
    assert_eq!(cluster.plan(), [""; 0]);
    assert!(cluster.has_event("5% of requests go to new containers for 1m"), "{:?}", cluster.timeline());
    cluster.now += 60_000;
    assert_eq!(cluster.plan(), [""; 0]);
    assert_eq!(cluster.traffic_shares(), [(1, 75), (2, 25)]);
    assert_eq!(cluster.sticky(), sticky(2_500));
    assert!(cluster.has_event("25% of requests go to new containers for 15m"), "{:?}", cluster.timeline());
    // The canary step lasts longer than the deployment's progress deadline.
    cluster.now += 899_999;
    assert_eq!(cluster.plan(), [""; 0]);
    assert_eq!(cluster.phase_of(SECOND_DEPLOY), Phase::Stepping);
    cluster.now += 1;
    assert_eq!(cluster.plan(), ["drain i1"]);
    assert_eq!(cluster.traffic_shares(), [(1, 66), (2, 33)], "shares now follow the instance counts");
    assert_eq!(cluster.sticky(), sticky(3_333));
    cluster.drain_and_remove(1);
    assert_eq!(cluster.plan(), ["start 1 on n2"]);
}

#[test]
fn replaces_remaining_instances_one_by_one_after_large_canary() {
    let mut spec = canary_spec();
    spec.processes = web_spec(10).processes;
    spec.deploy.canary = vec![CanaryStep { weight: 50, hold: 60_000 }];
    let mut cluster = Cluster::new();
    cluster.deploy_with(bundle('a'), spec.clone());
    cluster.plan();
    (1..=10).for_each(|id| cluster.report_ready(id));
    cluster.settle();
    cluster.deploy_with(bundle('b'), spec);
    cluster.plan();
    (11..=15).for_each(|id| cluster.report_ready(id));
    cluster.plan();
    cluster.ack_routing_tables();
    cluster.plan();
    cluster.now += 60_000;
    cluster.plan();
    let mut last_started_id = 15;
    while last_started_id < 20 {
        let draining_ids: Vec<u64> = cluster
            .state
            .instances
            .values()
            .filter(|i| i.desired == DesiredState::Drain)
            .map(|i| i.id.0)
            .collect();
        draining_ids.into_iter().for_each(|id| cluster.drain_and_remove(id));
        let actions = cluster.plan();
        let start_count = actions.iter().filter(|action| action.starts_with("start")).count();
        assert!(start_count <= 1, "{actions:?}");
        let newest_id = cluster.state.last_ids.instance;
        assert!(newest_id <= last_started_id + 1, "{newest_id} after {last_started_id}");
        if newest_id > last_started_id {
            cluster.report_ready(newest_id);
            cluster.plan();
            cluster.ack_routing_tables();
            cluster.plan();
            last_started_id = newest_id;
        }
    }
}

#[test]
fn next_instance_starts_as_soon_as_surge_allows() {
    let mut cluster = with_first_release();
    let mut spec = web_spec(3);
    spec.deploy.max_surge = 2;
    cluster.deploy_with(bundle('b'), spec);
    assert_eq!(cluster.plan(), ["start 0 on n1", "start 1 on n2"]);
    cluster.report_ready(4);
    cluster.plan();
    cluster.ack_routing_tables();
    assert_eq!(cluster.plan(), ["drain i2"], "the replacement for i2 is serving");
    cluster.drain_and_remove(2);
    assert_eq!(cluster.plan(), ["start 2 on n3"], "i5 is not healthy yet but does not block the next start");
    // If all instances fail at once, those that were healthy before keep running.
    for id in [1, 3, 4] {
        cluster.report_state(id, crate::model::ObservedState::Unready);
    }
    assert_eq!(cluster.plan(), [""; 0]);
    assert_eq!(cluster.phase_of(SECOND_DEPLOY), Phase::Stepping);
}

#[test]
fn traffic_share_never_decreases_during_rollout() {
    let mut cluster = with_first_release();
    let mut spec = canary_spec();
    spec.deploy.canary = vec![CanaryStep { weight: 60, hold: 0 }];
    cluster.deploy_with(bundle('b'), spec);
    cluster.plan();
    for id in 4..=5 {
        cluster.report_ready(id);
    }
    cluster.plan();
    assert_eq!(cluster.traffic_shares(), [(1, 40), (2, 60)]);
    cluster.ack_routing_tables();
    let actions = crate::plan::plan(&cluster.state, cluster.now).actions;
    assert!(
        matches!(
            &actions[..],
            [crate::command::Action::Advance { .. }, crate::command::Action::RecordWait { .. }]
        ),
        "{actions:?}"
    );
    cluster.write(Command::Plan { revision: cluster.state.revision, actions });
    assert_eq!(
        cluster.traffic_shares(),
        [(1, 40), (2, 60)],
        "the new release keeps 60% although it has 40% of the instances"
    );
    assert_eq!(cluster.plan(), ["drain i2", "drain i1"]);
    assert_eq!(cluster.traffic_shares(), [(1, 33), (2, 66)], "two of three instances are new");
    assert_eq!(cluster.sticky().map(|s| s.share), Some(6_666));
}

#[test]
fn workers_roll_out_after_canary_completes() {
    let with_worker = |base: Spec| {
        let mut spec = base;
        let mut worker = spec.processes["web"].clone();
        (worker.http, worker.instances) = (false, 1);
        spec.processes.insert("worker".to_owned(), worker);
        spec
    };
    let mut cluster = Cluster::new();
    cluster.deploy_with(bundle('a'), with_worker(web_spec(1)));
    cluster.plan();
    for id in 1..=2 {
        cluster.report_ready(id);
    }
    cluster.settle();
    let mut spec = with_worker(canary_spec());
    spec.processes.get_mut("web").unwrap().instances = 1;
    cluster.deploy_with(bundle('b'), spec);
    cluster.plan();
    let new_process_names = |cluster: &Cluster| {
        let new_instances = cluster.state.instances.values().filter(|i| i.release == ReleaseId(2));
        new_instances.map(|i| i.process.clone()).collect::<Vec<_>>()
    };
    assert_eq!(new_process_names(&cluster), ["web"]);
    cluster.report_ready(3);
    cluster.plan();
    cluster.ack_routing_tables();
    cluster.plan();
    cluster.write(Command::Promote { deployment: SECOND_DEPLOY, all: true, basis: None });
    cluster.plan();
    assert_eq!(new_process_names(&cluster), ["web"], "the old instance is still serving");
    cluster.drain_and_remove(1);
    cluster.plan();
    assert_eq!(new_process_names(&cluster), ["web", "worker"]);
}

#[test]
fn recreate_never_runs_two_releases_at_once() {
    let mut cluster = with_first_release();
    cluster.deploy_with(bundle('b'), spec_with_strategy(Strategy::Recreate));
    assert_eq!(cluster.plan(), ["drain i3", "drain i2", "drain i1"]);
    for id in 1..=3 {
        assert!(cluster.state.instances.values().all(|i| i.release == ReleaseId(1)));
        cluster.drain_and_remove(id);
    }
    assert_eq!(cluster.plan(), ["start 0 on n1", "start 1 on n2", "start 2 on n3"]);
    cluster.report_ready(4);
    cluster.plan();
    cluster.report_state(5, crate::model::ObservedState::Unready);
    assert_eq!(cluster.plan(), ["revert", "stop i5", "stop i6", "drain i4"]);
    cluster.report_removed(5);
    cluster.report_removed(6);
    assert_eq!(cluster.plan(), [""; 0], "one new instance is still running");
    cluster.drain_and_remove(4);
    assert_eq!(cluster.plan(), ["start 0 on n1", "start 1 on n2", "start 2 on n3"]);
}

#[test]
fn paused_deployment_finishes_step_and_waits_indefinitely() {
    let mut cluster = with_first_release();
    cluster.deploy('b');
    cluster.plan();
    cluster.write(Command::Pause { deployment: SECOND_DEPLOY, basis: None });
    cluster.report_ready(4);
    cluster.plan();
    cluster.ack_routing_tables();
    assert_eq!(cluster.plan(), ["drain i1"]);
    cluster.drain_and_remove(1);
    cluster.now += 7 * 86_400_000;
    assert_eq!(cluster.plan(), [""; 0]);
    assert_eq!((cluster.serving_ids(), cluster.phase_of(SECOND_DEPLOY)), (vec![2, 3, 4], Phase::Stepping));
    cluster.write(Command::Resume { deployment: SECOND_DEPLOY, basis: None });
    assert_eq!(cluster.plan(), ["start 1 on n2"]);
    assert!(cluster.state.deployments[&SECOND_DEPLOY].deadline.is_some_and(|at| at > cluster.now));
    assert!(
        cluster.has_event("Paused by ann; the deployment will wait after the current step")
            && cluster.has_event("Resumed by ann")
    );
    // Health checks still apply while the deployment is paused.
    cluster.write(Command::Pause { deployment: SECOND_DEPLOY, basis: None });
    cluster.report_state(5, crate::model::ObservedState::Unready);
    assert!(cluster.plan().contains(&"revert".to_owned()));
}

#[test]
fn promote_skips_canary_wait() {
    for all in [false, true] {
        let mut cluster = with_first_release();
        cluster.deploy_with(bundle('b'), canary_spec());
        cluster.plan();
        cluster.report_ready(4);
        cluster.plan();
        cluster.ack_routing_tables();
        cluster.plan();
        cluster.write(Command::Promote { deployment: SECOND_DEPLOY, all, basis: None });
        let actions = cluster.plan();
        if all {
            assert_eq!(actions, ["drain i1"], "all canary steps are skipped");
        } else {
            assert_eq!(cluster.traffic_shares(), [(1, 75), (2, 25)], "the next canary step begins");
            cluster.now += 899_999;
            assert_eq!(cluster.plan(), [""; 0], "the next canary step still waits its full time");
        }
    }
}

#[test]
fn pause_resume_and_promote_require_active_deployment() {
    let mut cluster = with_first_release();
    let try_write = |cluster: &mut Cluster, command: Command| {
        let entry = crate::command::Entry {
            version: crate::command::LOG_FORMAT,
            clock: cluster.now,
            wall_time: cluster.now,
            key: None,
            actor: "ann".to_owned(),
            command,
        };
        let index = cluster.state.index + 1;
        crate::apply::apply(&mut cluster.state, index, &entry).result()
    };
    for deployment in [DeploymentId(1), DeploymentId(7)] {
        for command in [
            Command::Pause { deployment, basis: None },
            Command::Resume { deployment, basis: None },
            Command::Promote { deployment, all: false, basis: None },
        ] {
            let rejection = try_write(&mut cluster, command).unwrap_err();
            match deployment.0 {
                1 => assert!(
                    matches!(rejection, Rejection::Conflict { reason } if reason.contains("has ended"))
                ),
                _ => assert!(matches!(rejection, Rejection::NotFound { .. })),
            }
        }
    }
}
