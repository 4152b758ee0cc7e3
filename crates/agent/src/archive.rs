//! Fills and reads this node's [archive of logs](temps_logs::Archive). Secrets are masked when a line is stored, and
//! again when it is read, because a variable can become a secret later.

mod collect;
mod reports;

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::join_all;
use parking_lot::Mutex;
use temps_core::model::{EnvironmentId, Instance, InstanceGroup, InstanceId, Millis};
use temps_ledger::{Ledger, wall_clock};
use temps_logs::requests::PathRow;
use temps_logs::{Archive, Hit, Mask, NANOS_PER_MS, Origin, Page, Query, Scope};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::AgentOptions;
use crate::logs::Until;
use crate::mask::{PendingOutput, SecretMask};
use crate::runtime::Runtime;
use crate::secrets::InstanceSecrets;

/// The number of searches of output that run at once, and of counts of paths. Each takes one core.
const MAX_SEARCHES: usize = 2;
/// How long a search waits for the lines that instances have just printed.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(20);
const CLEANUP_INTERVAL: Duration = Duration::from_secs(10);
/// The logs of removed environments are deleted at one of this many cleanups, because that needs a current state.
const CLEANUPS_PER_REMOVAL: u64 = 6;

#[derive(Clone)]
pub struct LogArchive {
    archive: Arc<Archive>,
    ledger: Arc<dyn Ledger>,
    runtime: Arc<dyn Runtime>,
    secrets: InstanceSecrets,
    progress: Arc<Mutex<Progress>>,
    searches: Arc<Semaphore>,
    counts: Arc<Semaphore>,
}

/// Which instances can have lines that are not stored yet: those from `next` on, and the open ones.
#[derive(Default)]
struct Progress {
    next: InstanceId,
    open: BTreeSet<InstanceId>,
}

impl LogArchive {
    pub(crate) fn new(options: &AgentOptions) -> Self {
        Self {
            archive: Arc::clone(&options.archive),
            ledger: Arc::clone(&options.ledger),
            runtime: Arc::clone(&options.runtime),
            secrets: InstanceSecrets::new(options),
            progress: Arc::default(),
            searches: Arc::new(Semaphore::new(MAX_SEARCHES)),
            counts: Arc::new(Semaphore::new(MAX_SEARCHES)),
        }
    }

    /// Stores the output of instances and the reports that the edge sends to `socket`, and deletes old lines.
    pub async fn run(self, socket: PathBuf, shutdown: CancellationToken) {
        let work =
            async { tokio::join!(self.collect_instances(), self.accept_reports(socket), self.clean_up()) };
        shutdown.run_until_cancelled(work).await;
    }

    /// Searches an environment's logs on this node, including the lines that were printed just now.
    ///
    /// # Errors
    /// Fails if the query is invalid.
    pub async fn search(&self, query: Query) -> io::Result<Page> {
        let (mut notices, mut permit) = (Vec::new(), None);
        if query.scope != Scope::Requests {
            notices = self.catch_up(&query).await;
            permit = Arc::clone(&self.searches).acquire_owned().await.ok();
        }
        let search = self.cancellable(query.environment, permit, move |archive, mask, is_cancelled| {
            archive.search(&query, mask, wall_clock(), is_cancelled)
        });
        let mut page = search.await?;
        page.notices.extend(notices);
        Ok(page)
    }

    /// Returns the requests that this node's edge has accepted for an environment, by path and release.
    ///
    /// # Errors
    /// Fails if a file cannot be read.
    pub async fn count_paths(
        &self,
        environment: EnvironmentId,
        period: Range<Millis>,
    ) -> io::Result<Vec<PathRow>> {
        let permit = Arc::clone(&self.counts).acquire_owned().await.ok();
        self.cancellable(environment, permit, move |archive, mask, is_cancelled| {
            archive.count_paths(environment, period, mask, is_cancelled)
        })
        .await
    }

    /// Waits until the last line of each selected instance is stored. Returns a notice for those that lag.
    async fn catch_up(&self, query: &Query) -> Vec<Hit> {
        let state = self.ledger.state();
        let is_open = |instance: &&Instance| {
            let progress = self.progress.lock();
            instance.node == self.ledger.node()
                && (instance.id >= progress.next || progress.open.contains(&instance.id))
        };
        let instances = state.instances.in_group(InstanceGroup::ByEnvironment(query.environment));
        let wait_for = async |instance: &Instance| {
            let (origin, environment) = (origin_of(instance), instance.environment);
            let stored_until = async || {
                let origin = origin.clone();
                let stored =
                    self.blocking(move |archive| Ok(collect::resume_time(archive, environment, &origin)));
                stored.await.unwrap_or_default()
            };
            let since = stored_until().await.saturating_mul(NANOS_PER_MS);
            let is_stored = async {
                let last = self.runtime.logs(instance.id, 1, Until::Now).next().await;
                // The mask holds back the end of an unfinished line.
                let Some(last) = last.transpose()?.filter(|line| line.is_complete) else { return Ok(()) };
                while stored_until().await < last.at {
                    sleep(CATCH_UP_INTERVAL).await;
                }
                io::Result::Ok(())
            };
            let lags = query.covers(&origin, &(since..=u64::MAX))
                && !matches!(timeout(CATCH_UP_TIMEOUT, is_stored).await, Ok(Ok(())));
            let at = (wall_clock() * NANOS_PER_MS).min(query.period.end - 1);
            lags.then(|| {
                Hit::notice(at, origin.clone(), "the newest lines of this instance cannot be searched yet")
            })
        };
        let waits = Vec::from_iter(instances.filter(is_open).map(&wait_for));
        join_all(waits).await.into_iter().flatten().collect()
    }

    async fn clean_up(&self) {
        for round in 0..u64::MAX {
            let is_current =
                round.is_multiple_of(CLEANUPS_PER_REMOVAL) && self.ledger.barrier().await.is_ok();
            let ledger = Arc::clone(&self.ledger);
            let result = self.blocking(move |archive| {
                let exists = |id| ledger.state().environments.contains_key(&id);
                let removal = if is_current { archive.remove_environments(exists) } else { Ok(()) };
                archive.store_paths(wall_clock()).and(archive.enforce_limits(wall_clock())).and(removal)
            });
            self.ledger.tasks().record("the compression and removal of old logs", result.await);
            sleep(CLEANUP_INTERVAL).await;
        }
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Archive) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let archive = Arc::clone(&self.archive);
        tokio::task::spawn_blocking(move || work(&archive)).await?
    }

    /// Like [`Self::masked`], for long work. It holds `permit`, and can ask whether its caller has left.
    async fn cancellable<T: Send + 'static>(
        &self,
        environment: EnvironmentId,
        permit: Option<OwnedSemaphorePermit>,
        work: impl FnOnce(&Archive, Mask<'_>, &dyn Fn() -> bool) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let cancellation = CancellationToken::new();
        let _cancel_on_drop = cancellation.clone().drop_guard();
        self.masked(environment, move |archive, mask| {
            let _permit = permit;
            work(archive, mask, &|| cancellation.is_cancelled())
        })
        .await
    }

    /// Like [`Self::blocking`], with a mask for the environment's secrets. The mask is built when it is first used.
    async fn masked<T: Send + 'static>(
        &self,
        environment: EnvironmentId,
        work: impl FnOnce(&Archive, Mask<'_>) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let secrets = self.secrets.clone();
        self.blocking(move |archive| {
            let mask = std::cell::LazyCell::new(|| SecretMask::new(secrets.of_environment(environment)));
            work(archive, &|text| {
                mask.finish(&mut PendingOutput::default(), Bytes::copy_from_slice(text)).into()
            })
        })
        .await
    }
}

pub(crate) fn origin_of(instance: &Instance) -> Origin {
    Origin { instance: Some(instance.id), release: Some(instance.release), process: instance.process.clone() }
}
