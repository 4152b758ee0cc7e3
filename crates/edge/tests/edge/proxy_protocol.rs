//! Tests of load balancers that pass the client address with the PROXY protocol.

use std::time::Duration;

use http::Request;
use http_body_util::Empty;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use temps_edge::Limits;

use crate::support::{
    App, Authority, Client, Edge, EdgeBuilder, HOST, HOUR, choice, patient_limits, table, target,
    with_timeout,
};

const V1_HEADER: &str = "PROXY TCP4 192.0.2.7 198.51.100.1 40000 80\r\n";
const V2_SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";

/// Starts an edge that expects the PROXY protocol from a load balancer at 127.0.0.2.
async fn start_edge(head_timeout: Duration) -> (Edge, App) {
    let limits = Limits { head_timeout, ..patient_limits() };
    let builder = EdgeBuilder { limits, ..EdgeBuilder::node(1) };
    let builder = EdgeBuilder { trusted_proxies: vec!["192.0.2.8".parse().unwrap()], ..builder };
    let builder = EdgeBuilder { proxy_protocol: vec!["127.0.0.2/31".parse().unwrap()], ..builder };
    let edge = builder.start(&Authority::new()).await;
    let app = App::start("app").await;
    edge.apply_table(1, table(vec![choice(1, 1, 1)], vec![target(1, 1, &app)], &[])).await;
    (edge, app)
}

async fn connect_as_balancer(edge: &Edge) -> Client {
    Client::connect_from("127.0.0.2", edge.http).await
}

fn v2_header(command: u8, source: [u8; 4]) -> Vec<u8> {
    [V2_SIGNATURE, &[command, 0x11, 0, 15], &source, &[198, 51, 100, 1, 0x9c, 0x40, 0, 80], &[4, 0, 0]]
        .concat()
}

#[tokio::test(flavor = "multi_thread")]
async fn takes_client_address_from_proxy_header() {
    let (edge, app) = start_edge(HOUR).await;
    let request = format!("GET / HTTP/1.1\r\nHost: {HOST}\r\nX-Forwarded-For: 10.0.0.1\r\n\r\n").into_bytes();
    for (header, expected) in [
        (V1_HEADER.as_bytes().to_vec(), "192.0.2.7"),
        (b"PROXY TCP6 2001:db8::7 2001:db8::1 1 2\r\n".to_vec(), "2001:db8::7"),
        (b"PROXY TCP6 ::ffff:192.0.2.7 ::1 1 2\r\n".to_vec(), "192.0.2.7"),
        (b"PROXY UNKNOWN\r\n".to_vec(), "127.0.0.2"),
        (v2_header(0x21, [192, 0, 2, 7]), "192.0.2.7"),
        (v2_header(0x20, [192, 0, 2, 7]), "127.0.0.2"),
        // A trusted proxy connects through the load balancer.
        (v2_header(0x21, [192, 0, 2, 8]), "10.0.0.1, 192.0.2.8"),
    ] {
        // Send the header and the request together, split into two writes at various offsets.
        for split in [0, 5, header.len() - 1, header.len(), header.len() + 2] {
            let mut client = connect_as_balancer(&edge).await;
            let bytes = [&header[..], &request[..]].concat();
            client.send(&bytes[..split]).await;
            tokio::task::yield_now().await;
            client.send(&bytes[split..]).await;
            assert_eq!(client.read_response().await.text(), "app");
            assert_eq!(app.requests().pop().unwrap().header_values("x-forwarded-for"), [expected]);
            // Later requests on the connection carry no PROXY header.
            client.send(&request).await;
            assert_eq!(client.read_response().await.text(), "app");
            assert_eq!(app.requests().pop().unwrap().header_values("x-forwarded-for"), [expected]);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn accepts_http2_after_proxy_header() {
    let (edge, app) = start_edge(HOUR).await;
    let mut client = connect_as_balancer(&edge).await;
    client.send(V1_HEADER).await;
    let io = TokioIo::new(client.stream);
    let (mut sender, connection) = http2::handshake(TokioExecutor::new(), io).await.unwrap();
    tokio::spawn(connection);
    let request = Request::get("http://a.test/").body(Empty::<bytes::Bytes>::new()).unwrap();
    assert_eq!(
        with_timeout("waiting for the response", sender.send_request(request)).await.unwrap().status(),
        200
    );
    assert_eq!(app.requests().pop().unwrap().header_values("x-forwarded-for"), ["192.0.2.7"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn closes_balancer_connection_without_valid_header() {
    let (edge, app) = start_edge(HOUR).await;
    let request = format!("GET / HTTP/1.1\r\nHost: {HOST}\r\n\r\n");
    for header in ["", "proxy UNKNOWN\r\n", "PROXY TCP4 192.0.2.7\r\n", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"] {
        let mut client = connect_as_balancer(&edge).await;
        client.send(format!("{header}{request}")).await;
        assert_eq!(String::from_utf8_lossy(&client.read_to_end().await), "", "{header}");
    }
    assert_eq!(app.request_count(), 0);

    // The head timeout closes connections that stall in or after the PROXY header.
    let (edge, app) = start_edge(Duration::from_millis(500)).await;
    for prefix in ["", "PROXY TC", V1_HEADER] {
        let mut client = connect_as_balancer(&edge).await;
        client.send(prefix).await;
        assert!(client.read_to_end().await.is_empty(), "{prefix}");
    }
    assert_eq!(app.request_count(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_proxy_header_from_other_addresses() {
    let (edge, app) = start_edge(HOUR).await;
    let mut client = Client::connect(edge.http).await;
    client.send(format!("{V1_HEADER}GET / HTTP/1.1\r\nHost: {HOST}\r\n\r\n")).await;
    assert_eq!(client.read_response().await.status, 400);
    let mut client = Client::connect(edge.http).await;
    client
        .send([&v2_header(0x21, [192, 0, 2, 7])[..], b"GET / HTTP/1.1\r\nHost: a.test\r\n\r\n"].concat())
        .await;
    assert_eq!(client.read_response().await.status, 400);
    assert_eq!(app.request_count(), 0);
}
