//! Each release serves only with its own password and allowlist.

use std::collections::BTreeSet;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use temps_tests::app::App;
use temps_tests::browser::Browser;
use temps_tests::cluster::{Cluster, DEPLOYMENT};
use temps_tests::trouble::Result;
use temps_tests::{check, wait};
use toml::{Table, Value};

/// The versions, or the error statuses, that a visitor gets through all edges.
fn seen(cluster: &Cluster, login: &str) -> Result<BTreeSet<String>> {
    let header = format!("Basic {}", STANDARD.encode(login));
    let mut seen = BTreeSet::new();
    for edge in cluster.edges() {
        let mut browser = Browser::open(edge.address, "guarded.localhost")?;
        for _ in 0..10 {
            let page = browser.ask(Method::GET, "/", &[("authorization", &header)], "")?;
            seen.insert(if page.status == 200 { page.version().to_owned() } else { page.status.to_string() });
        }
    }
    Ok(seen)
}

/// Waits until the visitor with the password sees `member`. Meanwhile a visitor without it must see only `public`.
fn expect(cluster: &Cluster, member: &[&str], public: &[&str]) -> Result {
    let last = wait::find("a visitor to see the expected releases", DEPLOYMENT, || {
        let is_there = seen(cluster, "ann:secret").is_ok_and(|seen| seen.iter().eq(member));
        let others = seen(cluster, "").ok()?;
        let is_wrong = others.iter().any(|version| !public.contains(&version.as_str()));
        (is_there || is_wrong).then_some((is_wrong, others))
    })?;
    check!(!last.0, "a visitor without the password saw {:?}", last.1);
    Ok(())
}

/// A canary adds a password, the next release replaces it with an allowlist, and a rollback restores it.
pub(crate) fn per_release(cluster: &mut Cluster) -> Result {
    let app = |version| App::named("guarded", version);
    cluster.deploy_well(&app("v1")?)?;
    let step = Table::from_iter([("weight".to_owned(), Value::from(50)), ("hold".to_owned(), "10m".into())]);
    let canary = app("v2")?
        .env("LOGIN", "ann:secret")?
        .set("routes.basic_auth", "LOGIN")?
        .set("deploy.strategy", "canary")?
        .set("deploy.canary.steps", vec![step])?;
    let number = cluster.deploy_detached(&canary)?;
    expect(cluster, &["v1", "v2"], &["v1"])?;
    cluster.cli().text(&["deployments", "promote", &number.to_string(), "--all"])?;
    expect(cluster, &["v2"], &["v1", "401"])?;
    cluster.await_end(number, DEPLOYMENT)?;

    let elsewhere = app("v3")?.set("routes.allow", vec!["192.0.2.0/24"])?.set("rollback.watch", "10m")?;
    cluster.deploy_detached(&elsewhere)?;
    expect(cluster, &["403"], &["401", "403"])?;
    cluster.cli().text(&["deployments", "rollback", "-p", "guarded", "-e", "production", "-y"])?;
    expect(cluster, &["v2"], &["401", "403"])
}
