//! Tests for custom domains and their certificates.

use super::{Cluster, deploy, spec};
use crate::command::{AcmeUpdate, Command, NotifyCommand, Observation, Outcome, Reply};
use crate::model::{
    Acme, AcmeDns, Certificate, CertificateId, CertificateOrigin, EnvironmentId, EventKind, NodeId, Redacted,
    Spec,
};
use crate::nodes::assignment::assignment;
use crate::notification::{expiring_certificates, expiring_certificates_in_format};
use crate::routing::acknowledged::is_served_by_all_edges;
use crate::routing::domains::{DomainOrigin, DueOrder, names, order_for, order_schedule};
use crate::routing::table_builder::routes;
use crate::version::{LogFormat, MACHINES_FORMAT};

pub(super) fn add_domain(project: &str, name: &str) -> Command {
    Command::AddDomain {
        project: project.to_owned(),
        environment: "production".to_owned(),
        name: name.to_owned(),
    }
}

pub(super) fn remove_domain(name: &str) -> Command {
    Command::RemoveDomain { name: name.to_owned() }
}

pub(super) fn certificate(names: &[&str], not_after: u64) -> Certificate {
    Certificate {
        names: names.iter().map(|n| (*n).to_owned()).collect(),
        chain: format!("chain until {not_after}"),
        key: Redacted("sealed".to_owned()),
        not_before: 0,
        not_after,
        renew_at: not_after / 3 * 2,
        issuer: "Test CA".to_owned(),
        origin: CertificateOrigin::Acme,
        environment: None,
    }
}

pub(super) fn acme() -> Acme {
    Acme {
        dns: None,
        directory: "https://ca.example/dir".to_owned(),
        contact: Some("mailto:ops@shop.example".to_owned()),
        root_cert: None,
        account: None,
        external_account: None,
        profile: None,
    }
}

pub(super) fn with_domain(domain: &str) -> Spec {
    let mut spec = spec();
    spec.routes.domains = vec![domain.to_owned()];
    spec
}

impl Cluster {
    pub(super) fn apply_acme_update(&mut self, update: AcmeUpdate) -> Reply {
        self.write(Command::Certify(update))
    }

    pub(super) fn fail_order(&mut self, name: &str, retry_at: u64) -> Reply {
        self.apply_acme_update(AcmeUpdate::Failed {
            name: name.to_owned(),
            reason: "no\x1b[31m answer".to_owned(),
            retry_at,
            earliest_retry_at: None,
        })
    }

    pub(super) fn due_orders(&self, wall: u64) -> Vec<String> {
        order_schedule(&self.state)
            .into_iter()
            .filter(|(at, _)| *at <= wall)
            .map(|(_, due)| due.name)
            .collect()
    }

    fn certificate_of(&self, name: &str) -> Option<CertificateId> {
        let certificate = self.state.tls.certificate_for(name);
        assert_eq!(self.state.tls.certificates_by_name()(name), certificate);
        certificate.map(|(id, _)| id)
    }
}

#[test]
fn domain_belongs_to_one_environment() {
    let mut cluster = Cluster::new();
    cluster.create_projects(&["shop", "blog"]);
    cluster.succeed(deploy('a', with_domain("shop.example")));
    cluster.write_ok(add_domain("shop", "www.shop.example"));
    assert!(matches!(cluster.write(add_domain("shop", "www.shop.example")).outcome, Outcome::NoChange(_)));
    for name in ["shop.example", "www.shop.example", "shop.localhost"] {
        let reason = cluster.write_err(add_domain("blog", name));
        assert!(reason.contains("belongs to project \"shop\""), "{reason}");
    }
    let Command::Deploy { source, spec, .. } = deploy('a', with_domain("www.shop.example")) else { panic!() };
    let (project, environment) = ("blog".to_owned(), "production".to_owned());
    let reason = cluster.write_err(Command::Deploy {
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
    });
    assert!(reason.contains("belongs to project \"shop\""), "{reason}");
    for (name, expected) in
        [("WWW.shop.example", "must be written"), ("a..b", "not a valid host name"), ("", "empty")]
    {
        assert!(cluster.write_err(add_domain("shop", name)).contains(expected), "{name}");
    }

    let hosts =
        |cluster: &Cluster| routes(&cluster.state, NodeId(1)).routes.get(EnvironmentId(1))[0].hosts.clone();
    assert_eq!(hosts(&cluster), ["shop.example", "shop.localhost", "www.shop.example"]);
    let reason = cluster.write_err(remove_domain("shop.example"));
    assert!(reason.contains("remove it from [routes] in temps.toml"), "{reason}");
    assert!(cluster.write_err(remove_domain("other.example")).contains("there is no domain"));
    cluster.write_ok(remove_domain("www.shop.example"));
    assert_eq!(hosts(&cluster), ["shop.example", "shop.localhost"]);
    cluster.write_ok(add_domain("blog", "www.shop.example"));
    let claims = &names(&cluster.state)["www.shop.example"];
    assert_eq!(claims.iter().collect::<Vec<_>>(), [(&EnvironmentId(2), &DomainOrigin::Added)]);
}

#[test]
fn orders_certificates_for_eligible_domains() {
    let mut cluster = Cluster::new();
    cluster.succeed(deploy('a', with_domain("shop.example")));
    for name in ["www.shop.example", "intern", "10.0.0.1", "[::1]"] {
        cluster.write_ok(add_domain("shop", name));
    }
    assert!(cluster.due_orders(u64::MAX).is_empty(), "ACME is not configured yet");
    cluster.write_ok(Command::SetAcme { acme: Some(acme()), basis: None });
    assert_eq!(cluster.due_orders(0), ["shop.example", "www.shop.example"]);

    // A failed order is retried at its retry time. Updates for unknown domains are rejected.
    cluster.fail_order("shop.example", 5_000).result().unwrap();
    assert_eq!(cluster.due_orders(4_999), ["www.shop.example"]);
    assert_eq!(cluster.due_orders(5_000).len(), 2);
    let order = &cluster.state.tls.orders["shop.example"];
    assert_eq!((order.attempts, order.failure.as_deref()), (1, Some("no[31m answer")));
    assert!(cluster.fail_order("not-ours.example", 5_000).result().is_err());
    cluster.write_ok(Command::RetryCertificate { name: "shop.example".to_owned() });
    assert_eq!(cluster.due_orders(0).len(), 2);
    cluster.fail_order("shop.example", 6_000).result().unwrap();
    let is_failure_event = |e: &&crate::model::Event| matches!(e.kind, EventKind::CertificateFailed { .. });
    assert_eq!(cluster.state.events.values().filter(is_failure_event).count(), 1);

    cluster.apply_acme_update(AcmeUpdate::Issued(certificate(&["shop.example"], 9_000))).result().unwrap();
    assert!(!cluster.state.tls.orders.contains_key("shop.example"));
    assert_eq!(cluster.due_orders(5_999), ["www.shop.example"]);
    let renewal = DueOrder { name: "shop.example".to_owned(), replaces: Some(CertificateId(1)), attempts: 0 };
    assert!(order_schedule(&cluster.state).iter().any(|(at, due)| *at <= 6_000 && *due == renewal));
    cluster
        .apply_acme_update(AcmeUpdate::Renewal { certificate: CertificateId(1), at: 7_000 })
        .result()
        .unwrap();
    assert_eq!(cluster.due_orders(6_999), ["www.shop.example"]);
    cluster.apply_acme_update(AcmeUpdate::Issued(certificate(&["shop.example"], 90_000))).result().unwrap();
    assert_eq!(cluster.state.tls.certificates.keys().collect::<Vec<_>>(), [&CertificateId(2)]);
}

#[test]
fn deployment_brings_the_failed_orders_of_its_names_forward() {
    let mut cluster = Cluster::new();
    cluster.create_projects(&["shop", "blog"]);
    cluster.succeed(deploy('a', with_domain("shop.example")));
    cluster.write_ok(add_domain("shop", "limited.example"));
    cluster.write_ok(add_domain("blog", "blog.example"));
    cluster.write_ok(Command::SetAcme { acme: Some(acme()), basis: None });
    // The first deployment is identical to the running one, and the second has a new source.
    for digest in ['a', 'b'] {
        for (name, earliest_retry_at) in
            [("shop.example", Some(5_000)), ("blog.example", Some(5_000)), ("limited.example", None)]
        {
            let (name, reason) = (name.to_owned(), "timeout".to_owned());
            let failure = AcmeUpdate::Failed { name, reason, retry_at: 90_000, earliest_retry_at };
            cluster.apply_acme_update(failure).result().unwrap();
        }
        assert!(cluster.due_orders(89_999).is_empty());
        cluster.write(deploy(digest, with_domain("shop.example"))).result().unwrap();
        assert!(cluster.due_orders(4_999).is_empty());
        assert_eq!(cluster.due_orders(5_000), ["shop.example"]);
        assert_eq!(cluster.due_orders(89_999), ["shop.example"]);
    }
}

#[test]
fn uploaded_certificate_takes_precedence_until_it_expires() {
    let mut cluster = Cluster::new();
    cluster.succeed(deploy('a', with_domain("www.shop.example")));
    cluster.write_ok(Command::SetAcme { acme: Some(acme()), basis: None });
    cluster.write_ok(Command::PutCertificate(certificate(&["*.shop.example"], 50_000)));
    assert_eq!(cluster.certificate_of("www.shop.example"), Some(CertificateId(1)));
    assert_eq!(cluster.certificate_of("shop.example"), None);
    assert_eq!(cluster.certificate_of("a.b.shop.example"), None);
    assert!(cluster.due_orders(49_999).is_empty());
    assert_eq!(cluster.due_orders(50_000), ["www.shop.example"]);
    // A new certificate for the same names replaces the old one, even if it expires earlier.
    cluster.write_ok(Command::PutCertificate(certificate(&["*.shop.example"], 40_000)));
    assert_eq!(cluster.certificate_of("www.shop.example"), Some(CertificateId(2)));
    assert_eq!(cluster.state.tls.certificates.len(), 1);

    for (bad_certificate, expected) in [
        (Certificate { names: Default::default(), ..certificate(&["a.b"], 9) }, "1 to 100 names"),
        (certificate(&["*"], 9), "host name"),
        (certificate(&["A.b"], 9), "must be written"),
        (certificate(&["a.b"], 0), "expires before it becomes valid"),
        (Certificate { chain: "x".repeat(70_000), ..certificate(&["a.b"], 9) }, "too long"),
    ] {
        assert!(cluster.write_err(Command::PutCertificate(bad_certificate)).contains(expected), "{expected}");
    }
}

#[test]
fn expired_certificate_stays_until_each_of_its_domains_has_another() {
    let mut cluster = Cluster::new();
    cluster.succeed(deploy('a', spec()));
    for name in ["a.example", "b.example", "c.example"] {
        cluster.write_ok(add_domain("shop", name));
    }
    cluster.write_ok(Command::PutCertificate(certificate(&["a.example", "b.example"], 5_000)));
    cluster.write_ok(Command::PutCertificate(certificate(&["unused.example"], 5_000)));
    cluster.clock = 6_000;
    for name in ["c.example", "b.example", "a.example"] {
        assert_eq!(cluster.certificate_of("a.example"), Some(CertificateId(1)), "before {name}");
        cluster.write_ok(Command::PutCertificate(certificate(&[name], 50_000)));
    }
    assert_eq!(cluster.state.tls.certificates.keys().map(|id| id.0).collect::<Vec<_>>(), [3, 4, 5]);
}

#[test]
fn removing_a_domain_removes_its_unused_certificate() {
    let mut cluster = Cluster::new();
    cluster.succeed(deploy('a', spec()));
    for name in ["a.example", "b.example", "www.b.example"] {
        cluster.write_ok(add_domain("shop", name));
    }
    cluster.write_ok(Command::PutCertificate(certificate(&["a.example"], 50_000)));
    cluster.write_ok(Command::PutCertificate(certificate(&["b.example", "*.b.example"], 50_000)));
    cluster.write_ok(remove_domain("a.example"));
    cluster.write_ok(remove_domain("b.example"));
    assert_eq!(cluster.state.tls.certificates.keys().collect::<Vec<_>>(), [&CertificateId(2)]);
    cluster.write_ok(remove_domain("www.b.example"));
    assert!(cluster.state.tls.certificates.is_empty());
}

#[test]
fn challenge_is_awaited_until_every_edge_serves_it() {
    let mut cluster = Cluster::new();
    cluster.succeed(deploy('a', with_domain("shop.example")));
    cluster.write_ok(Command::SetAcme { acme: Some(acme()), basis: None });
    let challenge = |name: &str| AcmeUpdate::Challenge {
        name: name.to_owned(),
        token: "t".to_owned(),
        key_authorization: "t.print".to_owned(),
    };
    assert!(cluster.apply_acme_update(challenge("not-ours.example")).result().is_err());
    let challenge_index = cluster.apply_acme_update(challenge("shop.example")).index;
    let table = routes(&cluster.state, NodeId(1));
    assert_eq!(
        (table.challenges[0].host.as_str(), table.challenges[0].token.as_str()),
        ("shop.example", "t")
    );
    assert_eq!(assignment(&cluster.state, NodeId(1)).awaited_index, Some(challenge_index));
    assert!(!is_served_by_all_edges(&cluster.state, challenge_index));
    cluster.observe(9, Observation::Applied { index: challenge_index });
    assert!(is_served_by_all_edges(&cluster.state, challenge_index));
    assert_eq!(assignment(&cluster.state, NodeId(1)).awaited_index, None);
    cluster.fail_order("shop.example", 1).result().unwrap();
    assert!(routes(&cluster.state, NodeId(1)).challenges.is_empty());
}

#[test]
fn acme_account_is_tied_to_its_directory() {
    let mut cluster = Cluster::new();
    let store_account = |directory: &str| {
        let account = Redacted("sealed".to_owned());
        Command::Certify(AcmeUpdate::Account { directory: directory.to_owned(), account })
    };
    assert!(
        cluster.write_err(store_account("https://ca.example/dir")).contains("ACME settings have changed")
    );
    cluster.write_ok(Command::SetAcme { acme: Some(acme()), basis: None });
    cluster.write_ok(store_account("https://ca.example/dir"));
    assert!(
        cluster.write_err(store_account("https://other.example/dir")).contains("ACME settings have changed")
    );
    assert!(matches!(
        cluster.write(Command::SetAcme { acme: Some(acme()), basis: None }).outcome,
        Outcome::NoChange(_)
    ));
    let account = |cluster: &Cluster| cluster.state.tls.acme.as_ref().and_then(|a| a.account.clone());
    assert!(account(&cluster).is_some());
    let other_server = Acme { directory: "https://other.example/dir".to_owned(), ..acme() };
    cluster.write_ok(Command::SetAcme { acme: Some(other_server), basis: None });
    assert!(account(&cluster).is_none());
    let insecure_acme = Acme { directory: "http://ca.example/dir".to_owned(), ..acme() };
    assert!(
        cluster.write_err(Command::SetAcme { acme: Some(insecure_acme), basis: None }).contains("https://")
    );
    cluster.write_ok(Command::SetAcme { acme: None, basis: None });
    assert!(cluster.state.tls.acme.is_none());
}

#[test]
fn wildcard_certificate_enables_https_redirect_only_for_its_environment() {
    let mut cluster = Cluster::new();
    cluster.create_projects(&["shop", "blog"]);
    cluster.succeed(deploy('a', with_domain("shop.example")));
    cluster.write_ok(add_domain("blog", "blog.example"));
    cluster.write_ok(add_domain("shop", "*.wild.example"));
    let mut wildcard = certificate(&["*.example"], 9_000);
    wildcard.origin = CertificateOrigin::Uploaded;
    wildcard.environment = Some(EnvironmentId(1));
    cluster.write_ok(Command::PutCertificate(wildcard.clone()));
    let Command::Deploy { source, spec, .. } = deploy('a', spec()) else { panic!() };
    let (project, environment) = ("blog".to_owned(), "production".to_owned());
    cluster.succeed(Command::Deploy {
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
    });
    let table = routes(&cluster.state, NodeId(1));
    let redirects = |host: &str| table.routes.iter().any(|r| r.redirect && r.hosts.iter().any(|h| h == host));
    assert_eq!(["shop.example", "*.wild.example", "blog.example"].map(redirects), [true, true, false]);

    cluster.write_ok(remove_domain("blog.example"));
    assert_eq!(cluster.state.tls.certificates.len(), 1);
    cluster.write_ok(Command::RemoveCertificate { certificate: CertificateId(1) });
    assert!(cluster.state.tls.certificates.is_empty());
}

#[test]
fn reports_failed_renewal_of_shared_wildcard() {
    let mut cluster = Cluster::new();
    cluster.state.domain = "apps.example".to_owned();
    cluster.succeed(deploy('a', spec()));
    let dns =
        AcmeDns { provider: "rfc2136".to_owned(), zones: [].into(), secret: Redacted("sealed".to_owned()) };
    cluster.write_ok(Command::SetAcme { acme: Some(Acme { dns: Some(dns), ..acme() }), basis: None });
    let wildcard = certificate(&["*.apps.example"], 10 * 86_400_000);
    cluster.apply_acme_update(AcmeUpdate::Issued(wildcard)).result().unwrap();
    assert_eq!(expiring_certificates(&cluster.state, cluster.clock), []);

    cluster.fail_order("*.apps.example", 1).result().unwrap();
    let (name, _) = order_for(&cluster.state, "shop.apps.example", DomainOrigin::Default).unwrap();
    assert_eq!(name, "*.apps.example");
    assert_eq!(expiring_certificates(&cluster.state, cluster.clock), [(CertificateId(1), 14)]);
    assert_eq!(
        expiring_certificates_in_format(&cluster.state, cluster.clock, LogFormat(MACHINES_FORMAT)),
        []
    );

    cluster.write_ok(Command::Notify(NotifyCommand::Expiring));
    assert!(cluster.state.events.values().any(|e| matches!(e.kind, EventKind::CertificateExpiring { .. })));
}
