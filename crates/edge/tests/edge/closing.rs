//! Tests that closing a connection loses nothing, such as the end of a slow download that the kernel still holds.

use std::net::Ipv4Addr;
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use temps_core::model::{EnvironmentId, NodeId};
use temps_core::routing::links::{EDGE_SOCKET_NAME, marker_file};
use temps_core::routing::table::{InternalHostname, Service};
use temps_edge::{EdgeConfig, Limits};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::slow_clients::start_edge_pair;
use crate::support::{
    App, Client, Edge, HOST, http2, patient_limits, table, target, wait_until, with_timeout,
};

/// Much more than the client's socket holds, and less than the edge's.
const FILE_BYTES: usize = 300_000;
const CLIENT_BUFFER_BYTES: u32 = 8 * 1024;
/// The pause after each read of a slow client.
const PAUSE: Duration = Duration::from_millis(10);

/// Starts an edge whose application sends as many bytes as the path says.
async fn start_edge(limits: Limits) -> (Edge, App) {
    let app = App::with_script("file", |mut conn| async move {
        while let Some(head) = conn.read_head().await {
            conn.read_body(&head).await;
            conn.respond("200 OK", &"x".repeat(head.path[1..].parse().unwrap())).await;
        }
    })
    .await;
    let [edge, _] = start_edge_pair(limits, &app).await;
    (edge, app)
}

/// Such a client sends window updates until the end.
#[tokio::test(flavor = "multi_thread")]
async fn http2_download_ends_whole_while_the_edge_stops() {
    let (mut edge, _app) = start_edge(patient_limits()).await;
    let stream = Client::connect_with_buffer(edge.http, CLIENT_BUFFER_BYTES).await.stream;
    // The relay is the slow line. h2 itself reads as fast as it can.
    let (near, far) = tokio::io::duplex(4_096);
    let ((mut from_edge, mut to_edge), (mut from_client, mut to_client)) =
        (stream.into_split(), tokio::io::split(far));
    tokio::spawn(async move { tokio::io::copy(&mut from_client, &mut to_edge).await });
    tokio::spawn(async move {
        let mut buffer = [0; 4_096];
        while let Ok(n @ 1..) = from_edge.read(&mut buffer).await {
            to_client.write_all(&buffer[..n]).await?;
            tokio::time::sleep(PAUSE).await;
        }
        to_client.shutdown().await
    });
    let mut builder = h2::client::Builder::new();
    builder.initial_window_size(200_000).initial_connection_window_size(200_000);
    let (mut sender, connection) = builder.handshake::<_, Bytes>(near).await.unwrap();
    tokio::spawn(connection);
    let request = Request::get(format!("http://{HOST}/{}", 4 * FILE_BYTES)).body(()).unwrap();
    let mut response = sender.send_request(request, true).unwrap().0.await.unwrap();
    let (text, ()) = tokio::join!(http2::read_body_text(response.body_mut()), edge.stop());
    assert_eq!(text.len(), 4 * FILE_BYTES);
}

#[tokio::test(flavor = "multi_thread")]
async fn pipelined_request_does_not_reset_a_download_when_the_edge_closes() {
    // The fast path leaves a chunked request to hyper.
    for body in ["\r\n", "Transfer-Encoding: chunked\r\n\r\n0\r\n\r\n"] {
        let (edge, _app) =
            start_edge(Limits { idle_timeout: Duration::from_millis(250), ..patient_limits() }).await;
        let mut client = Client::connect_with_buffer(edge.http, CLIENT_BUFFER_BYTES).await;
        client.send(format!("POST /{FILE_BYTES} HTTP/1.1\r\nHost: {HOST}\r\n{body}")).await;
        assert_eq!(client.read_head().await.unwrap().status, 200);
        wait_until("the response has left the instance", || edge.release_counts(1).requests == 1).await;
        // These connections become idle later, so the edge has decided to close the first one when they have ended.
        for _ in 0..2 {
            let mut later = Client::connect(edge.http).await;
            assert_eq!(later.get(HOST, "/1").await.text(), "x");
            assert!(later.read_to_end().await.is_empty());
        }
        client.send(format!("GET /1 HTTP/1.1\r\nHost: {HOST}\r\n\r\n")).await;
        assert!(with_timeout("the download", client.read_bytes(FILE_BYTES)).await.is_some(), "{body:?}");
    }
}

/// The wait before a close discards input, so it must not apply to a connection that is only half closed.
#[tokio::test(flavor = "multi_thread")]
async fn internal_connection_to_another_node_loses_nothing_after_a_half_close() {
    const UPLOAD_BYTES: usize = 20_000_000;
    const NAME_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 77);
    let (counts_tx, mut counts) = tokio::sync::mpsc::unbounded_channel();
    let app = App::with_script("sink", move |mut conn| {
        let counts_tx = counts_tx.clone();
        async move {
            conn.stream.shutdown().await.unwrap();
            // Read slowly, so that the rest of the upload waits in the socket between the edges.
            let (mut buffer, mut count) = (vec![0; 100_000], 0);
            while let Ok(n @ 1..) = conn.stream.read(&mut buffer).await {
                count += n;
                tokio::time::sleep(PAUSE).await;
            }
            counts_tx.send(count).unwrap();
        }
    })
    .await;
    let [app_edge, ingress] = start_edge_pair(patient_limits(), &app).await;
    let (environment, port) = (EnvironmentId(1), app.address.port());
    let service = Service { environment, process: "sink".to_owned(), ..Service::default() };
    let mut routes = table(vec![], vec![], &[&ingress]);
    routes.services.extend([Service { local_targets: vec![target(1, 1, &app)], ..service.clone() }]);
    app_edge.apply_table(2, routes).await;
    let mut routes = table(vec![], vec![], &[&app_edge]);
    routes.services.extend([Service { nodes: [NodeId(1)].into(), ..service }]);
    routes.names.extend([InternalHostname {
        environment,
        name: "sink".to_owned(),
        ports: [port].into(),
        target: environment,
        process: Some("sink".to_owned()),
        ..InternalHostname::default()
    }]);
    ingress.apply_table(2, routes).await;
    let directory = EdgeConfig::names_dir(ingress.directory.path());
    let socket = directory.join(EDGE_SOCKET_NAME);
    std::thread::spawn(move || temps_edge::run_name_container(&socket, 1, "sink", NAME_ADDRESS));
    wait_until("the name is ready", || directory.join(marker_file(environment, "sink")).exists()).await;

    let mut client = Client::connect((NAME_ADDRESS, port).into()).await;
    with_timeout("the upload", client.send(vec![b'x'; UPLOAD_BYTES])).await;
    client.stream.shutdown().await.unwrap();
    assert_eq!(with_timeout("the count", counts.recv()).await, Some(UPLOAD_BYTES));
}
