//! Tests of a link between two edges that temporarily stops delivering data.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use temps_core::model::NodeId;
use temps_core::routing::table::Peer;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::support::{App, Authority, Client, EdgeBuilder, HOST, choice, get, table, target, wait_until};

/// A TCP proxy that can be switched off. While it is off, it accepts connections but relays no data.
pub(crate) struct FlakyLink {
    pub(crate) address: SocketAddr,
    pub(crate) is_up: Arc<watch::Sender<bool>>,
}

impl FlakyLink {
    pub(crate) async fn start(upstream: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let is_up = Arc::new(watch::Sender::new(true));
        let up_sender = Arc::clone(&is_up);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let Ok(server) = TcpStream::connect(upstream).await else { continue };
                let ((client_reader, client_writer), (server_reader, server_writer)) =
                    (client.into_split(), server.into_split());
                tokio::spawn(relay(client_reader, server_writer, up_sender.subscribe()));
                tokio::spawn(relay(server_reader, client_writer, up_sender.subscribe()));
            }
        });
        Self { address, is_up }
    }
}

async fn relay(mut reader: OwnedReadHalf, mut writer: OwnedWriteHalf, mut up: watch::Receiver<bool>) {
    let mut buf = vec![0; 16 * 1024];
    while let Ok(n @ 1..) = reader.read(&mut buf).await {
        if up.wait_for(|up| *up).await.is_err() || writer.write_all(&buf[..n]).await.is_err() {
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "timed"]
async fn silent_link_gets_no_new_requests_but_keeps_in_flight_ones_timed() {
    let authority = Authority::new();
    let ingress = EdgeBuilder { workers: 1, ..EdgeBuilder::node(1) }.start(&authority).await;
    let (partitioned_edge, healthy_edge) =
        (EdgeBuilder::node(2).start(&authority).await, EdgeBuilder::node(3).start(&authority).await);
    let (app_one, app_two) = (App::start("one").await, App::start("two").await);
    let link = FlakyLink::start(partitioned_edge.peer).await;
    partitioned_edge
        .apply_table(1, table(vec![choice(1, 2, 1)], vec![target(1, 1, &app_one)], &[&ingress]))
        .await;
    healthy_edge
        .apply_table(1, table(vec![choice(1, 3, 1)], vec![target(2, 1, &app_two)], &[&ingress]))
        .await;
    let mut routes =
        table(vec![choice(1, 2, 1), choice(1, 3, 1)], vec![], &[&partitioned_edge, &healthy_edge]);
    routes.peers.insert(NodeId(2), Peer { address: link.address.to_string(), ..Peer::default() });
    ingress.apply_table(1, routes).await;
    for _ in 0..4 {
        assert_eq!(get(ingress.http, HOST, "/").await.status, 200);
    }

    link.is_up.send_replace(false);
    let address = ingress.http;
    let request_tasks: Vec<_> = (0..4)
        .map(|_| {
            tokio::spawn(async move { Client::connect(address).await.post(HOST, "/", "hello").await.status })
        })
        .collect();
    tokio::time::sleep(Duration::from_millis(2_500)).await;
    let count_before = app_one.request_count();
    for _ in 0..6 {
        let started_at = Instant::now();
        let response = Client::connect(ingress.http).await.post(HOST, "/", "hello").await;
        assert_eq!((response.status, response.text()), (200, "5".to_owned()));
        assert!(started_at.elapsed() < Duration::from_secs(4), "{:?}", started_at.elapsed());
    }
    assert_eq!(app_one.request_count(), count_before, "a request crossed the broken link");

    link.is_up.send_replace(true);
    for request in request_tasks {
        assert_eq!(request.await.unwrap(), 200, "in-flight requests should complete");
    }
    let count_at_recovery = app_one.request_count();
    for _ in 0..40 {
        assert_eq!(get(ingress.http, HOST, "/").await.status, 200);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    wait_until("the link is used again", || app_one.request_count() > count_at_recovery).await;
    assert_eq!(ingress.traffic().failed(), 0);
}
