//! Tests of plaintext HTTP/2 clients.

use http::Request;
use http_body_util::{BodyExt, Empty};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::support::frames::{FrameClient, SETTINGS, WINDOW_UPDATE};
use crate::support::{App, Edge, choice, table, target, wait_until, with_timeout};

type Sender = http2::SendRequest<Empty<bytes::Bytes>>;

async fn connect(edge: &Edge) -> Sender {
    let stream = TcpStream::connect(edge.http).await.unwrap();
    let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    sender
}

async fn fetch(mut sender: Sender, uri: String) -> Result<(u16, String), hyper::Error> {
    let response = sender.send_request(Request::get(uri).body(Empty::new()).unwrap()).await?;
    let status = response.status().as_u16();
    let body = response.into_body().collect().await?.to_bytes();
    Ok((status, String::from_utf8(body.to_vec()).unwrap()))
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_completes_in_flight_streams() {
    let mut edge = Edge::start_single().await;
    let app = App::start("app").await;
    edge.apply_table(1, table(vec![choice(1, 1, 1)], vec![target(1, 1, &app)], &[])).await;
    let sender = connect(&edge).await;
    assert_eq!(fetch(sender.clone(), "http://A.test/x?y".to_owned()).await.unwrap(), (200, "app".to_owned()));
    let head = app.requests().pop().unwrap();
    assert_eq!((head.path.as_str(), head.header_values("host")), ("/x?y", vec!["A.test".to_owned()]));
    assert_eq!(fetch(sender.clone(), "http://b.test/".to_owned()).await.unwrap().0, 404);

    let mut streams = JoinSet::new();
    for _ in 0..50 {
        streams.spawn(fetch(sender.clone(), "http://a.test/hold".to_owned()));
    }
    wait_until("all requests arrive", || app.request_count() >= 51).await;
    let address = edge.http;
    let stop_task = tokio::spawn(async move {
        edge.stop().await;
    });
    // Requests sent during shutdown either succeed or are cleanly refused. None hangs.
    let mut late_streams = JoinSet::new();
    for _ in 0..20 {
        late_streams.spawn(fetch(sender.clone(), "http://a.test/slow?50".to_owned()));
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    wait_until("the edge stops listening", || std::net::TcpStream::connect(address).is_err()).await;
    app.release();
    while let Some(result) = with_timeout("a stream", streams.join_next()).await {
        assert_eq!(result.unwrap().unwrap(), (200, "app".to_owned()));
    }
    while let Some(result) = with_timeout("a late stream", late_streams.join_next()).await {
        if let Ok(response) = result.unwrap() {
            assert_eq!(response.0, 200);
        }
    }
    with_timeout("stopping the edge", stop_task).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn advertises_large_flow_control_windows() {
    let edge = Edge::start_single().await;
    let mut client = FrameClient::connect(edge.http).await;
    let settings = client.next_of_kind(SETTINGS).await.unwrap().payload;
    let window_setting = settings.chunks(6).find(|setting| setting[..2] == [0, 4]).unwrap();
    let stream_window = u32::from_be_bytes(window_setting[2..].try_into().unwrap());
    let connection_window = 65_535 + client.next_of_kind(WINDOW_UPDATE).await.unwrap().u32_at(0);
    assert!(stream_window >= 1024 * 1024, "stream window: {stream_window} bytes");
    assert!(
        connection_window >= stream_window && connection_window <= 4 * 1024 * 1024,
        "connection window: {connection_window} bytes"
    );
}
