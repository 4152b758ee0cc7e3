//! Receives the edge's reports about requests. Each connection to the socket carries one list of them, as JSON.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use temps_core::model::{ClusterState, EnvironmentId, ReleaseId};
use temps_ledger::wall_clock;
use temps_logs::requests::Report;
use tokio::io::AsyncReadExt;
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{sleep, timeout};

use super::LogArchive;

const TASK: &str = "the storing of the edge's requests";
const MAX_MESSAGE_BYTES: u64 = 64 << 20;
const READ_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(5);

impl LogArchive {
    pub(super) async fn accept_reports(&self, socket: PathBuf) {
        loop {
            let Err(error) = self.serve(&socket).await;
            self.ledger.tasks().record::<()>(TASK, Err(format!("{}: {error}", socket.display())));
            sleep(RETRY_DELAY).await;
        }
    }

    async fn serve(&self, socket: &Path) -> io::Result<std::convert::Infallible> {
        // Remove the socket that a previous server may have left behind.
        let _ = fs::remove_file(socket);
        let listener = UnixListener::bind(socket)?;
        fs::set_permissions(socket, Permissions::from_mode(0o600))?;
        self.ledger.tasks().clear(TASK);
        loop {
            // An edge that could not finish a message sends it again.
            for report in read(listener.accept().await?.0).await.unwrap_or_default() {
                let (state, environment) = (self.ledger.state(), report.environment);
                let stored = self.masked(environment, move |archive, mask| {
                    let process_of = |release| http_process(&state, environment, release).unwrap_or_default();
                    archive.add_report(report, &process_of, mask, wall_clock())
                });
                self.ledger.tasks().record(TASK, stored.await);
            }
        }
    }
}

async fn read(stream: UnixStream) -> Option<Vec<Report>> {
    let mut json = Vec::new();
    timeout(READ_TIMEOUT, stream.take(MAX_MESSAGE_BYTES).read_to_end(&mut json)).await.ok()?.ok()?;
    tokio::task::spawn_blocking(move || serde_json::from_slice(&json).ok()).await.ok()?
}

fn http_process(
    state: &ClusterState,
    environment: EnvironmentId,
    release: Option<ReleaseId>,
) -> Option<String> {
    let release = state.release(release.or(state.environments.get(&environment)?.current))?;
    release.spec.processes.iter().find(|(_, process)| process.http).map(|(name, _)| name.clone())
}
