//! Tests for an environment's addresses, domains and instance counts over its lifetime, and for compatibility
//! with older versions.

use super::{Cluster, deploy, new_node, rollback, spec};
use crate::apply::tests::domains::with_domain;
use crate::command::{Command, LOG_FORMAT, Lifecycle, Outcome};
use crate::model::{EnvironmentId, EnvironmentStatus, NodeId};
use crate::rollout::rollback_target::next_older_target;
use crate::routing::domains::names;
use crate::version::for_command;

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
fn writes_only_log_formats_that_all_nodes_support() {
    let mut cluster = Cluster::new();
    let stop_command =
        Command::Lifecycle(Lifecycle::Stop { project: "shop".to_owned(), environment: "x".to_owned() });
    let log_format = |cluster: &Cluster, command: &Command| for_command(&cluster.state, command);
    assert_eq!(
        log_format(&cluster, &deploy('a', spec())),
        Ok(LOG_FORMAT),
        "a new cluster starts with the newest log format"
    );

    // A cluster created by an older version, with a node that still runs that version.
    cluster.state.version = 0;
    cluster.state.nodes.get_mut(&NodeId(1)).unwrap().version = "0.1.0".to_owned();
    let error = log_format(&cluster, &stop_command).unwrap_err().to_string();
    assert!(error.contains("n1 (0.1.0)"), "{error}");
    let reserved_name_deploy = deploy_to("pr-1-x", "production");
    assert_eq!(
        [&deploy('a', spec()), &reserved_name_deploy].map(|command| log_format(&cluster, command)),
        [Ok(6), Ok(6)]
    );

    cluster.state.nodes.get_mut(&NodeId(1)).unwrap().version = env!("CARGO_PKG_VERSION").to_owned();
    assert_eq!(log_format(&cluster, &deploy('a', spec())), Ok(6), "a downgrade is still possible");
    assert_eq!(
        [&stop_command, &reserved_name_deploy].map(|command| log_format(&cluster, command)),
        [Ok(LOG_FORMAT), Ok(LOG_FORMAT)],
        "the cluster skips the formats of development versions"
    );

    cluster.write_ok(Command::CreateProject { name: "shop".to_owned() });
    cluster.write_ok(Command::CreateJoinToken { hash: "j".to_owned(), ttl: 9_000, uses: 1 });
    let mut old_node = new_node("n2", Some("j"));
    old_node.version = "0.1.0".to_owned();
    assert!(cluster.write_err(Command::AddNode(old_node)).contains("too old for this cluster"));
}

#[test]
fn raises_the_log_format_only_to_that_of_a_release() {
    let mut cluster = Cluster::new();
    let mut spec_of_format_17 = spec();
    spec_of_format_17.health.start_interval += 1;
    let commands = [
        deploy('a', spec()),
        Command::Lifecycle(Lifecycle::Stop { project: "shop".to_owned(), environment: "x".to_owned() }),
        deploy('a', spec_of_format_17),
        Command::Upgrade,
    ];
    let (this_version, newest) = (env!("CARGO_PKG_VERSION"), Some(LOG_FORMAT));
    for (active_format, oldest_node, expected) in [
        (6, "0.1.0", [Some(6), None, None, None]),
        (6, "0.7.0", [Some(6), Some(12), None, None]),
        (6, "0.15.0", [Some(6), Some(20), Some(20), None]),
        (12, "0.14.0", [Some(12), Some(12), None, None]),
        (12, this_version, [Some(12), Some(12), newest, newest]),
        // Version 0.15 raised clusters to the formats between the releases too.
        (13, "0.15.0", [Some(13), Some(13), Some(20), None]),
        (18, this_version, [Some(18), Some(18), Some(18), newest]),
        (20, this_version, [Some(20), Some(20), Some(20), newest]),
        (20, "0.15.0", [Some(20), Some(20), Some(20), None]),
        (12, "0.16.0", [Some(12), Some(12), Some(21), Some(21)]),
        (20, "0.16.0", [Some(20), Some(20), Some(20), Some(21)]),
        (21, "0.16.0", [Some(21), Some(21), Some(21), None]),
        (21, this_version, [Some(21), Some(21), Some(21), newest]),
        (LOG_FORMAT, this_version, [newest; 4]),
    ] {
        cluster.state.version = active_format;
        cluster.state.nodes.get_mut(&NodeId(1)).unwrap().version = oldest_node.to_owned();
        let formats = commands.each_ref().map(|command| for_command(&cluster.state, command).ok());
        assert_eq!(formats, expected, "format {active_format} with {oldest_node}");
    }
}
