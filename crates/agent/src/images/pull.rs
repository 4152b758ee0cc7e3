//! Asks the engine to pull an image, and ends a pull whose registry has stalled.

use std::collections::BTreeMap;
use std::time::Duration;

use bollard::models::CreateImageInfo;
use bollard::query_parameters::CreateImageOptions;
use futures_util::StreamExt;
use tokio::time::{Instant, timeout_at};

use super::find::{ImageReference, parse_reference};
use super::{ImageManager, classify_error, long_timeout_client, with_watchdog};
use crate::runtime::docker::EngineError;

/// A download fails if it makes no progress for this long.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(20);
/// The limit while the engine only unpacks layers, during which some engines report nothing.
const UNPACK_TIMEOUT: Duration = Duration::from_secs(600);
/// The statuses of a layer that waits for the registry, and of one that waits only for the engine.
const DOWNLOADING: [&str; 4] = ["Pulling fs layer", "Waiting", "Downloading", "Retrying"];
const UNPACKING: [&str; 2] = ["Download complete", "Extracting"];

/// The last message about each layer of a pull.
#[derive(Default)]
struct Progress(BTreeMap<String, CreateImageInfo>);

impl ImageManager {
    /// Pulls an image without recording the pull for repair after a power loss. The outer error means that the engine
    /// is unavailable; the inner error is the reason why the pull failed.
    pub(super) async fn request_pull(&self, reference: &str) -> Result<Result<(), String>, EngineError> {
        let Some(
            ImageReference::Tag { repository, tag } | ImageReference::Digest { repository, digest: tag },
        ) = parse_reference(reference)
        else {
            return Ok(Err(format!("{reference} names no repository")));
        };
        let options = CreateImageOptions {
            from_image: Some(repository.to_owned()),
            tag: Some(tag.to_owned()),
            ..CreateImageOptions::default()
        };
        let docker = long_timeout_client(&self.engine).await?;
        let mut messages = docker.create_image(Some(options), None, self.login_for(repository));
        let mut progress = Progress::default();
        let mut changed_at = Instant::now();
        loop {
            let limit = progress.stall_limit();
            match with_watchdog(&self.engine, timeout_at(changed_at + limit, messages.next())).await? {
                Ok(None) => return Ok(Ok(())),
                Ok(Some(Ok(message))) => {
                    if progress.update(message) {
                        changed_at = Instant::now();
                    }
                }
                Ok(Some(Err(error))) => {
                    return match classify_error(&self.engine, error) {
                        error if error.is_unavailable() => Err(error),
                        error => Ok(Err(error.into_reason())),
                    };
                }
                Err(_) => {
                    self.engine.ping().await?;
                    return Ok(Err(format!("the registry did not respond for {}s", limit.as_secs())));
                }
            }
        }
    }
}

impl Progress {
    /// Returns whether the message is new. With containerd, the engine repeats an unchanged message ten times a second.
    fn update(&mut self, message: CreateImageInfo) -> bool {
        self.0.insert(message.id.clone().unwrap_or_default(), message.clone()) != Some(message)
    }

    fn stall_limit(&self) -> Duration {
        let has = |prefixes: &[&str]| {
            let mut statuses = self.0.values().flat_map(|message| &message.status);
            statuses.any(|status| prefixes.iter().any(|prefix| status.starts_with(prefix)))
        };
        if has(&UNPACKING) && !has(&DOWNLOADING) { UNPACK_TIMEOUT } else { STALL_TIMEOUT }
    }
}

#[cfg(test)]
mod tests {
    use bollard::models::CreateImageInfo;

    use super::{Progress, STALL_TIMEOUT, UNPACK_TIMEOUT};

    #[test]
    fn only_changes_are_progress_and_unpacking_may_be_silent() {
        let mut progress = Progress::default();
        for (id, status, current, expected) in [
            ("1", "Pulling from app", 0, (true, STALL_TIMEOUT)),
            ("a", "Pulling fs layer", 0, (true, STALL_TIMEOUT)),
            ("b", "Downloading", 1, (true, STALL_TIMEOUT)),
            ("a", "Download complete", 0, (true, STALL_TIMEOUT)),
            ("b", "Downloading", 1, (false, STALL_TIMEOUT)),
            ("b", "Downloading", 2, (true, STALL_TIMEOUT)),
            ("b", "Download complete", 0, (true, UNPACK_TIMEOUT)),
            ("a", "Pull complete", 0, (true, UNPACK_TIMEOUT)),
            ("b", "Extracting", 1, (true, UNPACK_TIMEOUT)),
            ("b", "Pull complete", 0, (true, STALL_TIMEOUT)),
        ] {
            let message =
                serde_json::json!({ "id": id, "status": status, "progressDetail": { "current": current } });
            let message: CreateImageInfo = serde_json::from_value(message).unwrap();
            assert_eq!((progress.update(message), progress.stall_limit()), expected, "{id}: {status}");
        }
    }
}
