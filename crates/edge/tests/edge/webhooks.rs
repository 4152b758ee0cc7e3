//! Tests of the webhooks that an edge passes to its server.

use temps_edge::EdgeConfig;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpStream, UnixListener};

use crate::guards::LOGIN_HASH;
use crate::streams::start_edge_pair_with;
use crate::support::{App, Client, HOST, wait_until};

const HOOKS: &str = "/.well-known/temps-cluster/hooks";

#[tokio::test(flavor = "multi_thread")]
async fn passes_only_webhooks_to_the_server() {
    let (app, server) = (App::start("app").await, App::start("server").await);
    let [edge, _] =
        &start_edge_pair_with(&app, |route| route.options.login = Some(LOGIN_HASH.to_owned())).await;
    let mut client = Client::connect(edge.http).await;
    let path = format!("{HOOKS}/shop?x");
    assert_eq!(client.post(HOST, &path, "{}").await.status, 503, "the server is down");

    let listener = UnixListener::bind(EdgeConfig::webhook_socket_path(edge.directory.path())).unwrap();
    let server_address = server.address;
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut upstream = TcpStream::connect(server_address).await.unwrap();
            tokio::spawn(async move { copy_bidirectional(&mut stream, &mut upstream).await });
        }
    });
    for host in [HOST, "unknown.test"] {
        assert_eq!(client.post(host, &path, &"x".repeat(500_000)).await.text(), "500000");
    }
    client
        .send(format!(
            "POST {path} HTTP/1.1\r\nHost: {HOST}\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n{{}}\r\n0\r\n\r\n"
        ))
        .await;
    assert_eq!(client.read_response().await.text(), "2");

    client.get(HOST, &path).await;
    for name in ["", "../api/v1/status", "%2e%2e", "shop/x"] {
        client.post(HOST, &format!("{HOOKS}/{name}"), "{}").await;
    }
    assert_eq!(client.post(HOST, "/hooks/shop", "{}").await.status, 401, "this path is the application's");
    let paths: Vec<_> = server.requests().into_iter().map(|head| head.path).collect();
    assert_eq!((paths, app.request_count()), (vec!["/hooks/shop".to_owned(); 3], 0));

    let mut stalled_clients = Vec::new();
    for _ in 0..4 {
        let mut stalled = Client::connect(edge.http).await;
        stalled.send(format!("POST {path} HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: 1\r\n\r\n")).await;
        stalled_clients.push(stalled);
    }
    wait_until("the stalled webhooks arrive", || server.request_count() == 7).await;
    assert_eq!(client.post(HOST, &path, "{}").await.status, 503, "one address has a limit");
    assert_eq!(Client::connect_from("127.0.0.2", edge.http).await.post(HOST, &path, "{}").await.status, 200);
}
