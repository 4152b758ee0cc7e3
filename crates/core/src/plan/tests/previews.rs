//! Tests that previews sleep, wake and expire automatically.

use super::{Cluster, bundle, web_spec};
use crate::command::{Command, Observation};
use crate::model::{NodeId, ObservedState, PreviewRules, Spec};
use crate::nodes::assignment::assignment;
use crate::previews::adapt_spec;

const SLEEP_AFTER: u64 = 30_000;
const REMOVE_AFTER: u64 = 100_000;

fn cluster_with_preview() -> Cluster {
    let mut cluster = Cluster::new();
    let rules = PreviewRules {
        branch: "one".to_owned(),
        sleep_after: SLEEP_AFTER,
        remove_after: REMOVE_AFTER,
        limit: 5,
        delete_command: Some("drop".to_owned()),
        ..PreviewRules::default()
    };
    let mut spec: Spec = web_spec(3);
    adapt_spec(&mut spec, rules);
    let (project, environment) = ("shop".to_owned(), "one".to_owned());
    cluster.write(Command::Deploy {
        project,
        environment,
        source: bundle('a'),
        spec,
        supersede: false,
        upload_time: None,
        build_of: None,
        turn: None,
        no_rollback: false,
        basis: None,
    });
    cluster.observe(NodeId(1), Observation::Artifact { digest: "a".repeat(64), stored: true });
    run_until_settled(&mut cluster);
    cluster
}

/// Plans and simulates the agents until the cluster settles. Returns the planned actions.
fn run_until_settled(cluster: &mut Cluster) -> Vec<String> {
    let mut actions = Vec::new();
    for _ in 0..20 {
        actions.extend(cluster.plan());
        for id in cluster.state.instances.keys().copied().collect::<Vec<_>>() {
            let instance = &cluster.state.instances[&id];
            match (instance.desired, instance.observed) {
                (crate::model::DesiredState::Run, ObservedState::Ready) | (_, ObservedState::Gone) => {}
                (crate::model::DesiredState::Run, _) => cluster.report_ready(id.0),
                _ => cluster.report_state(id.0, ObservedState::Gone),
            }
        }
        cluster.ack_routing_tables();
    }
    actions
}

#[test]
fn sleeps_when_idle_and_wakes_on_request() {
    let mut cluster = cluster_with_preview();
    assert_eq!(cluster.serving_ids().len(), 1);
    cluster.now += SLEEP_AFTER - 1_000;
    run_until_settled(&mut cluster);
    assert_eq!(cluster.serving_ids().len(), 1, "the idle timeout has not passed yet");
    cluster.now += 2_000;
    run_until_settled(&mut cluster);
    assert_eq!(cluster.serving_ids().len(), 0, "an idle preview sleeps");
    let id = cluster.state.environment("shop", "one").unwrap().id;
    assert!(assignment(&cluster.state, NodeId(1)).previews[&id].asleep);
    cluster.observe(NodeId(2), Observation::PreviewRequested { environment: id, requests: 1 });
    run_until_settled(&mut cluster);
    assert_eq!(cluster.serving_ids().len(), 1, "a request wakes the preview");
}

#[test]
fn expires_and_is_removed_after_cleanup_command() {
    let mut cluster = cluster_with_preview();
    cluster.now += REMOVE_AFTER + 1_000;
    let actions = run_until_settled(&mut cluster);
    assert!(
        actions.iter().any(|action| action.starts_with("start 0")),
        "the cleanup command starts: {actions:?}"
    );
    // The command never exits in this test, so the planner gives up after a few attempts.
    for _ in 0..4 {
        cluster.now += 600_000;
        run_until_settled(&mut cluster);
    }
    assert!(cluster.state.environment("shop", "one").is_none(), "{actions:?}");
    assert!(cluster.state.instances.is_empty());
}
