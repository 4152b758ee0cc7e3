//! WebSockets that stay open until a deployment closes them.

use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use temps_tests::app::App;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{DEPLOY_TIMEOUT, with_cluster};
use temps_tests::error::{Result, TestError};
use temps_tests::{check, check_eq};
use tokio_tungstenite::tungstenite::{self, Message, WebSocket};

const CLIENT_COUNT: usize = 24;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(21);

/// Opens a WebSocket and returns it together with the first echoed message, which names the serving version.
fn open_websocket(edge: SocketAddr) -> Result<(WebSocket<TcpStream>, String)> {
    let to_error = |error: &dyn std::fmt::Display| TestError::new(error.to_string());
    let stream = TcpStream::connect(edge)?;
    stream.set_read_timeout(Some(DEPLOY_TIMEOUT))?;
    let (mut socket, _) = tungstenite::client("ws://hello.localhost/ws", stream).map_err(|e| to_error(&e))?;
    socket.send(Message::text("")).map_err(|e| to_error(&e))?;
    let echo = socket.read().map_err(|e| to_error(&e))?.to_string();
    Ok((socket, echo))
}

/// Waits for the close frame and reconnects. Returns the time at which the frame arrived.
fn await_close(mut socket: WebSocket<TcpStream>, edge: SocketAddr) -> Result<Instant> {
    let message = socket.read();
    let closed_at = Instant::now();
    check!(
        matches!(&message, Ok(Message::Close(Some(frame))) if u16::from(frame.code) == 1012),
        "{message:?}"
    );
    let final_read = socket.read();
    check!(
        matches!(final_read, Err(tungstenite::Error::ConnectionClosed)),
        "no closing handshake: {final_read:?}"
    );
    check_eq!(open_websocket(edge)?.1, "v2:", "the release of the next connection");
    Ok(closed_at)
}

#[test]
#[ignore = "timed"]
fn closes_websockets_gradually_within_one_drain_timeout_timed() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let app = |version| {
            App::quick(version)?.set("deploy.drain_timeout", format!("{}s", DRAIN_TIMEOUT.as_secs()))
        };
        cluster.deploy_ok(&app("v1")?)?;
        let mut clients = Vec::new();
        for edge in cluster.edges().iter().cycle().take(CLIENT_COUNT) {
            let (edge, socket) = (edge.address, open_websocket(edge.address)?.0);
            clients.push(std::thread::spawn(move || await_close(socket, edge)));
        }
        let start = Instant::now();
        let deployment = cluster.deploy_ok(&app("v2")?.set("rollback.watch", "3s")?)?;
        let mut close_times_secs = BTreeSet::new();
        for client in clients {
            let closed_at = client.join().map_err(|_| TestError::new("a client panicked"))??;
            close_times_secs.insert(closed_at.duration_since(start).as_secs());
        }
        check!(
            close_times_secs.len() >= 10,
            "the WebSockets were not closed gradually; close times in seconds: {close_times_secs:?}"
        );
        check!(
            deployment.seconds < 2.0 * DRAIN_TIMEOUT.as_secs_f64(),
            "the three drains ran sequentially\n{}",
            deployment.timeline()
        );
        check!(!deployment.has_event("drain_timed_out"), "{}", deployment.timeline());
        let metrics = cluster.cli().json(&["deployments", "metrics", &deployment.number.to_string()])?;
        check!(
            metrics["receipt"]["sockets_closed"] == CLIENT_COUNT && metrics["receipt"]["errors"] == 0,
            "{metrics}"
        );
        Ok(())
    })
}
