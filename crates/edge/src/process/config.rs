//! Startup configuration and errors of an edge.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::time::Duration;

use thiserror::Error;

use crate::client::network::Network;

/// An address to bind, or a socket that is already bound.
#[derive(Debug)]
pub enum Listen {
    /// Bind this address, once for each worker.
    Address(SocketAddr),
    /// Use this socket, shared by all workers.
    Bound(TcpListener),
}

/// Timeouts and resource limits.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum time from the first byte of a request head to its last.
    pub head_timeout: Duration,
    /// How long a client connection may be idle between requests.
    pub idle_timeout: Duration,
    /// How long a client may stall while sending a request body.
    pub body_timeout: Duration,
    /// How long a client may read nothing of a response.
    pub send_timeout: Duration,
    /// How long a large response is read at its client's pace, before the edge buffers the rest.
    pub read_ahead_delay: Duration,
    /// How long a request waits for a ready instance.
    pub wait_timeout: Duration,
    /// Maximum open connections across all workers. At the limit, each new connection evicts the one that has
    /// been idle longest.
    pub max_connections: usize,
    /// Maximum open connections per client address (per /64 for IPv6), across all workers.
    pub max_per_address: usize,
    /// How long a stopping edge waits for its requests to finish.
    pub drain_timeout: Duration,
    /// Used instead of `drain_timeout` after a handover. The successor already serves new connections, so a
    /// long wait is harmless and keeps WebSockets open.
    pub retire_timeout: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            head_timeout: Duration::from_secs(15),
            idle_timeout: Duration::from_secs(75),
            body_timeout: Duration::from_secs(30),
            send_timeout: Duration::from_secs(10 * 60),
            read_ahead_delay: Duration::from_secs(1),
            wait_timeout: Duration::from_secs(10),
            max_connections: 65_536,
            max_per_address: 1_024,
            drain_timeout: Duration::from_secs(30),
            retire_timeout: Duration::from_secs(60 * 60),
        }
    }
}

#[derive(Debug)]
pub struct EdgeConfig {
    /// Directory for the last routing table and the lock file. One edge per directory.
    pub data_dir: PathBuf,
    /// The unix socket that the server connects to; see [`EdgeConfig::socket_path`].
    pub socket: PathBuf,
    /// HTTP listeners for clients. Ignored when taking over from a running edge.
    pub http: Vec<Listen>,
    /// HTTPS listeners for clients. When taking over, used only if the previous edge had none.
    pub https: Vec<Listen>,
    /// The public HTTPS port to use in redirects, if it differs from the listening port.
    pub https_public_port: Option<u16>,
    /// Listener for connections from other edges. Ignored when taking over from a running edge.
    pub peer: Listen,
    /// A directory with `ca.pem`, `node.pem` and `node.key`.
    pub identity_dir: PathBuf,
    /// Number of worker threads. When taking over, the previous edge's count is used instead.
    pub workers: usize,
    /// The socket of a running edge whose listeners this edge takes over.
    pub takeover: Option<PathBuf>,
    /// Reported to the server, so that it can detect an edge with a different binary or configuration.
    pub fingerprint: u64,
    pub limits: Limits,
    /// Proxies whose forwarding headers are passed on to applications. Forwarding headers from all other
    /// clients are dropped.
    pub trusted_proxies: Vec<Network>,
    /// Load balancers whose connections must start with a PROXY protocol header, version 1 or 2. Other
    /// connections are never checked for one.
    pub proxy_protocol: Vec<Network>,
    /// Path of the access log, with one line of JSON per finished request. `None` disables it.
    pub access_log: Option<PathBuf>,
}

impl EdgeConfig {
    /// Returns the path of the edge's control socket in `data_dir`.
    #[must_use]
    pub fn socket_path(data_dir: &std::path::Path) -> PathBuf {
        data_dir.join("edge.sock")
    }

    /// Returns the path of the socket at which the server accepts webhooks from the edge. It is no longer than
    /// [`Self::socket_path`], whose length the server checks.
    #[must_use]
    pub fn webhook_socket_path(data_dir: &std::path::Path) -> PathBuf {
        data_dir.join("hook.sock")
    }

    /// Returns the path of the socket at which the server accepts the edge's reports about requests. It is as long as
    /// [`Self::socket_path`].
    #[must_use]
    pub fn requests_socket_path(data_dir: &std::path::Path) -> PathBuf {
        data_dir.join("logs.sock")
    }

    /// Returns the directory that is mounted into the placeholder containers of internal host names, so that
    /// they can reach the edge.
    #[must_use]
    pub fn names_dir(data_dir: &std::path::Path) -> PathBuf {
        data_dir.join("names")
    }

    /// The node's artifact store, in which the edge finds asset archives by their digest.
    #[must_use]
    pub fn artifacts_dir(data_dir: &std::path::Path) -> PathBuf {
        data_dir.join("artifacts")
    }
}

/// Why an edge could not start, or had to stop.
#[derive(Debug, Error)]
pub enum EdgeError {
    /// Another edge holds the lock on this data directory.
    #[error("another edge is already using the data directory {}", .0.display())]
    AlreadyRunning(PathBuf),
    #[error("{}: {source}", .path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("cannot listen on {address}: {source}")]
    Bind { address: String, source: io::Error },
    /// The node's TLS certificates or private key are missing or invalid.
    #[error("the node identity in {} cannot be used: {reason}", .path.display())]
    Identity { path: PathBuf, reason: String },
    /// The running edge did not hand over its listeners and keeps serving.
    #[error("cannot take over from the edge at {}: {reason}", .path.display())]
    Takeover {
        /// The running edge's socket.
        path: PathBuf,
        reason: String,
    },
    /// A thread failed to start or exited unexpectedly.
    #[error("a worker failed: {0}")]
    Worker(String),
}
