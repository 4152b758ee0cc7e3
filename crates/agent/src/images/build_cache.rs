//! Keeps part of the engine's disk free by removing the least recently used entries of the build cache.
//!
//! Entries are selected by age, because all engines support that filter and it avoids measuring the cache.
//! The engine never removes entries that a running build or an image uses.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use bollard::query_parameters::PruneBuildOptions;
use temps_core::nodes::disk;
use tokio::time::sleep;

use super::{ImageManager, classify_error, long_timeout_client, with_watchdog};
use crate::runtime::docker::EngineError;
use crate::store::DiskSpace;

const GIB: u64 = 1 << 30;
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum interval between trims of the cache. The cache is also trimmed when a build begins or ends, and
/// when the free space has dropped by `TRIM_STEP_BYTES`.
const TRIM_INTERVAL: Duration = Duration::from_secs(60);
const TRIM_STEP_BYTES: u64 = 64 << 20;
/// Minimum idle time of the cache entries that the first pass of a trim removes. Each further pass halves
/// this time.
const MAX_AGE_SECONDS: u64 = 32 * RECENT_SECONDS;
/// Cache entries used within this time count as recent. Recent entries are removed only at a lower level of
/// free space than older entries (see `free_target`). This lets a node keep some cache even if other data
/// fills most of its disk.
const RECENT_SECONDS: u64 = 24 * 3_600;
/// Safety margin to free in addition to the space that deployments need. The cluster state can understate a
/// node's free space by this much. Without the margin, the node could still appear too full for a deployment.
const REPORT_TOLERANCE_BYTES: u64 = 320 << 20;

impl ImageManager {
    pub(super) async fn keep_build_cache_trimmed(&self) {
        self.wait_until_repaired().await;
        loop {
            let build_start = self.unsynced_writes.build_start();
            self.trim_build_cache(0).await;
            let trimmed_at = Instant::now();
            let mut most_free = 0;
            while trimmed_at.elapsed() < TRIM_INTERVAL && self.unsynced_writes.build_start() == build_start {
                let free = self.engine_disk().await.map_or(most_free, |disk| disk.free);
                most_free = most_free.max(free);
                if most_free - free >= TRIM_STEP_BYTES {
                    break;
                }
                sleep(CHECK_INTERVAL).await;
            }
        }
    }

    /// Trims the build cache until the free disk space is at least `free_target`, and at least `min_free`
    /// bytes. Call this only after `repair`.
    pub(crate) async fn trim_build_cache(&self, min_free: u64) {
        self.record_cleanup("the trimming of the build cache", self.try_trim_build_cache(min_free).await);
    }

    async fn try_trim_build_cache(&self, min_free: u64) -> Result<(), EngineError> {
        let min_free = min_free.max(self.space_for_deployments().saturating_add(REPORT_TOLERANCE_BYTES));
        let mut age = MAX_AGE_SECONDS;
        while self
            .engine_disk()
            .await
            .is_some_and(|disk| disk.free < free_target(disk.size, age).max(min_free))
        {
            // Keep the entries that a running build has used, because its later steps may need files that
            // earlier steps wrote to a cache mount.
            let min_age = self.unsynced_writes.build_start().map_or(0, |start| start.elapsed().as_secs() + 1);
            age = age.max(min_age);
            let filters = HashMap::from([("until".to_owned(), vec![format!("{age}s")])]);
            let options = PruneBuildOptions { filters: Some(filters), ..PruneBuildOptions::default() };
            match self.prune_build_cache(options).await {
                // Ignore `NotFound`, because an engine without BuildKit may lack the prune endpoint.
                Ok(0) | Err(EngineError::NotFound(_)) => {}
                Ok(bytes) => tracing::info!(bytes, unused_seconds = age, "trimmed the build cache"),
                Err(error) => return Err(error),
            }
            if age == min_age {
                break;
            }
            age /= 2;
        }
        Ok(())
    }

    /// Returns the free space that is needed to redeploy the largest environment, not counting previews.
    pub(crate) fn space_for_deployments(&self) -> u64 {
        self.ledger.as_ref().map_or(0, |ledger| disk::needed_for_any_deployment(&ledger.state()))
    }

    /// Measures the engine's fullest disk. Returns `None` if the engine is unavailable, or this process
    /// cannot see the engine's directories.
    pub(crate) async fn engine_disk(&self) -> Option<DiskSpace> {
        let dirs = self.storage_dirs().await;
        tokio::task::spawn_blocking(move || DiskSpace::fullest(&dirs)).await.ok()?
    }

    /// Prunes the build cache, and returns the number of bytes freed.
    pub(crate) async fn prune_build_cache(&self, options: PruneBuildOptions) -> Result<i64, EngineError> {
        let docker = long_timeout_client(&self.engine).await?;
        let result = with_watchdog(&self.engine, docker.prune_build(Some(options))).await?;
        Ok(result.map_err(|error| classify_error(&self.engine, error))?.space_reclaimed.unwrap_or(0))
    }
}

/// Returns the free space threshold below which cache entries of this age are removed.
fn free_target(disk_size: u64, age_seconds: u64) -> u64 {
    let max_bytes = if age_seconds < RECENT_SECONDS { 5 * GIB } else { 20 * GIB };
    (disk_size / 5).clamp(2 * GIB, max_bytes).min(disk_size / 2)
}
