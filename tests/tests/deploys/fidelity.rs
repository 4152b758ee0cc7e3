//! Headers and host names reach the application as expected.

use serde_json::Value;
use temps_tests::app::App;
use temps_tests::clients::http_client::{self, HttpClient};
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::with_cluster;
use temps_tests::error::Result;
use temps_tests::{check, check_eq};

/// The edge replaces client-supplied forwarding headers with the values it observed.
#[test]
#[ignore = "needs Docker"]
fn every_edge_overwrites_forwarding_headers() -> Result {
    with_cluster(Backend::Docker, |cluster| {
        let app = App::named("alone", "v1")?.set("processes.web.instances", 1)?;
        cluster.deploy_ok(&app)?;
        let spoofed_headers = [
            ("x-forwarded-for", "10.0.0.1"),
            ("X-Forwarded-For", "10.0.0.2"),
            ("x-forwarded-proto", "https"),
            ("forwarded", "for=1.1.1.1"),
            ("x-real-ip", "9.9.9.9"),
            ("connection", "x-forwarded-for"),
        ];
        let mut forwarded_requests = 0;
        for target in cluster.edges() {
            let mut browser = HttpClient::connect(target.address, "alone.localhost")?;
            for _ in 0..3 {
                let page = browser.send(http::Method::GET, "/headers", &spoofed_headers, "")?;
                let received_headers: Value = serde_json::from_slice(&page.body)?;
                let header = |name: &str| {
                    received_headers.get(name).and_then(Value::as_str).unwrap_or_default().to_owned()
                };
                check_eq!(
                    header("x-forwarded-for"),
                    cluster.host_ip().to_string(),
                    "through {}: {received_headers}",
                    target.name
                );
                check_eq!(header("x-forwarded-proto"), "http", "through {}: {received_headers}", target.name);
                check_eq!(header("host"), "alone.localhost", "through {}: {received_headers}", target.name);
                let has_spoofed_value = ["1.1.1.1", "9.9.9.9", "10.0.0."]
                    .iter()
                    .any(|value| received_headers.to_string().contains(value));
                check!(
                    !has_spoofed_value,
                    "a spoofed header passed through {}: {received_headers}",
                    target.name
                );
                forwarded_requests += usize::from(page.header("x-node") != target.name);
            }
        }
        check_eq!(forwarded_requests, 6, "requests forwarded to another node");
        Ok(())
    })
}

/// Host matching ignores case, port and a trailing dot. An unknown host matches no route.
#[test]
fn normalizes_host_names_before_matching() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        cluster.deploy_ok(&App::quick("v1")?)?;
        for target in cluster.edges() {
            for host in ["HELLO.localhost", "hello.localhost:8080", "hello.localhost.", "hello.localhost.:80"]
            {
                check_eq!(
                    http_client::get(target.address, host, "/")?.version(),
                    "v1",
                    "{host} at {}",
                    target.name
                );
            }
            for host in ["other.localhost", "[::1]:80", "localhost"] {
                let page = http_client::get(target.address, host, "/")?;
                check!(matches!(page.status, 404 | 421), "{host} got {}", page.status);
                check_eq!(page.version(), "", "{host} at {}", target.name);
            }
            let response = HttpClient::connect(target.address, "hello.localhost")?.send(
                http::Method::GET,
                "/",
                &[("host", "other.localhost")],
                "",
            )?;
            check_eq!(response.status, 400, "two Host headers");
        }
        Ok(())
    })
}

/// Every edge passes webhooks to its server, which checks their signature. Other paths still go to the
/// application.
#[test]
fn every_edge_passes_webhooks_to_its_server() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        cluster.deploy_ok(&App::quick("v1")?)?;
        for target in cluster.edges() {
            let mut forge = HttpClient::connect(target.address, "hello.localhost")?;
            let response =
                forge.send(http::Method::POST, "/.well-known/temps-cluster/hooks/hello", &[], "{}")?;
            check!(response.status == 403 && response.text().contains("signature"), "{response:?}");
            check_eq!(
                forge.send(http::Method::POST, "/hooks/hello", &[], "")?.version(),
                "v1",
                "{}",
                target.name
            );
        }
        Ok(())
    })
}
