//! Listening sockets. Each worker has its own set, and the kernel distributes connections among them.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};

use crate::process::config::{EdgeError, Listen};

/// Length of the accept queue.
const BACKLOG: i32 = 4096;

/// The listening sockets of one worker.
#[derive(Debug)]
pub(crate) struct Sockets {
    pub(crate) http: Vec<TcpListener>,
    pub(crate) https: Vec<TcpListener>,
    /// Accepts connections from other edges.
    pub(crate) peer: TcpListener,
}

impl Sockets {
    pub(crate) fn duplicate(&self) -> io::Result<Self> {
        let clone_all = |listeners: &[TcpListener]| {
            listeners.iter().map(TcpListener::try_clone).collect::<io::Result<_>>()
        };
        Ok(Self {
            http: clone_all(&self.http)?,
            https: clone_all(&self.https)?,
            peer: self.peer.try_clone()?,
        })
    }

    /// Returns all file descriptors in order: HTTP, HTTPS, peer.
    pub(crate) fn fds(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.http.iter().chain(&self.https).chain([&self.peer]).map(AsFd::as_fd)
    }

    /// Rebuilds the sockets from the [`Sockets::fds`] of a running edge. `https_count` is the number of HTTPS
    /// listeners among them.
    pub(crate) fn from_fds(mut fds: Vec<OwnedFd>, https_count: usize) -> Option<Self> {
        let peer = fds.pop()?.into();
        let https = fds.split_off(fds.len().checked_sub(https_count)?);
        let to_listeners = |fds: Vec<OwnedFd>| fds.into_iter().map(TcpListener::from).collect();
        Some(Self { http: to_listeners(fds), https: to_listeners(https), peer })
    }
}

/// Binds one set of HTTP and peer sockets per worker.
pub(crate) fn bind(http: Vec<Listen>, peer: Listen, worker_count: usize) -> Result<Vec<Sockets>, EdgeError> {
    let peer_sockets = bind_per_worker(peer, worker_count)?;
    let new_socket_set = |peer| Sockets { http: Vec::new(), https: Vec::new(), peer };
    let mut socket_sets: Vec<_> = peer_sockets.into_iter().map(new_socket_set).collect();
    for listen in http {
        for (set, socket) in socket_sets.iter_mut().zip(bind_per_worker(listen, worker_count)?) {
            set.http.push(socket);
        }
    }
    Ok(socket_sets)
}

/// Binds HTTPS sockets and adds them to each worker's set.
pub(crate) fn bind_https(sets: &mut [Sockets], https: Vec<Listen>) -> Result<(), EdgeError> {
    for listen in https {
        let sockets = bind_per_worker(listen, sets.len())?;
        for (set, socket) in sets.iter_mut().zip(sockets) {
            set.https.push(socket);
        }
    }
    Ok(())
}

fn bind_per_worker(listen: Listen, worker_count: usize) -> Result<Vec<TcpListener>, EdgeError> {
    match listen {
        Listen::Address(address) => {
            let bind_error = |source| EdgeError::Bind { address: address.to_string(), source };
            let first_socket = bind_socket(address).map_err(bind_error)?;
            // If port 0 was requested, the other sockets must bind the port that the kernel assigned to the
            // first one.
            let address = first_socket.local_addr().map_err(bind_error)?;
            let mut sockets = vec![first_socket];
            while sockets.len() < worker_count {
                sockets.push(bind_socket(address).map_err(bind_error)?);
            }
            Ok(sockets)
        }
        Listen::Bound(socket) => {
            let bind_error = |source| EdgeError::Bind { address: "a socket".to_owned(), source };
            socket.set_nonblocking(true).map_err(bind_error)?;
            set_socket_options(SockRef::from(&socket)).map_err(bind_error)?;
            (0..worker_count).map(|_| socket.try_clone().map_err(bind_error)).collect()
        }
    }
}

fn bind_socket(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(true)?;
    socket.set_nonblocking(true)?;
    set_socket_options(SockRef::from(&socket))?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// TCP keepalive: idle time before the first probe, interval between probes, and number of probes.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
const KEEPALIVE_PROBES: u32 = 4;

/// Sets options that accepted connections inherit: `TCP_NODELAY`, and keepalive so that a tunnel to a dead
/// client does not stay in flight forever.
pub(crate) fn set_socket_options(socket: SockRef<'_>) -> io::Result<()> {
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_IDLE)
        .with_interval(KEEPALIVE_INTERVAL)
        .with_retries(KEEPALIVE_PROBES);
    socket.set_tcp_keepalive(&keepalive)?;
    socket.set_tcp_nodelay(true)
}
