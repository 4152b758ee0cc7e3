//! Tests of floating IP providers against mocks based on their API documentation.

use std::sync::atomic::{AtomicU64, Ordering};

use serde_json::{Value, json};
use temps_core::model::{Node, NodeId};
use temps_ledger::Ledger;

use crate::mock::MockHttpServer;
use crate::provider::Provider;

async fn test_node() -> Node {
    crate::testing::bootstrap_ledger().await.state().nodes[&NodeId(1)].clone()
}

fn post_requests(mock: &MockHttpServer) -> Vec<(String, String)> {
    mock.requests().into_iter().filter(|(request, _)| request.starts_with("POST")).collect()
}

#[tokio::test]
async fn assigns_hetzner_floating_ip() {
    let assigned_server = AtomicU64::new(40);
    let mock = MockHttpServer::start(move |request, body| {
        let page = |ip: &str, next: Value| {
            json!({ "floating_ips": [{ "id": 7, "ip": ip }], "meta": { "pagination": { "next_page": next } } })
        };
        let response = match request {
            "GET /servers?name=n1" => json!({ "servers": [{ "id": 41 }] }),
            "GET /floating_ips?page=1&per_page=50" => page("192.0.2.9", json!(2)),
            "GET /floating_ips?page=2&per_page=50" => page("2001:db8:1:2::/64", Value::Null),
            "GET /floating_ips/7" => json!({ "floating_ip": { "server": assigned_server.load(Ordering::SeqCst) } }),
            "POST /floating_ips/7/actions/assign" if body == r#"{"server":41}"# => {
                assigned_server.store(41, Ordering::SeqCst);
                json!({ "action": { "id": 1, "status": "running" } })
            }
            "GET /actions/1" => json!({ "action": { "id": 1, "status": "success" } }),
            "POST /floating_ips/7/actions/assign" if body == r#"{"server":42}"# => {
                json!({ "action": { "id": 2, "status": "error", "error": { "message": "Action failed" } } })
            }
            _ => return (423, json!({ "error": { "message": "locked" } }).to_string()),
        };
        (200, response.to_string())
    })
    .await;
    let (provider, mut node) =
        (Provider::with_settings("hetzner", &[("token", "t"), ("url", &mock.url)]), test_node().await);
    let ip = "2001:db8:1:2::1".parse().unwrap();
    for _ in 0..2 {
        provider.assign_floating_ip(ip, &node).await.unwrap();
    }
    assert_eq!(post_requests(&mock).len(), 1, "the IP should be assigned only once");
    let error = provider.assign_floating_ip("192.0.2.1".parse().unwrap(), &node).await.unwrap_err();
    assert_eq!(error, "the token has no access to the floating IP 192.0.2.1");
    node.facts.labels.insert("server_id".to_owned(), "99".to_owned());
    assert_eq!(provider.assign_floating_ip(ip, &node).await.unwrap_err(), "locked (423 Locked)");
    node.facts.labels.insert("server_id".to_owned(), "42".to_owned());
    assert_eq!(provider.assign_floating_ip(ip, &node).await.unwrap_err(), "the change failed: Action failed");
}

#[tokio::test]
async fn assigns_digitalocean_reserved_ip() {
    for (ip, path, field, action_path) in [
        ("192.0.2.9", "/reserved_ips/192.0.2.9", "reserved_ip", "/reserved_ips/192.0.2.9/actions/7"),
        ("2001:db8::9", "/reserved_ipv6/2001:db8::9", "reserved_ipv6", "/actions/7"),
    ] {
        let (assigned, requested) = (AtomicU64::new(4), AtomicU64::new(0));
        // An action is still in progress when it is returned. It then succeeds only for droplet 5.
        let mock = MockHttpServer::start(move |request, body| {
            let action = |status: &str| json!({ "action": { "id": 7, "status": status } });
            let response = match request.split_once(' ').unwrap() {
                ("GET", "/droplets?name=n1") => json!({ "droplets": [{ "id": 5 }] }),
                ("GET", "/droplets?name=broken") => json!({ "droplets": [{ "id": 6 }] }),
                ("GET", "/droplets?name=twin") => json!({ "droplets": [{ "id": 1 }, { "id": 2 }] }),
                ("GET", target) if target == path => {
                    json!({ field: { "droplet": { "id": assigned.load(Ordering::SeqCst) } } })
                }
                ("POST", target) if target == format!("{path}/actions") => {
                    let body: Value = serde_json::from_str(body).unwrap();
                    requested.store(body["droplet_id"].as_u64().unwrap(), Ordering::SeqCst);
                    action("in-progress")
                }
                ("GET", target) if target == action_path && requested.load(Ordering::SeqCst) == 5 => {
                    assigned.store(5, Ordering::SeqCst);
                    action("completed")
                }
                ("GET", target) if target == action_path => action("errored"),
                _ => return (404, json!({ "message": "not found" }).to_string()),
            };
            (200, response.to_string())
        })
        .await;
        let provider = Provider::with_settings("digitalocean", &[("token", "t"), ("url", &mock.url)]);
        let (ip, mut node) = (ip.parse().unwrap(), test_node().await);
        for _ in 0..2 {
            provider.assign_floating_ip(ip, &node).await.unwrap();
        }
        let body = json!({ "type": "assign", "droplet_id": 5 }).to_string();
        assert_eq!(post_requests(&mock), [(format!("POST {path}/actions"), body)]);
        node.name = "broken".to_owned();
        let error = provider.assign_floating_ip(ip, &node).await.unwrap_err();
        assert_eq!(error, format!("the action 7 that assigns {ip} to droplet 6 failed"));
        node.name = "twin".to_owned();
        let error = provider.assign_floating_ip(ip, &node).await.unwrap_err();
        assert!(error.contains("set `server_id` under `[labels]`"), "{error}");
    }
}

#[tokio::test]
async fn command_provider_receives_address_and_server() {
    let directory = tempfile::tempdir().unwrap();
    let program = directory.path().join("move");
    std::fs::write(&program, "#!/bin/sh\necho \"$TOKEN $*\" >&2\nexit 1\n").unwrap();
    std::fs::set_permissions(&program, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    let provider =
        Provider::with_settings("command", &[("run", &program.display().to_string()), ("TOKEN", "t")]);
    let error =
        provider.assign_floating_ip("192.0.2.9".parse().unwrap(), &test_node().await).await.unwrap_err();
    assert!(error.ends_with("failed: t assign 192.0.2.9 n1"), "{error}");
}
