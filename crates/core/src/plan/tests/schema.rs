//! Tests for releases that change their database schema.

use super::{Cluster, bundle, deploy_command, web_spec};
use crate::command::{Command, Rejection, Resource};
use crate::model::{
    DeploymentId, DesiredState, Exit, InstanceId, NodeId, ObservedState, Phase, ReleaseCommand, Schema, Spec,
};

/// Returns a spec that migrates to schema version `provides` and supports versions `min` through `max`.
fn schema_spec(provides: u64, min: u64, max: u64) -> Spec {
    let mut spec = web_spec(1);
    spec.schema = Some(Schema { provides, min, max });
    spec.release = Some(ReleaseCommand {
        command: "./migrate".to_owned(),
        timeout: 30_000,
        ..ReleaseCommand::default()
    });
    spec
}

fn successful_exit() -> Exit {
    Exit { code: Some(0), ..Exit::default() }
}

impl Cluster {
    fn try_deploy(&mut self, digest: char, spec: Spec) -> Result<Resource, Rejection> {
        self.try_write(deploy_command("shop", bundle(digest), spec))
    }

    pub(super) fn try_rollback(&mut self, to: Option<u64>) -> Result<Resource, Rejection> {
        let (project, environment) = ("shop".to_owned(), "production".to_owned());
        self.try_write(Command::Rollback {
            project,
            environment,
            to: to.map(DeploymentId),
            secrets: None,
            basis: None,
        })
    }

    /// Makes the newest instance ready and drains the instance that it replaces.
    pub(super) fn replace_one_instance(&mut self) {
        let id = self.state.last_ids.instance;
        self.report_ready(id);
        self.plan();
        self.ack_routing_tables();
        self.plan();
        let old_id = self.state.instances.values().find(|i| i.desired == DesiredState::Drain).map(|i| i.id);
        if let Some(old_id) = old_id {
            self.drain_and_remove(old_id.0);
            self.plan();
        }
    }

    /// Completes the release command and the rollout.
    fn roll_out(&mut self) {
        self.plan();
        let command_id = self.state.last_ids.instance;
        self.report_exit(command_id, successful_exit());
        self.plan();
        self.report_exit(command_id, Exit { requested: true, ..successful_exit() });
        self.plan();
        self.replace_one_instance();
        self.now += 120_000;
        self.plan();
        assert_eq!(self.phase(), Phase::Succeeded, "{}", self.failure_cause());
    }

    fn schema(&self) -> Option<u64> {
        self.state.environments.values().next().unwrap().schema
    }
}

/// Returns a cluster after two deployments: one with schema 10, then one with schema 11 that still supports
/// 10.
fn with_expanded_schema() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.try_deploy('a', schema_spec(10, 10, 11)).unwrap();
    cluster.roll_out();
    cluster.try_deploy('b', schema_spec(11, 10, 11)).unwrap();
    cluster.roll_out();
    assert_eq!(cluster.schema(), Some(11));
    cluster
}

#[test]
fn compatible_migration_runs_before_rollout() {
    let cluster = with_expanded_schema();
    let lines: Vec<String> = cluster.state.events.values().map(|e| e.kind.describe()).collect();
    let last_position_of = |line: &str| lines.iter().rposition(|l| l == line).unwrap();
    assert!(last_position_of("Release command completed") < last_position_of("New container starting"));
}

#[test]
fn contracting_migration_runs_after_old_release_is_gone() {
    let mut cluster = with_expanded_schema();
    cluster.try_deploy('c', schema_spec(12, 11, 12)).unwrap();
    assert_eq!(cluster.plan(), ["start 0 on n1"], "the release command would break the running release");
    cluster.replace_one_instance();
    assert_eq!(cluster.phase(), Phase::Watching);
    assert_eq!(cluster.schema(), Some(11));
    // A lost node may still run the old release.
    let mut state = cluster.state.clone();
    let is_removed = |i: &&crate::model::Instance| i.process == "web" && i.desired == DesiredState::Gone;
    let old_id = state.instances.values().rfind(is_removed).unwrap().id;
    let old_instance = state.instances.get_mut(&old_id).unwrap();
    (old_instance.desired, old_instance.observed, old_instance.lost) =
        (DesiredState::Run, ObservedState::Ready, true);
    let mut blocked_cluster = Cluster { state, now: cluster.now + 120_000, ..cluster };
    assert_eq!(blocked_cluster.plan(), [""; 0]);
    blocked_cluster.now += 600_000;
    assert!(blocked_cluster.plan().contains(&"fail".to_owned()));
    assert!(
        blocked_cluster.failure_cause().contains("to exit on every node"),
        "{}",
        blocked_cluster.failure_cause()
    );

    cluster.now += 120_000;
    assert_eq!(cluster.plan(), ["release command on n2"]);
    let mut cancelled = Cluster { state: cluster.state.clone(), ..cluster };
    cancelled.write(Command::Cancel { deployment: DeploymentId(3), basis: None });
    assert_eq!(
        cancelled.plan(),
        [format!("stop i{}", cluster.state.last_ids.instance)],
        "nothing is rolled back"
    );
    let command_id = cluster.state.last_ids.instance;
    cluster.report_exit(command_id, successful_exit());
    assert!(cluster.plan().contains(&"proceed".to_owned()));
    assert_eq!((cluster.phase(), cluster.schema()), (Phase::Succeeded, Some(12)));

    let Err(Rejection::Invalid { reason }) = cluster.try_rollback(Some(1)) else {
        panic!("the rollback was accepted")
    };
    assert_eq!(
        reason,
        "shop production cannot roll back to #1, which needs schema 10..11 while the database is at 12; deployments it can roll back to: none"
    );
}

#[test]
fn failed_contracting_migration_keeps_new_release() {
    let mut cluster = with_expanded_schema();
    cluster.try_deploy('c', schema_spec(12, 11, 12)).unwrap();
    cluster.plan();
    cluster.replace_one_instance();
    cluster.now += 120_000;
    cluster.plan();
    let command_id = cluster.state.last_ids.instance;
    cluster.report_exit(command_id, Exit { code: Some(3), ..Exit::default() });
    assert!(cluster.plan().contains(&"fail".to_owned()));
    assert_eq!((cluster.phase(), cluster.schema()), (Phase::Failed, Some(11)));
    let environment = cluster.state.environments.values().next().unwrap();
    assert_eq!(environment.current, cluster.state.deployments[&DeploymentId(3)].to.into());
    cluster.report_exit(command_id, Exit { code: Some(3), requested: true, ..Exit::default() });
    assert_eq!(cluster.plan(), [""; 0], "nothing is rolled back");
}

#[test]
fn refuses_incompatible_schema_with_advice() {
    let mut cluster = with_expanded_schema();
    let Err(Rejection::Conflict { reason }) = cluster.try_deploy('d', schema_spec(13, 12, 13)) else {
        panic!("the deployment was accepted")
    };
    assert_eq!(
        reason,
        "the database is at schema 11. The running release r2 supports only schema 10..11, but the new release needs schema 12..13; first deploy an intermediate release with `requires = \"11..13\"`"
    );
    let Err(Rejection::Conflict { reason }) = cluster.try_deploy('e', schema_spec(10, 10, 10)) else {
        panic!("the deployment was accepted")
    };
    assert!(reason.contains("supports only schema 10; deploy a release that supports schema 11"), "{reason}");
    cluster.report_stored(1, 'a');
    assert!(cluster.try_rollback(Some(1)).is_ok(), "both releases support schemas 10 and 11");
}

#[test]
fn rolls_back_queued_deployment_that_became_incompatible() {
    let mut cluster = with_expanded_schema();
    cluster.try_deploy('c', schema_spec(12, 11, 12)).unwrap();
    cluster.plan();
    // This deployment queues behind the previous one and is compatible with the current schema.
    cluster.try_deploy('d', schema_spec(11, 10, 11)).unwrap();
    cluster.replace_one_instance();
    cluster.now += 120_000;
    cluster.plan();
    let command_id = cluster.state.last_ids.instance;
    cluster.report_exit(command_id, successful_exit());
    let actions = cluster.plan();
    assert!(actions.contains(&"rolled_back".to_owned()), "{actions:?}");
    assert!(
        cluster.failure_cause().contains("deploy a release that supports schema 12"),
        "{}",
        cluster.failure_cause()
    );
    assert_eq!(cluster.state.instances[&InstanceId(cluster.state.last_ids.instance)].node, NodeId(2));
}
