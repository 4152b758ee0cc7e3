//! Tests for uploaded certificates that serve several environments.

use super::Cluster;
use super::domains::{add_domain, certificate, remove_domain};
use super::isolation::{deploy_route, propose};
use super::shared_domains::{deploy_prefix, with_tokens};
use crate::command::{Action, Command, Lifecycle};
use crate::model::{Certificate, CertificateId, EnvironmentId, EnvironmentStatus, Https};
use crate::problems::{self, Clocks, Freshness, ProblemKind};
use crate::version::FORMAT_0_17;

const HOST: &str = "www.acme.test";
const OTHER_HOST: &str = "api.acme.test";
const WILDCARD: &str = "*.acme.test";

/// Returns a cluster in which `shop` has added [`HOST`].
fn with_shop() -> Cluster {
    let mut cluster = with_tokens();
    cluster.succeed(deploy_prefix("shop", "/"));
    cluster.write_ok(add_domain("shop", HOST));
    cluster
}

/// Uploads a certificate for `shop`.
fn upload(name: &str) -> Command {
    Command::PutCertificate(Certificate {
        environment: Some(EnvironmentId(1)),
        ..certificate(&[name], 1 << 40)
    })
}

fn remove_project(project: &str) -> Command {
    Command::Lifecycle(Lifecycle::Remove { project: project.to_owned(), environment: None })
}

/// Applies a removal as `actor`, and then deletes the removed environments as the planner would.
fn remove(cluster: &mut Cluster, actor: &str, command: Command) {
    propose(cluster, actor, command).unwrap();
    let environments = cluster.state.environments.values();
    let removed = environments.filter(|e| matches!(e.status, EnvironmentStatus::Removing { .. }));
    let actions: Vec<_> = removed.map(|e| Action::DeleteEnvironment { environment: e.id }).collect();
    if !actions.is_empty() {
        let revision = cluster.state.revision;
        propose(cluster, "planner", Command::Plan { revision, actions }).unwrap();
    }
}

fn has_certificate(cluster: &Cluster, host: &str) -> bool {
    cluster.state.tls.certificate_for(host).is_some()
}

/// Returns how many names are reported as having lost their certificate.
fn reported_losses(cluster: &Cluster) -> usize {
    let clocks = Clocks { now: cluster.clock, wall_now: cluster.clock, next_time: |_, _, _| Ok(None) };
    let problems = problems::list(&cluster.state, &clocks, Freshness::Current, &|_| true);
    problems.iter().filter(|problem| problem.kind == ProblemKind::CertificateRemoved).count()
}

#[test]
fn certificate_outlives_the_project_or_domain_that_uploaded_it() {
    for (name, host) in [(HOST, HOST), (WILDCARD, HOST), (WILDCARD, OTHER_HOST)] {
        for removal in [remove_project("shop"), remove_domain(HOST)] {
            for is_uploaded_first in [true, false] {
                let mut cluster = with_shop();
                if is_uploaded_first {
                    cluster.write_ok(upload(name));
                }
                cluster.succeed(deploy_route("api", host, "/api"));
                if !is_uploaded_first {
                    cluster.write_ok(upload(name));
                }
                remove(&mut cluster, "shop-ci", removal.clone());
                assert!(!cluster.state.domains.contains_key(HOST));
                assert!(has_certificate(&cluster, host), "{name} for {host} after {removal:?}");

                remove(&mut cluster, "ann", remove_project("api"));
                let tls = &cluster.state.tls;
                assert!(tls.certificates.is_empty(), "{name} for {host} after {removal:?}");
                assert!(tls.shared_wildcards.is_empty() && tls.lost_names.is_empty());
            }
        }
    }
}

#[test]
fn name_claimed_under_a_foreign_wildcard_does_not_keep_its_key() {
    for claim in [add_domain("api", OTHER_HOST), deploy_route("api", OTHER_HOST, "/")] {
        for removal in [remove_project("shop"), remove_domain(HOST)] {
            let mut cluster = with_shop();
            cluster.write_ok(upload(WILDCARD));
            cluster.succeed(deploy_route("api", "api.test", "/"));
            propose(&mut cluster, "api-ci", claim.clone()).unwrap();
            remove(&mut cluster, "shop-ci", removal);
            assert!(cluster.state.tls.certificates.is_empty());
            assert_eq!(Vec::from_iter(cluster.state.tls.lost_names.iter()), [OTHER_HOST]);
            assert_eq!(reported_losses(&cluster), 1);
        }
    }
}

#[test]
fn lost_certificate_is_reported_until_it_is_replaced_or_not_needed() {
    let mut cluster = with_shop();
    assert_eq!(reported_losses(&cluster), 0, "the name never had a certificate");
    cluster.write_ok(upload(WILDCARD));
    cluster.write_ok(upload(HOST));
    cluster.write_ok(Command::RemoveCertificate { certificate: CertificateId(2) });
    assert_eq!(reported_losses(&cluster), 0, "the wildcard still covers the name");
    cluster.write_ok(Command::RemoveCertificate { certificate: CertificateId(1) });
    assert_eq!(reported_losses(&cluster), 1);

    for command in [upload(HOST), remove_domain(HOST)] {
        let mut cluster = cluster.clone();
        cluster.write_ok(command);
        assert!(cluster.state.tls.lost_names.is_empty());
    }
    let mut plain_http = deploy_prefix("shop", "/");
    if let Command::Deploy { spec, .. } = &mut plain_http {
        spec.routes.https = Https::Optional;
    }
    cluster.succeed(plain_http);
    assert_eq!(reported_losses(&cluster), 0);
}

#[test]
fn certificate_of_an_earlier_version_is_shared_after_the_upgrade() {
    for name in [HOST, WILDCARD] {
        let mut cluster = with_tokens();
        cluster.succeed(deploy_route("shop", HOST, "/"));
        cluster.succeed(deploy_route("api", HOST, "/api"));
        cluster.state.version = FORMAT_0_17;
        propose(&mut cluster, "ann", upload(name)).unwrap();
        assert!(cluster.state.tls.shared_wildcards.is_empty());

        let mut old_cluster = cluster.clone();
        remove(&mut old_cluster, "ann", remove_project("shop"));
        assert!(!has_certificate(&old_cluster, HOST) && old_cluster.state.tls.lost_names.is_empty());

        propose(&mut cluster, "ann", Command::Upgrade).unwrap();
        remove(&mut cluster, "ann", remove_project("shop"));
        assert!(cluster.state.project("shop").is_none() && has_certificate(&cluster, HOST), "{name}");
    }
}

#[test]
fn wildcard_of_a_removed_project_cannot_become_that_of_the_cluster() {
    let mut cluster = with_shop();
    cluster.succeed(deploy_route("api", HOST, "/api"));
    cluster.write_ok(upload(WILDCARD));
    remove(&mut cluster, "ann", remove_project("shop"));
    let reason = cluster.write_err(Command::SetClusterDomain { name: "acme.test".to_owned() });
    assert!(reason.contains("a certificate of a removed environment covers api.acme.test"), "{reason}");
}
