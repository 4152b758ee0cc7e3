//! Tests of unusual but unambiguous clients and applications.

use tokio::io::AsyncWriteExt;

use crate::guards::PROTOCOL_HEADERS;
use crate::responses::app_with_response;
use crate::route_options::get_with_headers;
use crate::streams::start_edge_pair;
use crate::support::{App, Client, HOST, wait_until};

/// Headers that select the fast path and hyper.
const SERVER_HEADERS: [&str; 2] = ["", "Expect: x\r\n"];

async fn app_with_headers(count: usize, more_lines: &str) -> App {
    let lines: String = (0..count).map(|n| format!("X-{n}: 1\r\n")).collect();
    app_with_response(format!("HTTP/1.1 200 OK\r\n{lines}{more_lines}Content-Length: 2\r\n\r\nok").leak())
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn forwards_many_response_headers_and_repairs_obsolete_syntax() {
    for count in [0, 4_000] {
        let app = app_with_headers(count, "Cache-Control : no-cache\r\nFolded: a,\r\n b\r\n").await;
        for edge in start_edge_pair(&app).await {
            for protocol in PROTOCOL_HEADERS {
                let response = get_with_headers(&edge, "/", protocol).await;
                assert_eq!(response.text(), "ok", "{count} {protocol}");
                assert_eq!(
                    ["cache-control", "folded"].map(|n| response.header(n)),
                    [Some("no-cache"), Some("a, b")]
                );
                assert_eq!(response.headers.iter().filter(|(_, value)| value == "1").count(), count);
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn names_the_limit_that_a_response_head_exceeds() {
    for (count, line) in [(5_000, String::new()), (0, format!("X: {}\r\n", "x".repeat(300_000)))] {
        let app = app_with_headers(count, &line).await;
        for edge in start_edge_pair(&app).await {
            let response = Client::connect(edge.http).await.post(HOST, "/", "x").await;
            assert_eq!(response.status, 502);
            assert!(response.text().contains("exceeds 4096 lines or 256 KiB"), "{}", response.text());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn escapes_request_target_but_not_body_or_next_request() {
    let app = App::start("app").await;
    for edge in start_edge_pair(&app).await {
        for headers in SERVER_HEADERS {
            for (target, expected) in [
                (&br#"/?f={"a":1}"#[..], "/?f={%22a%22:1}"),
                (b"/<`>?a=<b>", "/%3C%60%3E?a=%3Cb%3E"),
                (b"/?q=\xe4", "/?q=%E4"),
                (br#"/"valid""#, r#"/"valid""#),
            ] {
                let rest = format!(
                    " HTTP/1.1\r\nHost: {HOST}\r\n{headers}Content-Length: 3\r\n\r\n<\">GET /next HTTP/1.1\r\nHost: {HOST}\r\n\r\n"
                );
                let mut client = Client::connect(edge.http).await;
                client.send([b"POST ", target, rest.as_bytes()].concat()).await;
                assert_eq!(client.read_response().await.text(), "3", "{expected}");
                assert_eq!(client.read_response().await.text(), "app");
                let paths: Vec<_> = app.requests().into_iter().rev().take(2).map(|head| head.path).collect();
                assert_eq!(paths, ["/next", expected]);
            }
        }
        let mut client = Client::connect(edge.http).await;
        assert_eq!(client.get(HOST, "/?a=<b> c").await.status, 400);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn responds_to_client_that_has_finished_sending() {
    let app = App::start("app").await;
    for edge in start_edge_pair(&app).await {
        for (headers, request_count) in SERVER_HEADERS.into_iter().flat_map(|h| [(h, 1), (h, 2)]) {
            let request =
                format!("PUT /slow?150 HTTP/1.1\r\nHost: {HOST}\r\n{headers}Content-Length: 1\r\n\r\nx");
            let mut client = Client::connect(edge.http).await;
            client.send(request.repeat(request_count)).await;
            client.stream.shutdown().await.unwrap();
            let text = String::from_utf8(client.read_to_end().await).unwrap();
            let responses: Vec<_> = text.split_inclusive("\r\n\r\n1").collect();
            assert_eq!(responses.len(), request_count, "{text}");
            assert!(
                responses.iter().all(|r| r.starts_with("HTTP/1.1 200 OK\r\n") && r.ends_with('1')),
                "{text}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_request_that_ends_in_the_middle_of_its_body() {
    let app = App::with_script("app", |mut conn| async move {
        while let Some(head) = conn.read_head().await {
            if conn.read_body(&head).await.is_some() {
                conn.respond("200 OK", "").await;
            }
        }
    })
    .await;
    let edges = start_edge_pair(&app).await;
    for edge in &edges {
        for (rest, status) in [
            ("Content-Length: 9\r\n\r\nabc", 400),
            ("Expect: x\r\nContent-Length: 9\r\n\r\nabc", 400),
            ("Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n", 400),
            ("Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n", 200),
        ] {
            let mut client = Client::connect(edge.http).await;
            client.send(format!("POST / HTTP/1.1\r\nHost: {HOST}\r\n{rest}")).await;
            client.stream.shutdown().await.unwrap();
            let text = String::from_utf8(client.read_to_end().await).unwrap();
            assert!(text.starts_with(&format!("HTTP/1.1 {status} ")), "{rest:?}: {text}");
            wait_until("the request has ended", || edges[0].in_flight(1) == 0).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cancels_request_of_client_that_has_left() {
    let app = App::start("app").await;
    let edges = start_edge_pair(&app).await;
    for (edge, headers) in edges.iter().flat_map(|edge| SERVER_HEADERS.map(|headers| (edge, headers))) {
        let mut client = Client::connect(edge.http).await;
        client.send(format!("GET /hold HTTP/1.1\r\nHost: {HOST}\r\n{headers}\r\n")).await;
        wait_until("the request is in flight", || edges[0].in_flight(1) == 1).await;
        drop(client);
        wait_until("the request is cancelled", || edges[0].in_flight(1) == 0).await;
    }
}
