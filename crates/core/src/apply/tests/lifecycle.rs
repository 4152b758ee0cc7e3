//! Tests for an environment's addresses, domains and instance counts over its lifetime, and for compatibility
//! with older versions.

use super::{Cluster, deploy, new_node, rollback, spec};
use crate::apply::tests::domains::with_domain;
use crate::command::{Command, Lifecycle, Outcome};
use crate::model::{EnvironmentId, EnvironmentStatus};
use crate::rollout::rollback_target::next_older_target;
use crate::routing::domains::names;

pub(super) fn deploy_to(project: &str, environment: &str) -> Command {
    let Command::Deploy { source, spec, .. } = deploy('a', spec()) else { panic!() };
    let (project, environment) = (project.to_owned(), environment.to_owned());
    Command::Deploy {
        project,
        environment,
        source,
        spec,
        supersede: false,
        upload_time: None,
        build_of: None,
        turn: None,
        no_rollback: false,
        basis: None,
    }
}

fn default_hosts(cluster: &Cluster) -> Vec<String> {
    let state = &cluster.state;
    let host = |e: &crate::model::Environment| {
        crate::routing::address::default_host(&state.projects[&e.project], e, &state.domain)
    };
    state.environments.values().map(host).collect()
}

#[test]
fn every_environment_gets_a_unique_valid_address() {
    let mut cluster = Cluster::new();
    let long_name = "a".repeat(40);
    cluster.write_ok(deploy_to("zed", "api"));
    cluster.write_ok(deploy_to("zed-api", "production"));
    cluster.write_ok(deploy_to(&long_name, &long_name));
    cluster.write_ok(deploy_to("pr-42-shop", "production"));
    let hosts = default_hosts(&cluster);
    assert_eq!(hosts[..2], ["zed-api.localhost", "zed-api-2.localhost"]);
    assert_eq!(hosts[2].split('.').next().map(str::len), Some(56));
    assert_eq!(hosts[3], "app-pr-42-shop.localhost", "the unprefixed label is reserved for previews of shop");
    assert!(names(&cluster.state).values().all(|claims| claims.len() == 1));
}

#[test]
fn deploying_the_current_release_starts_a_stopped_environment() {
    let mut cluster = Cluster::new();
    let first = cluster.succeed(deploy('a', spec()));
    let (project, environment) = ("shop".to_owned(), "production".to_owned());
    cluster.write_ok(Command::Lifecycle(Lifecycle::Stop { project, environment }));
    assert_ne!(cluster.succeed(deploy('a', spec())), first);
    assert_eq!(cluster.state.environments[&EnvironmentId(1)].status, EnvironmentStatus::Active);
    assert!(matches!(cluster.write(deploy('a', spec())).outcome, Outcome::NoChange(_)));
}

#[test]
fn rollback_skips_domains_owned_by_others() {
    let mut cluster = Cluster::new();
    let first = cluster.succeed(deploy('a', with_domain("www.trial.test")));
    cluster.succeed(deploy('b', spec()));
    let Command::Deploy { source, .. } = deploy('a', spec()) else { panic!() };
    let deploy_newsite = |source| Command::Deploy {
        project: "newsite".to_owned(),
        environment: "production".to_owned(),
        source,
        spec: with_domain("www.trial.test"),
        supersede: false,
        upload_time: None,
        build_of: None,
        turn: None,
        no_rollback: false,
        basis: None,
    };
    cluster.succeed(deploy_newsite(source));
    cluster.succeed(rollback(Some(first.0)));
    let claims = &names(&cluster.state)["www.trial.test"];
    assert_eq!(claims.keys().copied().collect::<Vec<_>>(), [EnvironmentId(2)]);
    let Command::Deploy { source, .. } = deploy('b', spec()) else { panic!() };
    cluster.succeed(deploy_newsite(source));
}

#[test]
fn each_rollback_goes_further_back() {
    let mut cluster = Cluster::new();
    let first = cluster.succeed(deploy('a', spec()));
    let second_id = cluster.succeed(deploy('b', spec()));
    let next_target =
        |cluster: &Cluster| next_older_target(&cluster.state, &cluster.state.environments[&EnvironmentId(1)]);
    assert_eq!(next_target(&cluster), Some(first));
    cluster.succeed(rollback(Some(first.0)));
    assert_eq!(next_target(&cluster), None, "the release that was rolled back is not a target");
    cluster.succeed(rollback(Some(second_id.0)));
    assert_eq!(next_target(&cluster), Some(first));
}

#[test]
fn scale_reset_restores_configured_instance_count() {
    let mut cluster = Cluster::new();
    cluster.succeed(deploy('a', spec()));
    let (project, environment) = ("shop".to_owned(), "production".to_owned());
    let scale_command = |n| {
        let instances = [("web".to_owned(), n)].into();
        Command::Scale { project: project.clone(), environment: environment.clone(), instances }
    };
    let desired_count = |cluster: &Cluster| {
        let environment = &cluster.state.environments[&EnvironmentId(1)];
        cluster.state.desired_count(environment, &spec(), "web")
    };
    for n in [5, 0] {
        cluster.write_ok(scale_command(n));
        assert_eq!(desired_count(&cluster), n);
    }
    let reset_command =
        Command::Lifecycle(Lifecycle::ResetScale { project, environment, processes: [].into() });
    cluster.write_ok(reset_command.clone());
    assert_eq!(desired_count(&cluster), 3);
    assert!(matches!(cluster.write(reset_command).outcome, Outcome::NoChange(_)));
}

#[test]
fn node_that_cannot_read_the_log_does_not_join() {
    let mut cluster = Cluster::new();
    cluster.write_ok(Command::CreateJoinToken { hash: "j".to_owned(), ttl: 9_000, uses: 1 });
    let mut old_node = new_node("n2", Some("j"));
    old_node.version = "0.1.0".to_owned();
    assert!(cluster.write_err(Command::AddNode(old_node)).contains("too old for this cluster"));
}
