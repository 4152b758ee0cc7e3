//! Each release is protected by its own password and IP allowlist.

use std::collections::BTreeSet;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use temps_tests::app::App;
use temps_tests::clients::chrome::Chrome;
use temps_tests::clients::http_client::HttpClient;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT, with_cluster};
use temps_tests::error::Result;
use temps_tests::{check, check_eq, wait};
use toml::{Table, Value};

/// Returns the versions, or error statuses, that a visitor gets from all edges.
fn distinct_responses(cluster: &Cluster, login: &str) -> Result<BTreeSet<String>> {
    let header = format!("Basic {}", STANDARD.encode(login));
    let mut responses = BTreeSet::new();
    for edge in cluster.edges() {
        let mut browser = HttpClient::connect(edge.address, "guarded.localhost")?;
        for _ in 0..10 {
            let page = browser.send(Method::GET, "/", &[("authorization", &header)], "")?;
            responses.insert(if page.status == 200 {
                page.version().to_owned()
            } else {
                page.status.to_string()
            });
        }
    }
    Ok(responses)
}

/// Waits until a visitor with the password sees `member_versions`. Meanwhile, an anonymous visitor must see
/// only `public_versions`.
fn await_versions(cluster: &Cluster, member_versions: &[&str], public_versions: &[&str]) -> Result {
    let leak_check = wait::find("a visitor to see the expected releases", DEPLOY_TIMEOUT, || {
        let members_see_expected = distinct_responses(cluster, "ann:secret")
            .is_ok_and(|versions| versions.iter().eq(member_versions));
        let anonymous_versions = distinct_responses(cluster, "").ok()?;
        let has_leak = anonymous_versions.iter().any(|version| !public_versions.contains(&version.as_str()));
        (members_see_expected || has_leak).then_some((has_leak, anonymous_versions))
    })?;
    check!(!leak_check.0, "a visitor without the password saw {:?}", leak_check.1);
    Ok(())
}

/// A canary adds a password, the next release replaces the password with an allowlist, and a rollback
/// has both.
#[test]
#[ignore = "slow"]
fn a_release_never_serves_without_its_own_password() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let app = |version| App::named("guarded", version);
        cluster.deploy_ok(&app("v1")?)?;
        let step =
            Table::from_iter([("weight".to_owned(), Value::from(50)), ("hold".to_owned(), "10m".into())]);
        let canary_app = app("v2")?
            .env("LOGIN", "ann:secret")?
            .set("routes.basic_auth", "LOGIN")?
            .set("deploy.strategy", "canary")?
            .set("deploy.canary.steps", vec![step])?;
        let number = cluster.deploy_detached(&canary_app)?;
        await_versions(cluster, &["v1", "v2"], &["v1"])?;
        cluster.cli().text(&["deployments", "promote", &number.to_string(), "--all"])?;
        await_versions(cluster, &["v2"], &["v1", "401"])?;
        cluster.await_finished(number, DEPLOY_TIMEOUT)?;

        let allowlisted_app =
            app("v3")?.set("routes.allow", vec!["192.0.2.0/24"])?.set("rollback.watch", "10m")?;
        let directory = cluster.write_app(&allowlisted_app)?;
        cluster.cli().text(&["deploy", &directory, "-y", "--detach", "--accept", "no-password"])?;
        await_versions(cluster, &["403"], &["401", "403"])?;
        cluster.cli().text(&["deployments", "rollback", "-p", "guarded", "-e", "production", "-y"])?;
        await_versions(cluster, &["403"], &["403"])?;
        let directory =
            cluster.write_app(&app("v4")?.env("LOGIN", "ann:secret")?.set("routes.basic_auth", "LOGIN")?)?;
        cluster.cli().text(&["deploy", &directory, "-y", "--detach", "--accept", "no-allowlist"])?;
        await_versions(cluster, &["v4"], &["401", "403"])
    })
}

/// After the login, a page uses the `Authorization` header for itself, and the application never gets the
/// password unless it asks for it.
#[test]
#[ignore = "needs Chromium"]
fn browser_logs_in_once_and_keeps_authorization_header() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let app =
            App::named("members", "v1")?.env("LOGIN", "ann:secret")?.set("routes.basic_auth", "LOGIN")?;
        cluster.deploy_ok(&app)?;
        let edge = cluster.edges()[0].address;
        let browser_dir = cluster.root().join("browser-members");
        std::fs::create_dir_all(&browser_dir)?;
        let host_rule = format!("--host-resolver-rules=MAP members.localhost {}", edge.ip());
        let chrome = Chrome::start_with(&browser_dir, [edge], &[&host_rule])?;
        let origin = format!("members.localhost:{}", edge.port());
        chrome.open(&format!("http://ann:secret@{origin}/"))?;
        let received_authorization = |headers: &str| {
            chrome.evaluate(&format!(
                "return fetch('http://{origin}/headers', {{ headers: {headers} }})
                .then(response => response.json()).then(headers => headers.authorization ?? 'none')"
            ))
        };
        check_eq!(received_authorization("{}")?, "none", "the password");
        check_eq!(
            received_authorization("{ authorization: 'Bearer 1' }")?,
            "Bearer 1",
            "the page's own token"
        );

        cluster.deploy_ok(&app.set("routes.pass_authorization", true)?)?;
        let header = format!("Basic {}", STANDARD.encode("ann:secret"));
        wait::until("the application to get the password", DEPLOY_TIMEOUT, || {
            received_authorization("{}").is_ok_and(|received| received == header.as_str())
        })
    })
}
