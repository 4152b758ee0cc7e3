//! Keeps a build from using the memory and disk space that production needs. Also produces the error message
//! for a build that one of these limits has stopped.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bollard::query_parameters::PruneBuildOptions;
use temps_core::model::BuildOptions;
use temps_core::nodes::assignment::BuildTask;
use temps_core::text;
use temps_core::text::frozen::BUILD_OUT_OF_MEMORY;
use tokio::time::sleep;

use super::log::BuildLog;
use super::{BuildFailure, DockerBuilder};
use crate::runtime::docker::BuildLimiter;
use crate::store::{DiskSpace, FREE_SPACE_MARGIN};

const DISK_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How many times to prune the cache, one second apart. Once is not enough, because the engine releases a
/// cancelled step's files with a delay.
const RECLAIM_ATTEMPTS: u32 = 5;
/// Dockerfile instructions that run no program during the build.
const PASSIVE_INSTRUCTIONS: [&str; 9] =
    ["CMD", "COPY", "ENTRYPOINT", "ENV", "EXPOSE", "LABEL", "USER", "VOLUME", "WORKDIR"];

impl DockerBuilder {
    /// Starts the container that limits the resources of build steps. Returns `None` if limits are disabled,
    /// the build needs none, or the container fails to start. The build then runs without limits.
    pub(super) async fn start_limiter(
        &self,
        dockerfile: &str,
        options: &BuildOptions,
        log: &mut BuildLog,
    ) -> Option<BuildLimiter> {
        // A build that only copies files needs no limiter. A build with arguments always needs one, because
        // an argument can select a custom BuildKit frontend, which can run any program.
        if options.args.is_empty() && only_copies_files(dockerfile) {
            return None;
        }
        let runtime = Arc::clone(self.limiter_runtime.as_ref()?);
        // Start the limiter in a separate task, so that cancelling the build cannot leave behind a container
        // that was created but never started.
        let task = tokio::spawn(async move { BuildLimiter::start(&runtime).await });
        task.await
            .map_err(io::Error::other)
            .flatten()
            .inspect_err(|error| warn_about_limiter(error, log))
            .ok()
    }

    /// Waits until the disk is so full that the build must stop, and returns the error message. `disk` is the
    /// disk's size and free space at the start of the build. Never returns if `disk` is `None` or limits are
    /// disabled.
    pub(super) async fn wait_for_full_disk(&self, task: &BuildTask, disk: Option<DiskSpace>) -> String {
        let Some(disk) = disk.filter(|_| self.limiter_runtime.is_some()) else {
            return std::future::pending().await;
        };
        // Reserve at most half of the free space, so that a small build still works on a nearly full disk.
        let reserve = (disk.size / 20).clamp(256 << 20, 512 << 20).min(disk.free / 2).max(FREE_SPACE_MARGIN);
        // For a preview build, also reserve the space that a production deployment needs, so that the preview
        // cannot block a hotfix.
        let for_hotfix =
            Some(self.images.space_for_deployments()).filter(|bytes| task.is_preview && *bytes < disk.free);
        let reserve = reserve.max(for_hotfix.unwrap_or(0));
        let dirs = self.images.storage_dirs().await;
        while DiskSpace::fullest(&dirs).is_none_or(|now| now.free >= reserve) {
            sleep(DISK_POLL_INTERVAL).await;
        }
        format!(
            "the build was stopped before it filled the node's disk: {} were free when it began, and {} must stay free for running applications; make the build write less, or free some space",
            text::bytes(disk.free),
            text::bytes(reserve),
        )
    }

    /// Empties the build cache after a build was stopped for lack of space. Returns whether the disk now has
    /// more free space than it had at the start of that build (`before`).
    pub(super) async fn reclaim_space(&self, before: Option<DiskSpace>) -> bool {
        for _ in 0..RECLAIM_ATTEMPTS {
            sleep(Duration::from_secs(1)).await;
            if let Err(error) = self.images.prune_build_cache(PruneBuildOptions::default()).await {
                tracing::warn!(%error, "failed to prune the build cache");
            }
            if self
                .images
                .engine_disk()
                .await
                .zip(before)
                .is_some_and(|(now, before)| now.free > before.free + FREE_SPACE_MARGIN)
            {
                return true;
            }
        }
        false
    }
}

/// Stops the limiter, and logs any limit that it could not set. If a step reached a limit, names that limit
/// in the error of a failed build, or logs a warning for a successful build.
pub(super) async fn finish_limiter(
    limiter: Option<BuildLimiter>,
    result: Result<String, BuildFailure>,
    log: &mut BuildLog,
) -> Result<String, BuildFailure> {
    let Some(limiter) = limiter.filter(|_| !matches!(result, Err(BuildFailure::Transient(_)))) else {
        return result;
    };
    let report =
        limiter.finish().await.inspect_err(|error| warn_about_limiter(error, log)).unwrap_or_default();
    for (limit, error) in &report.errors {
        warn_about_limits(&format!("the node's cgroups accept no {limit}: {error}"), log);
    }
    let cause = match (report.exceeded_memory, report.exceeded_pids) {
        (Some(bytes), _) => format!(
            "{BUILD_OUT_OF_MEMORY}: the node had {} free for it beside its running applications; stop previews, use fewer parallel workers, add memory or swap, or deploy again if another node may build",
            text::bytes(bytes)
        ),
        (None, Some(limit)) => format!(
            "the build reached its limit of {limit} processes and threads; use fewer parallel workers"
        ),
        (None, None) => return result,
    };
    if let Err(BuildFailure::Failed(reason)) = result {
        let reason = format!("{cause} ({reason})");
        return Err(match report.exceeded_memory {
            Some(_) => BuildFailure::OutOfMemory(reason),
            None => BuildFailure::Failed(reason),
        });
    }
    log.write_status(&format!("warning: {cause}"));
    result
}

fn warn_about_limiter(error: &io::Error, log: &mut BuildLog) {
    warn_about_limits(&format!("the container that sets the limits failed: {error}"), log);
}

fn warn_about_limits(reason: &str, log: &mut BuildLog) {
    tracing::warn!(reason, "a build is not fully limited, and can harm the applications on this node");
    log.write_status(&format!("warning: this build is not fully limited, and can harm the applications on its node, because {reason}"));
}

/// Returns `true` only if building the Dockerfile cannot run a program. The file must start with
/// `FROM scratch`, because a base image can have `ONBUILD` steps. It must have no comments, because a comment
/// can select a custom frontend.
fn only_copies_files(dockerfile: &str) -> bool {
    // Return `false` for a long Dockerfile. The caller may have read only its start, and the unread part
    // could run a program.
    dockerfile.len() < 4_096
        && dockerfile.strip_prefix("FROM scratch\n").is_some_and(|rest| {
            !rest.contains("--")
                && rest
                    .lines()
                    .filter_map(|line| line.split_whitespace().next())
                    .all(|word| PASSIVE_INSTRUCTIONS.contains(&word))
        })
}
