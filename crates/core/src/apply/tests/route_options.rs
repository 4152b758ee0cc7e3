//! Tests for the defaults of `[routes]` keys that depend on the log format.

use super::{Cluster, deploy, spec};
use crate::apply::apply;
use crate::command::{Action, Entry, Resource};
use crate::model::{NodeId, Phase, Redacted, Spec};
use crate::routing::table_builder::routes;
use crate::version::REFS_FORMAT;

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

#[test]
fn new_defaults_start_with_the_next_deployment_and_can_be_turned_off() {
    let (mut cluster, mut spec) = (Cluster::new(), protected_spec("ann:secret"));
    let (version, clock, command) = (REFS_FORMAT - 1, cluster.clock, deploy('a', spec.clone()));
    let entry = Entry { version, clock, wall_time: clock, key: None, actor: "ann".to_owned(), command };
    let index = cluster.state.index + 1;
    let Ok(Resource::Deployment(deployment)) = apply(&mut cluster.state, index, &entry).result() else {
        panic!("no deployment")
    };
    cluster.apply_action(Action::Begin { deployment });
    cluster.apply_action(Action::End { deployment, phase: Phase::Succeeded });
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
