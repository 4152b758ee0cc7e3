//! Fetches missing artifacts and deletes unused ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use temps_core::backoff;
use temps_core::model::DeploymentId;
use temps_core::nodes::assignment::IncomingImage;
use tokio::sync::Semaphore;
use tokio::task::AbortHandle;

use super::diff::Freshness;
use super::{Event, Reconciler, delta_bases, release_mtime};
use crate::store::StoreError;

/// How long an unused artifact is retained, because a new deployment may be about to reference it.
const UNUSED_ARTIFACT_RETENTION: Duration = Duration::from_secs(600);
/// How long the deletion of a delta base is postponed each time it is about to expire. A delta base is an old
/// source archive that new uploads are diffed against.
const BASE_EXTENSION: Duration = Duration::from_secs(10);
/// Interval between cleanups, which remove abandoned partial downloads and the data of deleted previews.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of concurrent fetches of each kind: required artifacts, prefetched artifacts and asset
/// archives.
const MAX_CONCURRENT_FETCHES: usize = 2;

/// A fetch that is in progress or waiting to be retried.
#[derive(Debug)]
struct PendingFetch {
    failures: u32,
    task: AbortHandle,
    /// `None` while the fetch is in progress.
    retry_at: Option<Instant>,
}

/// Tracks artifact fetches and unused artifacts.
#[derive(Debug)]
pub(super) struct ArtifactFetches {
    permits: Arc<Semaphore>,
    /// Permits for prefetching upcoming releases. They are a separate pool, so that prefetches never delay
    /// artifacts that are needed now.
    prefetch_permits: Arc<Semaphore>,
    /// Permits for fetching asset archives. They are a separate pool, because a new node fetches every
    /// archive and its first instance should not have to wait for that.
    archive_permits: Arc<Semaphore>,
    pending: BTreeMap<String, PendingFetch>,
    unused_since: BTreeMap<String, Instant>,
    last_cleanup_at: Option<Instant>,
    /// Digests of upcoming artifacts that are prepared or being prepared.
    prepared_digests: BTreeSet<String>,
    /// Tasks that copy the chunks of images that other nodes are storing, and then keep them.
    early_copies: BTreeMap<DeploymentId, (IncomingImage, AbortHandle)>,
}

impl ArtifactFetches {
    pub(super) fn new() -> Self {
        Self {
            permits: Arc::new(Semaphore::new(MAX_CONCURRENT_FETCHES)),
            prefetch_permits: Arc::new(Semaphore::new(MAX_CONCURRENT_FETCHES)),
            archive_permits: Arc::new(Semaphore::new(MAX_CONCURRENT_FETCHES)),
            pending: BTreeMap::new(),
            unused_since: BTreeMap::new(),
            last_cleanup_at: None,
            prepared_digests: BTreeSet::new(),
            early_copies: BTreeMap::new(),
        }
    }

    /// Returns the digests of artifacts that are being fetched or are waiting for a retry.
    pub(super) fn fetching_digests(&self, now: Instant) -> BTreeSet<String> {
        let is_fetching = |f: &PendingFetch| f.retry_at.is_none_or(|at| now < at);
        self.pending.iter().filter(|(_, f)| is_fetching(f)).map(|(digest, _)| digest.clone()).collect()
    }

    /// Returns the stored artifacts that have been unused for the whole retention period.
    pub(super) fn expired_digests(&self, now: Instant) -> BTreeSet<String> {
        let is_expired = |since: &Instant| now.duration_since(*since) >= UNUSED_ARTIFACT_RETENTION;
        self.unused_since.iter().filter(|(_, s)| is_expired(s)).map(|(digest, _)| digest.clone()).collect()
    }
}

impl Reconciler {
    pub(super) fn track_unused_artifacts(&mut self, stored_digests: &BTreeSet<String>, now: Instant) {
        let assigned_artifacts = &self.assignment.artifacts;
        // Cancel fetches that are no longer assigned, to free their permits.
        self.fetches.pending.retain(|digest, fetch| {
            let is_assigned = assigned_artifacts.contains_key(digest);
            if !is_assigned {
                fetch.task.abort();
            }
            is_assigned
        });
        let needed_digests: BTreeSet<&String> = self
            .local_instances
            .values()
            .map(|local| &local.digest)
            .chain(assigned_artifacts.keys())
            .chain(self.builds.images().map(|image| &image.digest))
            .collect();
        let unused_since = &mut self.fetches.unused_since;
        unused_since.retain(|digest, _| stored_digests.contains(digest) && !needed_digests.contains(digest));
        for digest in stored_digests.iter().filter(|d| !needed_digests.contains(d)) {
            unused_since.entry(digest.clone()).or_insert(now);
        }
        // Postpone the deletion of delta bases and of the sources of live releases. Look them up only when
        // some artifact is about to be deleted, because the lookup scans all releases.
        if !self.fetches.expired_digests(now).is_empty() {
            let extended = (now + BASE_EXTENSION).checked_sub(UNUSED_ARTIFACT_RETENTION).unwrap_or(now);
            let free_bytes = self.node_monitor.condition.free_disk;
            let state = self.ledger.state();
            let bases = delta_bases::select(&state, stored_digests, free_bytes);
            for digest in bases.into_iter().chain(delta_bases::live_sources(&state, free_bytes)) {
                if let Some(since) = self.fetches.unused_since.get_mut(digest) {
                    *since = extended.max(*since);
                }
            }
        }
    }

    pub(super) fn fetch(&mut self, digest: String) {
        let Some(artifact_task) = self.assignment.artifacts.get(&digest).cloned() else { return };
        let store = Arc::clone(&self.store);
        let fetch = Arc::clone(&self.fetch);
        let event_tx = self.event_tx.clone();
        let permits = match (artifact_task.is_archive, artifact_task.upcoming_release) {
            (true, _) => &self.fetches.archive_permits,
            (false, Some(_)) => &self.fetches.prefetch_permits,
            (false, None) => &self.fetches.permits,
        };
        let permits = Arc::clone(permits);
        let task_digest = digest.clone();
        let task = self.tasks.spawn(async move {
            // The semaphores are never closed.
            let _permit = permits.acquire().await;
            let result =
                store.fetch(&artifact_task.artifact, &artifact_task.source_nodes, fetch.as_ref()).await;
            let _ = event_tx.send(Event::Fetched(task_digest, result));
        });
        let failure_count = self.fetches.pending.get(&digest).map_or(0, |f| f.failures);
        self.fetches.pending.insert(digest, PendingFetch { failures: failure_count, task, retry_at: None });
    }

    /// Copies images while their builders store them. The chunks are kept until the deployment ends.
    pub(super) fn copy_incoming_images(&mut self) {
        let incoming_images = &self.assignment.incoming_images;
        let deployments = &self.assignment.known_deployments;
        self.fetches.early_copies.retain(|id, (image, task)| {
            let is_needed = deployments.get(id).is_some_and(|deployment| deployment.phase.is_active())
                && incoming_images.get(id).is_none_or(|newest| newest == image);
            if !is_needed {
                task.abort();
            }
            is_needed
        });
        for (id, image) in incoming_images {
            self.fetches.early_copies.entry(*id).or_insert_with(|| {
                let store = Arc::clone(&self.store);
                let fetch = Arc::clone(&self.fetch);
                let IncomingImage { builder, id } = image.clone();
                let task = self.tasks.spawn(async move {
                    let _pin = store.follow_export(&id, builder, fetch.as_ref()).await;
                    std::future::pending::<()>().await;
                });
                (image.clone(), task)
            });
        }
    }

    /// Prepares the artifacts of upcoming releases so that their instances start quickly.
    pub(super) fn prepare_upcoming_releases(&mut self, stored_digests: &BTreeSet<String>) {
        let assigned_artifacts = &self.assignment.artifacts;
        let upcoming_release = |digest: &String| {
            assigned_artifacts.get(digest).and_then(|artifact_task| artifact_task.upcoming_release)
        };
        let prepared_digests = &mut self.fetches.prepared_digests;
        prepared_digests
            .retain(|digest| upcoming_release(digest).is_some() && stored_digests.contains(digest));
        for (digest, artifact_task) in
            assigned_artifacts.iter().filter(|(digest, _)| stored_digests.contains(*digest))
        {
            let Some(release) = artifact_task.upcoming_release.filter(|_| !prepared_digests.contains(digest))
            else {
                continue;
            };
            prepared_digests.insert(digest.clone());
            let artifact = artifact_task.artifact.clone();
            let path = self.store.path(digest);
            let mtime = release_mtime(&self.ledger.state(), release);
            let runtime = Arc::clone(&self.runtime);
            self.tasks.spawn(async move {
                if let Err(error) = runtime.prepare(&artifact, &path, mtime).await {
                    tracing::debug!(digest = artifact.digest, %error, "failed to prepare artifact in advance");
                }
            });
        }
    }

    /// Removes abandoned partial downloads and the data left by deleted previews.
    pub(super) fn clean_up_if_due(&mut self, now: Instant) {
        let is_due = self
            .fetches
            .last_cleanup_at
            .is_none_or(|at| now.saturating_duration_since(at) >= CLEANUP_INTERVAL);
        if !is_due || self.freshness() != Freshness::Current {
            return;
        }
        self.fetches.last_cleanup_at = Some(now);
        let assigned_digests = self.assignment.artifacts.keys().cloned().collect();
        let store = Arc::clone(&self.store);
        let state = self.ledger.state();
        let runtime = Arc::clone(&self.runtime);
        let ledger = Arc::clone(&self.ledger);
        let (failed_checks, secrets) = (Arc::clone(&self.failed_checks), self.secrets.clone());
        self.tasks.spawn(async move {
            let result = runtime.remove_leftovers(&state).await.and(failed_checks.evict());
            let result = result.and(secrets.evict().await);
            ledger.tasks().record("the removal of old logs, networks and volumes", result);
        });
        let ledger = Arc::clone(&self.ledger);
        self.tasks.spawn_blocking(move || {
            let result = store.prune_partial_downloads(&assigned_digests);
            ledger.tasks().record("the removal of partial downloads", result);
        });
    }

    pub(super) fn on_fetched(&mut self, digest: &str, result: Result<(), StoreError>) {
        match result {
            Ok(()) => {
                tracing::info!(digest, "artifact fetched");
                self.fetches.pending.remove(digest);
            }
            Err(error) => {
                tracing::warn!(digest, %error, "failed to fetch artifact");
                if error.is_lack_of_space() {
                    self.give_up_fetch(digest, &error.to_string());
                }
                if let Some(fetch) = self.fetches.pending.get_mut(digest) {
                    fetch.failures += 1;
                    let backoff =
                        backoff::delay(Duration::from_millis(500), Duration::from_secs(8), fetch.failures);
                    fetch.retry_at = Some(Instant::now() + backoff);
                }
            }
        }
    }

    pub(super) fn delete_artifact(&mut self, digest: String) {
        self.fetches.unused_since.remove(&digest);
        // Mark the artifact as not stored immediately, so that no instance starts from it during deletion.
        self.store.mark_unavailable(&digest);
        let store = Arc::clone(&self.store);
        let runtime = Arc::clone(&self.runtime);
        self.tasks.spawn(async move {
            tracing::info!(digest, "artifact deleted");
            if let Err(error) = store.delete(&digest).await {
                tracing::warn!(digest, %error, "failed to delete artifact");
            }
            if let Err(error) = runtime.discard(&digest).await {
                tracing::warn!(digest, %error, "failed to remove the runtime's copy of the artifact");
            }
        });
    }
}
