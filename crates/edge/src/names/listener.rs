//! Accepts connections from the placeholder ("holder") containers of internal host names. The control thread
//! receives their listening sockets and passes them to the workers.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendFlags, recvmsg, send};
use socket2::SockRef;
use temps_core::model::EnvironmentId;
use temps_core::routing::links::{EDGE_SOCKET_NAME, marker_file};
use temps_core::routing::table::{InternalHostname, Table};
use tokio::io::Interest;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_local};
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, warn};

use crate::client::connections::listeners::set_socket_options;
use crate::names::InternalName;
use crate::process::commands::{WorkerCommand, WorkerHandle};
use crate::process::config::EdgeConfig;

/// Maximum size of a message from a placeholder container: an environment ID and a host name.
const MAX_MESSAGE_BYTES: usize = 128;

/// The ports of each internal name, keyed by environment and name.
type PortsByName = BTreeMap<(EnvironmentId, String), BTreeSet<u16>>;

/// Accepts connections from placeholder containers until dropped.
#[derive(Debug)]
pub(crate) struct NameListener {
    _task: AbortOnDropHandle<()>,
    ports: watch::Sender<PortsByName>,
}

impl NameListener {
    /// Starts listening, replacing the previous edge's socket. Must be called within a single-threaded
    /// runtime.
    pub(crate) fn start(data_dir: &Path, workers: Vec<WorkerHandle>) -> io::Result<Self> {
        let directory = EdgeConfig::names_dir(data_dir);
        fs::create_dir_all(&directory)?;
        // Remove the previous edge's socket and any stale marker files, but keep the directory, because
        // containers have it mounted. Ignore errors: the previous edge may be removing its markers at the
        // same time. If the socket could not be removed, `bind` fails below.
        for entry in fs::read_dir(&directory)?.flatten() {
            let _ = fs::remove_file(entry.path());
        }
        let listener = UnixListener::bind(directory.join(EDGE_SOCKET_NAME))?;
        let (ports, ports_rx) = watch::channel(PortsByName::new());
        let task = spawn_local(accept_name_containers(listener, directory, ports_rx, workers));
        Ok(Self { _task: AbortOnDropHandle::new(task), ports })
    }

    /// Updates the names and ports from a new routing table.
    pub(crate) fn update(&self, table: &Table) {
        let all_ports = |n: &InternalHostname| n.ports.iter().chain(n.extra_ports.keys()).copied().collect();
        let ports: PortsByName =
            table.names.iter().map(|n| ((n.environment, n.name.clone()), all_ports(n))).collect();
        self.ports.send_if_modified(|current| {
            let is_changed = *current != ports;
            *current = ports;
            is_changed
        });
    }
}

async fn accept_name_containers(
    listener: UnixListener,
    directory: PathBuf,
    ports: watch::Receiver<PortsByName>,
    workers: Vec<WorkerHandle>,
) {
    let last_id = Rc::new(Cell::new(0));
    // Dropping the set aborts all connection tasks.
    let mut container_tasks = JoinSet::new();
    loop {
        tokio::select! {
            accept_result = listener.accept() => {
                let Ok((stream, _)) = accept_result else { continue };
                let sockets = ContainerSockets { workers: workers.clone(), socket_ids: Vec::new(), marker_path: None };
                let directory = directory.clone();
                let ports = ports.clone();
                let last_id = Rc::clone(&last_id);
                container_tasks.spawn_local(async move {
                    if let Err(error) = serve_name_container(stream, directory, ports, sockets, last_id).await {
                        debug!(%error, "lost the connection to the helper container for internal host names");
                    }
                });
            }
            Some(_) = container_tasks.join_next() => {}
        }
    }
}

/// The listening sockets received from one placeholder container. Dropping this value closes them on all
/// workers.
struct ContainerSockets {
    workers: Vec<WorkerHandle>,
    socket_ids: Vec<u64>,
    /// Marker file that tells the agent that the name is ready.
    marker_path: Option<PathBuf>,
}

impl ContainerSockets {
    fn add(&mut self, id: u64, socket: TcpListener, internal_name: &Arc<InternalName>) -> io::Result<()> {
        socket.set_nonblocking(true)?;
        set_socket_options(SockRef::from(&socket))?;
        self.socket_ids.push(id);
        for worker in &self.workers {
            let socket = socket.try_clone()?;
            let internal_name = Arc::clone(internal_name);
            let _ = worker.send(WorkerCommand::Open { id, socket, name: internal_name });
        }
        Ok(())
    }
}

impl Drop for ContainerSockets {
    fn drop(&mut self) {
        for (worker, id) in self.workers.iter().flat_map(|w| self.socket_ids.iter().map(move |n| (w, n))) {
            let _ = worker.send(WorkerCommand::Close(*id));
        }
        if let Some(marker) = &self.marker_path {
            let _ = fs::remove_file(marker);
        }
    }
}

async fn serve_name_container(
    stream: UnixStream,
    directory: PathBuf,
    mut ports: watch::Receiver<PortsByName>,
    mut sockets: ContainerSockets,
    last_id: Rc<Cell<u64>>,
) -> io::Result<()> {
    let (payload, _) = receive_socket(&stream).await?;
    let payload = String::from_utf8_lossy(&payload).into_owned();
    let invalid_message = || io::Error::other("invalid environment or host name");
    let (environment, name) = payload.trim().split_once(' ').ok_or_else(invalid_message)?;
    let environment = EnvironmentId(environment.parse().map_err(|_| invalid_message())?);
    if name.contains('/') {
        return Err(invalid_message());
    }
    let key = (environment, name.to_owned());
    let internal_name = Arc::new(InternalName { environment, name: name.to_owned() });
    let mut requested_ports = BTreeSet::new();
    loop {
        let desired_ports = ports.borrow_and_update().get(&key).cloned().unwrap_or_default();
        for port in desired_ports {
            if !requested_ports.insert(port) {
                continue;
            }
            let line = format!("{port}\n");
            stream
                .async_io(Interest::WRITABLE, || Ok(send(&stream, line.as_bytes(), SendFlags::NOSIGNAL)?))
                .await?;
            match receive_socket(&stream).await? {
                (payload, _) if payload.is_empty() => return Ok(()),
                (_, Some(socket)) => {
                    last_id.set(last_id.get() + 1);
                    sockets.add(last_id.get(), socket, &internal_name)?;
                }
                (_, None) => {
                    warn!(
                        name,
                        port,
                        "cannot listen on a port of an internal host name; containers cannot connect to that port"
                    )
                }
            }
        }
        if sockets.marker_path.is_none() {
            let path = directory.join(marker_file(environment, name));
            File::create(&path)?;
            sockets.marker_path = Some(path);
        }
        tokio::select! {
            change_result = ports.changed() => if change_result.is_err() {
                return Ok(());
            },
            // The placeholder container sends nothing unprompted, so a completed read means that it has
            // disconnected.
            _ = receive_socket(&stream) => return Ok(()),
        }
    }
}

/// Receives a message and its attached socket from a placeholder container. An empty message means EOF.
async fn receive_socket(stream: &UnixStream) -> io::Result<(Vec<u8>, Option<TcpListener>)> {
    let try_receive = || {
        let mut payload = [0; MAX_MESSAGE_BYTES];
        let mut control_buffer = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut ancillary = RecvAncillaryBuffer::new(&mut control_buffer);
        let mut parts = [IoSliceMut::new(&mut payload)];
        let recv_result = recvmsg(stream, &mut parts, &mut ancillary, RecvFlags::CMSG_CLOEXEC)?;
        let mut socket = None;
        for message in ancillary.drain() {
            if let RecvAncillaryMessage::ScmRights(fds) = message {
                socket = fds.last().map(TcpListener::from);
            }
        }
        Ok((payload[..recv_result.bytes].to_vec(), socket))
    };
    stream.async_io(Interest::READABLE, try_receive).await
}
