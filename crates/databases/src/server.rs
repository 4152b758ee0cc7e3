//! The Unix socket that the containers of databases mount, and who may call it.

use std::fs::{self, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{DefaultBodyLimit, FromRequestParts};
use http::StatusCode;
use http::request::Parts;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use subtle::ConstantTimeEq;
use temps_core::command::{Command, Rejection, StoreWrite};
use temps_core::databases::{self, DatabaseView, SOCKET_DIR, patroni};
use temps_core::model::{DatabasePart, InstanceId};
use temps_ledger::{Ledger, Proposal};
use tokio::net::UnixListener;
use tokio::task::JoinSet;

use crate::sessions::Renewals;
use crate::{consul, instructions};

const TASK: &str = "the socket for databases";
const SOCKET_NAME: &str = "socket";
/// Has the number of the caller's instance, a dot, and the token of its part.
const TOKEN_HEADER: &str = "x-consul-token";
const RETRY_DELAY: Duration = Duration::from_secs(1);

pub(crate) type HttpResult<T> = Result<T, (StatusCode, String)>;

pub struct DatabaseServer {
    pub(crate) ledger: Arc<dyn Ledger>,
    pub(crate) renewals: Renewals,
}

/// A container on this node that has shown its token.
pub(crate) struct Container {
    pub(crate) server: Arc<DatabaseServer>,
    pub(crate) instance: InstanceId,
}

impl DatabaseServer {
    #[must_use]
    pub fn new(ledger: Arc<dyn Ledger>) -> Self {
        Self { ledger, renewals: Renewals::default() }
    }

    /// Serves until the future is dropped.
    pub async fn run(self, data_dir: PathBuf) {
        let server = Arc::new(self);
        let serving = async {
            loop {
                let result = Arc::clone(&server).serve(&data_dir.join(SOCKET_DIR)).await;
                server.ledger.tasks().record(TASK, result);
                tokio::time::sleep(RETRY_DELAY).await;
            }
        };
        tokio::join!(serving, server.expire_sessions());
    }

    async fn serve(self: Arc<Self>, dir: &Path) -> io::Result<std::convert::Infallible> {
        let listener = bind(dir)?;
        self.ledger.tasks().clear(TASK);
        let routes = consul::routes().merge(instructions::routes());
        let service = TowerToHyperService::new(
            routes.layer(DefaultBodyLimit::max(patroni::MAX_VALUE_BYTES)).with_state(self),
        );
        let mut connections = JoinSet::new();
        loop {
            let (stream, _) = listener.accept().await?;
            while connections.try_join_next().is_some() {}
            connections.spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service.clone()));
        }
    }

    /// Returns whether the write's conditions held.
    pub(crate) async fn write(&self, instance: InstanceId, write: StoreWrite) -> HttpResult<bool> {
        let (actor, command) =
            (format!("node {}", self.ledger.node()), Command::DatabaseStore { instance, write });
        match self.ledger.propose(Proposal { key: None, actor, command }).await.map_err(unavailable)?.result()
        {
            Ok(_) => Ok(true),
            Err(Rejection::Conflict { .. }) => Ok(false),
            Err(rejection) => Err(unavailable(rejection)),
        }
    }
}

/// Running containers have the directory mounted, so it is never replaced. Their user is not the server's.
fn bind(dir: &Path) -> io::Result<UnixListener> {
    fs::create_dir_all(dir)?;
    fs::set_permissions(dir, Permissions::from_mode(0o755))?;
    let _ = fs::remove_file(dir.join(SOCKET_NAME));
    // The path of a socket is limited to 107 bytes, and that of the data directory is not.
    let open_dir = fs::File::open(dir)?;
    let listener = UnixListener::bind(format!("/proc/self/fd/{}/{SOCKET_NAME}", open_dir.as_raw_fd()))?;
    fs::set_permissions(dir.join(SOCKET_NAME), Permissions::from_mode(0o666))?;
    Ok(listener)
}

/// Patroni retries after status 500, and after no other.
pub(crate) fn unavailable(error: impl ToString) -> (StatusCode, String) {
    (StatusCode::INTERNAL_SERVER_ERROR, error.to_string())
}

impl Container {
    /// Reads the caller's database from this node's state.
    pub(crate) fn read<T>(&self, read: impl FnOnce(DatabaseView<'_>, DatabasePart) -> T) -> HttpResult<T> {
        let (state, node) = (self.server.ledger.state(), self.server.ledger.node());
        let instance = state.instances.get(&self.instance).filter(|instance| instance.node == node);
        let found = instance.and_then(|instance| databases::part_of(&state, instance.environment));
        // A server that has just started may not have applied the instance yet.
        found
            .map(|(view, part)| read(view, part))
            .ok_or_else(|| unavailable("this node has no such part of a database"))
    }

    /// Waits until this node's state has every acknowledged write.
    pub(crate) async fn barrier(&self) -> HttpResult<()> {
        self.server.ledger.barrier().await.map(drop).map_err(unavailable)
    }

    /// Waits until `is_done` holds, for at most `timeout`.
    pub(crate) async fn wait(
        &self,
        timeout: Duration,
        is_done: impl Fn(DatabaseView<'_>, DatabasePart) -> bool,
    ) {
        let mut changes = self.server.ledger.changes();
        let waiting = async { while self.read(&is_done) == Ok(false) && changes.changed().await.is_ok() {} };
        let _ = tokio::time::timeout(timeout, waiting).await;
    }

    /// Responds with `true` or `false`, as Consul does.
    pub(crate) async fn write(&self, write: StoreWrite) -> HttpResult<String> {
        Ok(self.server.write(self.instance, write).await?.to_string())
    }
}

impl FromRequestParts<Arc<DatabaseServer>> for Container {
    type Rejection = (StatusCode, String);

    async fn from_request_parts(parts: &mut Parts, server: &Arc<DatabaseServer>) -> HttpResult<Self> {
        let forbidden = || (StatusCode::FORBIDDEN, "the token is not valid".to_owned());
        let header = parts.headers.get(TOKEN_HEADER).and_then(|value| value.to_str().ok()?.split_once('.'));
        let (number, token) = header.ok_or_else(forbidden)?;
        let container = Self {
            server: Arc::clone(server),
            instance: InstanceId(number.parse().map_err(|_| forbidden())?),
        };
        let is_valid = container
            .read(|view, part| bool::from(view.database.token(part).as_bytes().ct_eq(token.as_bytes())))?;
        if is_valid { Ok(container) } else { Err(forbidden()) }
    }
}
