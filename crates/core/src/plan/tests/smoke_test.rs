//! A release gets no traffic until its smoke test has passed.

use super::{Cluster, bundle, web_spec};
use crate::command::Observation;
use crate::model::{
    CanaryStep, Exit, InstanceId, NodeId, Phase, ProcessSpec, SmokeTest, SmokeTestResult, Spec, Strategy,
};
use crate::nodes::assignment::assignment;
use crate::rollout::dry_run::simulate;

fn tested(instances: u32) -> Spec {
    let test = SmokeTest { command: "./smoke".to_owned(), timeout: 60_000 };
    let mut spec = Spec { smoke_test: Some(Box::new(test)), ..web_spec(instances) };
    let worker = ProcessSpec { command: "./work".to_owned(), instances: 1, ..ProcessSpec::default() };
    spec.processes.insert("worker".to_owned(), worker);
    spec.rollback.watch = 1_000;
    spec
}

fn failed() -> SmokeTestResult {
    SmokeTestResult::Failed { reason: "exit code 3".to_owned(), log_tail: Vec::new() }
}

fn with_tested_release(instances: u32) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.begin_test('a', tested(instances));
    assert_eq!(cluster.serving_releases("web"), [0; 0]);
    cluster.end_test(SmokeTestResult::Passed);
    assert_eq!(cluster.phase(), Phase::Succeeded);
    cluster
}

impl Cluster {
    fn begin_test(&mut self, digest: char, spec: Spec) {
        self.deploy_runnable(digest, spec);
        self.advance(1_000);
    }

    fn only_test(&self) -> (NodeId, InstanceId) {
        let tests_of = |node| assignment(&self.state, node).smoke_tests.into_keys().map(move |id| (node, id));
        let tests: Vec<_> = (1..=3).map(NodeId).flat_map(tests_of).collect();
        assert_eq!(tests.len(), 1);
        tests[0]
    }

    fn end_test(&mut self, result: SmokeTestResult) {
        let (node, instance) = self.only_test();
        self.observe(node, Observation::SmokeTested { instance, result });
        self.advance(20_000);
    }

    fn serving_releases(&self, process: &str) -> Vec<u64> {
        let serving = self.state.instances.values().filter(|i| i.process == process && i.is_serving());
        serving.map(|i| i.release.0).collect()
    }
}

#[test]
fn holds_back_every_strategy() {
    for (strategy, count) in
        Strategy::ALL.into_iter().flat_map(|strategy| [1, 3, 5].map(|count| (strategy, count)))
    {
        let mut spec = tested(count);
        (spec.deploy.strategy, spec.deploy.max_unavailable) = (strategy, 1);
        spec.deploy
            .canary
            .extend((strategy == Strategy::Canary).then_some(CanaryStep { weight: 5, hold: 1_000 }));
        let mut cluster = with_tested_release(3);
        let live = cluster.serving_ids();
        let dry_run =
            simulate(&cluster.state, 0, "ann", crate::command::Command::deploy_shop(&bundle('b'), &spec))
                .unwrap();
        assert_eq!(dry_run.blocked_on, None);

        cluster.begin_test('b', spec.clone());
        assert!(!cluster.serving_releases("web").contains(&2), "{strategy:?}");
        if strategy == Strategy::Recreate {
            assert!(!cluster.serving_releases("worker").contains(&1), "two releases run at once");
        }
        cluster.end_test(failed());
        assert_eq!((cluster.phase(), cluster.serving_releases("web")), (Phase::RolledBack, vec![1; 3]));
        assert!(cluster.failure_cause().starts_with("the smoke test of i"));
        assert!(strategy == Strategy::Recreate || cluster.serving_ids() == live, "{strategy:?}");
        assert!(cluster.state.environments.values().all(|e| e.alternatives().all(|id| id.0 != 2)));

        cluster.begin_test('c', spec);
        cluster.end_test(SmokeTestResult::Passed);
        assert_eq!(
            (cluster.phase(), cluster.serving_releases("web")),
            (Phase::Succeeded, vec![3; count as usize])
        );
    }
}

#[test]
fn first_deployment_fails_without_a_pass() {
    let faults: [fn(&mut Cluster); 2] =
        [|cluster| cluster.end_test(failed()), |cluster| cluster.advance(700_000)];
    for fault in faults {
        let mut cluster = Cluster::new();
        cluster.begin_test('a', tested(3));
        fault(&mut cluster);
        assert_eq!((cluster.phase(), cluster.serving_ids()), (Phase::Failed, vec![]));
        assert!(cluster.failure_cause().contains("the smoke test"));
    }
}

#[test]
fn runs_again_after_the_loss_of_its_node() {
    let mut cluster = with_tested_release(3);
    cluster.begin_test('b', tested(3));
    let (node, instance) = cluster.only_test();
    cluster.mark_node_lost(node.0);
    cluster.advance(1_000);
    assert_eq!(cluster.serving_releases("web"), [1; 3]);
    cluster.observe(node, Observation::SmokeTested { instance, result: failed() });
    cluster.end_test(SmokeTestResult::Passed);
    assert_eq!(cluster.serving_releases("web"), [2; 3]);
}

#[test]
fn delays_neither_a_repair_nor_a_rollback() {
    let mut cluster = with_tested_release(1);
    cluster.begin_test('b', tested(1));
    for id in cluster.serving_ids() {
        cluster.report_exit(id, Exit { code: Some(1), ..Exit::default() });
    }
    cluster.advance(0);
    assert_eq!(["web", "worker"].map(|process| cluster.serving_releases(process)), [[1], [1]]);
    cluster.end_test(SmokeTestResult::Passed);

    cluster.begin_test('c', tested(1));
    cluster.try_rollback(Some(1)).unwrap();
    cluster.advance(0);
    assert_eq!(cluster.serving_releases("web"), [1]);
}
