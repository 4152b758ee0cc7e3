//! Tests of `X-Forwarded-*` and related headers, which identify the client to the application.

use crate::guards::PROTOCOL_HEADERS;
use crate::support::{App, Authority, Client, Edge, EdgeBuilder, HOST, RequestHead, choice, table, target};

const SPOOFED_HEADERS: &str = "X-Forwarded-For: 10.0.0.1\r\nX-Forwarded-For: 10.0.0.2\r\nx-forwarded-for: 10.0.0.3\r\n\
    X-Forwarded-Proto: https\r\nX-Forwarded-Host: evil.test\r\nX-Forwarded-Port: 1\r\nX-Forwarded-Prefix: /p\r\n\
    X-Real-IP: 10.0.0.4\r\nForwarded: for=1.1.1.1\r\nX_Forwarded_For: 9.9.9.9\r\nX-Forwarded_For: 9.9.9.8\r\n\
    Connection: X-Forwarded-For, X-Forwarded-Port, X-Real-IP, X-Secret\r\nX-Secret: 1\r\nAccept: */*\r\n\
    True-Client-IP: 1.1.1.1\r\nX-Forwarded-Ssl: evil\r\n\
    Temps-Environment: 7\r\nTemps-Release: 7\r\nTemps-Host: evil.test\r\n";

async fn send_spoofed_headers(mut client: Client, app: &App, protocol: &str) -> RequestHead {
    client.send(format!("GET / HTTP/1.1\r\nHost: {HOST}:81\r\n{protocol}{SPOOFED_HEADERS}\r\n")).await;
    let response = client.read_response().await;
    assert!(matches!(response.status, 200 | 101), "{}", response.text());
    app.requests().pop().unwrap()
}

fn assert_headers(head: &RequestHead, expected: &[(&str, &str)]) {
    for (name, value) in expected {
        assert_eq!(head.header_values(name), [*value], "{name} in {}", head.raw);
    }
    let lowercase_head = head.raw.to_lowercase();
    for forbidden in ["9.9.9", "secret", "temps-", "connection: x-"] {
        assert!(!lowercase_head.contains(forbidden), "{forbidden} in {}", head.raw);
    }
}

fn assert_spoofed_headers_replaced(head: &RequestHead, peer: &str) {
    assert_headers(
        head,
        &[
            ("x-forwarded-for", peer),
            ("x-real-ip", peer),
            ("x-forwarded-proto", "http"),
            ("x-forwarded-host", "a.test:81"),
            ("x-forwarded-port", "81"),
            ("host", "a.test:81"),
            ("accept", "*/*"),
        ],
    );
    let lowercase_head = head.raw.to_lowercase();
    for forbidden in ["10.0.0", "1.1.1.1", "https", "evil", "prefix", "forwarded:"] {
        assert!(!lowercase_head.contains(forbidden), "{forbidden} in {}", head.raw);
    }
}

/// Asserts that the trusted proxy at 127.0.0.2 has supplied the address and the scheme, but not the host.
fn assert_proxy_headers_honoured(head: &RequestHead) {
    assert_headers(
        head,
        &[
            ("x-forwarded-for", "10.0.0.3, 127.0.0.2"),
            ("x-real-ip", "10.0.0.3"),
            ("true-client-ip", "10.0.0.3"),
            ("x-forwarded-proto", "https"),
            ("x-forwarded-host", "a.test:81"),
            ("x-forwarded-port", "81"),
            ("host", "a.test:81"),
        ],
    );
    let lowercase_head = head.raw.to_lowercase();
    for forbidden in ["1.1.1.1", "evil", "prefix", "forwarded:"] {
        assert!(!lowercase_head.contains(forbidden), "{forbidden} in {}", head.raw);
    }
}

fn sorted_lines(head: &RequestHead) -> Vec<String> {
    let mut lines: Vec<_> = head.raw.split("\r\n").map(str::to_owned).collect();
    lines.retain(|line| !line.to_lowercase().starts_with("x-request-id"));
    lines.sort();
    lines
}

#[tokio::test(flavor = "multi_thread")]
async fn replaces_spoofed_forwarding_headers() {
    let edge = Edge::start_single().await;
    let app = App::start("a").await;
    edge.apply_table(1, table(vec![choice(1, 1, 1)], vec![target(1, 1, &app)], &[])).await;
    assert_spoofed_headers_replaced(
        &send_spoofed_headers(Client::connect(edge.http).await, &app, "").await,
        "127.0.0.1",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn takes_address_and_scheme_but_no_host_from_trusted_proxy_through_any_node() {
    let authority = Authority::new();
    let builder = |node| EdgeBuilder {
        trusted_proxies: vec!["127.0.0.2/32".parse().unwrap()],
        ..EdgeBuilder::node(node)
    };
    let (ingress, app_edge) = (builder(1).start(&authority).await, builder(2).start(&authority).await);
    let app = App::start("a").await;
    ingress.apply_table(1, table(vec![choice(1, 2, 1)], vec![], &[&app_edge])).await;
    app_edge.apply_table(1, table(vec![choice(1, 2, 1)], vec![target(1, 1, &app)], &[&ingress])).await;
    for protocol in PROTOCOL_HEADERS {
        let mut headers_by_edge = Vec::new();
        for edge in [&ingress, &app_edge] {
            let direct_head = send_spoofed_headers(Client::connect(edge.http).await, &app, protocol).await;
            assert_spoofed_headers_replaced(&direct_head, "127.0.0.1");
            let proxy = Client::connect_from("127.0.0.2", edge.http).await;
            let proxied_head = send_spoofed_headers(proxy, &app, protocol).await;
            assert_proxy_headers_honoured(&proxied_head);
            headers_by_edge.push((sorted_lines(&direct_head), sorted_lines(&proxied_head)));
        }
        assert_eq!(headers_by_edge[0], headers_by_edge[1]);
    }
}
