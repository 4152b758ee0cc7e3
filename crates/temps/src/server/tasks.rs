//! The background tasks of a node, which all stop together.

use std::future::pending;

use anyhow::Result;
use futures_util::FutureExt;
use tokio::task::{JoinError, JoinSet};
use tokio_util::sync::CancellationToken;

use super::SHUTDOWN_TIMEOUT;

#[derive(Default)]
pub(super) struct Tasks {
    join_set: JoinSet<Result<()>>,
    shutdown: CancellationToken,
    /// If set, new tasks wait until this is cancelled.
    start: Option<CancellationToken>,
}

impl Tasks {
    /// Spawns a task that must return when its cancellation token is cancelled.
    pub(super) fn spawn<F>(&mut self, run: impl FnOnce(CancellationToken) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.spawn_fallible(|shutdown| run(shutdown).map(Ok));
    }

    /// Like [`Self::spawn`], for a task that can fail.
    pub(super) fn spawn_fallible<F>(&mut self, run: impl FnOnce(CancellationToken) -> F)
    where
        F: Future<Output = Result<()>> + Send + 'static,
    {
        let (task, start, shutdown) = (run(self.shutdown.clone()), self.start.clone(), self.shutdown.clone());
        self.join_set.spawn(async move {
            match start {
                Some(start) if shutdown.run_until_cancelled(start.cancelled()).await.is_none() => Ok(()),
                Some(_) | None => task.await,
            }
        });
    }

    /// Makes the tasks that are spawned from now on wait for `condition`.
    pub(super) fn hold_until(&mut self, condition: impl Future<Output = ()> + Send + 'static) {
        let start = CancellationToken::new();
        self.start = Some(start.clone());
        self.join_set.spawn(
            self.shutdown
                .clone()
                .run_until_cancelled_owned(async move {
                    condition.await;
                    start.cancel();
                    pending::<()>().await;
                })
                .map(|_| Ok(())),
        );
    }

    /// Spawns a task that never returns. It is dropped at shutdown.
    pub(super) fn spawn_endless(&mut self, work: impl Future<Output = ()> + Send + 'static) {
        self.spawn(|shutdown| shutdown.run_until_cancelled_owned(work).map(drop));
    }

    /// Waits until any task exits. A task that exits before shutdown is a fatal error.
    pub(super) async fn wait_for_first_exit(&mut self) -> Result<Result<()>, JoinError> {
        match self.join_set.join_next().await {
            Some(exit) => exit,
            None => pending().await,
        }
    }

    /// Cancels all tasks, and aborts any that are still running after [`SHUTDOWN_TIMEOUT`].
    pub(super) async fn stop(mut self) {
        self.shutdown.cancel();
        let join_all = async { while self.join_set.join_next().await.is_some() {} };
        let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, join_all).await;
    }
}
