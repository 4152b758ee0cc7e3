//! Reads and copies the files of running or stopped containers.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bollard::errors::Error::DockerResponseServerError;
use bollard::query_parameters::{DownloadFromContainerOptionsBuilder, UploadToContainerOptionsBuilder};
use futures_util::{StreamExt, stream};
use tar::Archive;

use crate::runtime::docker::engine::Engine;
use crate::runtime::docker::volumes::volume_user::download;

/// Maximum number of bytes to read from the start of a tar archive when only its headers are needed. This
/// covers the headers of about 500 empty directories.
const PREFIX_BYTES: usize = 256 * 1024;

/// Returns `false` only if it is certain that no file below `path` has any content.
pub(super) async fn may_have_data(engine: &Engine, container: &str, path: &str) -> bool {
    // Append `/.`, so that the engine follows `path` if it is a symbolic link.
    let Ok(prefix) = download(engine, container, &format!("{path}/."), PREFIX_BYTES).await else {
        return true;
    };
    let is_complete = (1..PREFIX_BYTES).contains(&prefix.len());
    let mut archive = Archive::new(prefix.as_slice());
    let is_empty = archive
        .entries()
        .is_ok_and(|mut entries| entries.all(|entry| entry.is_ok_and(|entry| entry.size() == 0)));
    !(is_complete && is_empty)
}

/// Returns the UID of a file's owner.
pub(super) async fn owner(engine: &Engine, container: &str, path: &str) -> io::Result<u64> {
    let prefix = download(engine, container, path, PREFIX_BYTES).await?;
    Archive::new(prefix.as_slice()).entries()?.next().ok_or(io::ErrorKind::NotFound)??.header().uid()
}

/// Copies a path from one container into a directory in another container, preserving owners and modes.
/// Returns the size of the archive, which is 0 if the path does not exist.
pub(super) async fn copy(
    engine: &Engine,
    (source, path): (&str, &str),
    (target, directory): (&str, &str),
    (max_bytes, timeout): (u64, Duration),
) -> io::Result<u64> {
    // Raise the client's timeout, because the engine responds only when the upload is complete.
    let docker = engine.docker().await?.with_timeout(timeout);
    let options = DownloadFromContainerOptionsBuilder::new().path(path).build();
    let mut chunks = docker.download_from_container(source, Some(options)).boxed();
    let first_chunk = match chunks.next().await {
        None | Some(Err(DockerResponseServerError { status_code: 404, .. })) => return Ok(0),
        Some(chunk) => chunk.map_err(io::Error::other)?,
    };
    let total = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&total);
    let body = stream::iter([Ok(first_chunk)]).chain(chunks).map(move |chunk| {
        let chunk = chunk.map_err(io::Error::other)?;
        let has_space = counter.fetch_add(chunk.len() as u64, Ordering::Relaxed) <= max_bytes;
        if has_space { Ok(chunk) } else { Err(io::ErrorKind::StorageFull.into()) }
    });
    let options = UploadToContainerOptionsBuilder::new().path(directory).build();
    let result = docker.upload_to_container(target, Some(options), bollard::body_try_stream(body)).await;
    match total.load(Ordering::Relaxed) {
        bytes if bytes > max_bytes => Err(io::ErrorKind::StorageFull.into()),
        bytes => result.map(|()| bytes).map_err(io::Error::other),
    }
}
