//! The Unix socket through which the node's edge passes on webhooks from the internet. It serves no other
//! route of the API.

use std::path::PathBuf;
use std::time::Duration;

use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use tokio::net::UnixListener;
use tokio::task::JoinSet;
use tracing::warn;

use super::hooks;
use crate::context::ApiContext;

/// Maximum number of concurrent webhook connections. The limit is needed because anyone can send a webhook,
/// and its signature is verified only later. Further connections wait in the listen backlog. They do not wait
/// long, because the edge closes every connection after a few seconds.
const MAX_CONNECTIONS: usize = 32;
const BIND_RETRY_DELAY: Duration = Duration::from_secs(10);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Serves webhooks at the socket `path`. Never returns.
pub async fn serve_webhooks(path: PathBuf, context: ApiContext) {
    let listener = loop {
        // Remove the socket that a previous server may have left behind.
        let _ = tokio::fs::remove_file(&path).await;
        let result = UnixListener::bind(&path).map_err(|error| format!("{}: {error}", path.display()));
        if let Some(listener) = context.ledger.tasks().record("the socket for webhooks", result) {
            break listener;
        }
        tokio::time::sleep(BIND_RETRY_DELAY).await;
    };
    let service = TowerToHyperService::new(hooks::routes().with_state::<()>(context));
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            Some(_) = connections.join_next() => {}
            accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => match accepted {
                Ok((stream, _)) => {
                    let mut builder = http1::Builder::new();
                    builder.keep_alive(false);
                    connections.spawn(builder.serve_connection(TokioIo::new(stream), service.clone()));
                }
                Err(error) => {
                    warn!(%error, "cannot accept a connection from the edge");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            },
        }
    }
}
