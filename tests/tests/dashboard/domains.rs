//! The forms of domains and certificates.

use std::net::TcpListener;
use std::time::Duration;
use std::{fs, thread};

use serde_json::Value;
use temps_tests::app::App;
use temps_tests::clients::http_client::HttpClient;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::error::{Context, Result};
use temps_tests::services::acme::{Pebble, generate_certificate};
use temps_tests::wait;

use crate::walk::Walk;

pub(crate) const FORMS: &[&str] = &[
    "AddDomain",
    "VerifyDomain",
    "RemoveCertificate",
    "RemoveDomain",
    "ChangeClusterDomain",
    "ForgetClusterDomain",
    "SetAcme",
    "StopAcme",
];

const PAGE: &str = "/domains";
const LIST: &[&str] = &["domains", "list"];
const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
#[ignore = "needs root, Chromium and Pebble"]
fn forms_work_in_a_browser() -> Result {
    let cluster = Cluster::start_with(Backend::Processes, 1, "15s")?;
    cluster.deploy_ok(&App::named("shop", "v1")?)?;
    let walk = Walk::start(&cluster, FORMS)?;
    own_domains(&cluster, &walk)?;
    verification(&cluster, &walk)?;
    cluster_domain(&cluster, &walk);
    automatic_certificates(&cluster, &walk)?;
    walk.finish()?;
    cluster.close()
}

fn own_domains(cluster: &Cluster, walk: &Walk) -> Result {
    let [chain, key, root] = generate_certificate(&["shop.test"])?;
    walk.form("AddDomain", PAGE)
        .fill("name", "shop.test")
        .fill("target", "shop/production")
        .fill("certificate", &chain)
        .fill("private_key", &key)
        .invalid("name", "a b", "a b")
        .says("shop.test belongs to shop / production, with your certificate")
        .reads(LIST, "/domains")
        .expects(|domains| find(domains, "shop.test")["certificate"]["from"] == "uploaded")
        .then(|| await_https(cluster, "shop.test", &root))
        .undo_with(|| {
            cluster.cli().text(&["domains", "rm", "shop.test"])?;
            wait::until("HTTPS to end", TIMEOUT, || !serves_https(cluster, "shop.test", &root))
        })
        .run();

    let files = ["chain.pem", "key.pem"].map(|name| cluster.root().join(name).display().to_string());
    fs::write(&files[0], &chain)?;
    fs::write(&files[1], &key)?;
    walk.form("RemoveCertificate", "/projects/shop/production/domains")
        .asks("Remove the certificate of shop.test")
        .says("The certificate of shop.test was removed")
        .reads(LIST, "/domains")
        .expects(|domains| find(domains, "shop.test").get("certificate") == Some(&Value::Null))
        .undo(&["domains", "add", "shop.test", "-p", "shop", "--cert", &files[0], "--key", &files[1]])
        .run();

    walk.form("RemoveDomain", PAGE)
        .having("name", "shop.test")
        .asks("Remove the domain shop.test from shop / production")
        .says("The domain shop.test was removed")
        .reads(LIST, "/domains")
        .expects(|domains| find(domains, "shop.test").is_null())
        .undo(&["domains", "add", "shop.test", "-p", "shop"])
        .run();
    Ok(())
}

fn verification(cluster: &Cluster, walk: &Walk) -> Result {
    // An address needs no DNS record.
    let edge = cluster.nodes[0].config.edge_addr;
    let name = edge.ip().to_string();
    cluster.cli().text(&["domains", "add", &name, "-p", "shop"])?;
    // Without a port, Temps probes port 80. Another server responds there.
    let listener = TcpListener::bind((edge.ip(), 80)).context("port 80")?;
    thread::spawn(move || listener.incoming().for_each(drop));
    walk.form("VerifyDomain", PAGE).having("name", &name).shows("does not point to this cluster").run();
    walk.form("VerifyDomain", format!("{PAGE}/{name}"))
        .fill("port", edge.port().to_string())
        .invalid("port", "http", "Enter a whole number")
        .shows("a node of this cluster")
        .run();
    cluster.cli().text(&["domains", "rm", &name]).map(drop)
}

fn cluster_domain(cluster: &Cluster, walk: &Walk) {
    walk.form("ChangeClusterDomain", PAGE)
        .fill("name", "apps.test")
        .invalid("name", "apps.test:8080", "must not have a scheme, a port or a path")
        .asks("to apps.test")
        .says("The cluster's domain is now apps.test")
        .reads(&["cluster", "domain"], "/domain")
        .expects(|domain| domain == "apps.test")
        .undo(&["cluster", "domain", "old.test"])
        .run();

    walk.form("ForgetClusterDomain", PAGE)
        .having("name", "old.test")
        .asks("under old.test")
        .says("The addresses under old.test are no longer served")
        .reads(LIST, "/domains")
        .expects(|domains| find(domains, "shop.old.test").is_null())
        .undo_with(|| {
            let change = |name| cluster.cli().text(&["cluster", "domain", name]).map(drop);
            ["old.test", "apps.test"].into_iter().try_for_each(change)
        })
        .run();
}

fn automatic_certificates(cluster: &Cluster, walk: &Walk) -> Result {
    let config = &cluster.nodes[0].config;
    let validity = Duration::from_secs(3_600);
    let pebble =
        Pebble::start(cluster.root(), config.edge_addr.port(), config.edge_tls_addr.port(), validity)?;
    let (directory, root_path) = (&pebble.directory_url, pebble.server_ca_path.to_string_lossy());
    let account = ["cluster", "acme"];
    walk.form("SetAcme", PAGE)
        .fill("directory", directory)
        .fill("email", "ops@example.com")
        .fill("root", fs::read_to_string(&pebble.server_ca_path)?)
        .fill("terms", "on")
        .invalid_with(
            &[("terms", ""), ("external_id", "id"), ("external_key", "c2VjcmV0LWtleQ")],
            "terms",
            "agree",
        )
        .says("The account was saved")
        .reads(&account, "/acme")
        .expects(|account| account["directory"] == **directory)
        .then(|| await_https(cluster, "shop.apps.test", &pebble.issuer_root_pem))
        .undo(&["cluster", "acme", "--off"])
        .run();

    // The form now shows the stored account, which it must not change by itself.
    walk.form("SetAcme", PAGE)
        .fill("email", "tls@example.com")
        .invalid_with(
            &[("email", "nobody"), ("external_id", "id"), ("external_key", "c2VjcmV0LWtleQ")],
            "email",
            "not a valid",
        )
        .says("tls@example.com")
        .reads(&account, "/acme")
        .expects(|account| account.to_string().contains("tls@example.com"))
        .undo(&["cluster", "acme", "--email", "ops@example.com"])
        .run();

    walk.form("StopAcme", PAGE)
        .asks(format!("Stop ordering certificates from {directory}"))
        .says("no longer ordered")
        .reads(&account, "/acme")
        .expects(Value::is_null)
        .undo(&["cluster", "acme", "--agree-to-terms", "--root", &root_path, "--directory", directory])
        .run();
    Ok(())
}

fn find<'a>(domains: &'a Value, name: &str) -> &'a Value {
    domains.as_array().into_iter().flatten().find(|domain| domain["domain"] == name).unwrap_or(&Value::Null)
}

fn serves_https(cluster: &Cluster, host: &str, root: &str) -> bool {
    let client = HttpClient::connect_tls(cluster.nodes[0].config.edge_tls_addr, host, root);
    client.and_then(|mut client| client.get("/")).is_ok_and(|page| page.status == 200)
}

fn await_https(cluster: &Cluster, host: &str, root: &str) -> Result {
    wait::until(&format!("HTTPS at {host}"), TIMEOUT, || serves_https(cluster, host, root))
}
