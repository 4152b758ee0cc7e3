//! WebSockets that stay open until a deployment closes them.

use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use temps_tests::app::App;
use temps_tests::cluster::{Cluster, DEPLOYMENT};
use temps_tests::trouble::{Result, Trouble};
use temps_tests::{check, check_eq};
use tokio_tungstenite::tungstenite::{self, Message, WebSocket};

const CLIENTS: usize = 24;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(21);

/// A socket, and the version that echoes on it.
fn connect(edge: SocketAddr) -> Result<(WebSocket<TcpStream>, String)> {
    let failed = |error: &dyn std::fmt::Display| Trouble::new(error.to_string());
    let stream = TcpStream::connect(edge)?;
    stream.set_read_timeout(Some(DEPLOYMENT))?;
    let (mut socket, _) = tungstenite::client("ws://hello.localhost/ws", stream).map_err(|e| failed(&e))?;
    socket.send(Message::text("")).map_err(|e| failed(&e))?;
    let echo = socket.read().map_err(|e| failed(&e))?.to_string();
    Ok((socket, echo))
}

/// Waits for the close frame and reconnects. Returns when that was.
fn await_close(mut socket: WebSocket<TcpStream>, edge: SocketAddr) -> Result<Instant> {
    let message = socket.read();
    let closed = Instant::now();
    check!(
        matches!(&message, Ok(Message::Close(Some(frame))) if u16::from(frame.code) == 1012),
        "{message:?}"
    );
    let end = socket.read();
    check!(matches!(end, Err(tungstenite::Error::ConnectionClosed)), "no closing handshake: {end:?}");
    check_eq!(connect(edge)?.1, "v2:", "the release of the next connection");
    Ok(closed)
}

pub(crate) fn closed_in_turn(cluster: &mut Cluster) -> Result {
    let app =
        |version| App::quick(version)?.set("deploy.drain_timeout", format!("{}s", DRAIN_TIMEOUT.as_secs()));
    cluster.deploy_well(&app("v1")?)?;
    let mut clients = Vec::new();
    for edge in cluster.edges().iter().cycle().take(CLIENTS) {
        let (edge, socket) = (edge.address, connect(edge.address)?.0);
        clients.push(std::thread::spawn(move || await_close(socket, edge)));
    }
    let started = Instant::now();
    let deployment = cluster.deploy_well(&app("v2")?.set("rollback.watch", "3s")?)?;
    let mut seconds = BTreeSet::new();
    for client in clients {
        let closed = client.join().map_err(|_| Trouble::new("a client panicked"))??;
        seconds.insert(closed.duration_since(started).as_secs());
    }
    check!(seconds.len() >= 10, "the sockets were closed in the seconds {seconds:?}");
    check!(
        deployment.seconds < 2.0 * DRAIN_TIMEOUT.as_secs_f64(),
        "three drains in a row\n{}",
        deployment.story()
    );
    check!(!deployment.has("drain_timed_out"), "{}", deployment.story());
    let metrics = cluster.cli().json(&["deployments", "metrics", &deployment.number.to_string()])?;
    check!(metrics["receipt"]["sockets_closed"] == CLIENTS && metrics["receipt"]["errors"] == 0, "{metrics}");
    Ok(())
}
