//! Handles connections to internal host names. A connection to an HTTP process is served like any other
//! client connection. Other connections, and those to extra ports, are relayed as raw TCP, to a local instance
//! or through a peer edge to a remote instance.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONNECTION, HeaderMap, HeaderValue, UPGRADE};
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use temps_core::model::{EnvironmentId, InstanceId, NodeId};
use temps_core::routing::table::{Service, internal_host};
use tokio::io::{AsyncRead, AsyncWrite, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinHandle, spawn_local};
use tracing::{debug, warn};

use crate::client::connections::{self, ActiveRequest};
use crate::client::headers::{ENVIRONMENT_HEADER, PROCESS_HEADER};
use crate::client::responses::body::ResponseBody;
use crate::client::responses::local_reply::retry_elsewhere_response;
use crate::names::InternalName;
use crate::names::peer_loss::{PROBES_HEADER, WatchedStream};
use crate::upstream::peer_client::PeerLink;
use crate::upstream::peer_server::PeerSocket;
use crate::worker::Worker;

/// `Upgrade` protocol for relaying raw TCP between two edges.
pub(crate) const RELAY_PROTOCOL: HeaderValue = HeaderValue::from_static("tcp");
/// How long a connection waits for an available instance, for example while a database is replaced.
const INSTANCE_WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout of one connection attempt, and the delay before retrying after all targets have failed.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long a connection may stay open after its instance is removed.
const CLOSE_GRACE: Duration = Duration::from_secs(3);

/// An environment and a [`temps_core::routing::table::Service::process`] in it.
pub(crate) type ProcessKey = (EnvironmentId, String);

/// Accepts connections to an internal name until the returned task is aborted.
pub(crate) fn accept(
    worker: &Rc<Worker>,
    socket: std::net::TcpListener,
    internal_name: Arc<InternalName>,
) -> io::Result<JoinHandle<()>> {
    let worker = Rc::clone(worker);
    let listener = TcpListener::from_std(socket)?;
    Ok(spawn_local(async move {
        loop {
            match listener.accept().await {
                Ok((stream, peer)) => {
                    drop(spawn_local(serve(
                        Rc::clone(&worker),
                        stream,
                        peer.ip(),
                        Arc::clone(&internal_name),
                    )));
                }
                Err(error) => {
                    warn!(%error, "cannot accept connection");
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }))
}

async fn serve(worker: Rc<Worker>, stream: TcpStream, peer: IpAddr, internal_name: Arc<InternalName>) {
    let Some(name) = worker.resolve_name(&internal_name) else {
        return debug!(name = internal_name.name, "internal host name no longer exists");
    };
    let Ok(address) = stream.local_addr() else { return };
    match name.extra_ports.get(&address.port()).cloned().or(name.process) {
        None => connections::serve(worker, stream, peer, Some(internal_host(name.target))).await,
        Some(process) => {
            let target = (name.target, process);
            let is_singleton = worker.is_singleton(&target);
            // An application that is unlinked from its database loses its open connections, too.
            let is_unlinked =
                || worker.resolve_name(&internal_name).is_none_or(|current| current.target != name.target);
            tokio::select! {
                () = relay_tcp(&worker, stream, target) => {}
                () = wait_for_table(&worker, is_unlinked), if is_singleton => {}
            }
        }
    }
}

/// The upstream side of a relayed connection.
trait Upstream: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Upstream for T {}

/// Where a relayed connection leads.
enum Destination {
    Local(InstanceId),
    Peer(Rc<PeerLink>),
}

async fn relay_tcp(worker: &Rc<Worker>, mut client: TcpStream, target: ProcessKey) {
    let _guard = worker.open_tunnel();
    let Ok(Some((mut upstream, destination))) =
        tokio::time::timeout(INSTANCE_WAIT_TIMEOUT, connect(worker, &target)).await
    else {
        return debug!(environment = %target.0, process = target.1, "no instance accepted the connection");
    };
    let withdrawal = async {
        match &destination {
            Destination::Local(instance) => wait_for_instance_exit(worker, &target, *instance).await,
            Destination::Peer(link) => wait_for_role_to_move(worker, &target, link).await,
        }
    };
    tokio::select! {
        result = copy_bidirectional(&mut client, &mut upstream) => {
            if let Err(error) = result {
                debug!(%error, "relayed connection failed");
            }
        }
        () = withdrawal => {}
    }
}

/// Connects to the first instance that accepts, trying local instances before other nodes.
async fn connect(worker: &Rc<Worker>, target: &ProcessKey) -> Option<(Box<dyn Upstream>, Destination)> {
    loop {
        let table_change = worker.table_changed.notified();
        if let Some((stream, instance)) = connect_local(worker, target).await {
            return Some((Box::new(stream), Destination::Local(instance)));
        }
        for link in worker.peer_links(target) {
            let result = tokio::select! {
                result = link.relay(target, worker.is_singleton(target)) => result,
                () = wait_for_role_to_move(worker, target, &link) => continue,
            };
            match result {
                Ok(tunnel) => return Some((Box::new(tunnel), Destination::Peer(link))),
                Err(error) => debug!(node = %link.peer.node, %error, "cannot relay connection through peer"),
            }
        }
        if worker.service_matches(target, |service| service.fails_fast) {
            return None;
        }
        let _ = tokio::time::timeout(RETRY_DELAY, table_change).await;
    }
}

async fn connect_local(worker: &Worker, target: &ProcessKey) -> Option<(TcpStream, InstanceId)> {
    for (instance, address) in worker.local_instances(target) {
        match connect_tcp(address).await {
            Ok(stream) => return Some((stream, instance)),
            Err(error) => debug!(%instance, %error, "cannot relay connection to instance"),
        }
    }
    None
}

async fn connect_tcp(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await??;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Completes shortly after a local instance is removed. The relay needs this because the instance may never
/// close its side of the connection.
async fn wait_for_instance_exit(worker: &Worker, target: &ProcessKey, instance: InstanceId) {
    let has_instance =
        |service: &Service| service.local_targets.iter().any(|target| target.instance == instance);
    wait_for_table(worker, || !worker.service_matches(target, has_instance)).await;
    if !worker.is_singleton(target) {
        tokio::time::sleep(CLOSE_GRACE).await;
    }
}

/// Completes when a singleton service has left a peer, which may be dead and unable to close the connection.
async fn wait_for_role_to_move(worker: &Worker, target: &ProcessKey, link: &PeerLink) {
    if !worker.is_singleton(target) {
        return std::future::pending().await;
    }
    let has_moved = || !worker.service_matches(target, |service| service.nodes.contains(&link.peer.node));
    wait_for_table(worker, has_moved).await;
}

async fn wait_for_table(worker: &Worker, is_done: impl Fn() -> bool) {
    loop {
        let table_change = worker.table_changed.notified();
        if is_done() {
            return;
        }
        table_change.await;
    }
}

/// Returns the target process if a peer edge's request is for a TCP relay.
pub(crate) fn requested_process(headers: &HeaderMap) -> Option<ProcessKey> {
    let process = headers.get(PROCESS_HEADER)?.to_str().ok()?.to_owned();
    let environment = headers.get(ENVIRONMENT_HEADER)?.to_str().ok()?.parse().ok()?;
    Some((EnvironmentId(environment), process))
}

/// Relays a peer edge's connection to a local instance.
pub(crate) async fn serve_peer(
    worker: &Rc<Worker>,
    peer: NodeId,
    active_request: ActiveRequest,
    target: ProcessKey,
    mut request: Request<Incoming>,
) -> Response<ResponseBody> {
    let upgrade = request.extensions_mut().remove::<OnUpgrade>();
    let (Some(upgrade), Some((mut upstream, instance))) = (upgrade, connect_local(worker, &target).await)
    else {
        return retry_elsewhere_response(active_request);
    };
    let is_probed = request.headers().contains_key(PROBES_HEADER);
    let guard = worker.open_tunnel();
    let worker = Rc::clone(worker);
    spawn_local(async move {
        let _guard = guard;
        let Ok(upgraded_stream) = upgrade.await else { return };
        // The downcast is expected to succeed, because every version of the edge opens tunnels with an HTTP/1
        // upgrade.
        let Ok(parts) = upgraded_stream.downcast::<TokioIo<PeerSocket>>() else { return };
        let mut client = parts.io.into_inner().with_prefix(parts.read_buf);
        let copy = async {
            if is_probed {
                let mut client = WatchedStream::new(client, || worker.is_unreachable(peer))?;
                copy_bidirectional(&mut client, &mut upstream).await
            } else {
                copy_bidirectional(&mut client, &mut upstream).await
            }
        };
        tokio::select! {
            _ = copy => {}
            () = wait_for_instance_exit(&worker, &target, instance) => {}
        }
    });
    let mut response = Response::new(ResponseBody::text(Bytes::new(), Some(active_request)));
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("upgrade"));
    response.headers_mut().insert(UPGRADE, RELAY_PROTOCOL);
    response
}
