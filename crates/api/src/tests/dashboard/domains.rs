//! Tests for the pages of domains, and with them for what all forms have in common.

use std::sync::Arc;

use sha2::{Digest, Sha256};
use temps_core::command::{AcmeUpdate, Command};
use temps_core::model::{Certificate, CertificateId, CertificateOrigin, ClusterState, Redacted};
use temps_ledger::Ledger;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::super::cluster::{Cluster, deploy};
use super::forms::PageForm;
use super::text::{assert_contains, assert_not_contains};
use super::{Browser, header};

const PAGE: &str = "/domains";
const TAB: &str = "/projects/shop/production/domains";

async fn start() -> Cluster {
    let cluster = Cluster::start(1).await;
    deploy(&cluster.client(), "v1").await;
    cluster
}

#[tokio::test]
async fn a_repeated_upload_acts_again_and_a_double_click_acts_once() {
    let cluster = start().await;
    let browser = Browser::sign_in(&cluster).await;
    let generated = rcgen::generate_simple_self_signed(["a.example".to_owned()]).unwrap();
    let (chain, key) = (generated.cert.pem(), generated.signing_key.serialize_pem());
    let upload = [("name", "a.example"), ("certificate", chain.as_str()), ("private_key", key.as_str())];
    for page in [PAGE, TAB, PAGE] {
        browser.submit(page, "AddDomain", &upload).await.done("with your certificate");
        assert_eq!(cluster.log.state().tls.certificates.len(), 1);
        let question = browser.press(&browser.fill(page, "RemoveDomain", &upload[..1]).await).await.text;
        assert_contains(&question, &["Remove the domain a.example from shop / production?"]);
        assert_eq!(cluster.log.state().domains.len(), 1, "a question changes nothing");
        let yes = PageForm::confirmation(&question);
        for _ in 0..2 {
            browser.send(&yes).await.done("The domain a.example was removed.");
        }
        assert!(cluster.log.state().domains.is_empty() && cluster.log.state().tls.certificates.is_empty());
    }
}

#[tokio::test]
async fn a_refused_form_returns_with_its_input_and_without_its_secret() {
    let cluster = start().await;
    let browser = Browser::sign_in(&cluster).await;
    browser.submit(TAB, "AddDomain", &[]).await.refused("name", "This field is required.");
    let key = "-----BEGIN PRIVATE KEY-----\nCANARY";
    let values = [("name", "<a>.example"), ("certificate", "no\r\ncertificate"), ("private_key", key)];
    let page =
        browser.submit(TAB, "AddDomain", &values).await.refused("certificate", "Paste the whole PEM").page;
    assert_not_contains(&page, &["CANARY", "<a>.example"]);
    assert_contains(&page, &["<title>Error: Domains of shop", "<details open>"]);
    let returned = PageForm::find(&page, "data-form=\"AddDomain\"", &[]);
    let kept = ["name", "certificate", "private_key"].map(|name| returned.value(name));
    assert_eq!(kept, ["<a>.example", "no\ncertificate", ""]);
    browser.submit(TAB, "AddDomain", &[("name", "a b")]).await.refused("name", "a b");

    let form = browser.fill(TAB, "AddDomain", &[("name", "kept.example")]).await;
    cluster.nodes[0].ledger.lose_quorum();
    let outcome = browser.send(&form).await.refused("", "no quorum");
    assert!(outcome.status == 503 && outcome.page.contains("value=\"kept.example\""), "{}", outcome.page);
}

#[tokio::test]
async fn an_answer_counts_only_for_the_question_that_was_shown() {
    let cluster = start().await;
    let browser = Browser::sign_in(&cluster).await;
    let form = browser.fill(PAGE, "ChangeClusterDomain", &[("name", "a.example")]).await;
    let yes = PageForm::confirmation(&browser.press(&form).await.text);
    browser.submit(PAGE, "ChangeClusterDomain", &[("name", "b.example")]).await.done("now b.example");
    let again = browser.press(&yes).await;
    assert_eq!((again.status, cluster.log.state().domain.as_str()), (409, "b.example"));
    assert_contains(&again.text, &["from b.example to a.example?", "Nothing was changed"]);

    // Only the cluster can write a notice.
    let response = browser.press(&PageForm::confirmation(&again.text)).await;
    let location = header(&response.headers, "location");
    assert_contains(&browser.get(location).await.text, &["id=\"result\"", "is now a.example"]);
    assert_not_contains(&browser.get("/domains?done=Pay+here").await.text, &["id=\"result\"", "Pay"]);
}

#[tokio::test]
async fn verifies_domain_when_node_responds_at_every_address() {
    let cluster = start().await;
    let browser = Browser::sign_in(&cluster).await;
    let add = async |name| browser.submit(PAGE, "AddDomain", &[("name", name)]).await;
    add("127.0.0.1")
        .await
        .done("127.0.0.1 belongs to shop / production. Point the DNS records of the domain");
    add("127.0.0.1").await.done("127.0.0.1 already belongs to shop / production.");
    add("https://Nowhere.invalid/").await.done("nowhere.invalid belongs to");

    let result_page = browser.submit(PAGE, "VerifyDomain", &[("name", "nowhere.invalid")]).await.page;
    assert_contains(&result_page, &["does not point to this cluster", "No address: ", "A or AAAA record"]);

    // Start a fake edge that answers the verification challenge.
    let ca_fingerprint = cluster.nodes[0].identity.ca_fingerprint().unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port().to_string();
    let edge_task = tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut buf = [0; 1_024];
            let bytes_read = stream.read(&mut buf).await.unwrap();
            let path = std::str::from_utf8(&buf[..bytes_read]).unwrap().split(' ').nth(1).unwrap();
            let challenge = path.rsplit('/').next().unwrap();
            let challenge_response =
                hex::encode(Sha256::new().chain_update(ca_fingerprint.0).chain_update(challenge).finalize());
            let response = format!(
                "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{challenge_response}",
                challenge_response.len()
            );
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    });
    let mut form = browser.fill(PAGE, "VerifyDomain", &[("name", "127.0.0.1")]).await;
    form.fields.push(("port".to_owned(), port));
    let result_page = browser.send(&form).await.page;
    assert_contains(
        &result_page,
        &[">points to this cluster", "<code>127.0.0.1</code>", "a node of this cluster"],
    );
    assert_not_contains(&result_page, &["not this cluster"]);
    // Verifying the domain triggers a retry of a failed certificate order.
    let order_failure = AcmeUpdate::Failed {
        name: "127.0.0.1".to_owned(),
        reason: "no A".to_owned(),
        retry_at: 1_800_000_000_000,
        earliest_retry_at: None,
    };
    cluster.write(Command::Certify(order_failure)).await;
    let result_page = browser.send(&form).await.page;
    assert_contains(&result_page, &[">points to this cluster", "a new certificate is being ordered"]);
    edge_task.abort();
    assert!(edge_task.await.unwrap_err().is_cancelled());
    let result_page = browser.send(&form).await.page;
    assert_contains(&result_page, &["does not point to this cluster", "not this cluster", "cannot connect"]);
}

#[tokio::test]
async fn shows_domain_origin_and_failed_renewal() {
    let mut state = ClusterState::default();
    let certificate = Certificate {
        names: ["old.example".to_owned()].into(),
        chain: String::new(),
        key: Redacted(String::new()),
        not_before: 0,
        not_after: 1_800_000_000_000,
        renew_at: 0,
        issuer: "R11".to_owned(),
        origin: CertificateOrigin::Acme,
        environment: None,
    };
    Arc::make_mut(&mut state.tls.certificates).insert(CertificateId(1), certificate);
    let cluster = Cluster::start_from(1, state).await;
    deploy(&cluster.client(), "v1").await;
    let browser = Browser::sign_in(&cluster).await;
    for name in ["old.example", "new.example"] {
        browser.submit(PAGE, "AddDomain", &[("name", name)]).await.done(name);
    }
    let account = [
        ("directory", "https://ca.example/dir"),
        ("email", "ops@example.com"),
        ("root", "-----BEGIN \r\nCERTIFICATE-----\r\n"),
        ("profile", "shortlived"),
        ("terms", "on"),
    ];
    browser.submit(PAGE, "SetAcme", &account[..4]).await.refused("terms", "terms");
    browser.submit(PAGE, "SetAcme", &account).await.done("The account was saved.");
    let order_failure = AcmeUpdate::Failed {
        name: "old.example".to_owned(),
        reason: "no A".to_owned(),
        retry_at: 1_800_000_000_000,
        earliest_retry_at: None,
    };
    cluster.write(Command::Certify(order_failure)).await;
    let page = browser.get(PAGE).await.text;
    let renewal_text = "R11, until 2027-01-15 (renewal failed: no A, retrying at <time data-style=\"zoned\"";
    assert_contains(&page, &["not renewed</span>", renewal_text, ">being ordered</td>"]);
    assert_contains(&page, &["<td>default domain</td>", ">cannot be ordered for this domain</td>"]);

    let untouched = browser.fill(PAGE, "SetAcme", &[]).await;
    let without_root = browser.fill(PAGE, "SetAcme", &[("root", "")]).await;
    let shown = ["directory", "email", "root", "profile"].map(|name| untouched.value(name));
    assert_eq!(shown, [account[0].1, account[1].1, "-----BEGIN \nCERTIFICATE-----\n", "shortlived"]);
    let before = cluster.log.state().tls.acme.clone();
    browser.send(&untouched).await.done("Nothing was changed");
    assert_eq!(cluster.log.state().tls.acme, before);
    // An outdated page changes only the field that was edited in it.
    let other_email = browser.fill(PAGE, "SetAcme", &[("email", "other@example.com")]).await;
    browser.submit(PAGE, "SetAcme", &[("email", "tls@example.com")]).await.done("tls@example.com");
    browser.send(&other_email).await.refused("email", "somebody has set this to tls@example.com");
    browser.send(&without_root).await.done("with the contact address tls@example.com");
    assert_eq!(cluster.log.state().tls.acme.clone().unwrap().root_cert, None);
    let outdated = browser.fill(PAGE, "SetAcme", &[("email", "late@example.com")]).await;
    browser
        .submit(PAGE, "StopAcme", &[])
        .await
        .asked("from https://ca.example/dir")
        .done("no longer ordered");
    browser.send(&outdated).await.refused("", "stopped meanwhile");
}

#[tokio::test]
async fn changes_and_forgets_the_cluster_domain() {
    let cluster = start().await;
    let browser = Browser::sign_in(&cluster).await;
    let change = async |name| browser.submit(PAGE, "ChangeClusterDomain", &[("name", name)]).await;
    change("apps.example:8080").await.refused("name", "must not have a scheme, a port or a path");
    let page = change("Apps.Example.").await.asked("from localhost to").page;
    assert_contains(
        &page,
        &["shop.apps.example", "<td>former domain</td>", "localhost still serves 1 address."],
    );
    let page = browser.submit(PAGE, "ForgetClusterDomain", &[]).await.asked("under localhost").page;
    assert_not_contains(&page, &["shop.localhost", "Forget"]);
}
