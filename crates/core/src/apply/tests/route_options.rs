//! Tests for the defaults of `[routes]` keys that depend on the log format.

use super::previews::deploy_preview;
use super::{Cluster, deploy, spec};
use crate::apply::{Recovery, apply, recover};
use crate::command::{Action, Command, Entry, Resource};
use crate::legacy_defaults::{self, Target};
use crate::model::{NodeId, Phase, Protocol, Redacted, Spec};
use crate::routing::table_builder::routes;
use crate::version::{COMPACT_FORMAT, DATABASES_FORMAT, ISOLATION_FORMAT};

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

fn warnings(cluster: &Cluster) -> Vec<String> {
    legacy_defaults::warnings(&cluster.state, cluster.state.environment("shop", "production").unwrap())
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

#[test]
fn legacy_warnings_name_the_format_switch_and_the_coming_change() {
    let before = cluster_of_0_7();
    let (mut upgraded, mut via_0_15) = (before.clone(), before.clone());
    write_in_format(&mut via_0_15, DATABASES_FORMAT, Command::Upgrade);
    upgraded.write_ok(Command::Upgrade);
    assert!(warnings(&before)[0].ends_with("rules out a downgrade."));
    assert!(warnings(&upgraded)[0].ends_with("or `false` to remove it."));
    assert!(warnings(&via_0_15)[0].ends_with("the next deployment changes this behaviour."));
}

#[test]
fn legacy_defaults_last_until_the_keys_are_set() {
    let (mut cluster, mut spec) = (cluster_of_0_7(), protected_spec("ann:secret"));
    // This deployment also raises the log format.
    cluster.succeed(deploy('b', spec.clone()));
    assert_eq!((edge_options(&cluster), warnings(&cluster).len()), ((false, false), 2));

    spec.routes.options.pass_authorization = Some(false);
    spec.routes.options.rewrite_redirects = Some(true);
    cluster.succeed(deploy('b', spec));
    assert_eq!((edge_options(&cluster), warnings(&cluster).len()), ((true, true), 0));
}

#[test]
fn legacy_defaults_cover_old_environments_and_previews_of_old_projects() {
    let before = cluster_of_0_7();
    let (mut upgraded, mut recovered, mut via_0_15) = (before.clone(), before.clone(), before.clone());
    recover(&mut recovered.state, &Recovery::default());
    write_in_format(&mut via_0_15, DATABASES_FORMAT, Command::Upgrade);
    for cluster in [&mut upgraded, &mut recovered, &mut via_0_15] {
        cluster.write_ok(Command::CreateProject { name: "blog".to_owned() });
        cluster.write_ok(deploy_preview("search", None));
    }
    for (project, environment, is_preview, expected) in [
        ("shop", "production", false, true),
        ("shop", "staging", false, false),
        ("shop", "preview", false, true),
        ("shop", "search", false, true),
        ("shop", "pr-1", true, true),
        ("blog", "production", false, false),
        ("blog", "pr-1", true, false),
    ] {
        let target = Target { project, environment, is_preview };
        let actual = [&before, &upgraded, &recovered, &via_0_15]
            .map(|cluster| legacy_defaults::apply_to(&cluster.state, target));
        assert_eq!(actual, [true, expected, expected, false], "{target:?}");
    }
}

#[test]
fn legacy_defaults_cover_only_routes_once_0_15_has_run() {
    let mut cluster = cluster_of_0_7();
    write_in_format(&mut cluster, ISOLATION_FORMAT, Command::Upgrade);
    let target = Target { project: "shop", environment: "production", is_preview: false };
    assert!(!legacy_defaults::apply_to(&cluster.state, target));
    cluster.succeed(deploy('b', protected_spec("ann:secret")));
    assert!(!legacy_defaults::apply_to(&cluster.state, target));
    assert_eq!(edge_options(&cluster), (false, false));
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
