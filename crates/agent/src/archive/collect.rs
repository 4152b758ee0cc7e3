//! Copies each instance's output into the archive. The runtime's own log is the buffer: it keeps the last lines
//! while the server is down or the disk is full, and after the instance has been removed.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use temps_core::model::{EnvironmentId, Instance, Millis, ObservedState};
use temps_core::text::log_stream::LogStream;
use temps_ledger::wall_clock;
use temps_logs::{Archive, Checkpoint, Encoder, Origin};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_stream::StreamExt;

use super::{LogArchive, origin_of};
use crate::logs::{GAP_TEXT, LogLine, MAX_FILE_BYTES, Source, Start, Until};

/// Interval at which the state is checked for new instances, and for the progress of known ones.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const RETRY_DELAY: Duration = Duration::from_secs(5);
const BATCH_LINES: usize = 256;
const BATCH_DELAY: Duration = Duration::from_millis(50);
/// The number of removed instances that are read at once. A server that starts checks all that the state has.
const MAX_FINAL_COPIES: usize = 2;
/// What a line takes in an engine's log besides its text.
const LINE_OVERHEAD_BYTES: u64 = 70;

impl LogArchive {
    pub(super) async fn collect_instances(&self) {
        let (mut tasks, final_copies) = (JoinSet::new(), Arc::new(Semaphore::new(MAX_FINAL_COPIES)));
        loop {
            for instance in self.open_new_instances() {
                tasks.spawn(self.clone().collect(instance, Arc::clone(&final_copies)));
            }
            while tasks.try_join_next().is_some() {}
            sleep(POLL_INTERVAL).await;
        }
    }

    fn open_new_instances(&self) -> Vec<Instance> {
        let (state, mut progress) = (self.ledger.state(), self.progress.lock());
        let new = Vec::from_iter(state.instances.values().rev().take_while(|i| i.id >= progress.next));
        if let Some(newest) = new.first() {
            progress.next.0 = newest.id.0 + 1;
        }
        let own = Vec::from_iter(new.into_iter().filter(|i| i.node == self.ledger.node()).cloned());
        progress.open.extend(own.iter().map(|instance| instance.id));
        own
    }

    async fn collect(self, instance: Instance, final_copies: Arc<Semaphore>) {
        let (id, environment, origin) = (instance.id, instance.environment, origin_of(&instance));
        let mut retry_at = Instant::now();
        loop {
            let observed =
                self.ledger.state().instances.get(&id).filter(|i| i.occupies_node()).map(|i| i.observed);
            match observed {
                None => {
                    let permit = final_copies.acquire().await;
                    if self.copy(&instance).await.is_ok() {
                        break;
                    }
                    drop(permit);
                    sleep(RETRY_DELAY).await;
                }
                Some(observed) if observed != ObservedState::Pending && Instant::now() >= retry_at => {
                    // An error is handled like the end of the log: the next copy continues where this one stopped.
                    let _ = self.copy(&instance).await;
                    retry_at = Instant::now() + RETRY_DELAY;
                }
                Some(_) => sleep(POLL_INTERVAL).await,
            }
        }
        // If this fails, the cleanup compresses the file on the next day.
        let _ = self.blocking(move |archive| archive.finish_output(environment, &origin)).await;
        self.progress.lock().open.remove(&id);
    }

    /// Stores the lines that the archive lacks, and then follows the log until the instance exits.
    async fn copy(&self, instance: &Instance) -> io::Result<()> {
        let (environment, origin) = (instance.environment, origin_of(instance));
        let created_at = wall_clock().saturating_sub(self.ledger.now().saturating_sub(instance.created_at));
        // A runtime keeps fewer files of an instance that it has removed.
        let is_removed =
            !self.ledger.state().instances.get(&instance.id).is_some_and(Instance::occupies_node);
        let backlog = StartCheck::Backlog {
            began_at: wall_clock(),
            first_at: None,
            free_bytes: MAX_FILE_BYTES * if is_removed { 1 } else { 2 },
        };
        let mut copy = self
            .blocking(move |archive| Ok(Copy::resume(archive, environment, origin, created_at, backlog)))
            .await?;
        let lines = self.secrets.logs(instance.id, Start::Time(copy.since), Until::Exited);
        let mut batches = pin!(lines.chunks_timeout(BATCH_LINES, BATCH_DELAY));
        while let Some(batch) = batches.next().await {
            let batch = batch.into_iter().collect::<io::Result<Vec<_>>>()?;
            let stored = self.blocking(move |archive| copy.store(archive, &batch).map(|()| copy)).await;
            let stored = self.ledger.tasks().record("the storing of logs", stored);
            copy = stored.ok_or_else(|| io::Error::other("the archive cannot be written"))?;
        }
        Ok(())
    }
}

/// Returns the time of the last line of an instance that needs no storing, or 0 if there is none.
pub(super) fn resume_time(archive: &Archive, environment: EnvironmentId, origin: &Origin) -> Millis {
    let stored = archive.checkpoint(environment, origin).map(Checkpoint::time);
    stored.or_else(|| archive.expired_until(environment)).unwrap_or_default()
}

/// One reading of an instance's log.
struct Copy {
    environment: EnvironmentId,
    origin: Origin,
    encoder: Encoder,
    since: Millis,
    is_stored: Box<dyn FnMut(Millis) -> bool + Send>,
    start: Option<StartCheck>,
    /// The time from which lines would be missing if there were a gap now.
    latest: Millis,
    /// Whether the runtime has said that lines are missing before the next one.
    has_gap: bool,
}

/// How to notice that the runtime has deleted lines before this reading began.
enum StartCheck {
    /// The log must still have the last stored line.
    Overlap,
    /// Nothing is stored yet. The runtime cannot have deleted lines unless those that it has exceed `free_bytes`.
    Backlog { began_at: Millis, first_at: Option<Millis>, free_bytes: u64 },
}

impl Copy {
    fn resume(
        archive: &Archive,
        environment: EnvironmentId,
        origin: Origin,
        created_at: Millis,
        backlog: StartCheck,
    ) -> Self {
        let (checkpoint, since) =
            (archive.checkpoint(environment, &origin), resume_time(archive, environment, &origin));
        let (is_stored, start, latest): (Box<dyn FnMut(Millis) -> bool + Send>, _, _) = match checkpoint {
            Some(checkpoint) => (Box::new(checkpoint.is_stored()), StartCheck::Overlap, since),
            None => (Box::new(move |at| at <= since), backlog, since.max(created_at)),
        };
        Self {
            environment,
            origin,
            encoder: Encoder::after(checkpoint),
            since,
            is_stored,
            start: Some(start),
            latest,
            has_gap: false,
        }
    }

    fn store(&mut self, archive: &Archive, lines: &[LogLine]) -> io::Result<()> {
        for line in lines {
            if line.source == Source::Notice {
                self.has_gap = true;
                continue;
            }
            let gap_end = self.gap_at_start(line).or(std::mem::take(&mut self.has_gap).then_some(line.at));
            if let Some(end) = gap_end {
                archive.add_gap(self.environment, &self.origin, self.latest.min(end)..=end, GAP_TEXT)?;
            }
            if self.start.is_none() {
                self.latest = line.at;
            }
            if !(self.is_stored)(line.at) {
                self.encoder.push(line.at, LogStream::from(line.source), line.is_complete, &line.bytes);
            }
        }
        self.encoder
            .take()
            .map_or(Ok(()), |lines| archive.append_output(self.environment, &self.origin, &lines))
    }

    /// Returns the end of the gap before this reading's first line, once it is known that there may be one.
    fn gap_at_start(&mut self, line: &LogLine) -> Option<Millis> {
        match self.start.take()? {
            StartCheck::Overlap => (line.at > self.since).then_some(line.at),
            StartCheck::Backlog { began_at, .. } if line.at > began_at => None,
            StartCheck::Backlog { began_at, first_at, free_bytes } => {
                let first_at = first_at.or(Some(line.at));
                let free_bytes = free_bytes.checked_sub(line.bytes.len() as u64 + LINE_OVERHEAD_BYTES);
                self.start =
                    free_bytes.map(|free_bytes| StartCheck::Backlog { began_at, first_at, free_bytes });
                first_at.filter(|_| self.start.is_none())
            }
        }
    }
}
