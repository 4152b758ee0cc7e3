//! Tests for changes of the cluster's domain.

use super::Cluster;
use super::domains::{acme, add_domain, certificate, remove_domain};
use super::isolation::{deploy_route, propose, set_node_version};
use super::lifecycle::deploy_to;
use crate::command::{AcmeUpdate, Action, Command, Lifecycle, Outcome};
use crate::model::{
    Acme, AcmeDns, Certificate, CertificateId, DeploymentId, EnvironmentId, NodeId, Redacted,
};
use crate::nodes::assignment::standalone_task;
use crate::routing::domains::{DomainOrigin, names, order_for};
use crate::version::DATABASES_FORMAT;

fn set(name: &str) -> Command {
    Command::SetClusterDomain { name: name.to_owned() }
}

fn forget(name: &str) -> Command {
    Command::ForgetClusterDomain { name: name.to_owned() }
}

fn with_shop_at_old_domain() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.write_ok(set("old.test"));
    cluster.succeed(deploy_to("shop", "production"));
    cluster
}

fn with_wildcard() -> Cluster {
    let mut cluster = with_shop_at_old_domain();
    let dns = AcmeDns { provider: "rfc2136".to_owned(), zones: [].into(), secret: Redacted::default() };
    cluster.write_ok(Command::SetAcme { acme: Some(Acme { dns: Some(dns), ..acme() }), basis: None });
    cluster.apply_acme_update(AcmeUpdate::Issued(certificate(&["*.old.test"], 9_000))).result().unwrap();
    cluster
}

fn remove_shop(cluster: &mut Cluster) {
    let removal = Lifecycle::Remove { project: "shop".to_owned(), environment: None };
    propose(cluster, "ann", Command::Lifecycle(removal)).unwrap();
    let actions = vec![Action::DeleteEnvironment { environment: EnvironmentId(1) }];
    let plan = Command::Plan { revision: cluster.state.revision, actions };
    propose(cluster, "leader", plan).unwrap();
    assert!(names(&cluster.state).is_empty());
}

#[test]
fn wildcard_outlives_the_last_application() {
    let mut cluster = with_wildcard();
    cluster.create_projects(&["blog"]);
    remove_shop(&mut cluster);
    cluster.write_ok(add_domain("blog", "www.old.test"));
    cluster.write_ok(remove_domain("www.old.test"));
    assert!(cluster.state.tls.certificate_for("dash.old.test").is_some());
    assert!(cluster.due_orders(0).is_empty());
    assert_eq!(cluster.due_orders(6_000), ["*.old.test"]);

    cluster.write_ok(set("new.test"));
    cluster.write_ok(forget("old.test"));
    assert!(cluster.state.tls.certificates.is_empty() && cluster.due_orders(6_000).is_empty());
}

#[test]
fn older_format_removes_the_wildcard_with_the_last_application() {
    let mut cluster = with_wildcard();
    cluster.state.version = DATABASES_FORMAT;
    set_node_version(&mut cluster, "0.15.0");
    remove_shop(&mut cluster);
    assert!(cluster.state.tls.certificates.is_empty());
}

#[test]
fn orders_certificates_only_for_former_addresses_that_existed() {
    let mut cluster = with_shop_at_old_domain();
    cluster.create_projects(&["blog"]);
    cluster.write_ok(add_domain("blog", "blog.test"));
    cluster.write_ok(Command::SetAcme { acme: Some(acme()), basis: None });
    cluster.write_ok(set("new.test"));
    cluster.succeed(deploy_to("blog", "production"));
    assert_eq!(cluster.due_orders(0), ["blog.new.test", "blog.test", "shop.new.test", "shop.old.test"]);
    assert!(cluster.write_err(remove_domain("shop.old.test")).contains("--forget old.test"));
}

#[test]
fn renews_former_wildcard_until_it_is_forgotten() {
    let mut cluster = with_wildcard();
    cluster.write_ok(set("new.test"));
    assert_eq!(cluster.due_orders(0), ["*.new.test"]);
    assert_eq!(cluster.due_orders(6_000), ["*.new.test", "*.old.test"]);
    cluster.fail_order("*.old.test", 1).result().unwrap();
    assert_eq!(order_for(&cluster.state, "shop.old.test", DomainOrigin::Former).unwrap().0, "*.old.test");

    let mut with_added_name = cluster.clone();
    with_added_name.write_ok(add_domain("shop", "shop.old.test"));
    with_added_name.write_ok(forget("old.test"));
    assert!(with_added_name.state.tls.certificate_for("shop.old.test").is_some());

    cluster.write_ok(forget("old.test"));
    assert_eq!(cluster.due_orders(6_000), ["*.new.test"]);
    assert!(cluster.state.tls.certificates.is_empty() && cluster.state.tls.orders.is_empty());
}

#[test]
fn health_checks_keep_their_host_until_it_is_forgotten() {
    let mut cluster = with_shop_at_old_domain();
    let host = |cluster: &Cluster| {
        standalone_task(&cluster.state, EnvironmentId(1), None, "web", NodeId(1)).unwrap().task.host
    };
    for domain in ["new.test", "old.test", "localhost", "new.test"] {
        cluster.write_ok(set(domain));
        assert_eq!(host(&cluster), "shop.old.test");
    }
    cluster.write_ok(forget("old.test"));
    assert_eq!(host(&cluster), "shop.new.test");
}

#[test]
fn refuses_domain_whose_addresses_belong_to_others() {
    for (claim, expected) in [
        (add_domain("bank", "shop.new.test"), "would become the address of shop (production)"),
        (deploy_route("bank", "shop.new.test", "/pay"), "shop.new.test belongs to bank (production)"),
        (deploy_route("bank", "*.new.test", "/"), "*.new.test belongs to bank"),
        (add_domain("bank", "undeployed.new.test"), "the address of undeployed"),
    ] {
        let mut cluster = with_shop_at_old_domain();
        cluster.create_projects(&["bank", "undeployed"]);
        cluster.write_ok(add_domain("undeployed", "other.test"));
        cluster.write_ok(claim);
        let error = cluster.write_err(set("new.test"));
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn other_projects_cannot_claim_current_or_former_addresses() {
    let mut cluster = with_shop_at_old_domain();
    cluster.create_projects(&["bank"]);
    cluster.write_ok(add_domain("shop", "shop.new.test"));
    cluster.write_ok(set("new.test"));
    for host in ["shop.old.test", "*.old.test", "shop.new.test", "*.new.test"] {
        for claim in [add_domain("bank", host), deploy_route("bank", host, "/login")] {
            assert!(cluster.write_err(claim).contains(host));
        }
    }
    cluster.write_ok(forget("old.test"));
    cluster.write_ok(add_domain("bank", "shop.old.test"));
}

#[test]
fn address_of_cancelled_first_deployment_does_not_return() {
    let mut cluster = Cluster::new();
    cluster.create_projects(&["bank"]);
    cluster.write_ok(deploy_to("shop", "production"));
    cluster.write_ok(set("new.test"));
    cluster.write_ok(Command::Cancel { deployment: DeploymentId(1), basis: None });
    cluster.write_ok(add_domain("bank", "shop.localhost"));
    assert!(cluster.write_err(set("localhost")).contains("belongs to bank"));
    cluster.succeed(deploy_to("shop", "production"));
    assert_eq!(names(&cluster.state)["shop.localhost"], [(EnvironmentId(2), DomainOrigin::Added)].into());
}

#[test]
fn refuses_unusable_names_and_too_many_former_domains() {
    let mut cluster = Cluster::new();
    assert!(matches!(cluster.write(set("localhost")).outcome, Outcome::NoChange(_)));
    for number in 1..=10 {
        cluster.write_ok(set(&format!("d{number}.test")));
    }
    for (command, expected) in [
        (set(""), "empty"),
        (set("*.new.test"), "a wildcard"),
        (set("192.0.2.1"), "an IP address"),
        (set(&format!("{}test", "a.".repeat(93))), "longer than 189"),
        (set("new.test"), "10 former domains"),
        (forget("d10.test"), "current domain"),
        (forget("new.test"), "former domain"),
    ] {
        let error = cluster.write_err(command);
        assert!(error.contains(expected), "{error}");
    }
    cluster.write_ok(set("localhost"));
}

#[test]
fn first_deployment_does_not_take_an_address_that_was_claimed_meanwhile() {
    let mut cluster = Cluster::new();
    cluster.write_ok(deploy_to("shop", "api"));
    cluster.write_ok(Command::Cancel { deployment: DeploymentId(1), basis: None });
    cluster.succeed(deploy_to("shop-api", "production"));
    cluster.succeed(deploy_to("shop", "api"));
    let owners = |host: &str| names(&cluster.state)[host].keys().map(|id| id.0).collect::<Vec<_>>();
    assert_eq!([owners("shop-api.localhost"), owners("shop-api-2.localhost")], [[2], [1]]);
}

#[test]
fn refuses_domain_that_another_projects_certificate_covers() {
    let mut cluster = with_shop_at_old_domain();
    cluster.create_projects(&["bank"]);
    cluster.write_ok(add_domain("bank", "x.new.test"));
    let uploaded = Certificate { environment: Some(EnvironmentId(2)), ..certificate(&["*.new.test"], 9_000) };
    std::sync::Arc::make_mut(&mut cluster.state.tls.certificates).insert(CertificateId(1), uploaded);
    assert!(
        cluster
            .write_err(set("new.test"))
            .contains("a certificate of bank (production) covers shop.new.test")
    );
}
