//! Tests for the defaults of `[routes]` keys that depend on the log format.

use super::{Cluster, deploy, spec};
use crate::apply::{Recovery, apply, recover};
use crate::command::{Action, Command, Entry, LOG_FORMAT, Resource};
use crate::model::{NodeId, Phase, Protocol, Redacted, Spec};
use crate::routing::table_builder::routes;
use crate::version::{COMPACT_FORMAT, DATABASES_FORMAT, FORMAT_0_17};

fn protected_spec(login: &str) -> Spec {
    let mut spec = spec();
    spec.routes.path_prefix = "/api".to_owned();
    spec.routes.options.strip_prefix = true;
    spec.routes.options.basic_auth = Some("LOGIN".to_owned());
    spec.variables.insert("LOGIN".to_owned(), Redacted(login.to_owned()));
    spec
}

/// Returns whether the edge sets a login cookie, and whether it rewrites redirects.
fn edge_options(cluster: &Cluster) -> (bool, bool) {
    let table = routes(&cluster.state, NodeId(1));
    let options = &table.routes.iter().next().unwrap().options;
    (options.login_cookie, options.rewrite_redirects)
}

fn write_in_format(cluster: &mut Cluster, version: u16, command: Command) -> Resource {
    let clock = cluster.clock;
    let entry = Entry { version, clock, wall_time: clock, key: None, actor: "ann".to_owned(), command };
    let index = cluster.state.index + 1;
    apply(&mut cluster.state, index, &entry).result().unwrap()
}

/// Returns a cluster in the log format of version 0.7 that runs a protected release.
fn cluster_of_0_7() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.state.version = COMPACT_FORMAT;
    let command = deploy('a', protected_spec("ann:secret"));
    let Resource::Deployment(deployment) = write_in_format(&mut cluster, COMPACT_FORMAT, command) else {
        panic!("no deployment")
    };
    for action in [Action::Begin { deployment }, Action::End { deployment, phase: Phase::Succeeded }] {
        let plan = Command::Plan { revision: cluster.state.revision, actions: vec![action] };
        write_in_format(&mut cluster, COMPACT_FORMAT, plan);
    }
    cluster
}

#[test]
fn http1_process_gets_content_length_unless_it_turns_buffering_off() {
    for (protocol, buffer_uploads, expected) in [
        (Protocol::Http1, None, true),
        (Protocol::Http1, Some(true), true),
        (Protocol::Http1, Some(false), false),
        (Protocol::Http2, Some(true), false),
    ] {
        let mut spec = spec();
        for process in spec.processes.values_mut().filter(|process| process.http) {
            process.protocol = protocol;
            process.requests.buffer_uploads = buffer_uploads;
        }
        let mut cluster = Cluster::new();
        cluster.write_ok(deploy('a', spec));
        let table = routes(&cluster.state, NodeId(1));
        let options: Vec<_> = table.routes.iter().map(|route| route.options.add_content_length).collect();
        assert_eq!(options, [expected], "{protocol:?} with {buffer_uploads:?}");
    }
}

/// Deploys in the given log format, and returns the options that the release has stored.
fn stored_options(cluster: &mut Cluster, format: u16, digest: char) -> (Option<bool>, Option<bool>) {
    write_in_format(cluster, format, deploy(digest, protected_spec("ann:secret")));
    let options = &cluster.state.releases.values().last().unwrap().spec.routes.options;
    (options.pass_authorization, options.rewrite_redirects)
}

#[test]
fn old_environment_replays_with_its_defaults_until_format_23() {
    let mut cluster = cluster_of_0_7();
    assert_eq!(stored_options(&mut cluster, FORMAT_0_17, 'b'), (None, None));
    assert_eq!(stored_options(&mut cluster, LOG_FORMAT, 'c'), (Some(false), Some(true)));
}

#[test]
fn old_environment_gets_the_defaults_with_its_next_deployment() {
    let (mut upgraded, mut recovered) = (cluster_of_0_7(), cluster_of_0_7());
    write_in_format(&mut upgraded, FORMAT_0_17, Command::Upgrade);
    upgraded.write_ok(Command::Upgrade);
    recover(&mut recovered.state, &Recovery::default());
    assert_eq!(edge_options(&upgraded), (false, false));
    upgraded.succeed(deploy('a', protected_spec("ann:secret")));
    assert_eq!(edge_options(&upgraded), (true, true));
    assert_eq!(stored_options(&mut recovered, LOG_FORMAT, 'b'), (Some(false), Some(true)));
}

#[test]
fn new_defaults_start_with_the_next_deployment_and_can_be_turned_off() {
    let (mut cluster, mut spec) = (cluster_of_0_7(), protected_spec("ann:secret"));
    write_in_format(&mut cluster, DATABASES_FORMAT, Command::Upgrade);
    assert_eq!(edge_options(&cluster), (false, false));

    cluster.succeed(deploy('a', spec.clone()));
    assert_eq!(edge_options(&cluster), (true, true));

    spec.routes.options.pass_authorization = Some(true);
    spec.routes.options.rewrite_redirects = Some(false);
    cluster.succeed(deploy('a', spec));
    assert_eq!(edge_options(&cluster), (false, false));
}

#[test]
fn each_release_keeps_its_own_treatment_of_the_password() {
    let (mut cluster, mut spec) = (Cluster::new(), protected_spec("ann:secret"));
    cluster.succeed(deploy('a', spec.clone()));
    spec.routes.options.pass_authorization = Some(true);
    cluster.write_ok(deploy('b', spec));
    let table = routes(&cluster.state, NodeId(1));
    let guards = &table.routes.iter().next().unwrap().guards;
    assert_eq!(guards.iter().map(|guard| guard.login_cookie).collect::<Vec<_>>(), [true, false]);
}

#[test]
fn rejects_password_hash_as_login() {
    let mut cluster = Cluster::new();
    for login in ["ann:$apr1$H6uskkkW$IgXLP6ewTrSuBkTrqE8wj/", "ann:$$apr1$$H6uskkkW$$IgXLP6ewTrSuBkTrqE8wj/"]
    {
        assert!(cluster.write_err(deploy('a', protected_spec(login))).contains("htpasswd"), "{login}");
    }
    cluster.write_ok(deploy('a', protected_spec("ann:$5$ecret")));
}
