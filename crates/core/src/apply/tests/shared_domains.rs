//! Tests for added domains that several environments share.

use super::domains::add_domain;
use super::isolation::{create_token, deploy_route, propose};
use super::{Cluster, rollback};
use crate::command::{Command, Resource};
use crate::model::{DeploymentId, NodeId, Role};
use crate::routing::shared_hosts::can_move_hosts;
use crate::routing::table_builder::routes;
use crate::version::FORMAT_0_17;

const HOST: &str = "acme.test";

/// Returns a cluster with a token for each of the projects `shop` and `api`. The default actor may deploy both.
pub(super) fn with_tokens() -> Cluster {
    let mut cluster = Cluster::new();
    create_token(&mut cluster, "ann", &[("shop", Role::Deployer), ("api", Role::Deployer)]);
    create_token(&mut cluster, "shop-ci", &[("shop", Role::Deployer)]);
    create_token(&mut cluster, "api-ci", &[("api", Role::Deployer)]);
    cluster
}

/// Deploys a release that lists no domain.
pub(super) fn deploy_prefix(project: &str, prefix: &str) -> Command {
    let mut command = deploy_route(project, HOST, prefix);
    if let Command::Deploy { spec, .. } = &mut command {
        spec.routes.domains.clear();
    }
    command
}

/// Returns each route of a host, as its project followed by its path prefix.
fn served(cluster: &Cluster, host: &str) -> Vec<String> {
    let table = routes(&cluster.state, NodeId(1));
    let on_host = table.routes.iter().filter(|route| route.hosts.iter().any(|other| other == host));
    let project = |id| cluster.state.project_of_environment(id).unwrap();
    on_host.map(|route| format!("{}{}", project(route.environment), route.path_prefix)).collect()
}

#[track_caller]
fn assert_refused(cluster: &mut Cluster, actor: &str, command: Command, expected: &str) {
    let reason = propose(cluster, actor, command).unwrap_err();
    assert!(reason.contains(expected), "{reason}");
}

#[test]
fn another_project_takes_a_path_of_an_added_domain_with_consent() {
    let mut cluster = with_tokens();
    cluster.succeed(deploy_prefix("shop", "/"));
    cluster.write_ok(add_domain("shop", HOST));
    assert_refused(&mut cluster, "api-ci", deploy_route("api", HOST, "/api"), "a deployer of both");
    assert_refused(&mut cluster, "ann", deploy_route("api", HOST, "/"), "belongs to project \"shop\"");
    cluster.succeed(deploy_route("api", HOST, "/api"));
    assert_eq!(served(&cluster, HOST), ["shop/", "api/api"]);
    assert_refused(&mut cluster, "api-ci", deploy_route("api", HOST, "/login"), "a deployer of both");
    assert_refused(&mut cluster, "ann", add_domain("api", HOST), "already added to another environment");
}

#[test]
fn adding_a_domain_claims_the_prefix_of_each_release() {
    let mut cluster = with_tokens();
    cluster.succeed(deploy_route("shop", HOST, "/"));
    assert_refused(&mut cluster, "ann", add_domain("api", HOST), "belongs to project \"shop\"");
    cluster.succeed(deploy_prefix("api", "/api"));
    assert_refused(&mut cluster, "api-ci", add_domain("api", HOST), "a deployer of both");

    let mut with_queued_release = cluster.clone();
    with_queued_release.write_ok(deploy_prefix("api", "/"));
    assert_refused(&mut with_queued_release, "ann", add_domain("api", HOST), "belongs to project \"shop\"");

    cluster.write_ok(add_domain("api", HOST));
    assert_eq!(served(&cluster, HOST), ["shop/", "api/api"]);
}

#[test]
fn added_domain_and_default_address_cannot_move_to_a_taken_path() {
    for host in [HOST, "shop.localhost"] {
        let mut cluster = with_tokens();
        let first = cluster.succeed(deploy_prefix("shop", "/api"));
        let second = cluster.succeed(deploy_prefix("shop", "/api/v2"));
        cluster.succeed(deploy_prefix("shop", "/"));
        cluster.write_ok(add_domain("shop", HOST));
        let can_return_to = |cluster: &Cluster, id: DeploymentId| {
            let release = &cluster.state.releases[&cluster.state.deployments[&id].to];
            can_move_hosts(&cluster.state, "shop", release.environment, &release.spec)
        };
        assert!(can_return_to(&cluster, first) && can_return_to(&cluster, second));
        cluster.succeed(deploy_route("api", host, "/api"));
        assert!(!can_return_to(&cluster, first) && !can_return_to(&cluster, second));

        for (actor, deployment, prefix, expected) in [
            ("ann", first, "/api", "belongs to project \"api\""),
            ("shop-ci", second, "/api/v2", "a deployer of both"),
        ] {
            let redeploy = Command::Redeploy { deployment, no_rollback: false, basis: None };
            for command in [deploy_prefix("shop", prefix), redeploy] {
                assert_refused(&mut cluster, actor, command, expected);
            }
        }
        assert_eq!(served(&cluster, host), ["shop/", "api/api"]);
        // A rollback keeps the live path.
        cluster.succeed(rollback(Some(second.0)));
        assert_eq!(served(&cluster, host), ["shop/", "api/api"]);
        cluster.succeed(deploy_prefix("shop", "/api/v2"));
        assert_eq!(served(&cluster, host), ["shop/api/v2", "api/api"]);
    }
}

#[test]
fn failed_first_deployment_does_not_give_an_added_domain_the_root_path() {
    let mut cluster = with_tokens();
    cluster.write_ok(add_domain("api", HOST));
    assert_refused(&mut cluster, "ann", deploy_route("shop", HOST, "/"), "belongs to project \"api\"");
    let Resource::Deployment(deployment) = cluster.write_ok(deploy_prefix("api", "/api")) else { panic!() };
    cluster.succeed(deploy_route("shop", HOST, "/"));
    cluster.write_ok(Command::Cancel { deployment, basis: None });

    assert_refused(&mut cluster, "ann", deploy_prefix("api", "/"), "belongs to project \"shop\"");
    assert_refused(&mut cluster, "api-ci", deploy_prefix("api", "/login"), "a deployer of both");
    propose(&mut cluster, "shop-ci", deploy_route("shop", HOST, "/")).unwrap();
    assert_eq!(served(&cluster, HOST), ["shop/"]);
}

#[test]
fn first_deployment_gets_another_address_if_its_path_is_taken() {
    let mut cluster = with_tokens();
    cluster.write_ok(add_domain("api", HOST));
    cluster.succeed(deploy_route("shop", "api.localhost", "/"));
    cluster.succeed(deploy_prefix("api", "/"));
    assert_eq!(served(&cluster, "api.localhost"), ["shop/"]);
    assert_eq!(served(&cluster, "api-2.localhost"), ["api/"]);
}

#[test]
fn added_domain_is_exclusive_in_log_format_22() {
    let mut cluster = with_tokens();
    cluster.succeed(deploy_route("shop", "www.acme.test", "/"));
    cluster.succeed(deploy_prefix("api", "/api"));
    cluster.write_ok(add_domain("shop", HOST));
    cluster.state.version = FORMAT_0_17;
    for command in [deploy_route("api", HOST, "/api"), add_domain("api", "www.acme.test")] {
        assert_refused(&mut cluster, "ann", command, "belongs to project \"shop\"");
    }
}
