//! Resumable download of artifacts from other nodes.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::{StreamExt, TryStreamExt};
use temps_core::model::{Artifact, ArtifactKind, NodeId};
use tokio::fs::{self, OpenOptions};
use tokio::io::AsyncWriteExt;

use super::manifest::MAX_MANIFEST_BYTES;
use super::{
    ByteStream, CHUNKS_DIR, IMAGES_DIR, Manifest, PARTIAL_CHUNKS_DIR, PARTIAL_DIR, Store, StoreError,
    check_digest, hash_file, sync_dir,
};
use crate::mutex::lock;

/// If a node sends no data for this long, the download moves on to the next node.
const IDLE_TIMEOUT: Duration = if cfg!(test) { Duration::from_secs(3) } else { Duration::from_secs(20) };
/// Chunks are small, so one at a time would mostly wait for the network and the disk.
const MAX_CONCURRENT_CHUNKS: usize = 8;

/// Reads artifacts from other nodes.
#[async_trait]
pub trait Fetch: Send + Sync + 'static {
    /// Streams an artifact or chunk, starting at `offset`, from the first reachable node in `from`.
    ///
    /// # Errors
    /// Fails if no node is reachable or none has the file.
    async fn fetch(&self, from: &[NodeId], digest: &str, offset: u64) -> io::Result<ByteStream>;
}

/// Downloads an artifact's files from the nodes that store it.
pub(super) struct Downloader<'a> {
    /// The nodes to try, in order.
    source_nodes: Mutex<Vec<NodeId>>,
    fetch: &'a dyn Fetch,
}

impl Store {
    /// Fetches an artifact. For an image, fetches only the missing chunks. Each file gets one attempt per
    /// node in `holders`. Data received before an error is kept, even across a restart.
    ///
    /// # Errors
    /// See [`StoreError`]. Calling this method again resumes the fetch.
    pub async fn fetch(
        &self,
        artifact: &Artifact,
        holders: &[NodeId],
        fetch: &dyn Fetch,
    ) -> Result<(), StoreError> {
        check_digest(&artifact.digest)?;
        if self.has(&artifact.digest) {
            return Ok(());
        }
        let _guard = self.locks.lock(&artifact.digest).await;
        if self.has(&artifact.digest) {
            return Ok(());
        }
        let downloader = Downloader::new(holders, fetch);
        let path = self.dir.join(PARTIAL_DIR).join(&artifact.digest);
        match artifact.kind {
            ArtifactKind::Bundle => {
                downloader.download(&path, &artifact.digest, artifact.bytes).await?;
                Ok(self.commit(&path, artifact).await?)
            }
            ArtifactKind::Image { .. } => self.fetch_image(artifact, &downloader, &path).await,
        }
    }

    async fn fetch_image(
        &self,
        artifact: &Artifact,
        downloader: &Downloader<'_>,
        path: &Path,
    ) -> Result<(), StoreError> {
        if artifact.bytes > MAX_MANIFEST_BYTES {
            return Err(StoreError::InvalidManifest(format!(
                "the manifest is larger than {MAX_MANIFEST_BYTES} bytes"
            )));
        }
        downloader.download(path, &artifact.digest, artifact.bytes).await?;
        let bytes = fs::read(path).await?;
        let parse_result = Manifest::parse(&bytes).and_then(|m| m.check_against(artifact).map(|()| m));
        let manifest = match parse_result {
            Ok(manifest) => manifest,
            Err(reason) => {
                self.index().discard_partial(&self.dir, &artifact.digest)?;
                return Err(StoreError::InvalidManifest(reason));
            }
        };
        self.index().begin_image(&artifact.digest, manifest.parts());
        let chunks = manifest.chunk_refs().map(|chunk| (chunk.digest.as_str(), chunk.bytes)).collect();
        self.fetch_chunks(chunks, downloader).await?;
        sync_dir(self.dir.join(CHUNKS_DIR)).await?;
        if !self.index().finish_image(&self.dir, &artifact.digest, artifact.bytes)? {
            // A chunk was found to be corrupt in the meantime.
            return Err(
                io::Error::new(io::ErrorKind::Interrupted, "a chunk was removed during the fetch").into()
            );
        }
        sync_dir(self.dir.join(IMAGES_DIR)).await?;
        self.changed.send_replace(());
        Ok(())
    }

    /// Fetches those of `chunks`, given by digest and size, that are missing. The caller must keep them referenced.
    pub(super) async fn fetch_chunks(
        &self,
        mut chunks: Vec<(&str, u64)>,
        downloader: &Downloader<'_>,
    ) -> Result<(), StoreError> {
        let mut seen_digests = BTreeSet::new();
        chunks.retain(|(digest, bytes)| {
            self.index().chunk_size(digest) != Some(*bytes) && seen_digests.insert(*digest)
        });
        self.check_space(chunks.iter().fold(0, |sum, (_, bytes)| bytes.saturating_add(sum)))?;
        // After a failure, let the running downloads finish: dropping them would not stop their writes.
        let first_error = Mutex::new(None);
        futures_util::stream::iter(0..chunks.len())
            .for_each_concurrent(MAX_CONCURRENT_CHUNKS, |index| {
                let ((digest, bytes), first_error) = (chunks[index], &first_error);
                async move {
                    if lock(first_error).is_none()
                        && let Err(error) = self.fetch_chunk(digest, bytes, downloader).await
                    {
                        lock(first_error).get_or_insert(error);
                    }
                }
            })
            .await;
        lock(&first_error).take().map_or(Ok(()), Err)
    }

    async fn fetch_chunk(
        &self,
        digest: &str,
        bytes: u64,
        downloader: &Downloader<'_>,
    ) -> Result<(), StoreError> {
        let _guard = self.locks.lock(digest).await;
        if self.index().chunk_size(digest) == Some(bytes) {
            return Ok(());
        }
        let path = self.dir.join(PARTIAL_CHUNKS_DIR).join(digest);
        downloader.download(&path, digest, bytes).await?;
        self.index().commit_chunk(&self.dir, &path, digest, bytes)?;
        Ok(())
    }
}

impl<'a> Downloader<'a> {
    pub(super) fn new(source_nodes: &[NodeId], fetch: &'a dyn Fetch) -> Self {
        Self { source_nodes: Mutex::new(source_nodes.to_vec()), fetch }
    }

    /// Resumes downloading the file at `path`, then verifies the file and syncs it to disk.
    async fn download(&self, path: &Path, digest: &str, expected_bytes: u64) -> Result<(), StoreError> {
        let mut file = OpenOptions::new().append(true).create(true).open(path).await?;
        if file.metadata().await?.len() == expected_bytes && sync_and_verify(&mut file, path, digest).await? {
            return Ok(());
        }
        let mut result = Err(io::Error::new(io::ErrorKind::NotFound, "no node has the artifact").into());
        let mut nodes = lock(&self.source_nodes).clone();
        for _ in 0..nodes.len() {
            result = self.try_download(&nodes, path, digest, expected_bytes).await;
            if result.is_ok() {
                break;
            }
            nodes.rotate_left(1);
            lock(&self.source_nodes).clone_from(&nodes);
        }
        result
    }

    async fn try_download(
        &self,
        nodes: &[NodeId],
        path: &Path,
        digest: &str,
        expected_bytes: u64,
    ) -> Result<(), StoreError> {
        let mut file = OpenOptions::new().append(true).create(true).open(path).await?;
        let mut received_bytes = file.metadata().await?.len();
        if received_bytes >= expected_bytes {
            // The file is complete but failed verification, so start over.
            file.set_len(0).await?;
            received_bytes = 0;
        }
        let mut content = with_idle_timeout(self.fetch.fetch(nodes, digest, received_bytes)).await?;
        loop {
            let chunk = match with_idle_timeout(content.try_next()).await {
                Ok(Some(chunk)) => chunk,
                Ok(None) => break,
                Err(error) => {
                    file.flush().await?;
                    return Err(error.into());
                }
            };
            received_bytes += chunk.len() as u64;
            if received_bytes > expected_bytes {
                break;
            }
            file.write_all(&chunk).await?;
        }
        file.flush().await?;
        if received_bytes < expected_bytes {
            return Err(StoreError::SizeMismatch { expected: expected_bytes, received: received_bytes });
        }
        if received_bytes > expected_bytes || !sync_and_verify(&mut file, path, digest).await? {
            // There is no way to tell which part is corrupt.
            fs::remove_file(path).await?;
            return Err(StoreError::DigestMismatch(digest.to_owned()));
        }
        Ok(())
    }
}

/// Waits up to [`IDLE_TIMEOUT`] for a response from a node.
pub(super) async fn with_idle_timeout<T>(response: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let timeout_error = |_| {
        Err(io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for the node that has the artifact"))
    };
    tokio::time::timeout(IDLE_TIMEOUT, response).await.unwrap_or_else(timeout_error)
}

/// Syncs a complete file to disk and returns whether it matches `digest`.
async fn sync_and_verify(file: &mut fs::File, path: &Path, digest: &str) -> io::Result<bool> {
    file.sync_all().await?;
    Ok(hash_file(path.to_owned()).await? == digest)
}
