//! Resumable download of artifacts from other nodes.

use std::convert::Infallible;
use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, Seek, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use temps_core::model::{Artifact, ArtifactKind, NodeId};
use tokio::sync::Semaphore;

use super::manifest::MAX_MANIFEST_BYTES;
use super::{
    ByteStream, CHUNKS_DIR, ChunkId, IMAGES_DIR, Manifest, PARTIAL_CHUNKS_DIR, PARTIAL_DIR, Store,
    StoreError, check_digest, hash_reader, sync_dir,
};
use crate::stream;

/// If a node sends no data for this long, the download moves on to the next node.
const IDLE_TIMEOUT: Duration = if cfg!(test) { Duration::from_secs(3) } else { Duration::from_secs(20) };
/// Chunks are small, so one at a time would mostly wait for the network and the disk.
const MAX_CONCURRENT_CHUNKS: usize = 8;
/// What is requested may all arrive before the disk takes it, and then waits in memory.
const MAX_REQUESTED_BYTES: u32 = 2 << 20;

/// Reads artifacts from other nodes.
#[async_trait]
pub trait Fetch: Send + Sync + 'static {
    /// Streams an artifact or chunk, starting at `offset`, from the first reachable node in `from`.
    ///
    /// # Errors
    /// Fails if no node is reachable or none has the file.
    async fn fetch(&self, from: &[NodeId], digest: &str, offset: u64) -> io::Result<ByteStream>;

    /// Reconstructs a bundle without downloading all of it: fetches a delta from one of the nodes in `from`,
    /// and applies it to an earlier bundle on this node. Returns `None` if the whole bundle must be fetched.
    async fn rebuild(&self, _from: &[NodeId], _bundle: &Artifact) -> Option<ByteStream> {
        None
    }
}

/// Downloads an artifact's files from the nodes that store it.
pub(super) struct Downloader<'a> {
    /// The nodes to try, in order.
    source_nodes: Mutex<Vec<NodeId>>,
    fetch: &'a dyn Fetch,
    /// A permit for each byte of chunks that may be requested.
    byte_permits: Semaphore,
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
                let is_resumed = tokio::fs::metadata(&path).await.is_ok_and(|partial| partial.len() > 0);
                if !is_resumed && let Some(content) = fetch.rebuild(holders, artifact).await {
                    return self.store(artifact, content).await;
                }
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
        let path = path.to_owned();
        let digest = artifact.digest.clone();
        let task = tokio::task::spawn_blocking(move || Manifest::read(&path, &digest));
        let parse_result =
            task.await.map_err(io::Error::other)??.and_then(|m| m.check_against(artifact).map(|()| m));
        let manifest = match parse_result {
            Ok(manifest) => manifest,
            Err(reason) => {
                self.index.lock().discard_partial(&self.dir, &artifact.digest)?;
                return Err(StoreError::InvalidManifest(reason));
            }
        };
        self.index.lock().begin_image(&artifact.digest, manifest.parts());
        let chunks = manifest.chunks().into_iter().map(|chunk| (&chunk.digest, chunk.bytes)).collect();
        self.fetch_chunks(chunks, downloader).await?;
        sync_dir(self.dir.join(CHUNKS_DIR)).await?;
        if !self.index.lock().finish_image(&self.dir, &artifact.digest, artifact.bytes)? {
            // A chunk was found to be corrupt in the meantime.
            return Err(
                io::Error::new(io::ErrorKind::Interrupted, "a chunk was removed during the fetch").into()
            );
        }
        sync_dir(self.dir.join(IMAGES_DIR)).await?;
        self.changed.send_replace(());
        Ok(())
    }

    /// Fetches those of the distinct `chunks`, given by digest and size, that are missing.
    /// The caller must keep them referenced.
    pub(super) async fn fetch_chunks(
        &self,
        mut chunks: Vec<(&ChunkId, u64)>,
        downloader: &Downloader<'_>,
    ) -> Result<(), StoreError> {
        chunks.retain(|(digest, bytes)| self.index.lock().chunk_size(digest) != Some(*bytes));
        self.check_space(chunks.iter().fold(0, |sum, (_, bytes)| bytes.saturating_add(sum)))?;
        // After a failure, let the running downloads finish: dropping them would not stop their writes.
        let first_error = Mutex::new(None);
        futures_util::stream::iter(0..chunks.len())
            .for_each_concurrent(MAX_CONCURRENT_CHUNKS, |index| {
                let (digest, bytes) = chunks[index];
                let first_error = &first_error;
                async move {
                    let permit_count = u32::try_from(bytes).unwrap_or(u32::MAX).min(MAX_REQUESTED_BYTES);
                    let _permits = downloader.byte_permits.acquire_many(permit_count).await;
                    if first_error.lock().is_none()
                        && let Err(error) = self.fetch_chunk(digest, bytes, downloader).await
                    {
                        first_error.lock().get_or_insert(error);
                    }
                }
            })
            .await;
        first_error.lock().take().map_or(Ok(()), Err)
    }

    async fn fetch_chunk(
        &self,
        chunk: &ChunkId,
        bytes: u64,
        downloader: &Downloader<'_>,
    ) -> Result<(), StoreError> {
        let digest = &chunk.to_string();
        let _guard = self.locks.lock(digest).await;
        if self.index.lock().chunk_size(chunk) == Some(bytes) {
            return Ok(());
        }
        let path = self.dir.join(PARTIAL_CHUNKS_DIR).join(digest);
        downloader.download(&path, digest, bytes).await?;
        self.index.lock().commit_chunk(&self.dir, &path, chunk, bytes)?;
        Ok(())
    }
}

impl<'a> Downloader<'a> {
    pub(super) fn new(source_nodes: &[NodeId], fetch: &'a dyn Fetch) -> Self {
        Self {
            source_nodes: Mutex::new(source_nodes.to_vec()),
            fetch,
            byte_permits: Semaphore::new(MAX_REQUESTED_BYTES as usize),
        }
    }

    /// Resumes downloading the file at `path`, then verifies the file and syncs it to disk.
    async fn download(&self, path: &Path, digest: &str, expected_bytes: u64) -> Result<(), StoreError> {
        let mut result = Ok(());
        let mut nodes = self.source_nodes.lock().clone();
        // Even without a node, an earlier download may turn out to be complete.
        for _ in 0..nodes.len().max(1) {
            result = self.try_download(&nodes, path, digest, expected_bytes).await;
            if result.is_ok() || nodes.is_empty() {
                break;
            }
            nodes.rotate_left(1);
            self.source_nodes.lock().clone_from(&nodes);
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
        let partial = PartialFile { path: path.to_owned(), digest: digest.to_owned(), expected_bytes };
        let task = tokio::task::spawn_blocking(move || partial.open().map(|opened| (partial, opened)));
        let (partial, Some((file, offset))) = task.await.map_err(io::Error::other)?? else { return Ok(()) };
        if nodes.is_empty() {
            return Err(io::Error::new(io::ErrorKind::NotFound, "no node has the artifact").into());
        }
        let content = with_idle_timeout(self.fetch.fetch(nodes, digest, offset)).await?;
        // A failure only ends the stream, so that all received data is written before the next attempt.
        let mut failure = None;
        let state = (content, &mut failure, offset);
        let parts = futures_util::stream::unfold(state, |(mut content, failure, bytes)| async move {
            if bytes > expected_bytes {
                return None;
            }
            let result = with_idle_timeout(content.try_next()).await;
            let part = result.map_err(|error| *failure = Some(error)).ok()??;
            let bytes = bytes + part.len() as u64;
            Some((Ok::<_, Infallible>(part), (content, failure, bytes)))
        });
        let Ok(result) =
            stream::consume(parts.boxed(), move |parts| Ok(partial.complete(file, offset, parts))).await;
        result?.map_err(|error| failure.map_or(error, StoreError::Io))
    }
}

/// The destination of a download. Its methods do blocking I/O.
struct PartialFile {
    path: PathBuf,
    digest: String,
    expected_bytes: u64,
}

impl PartialFile {
    /// Returns the file and the offset at which to resume, or `None` if it is complete, verified and synced.
    fn open(&self) -> io::Result<Option<(File, u64)>> {
        // Not in append mode: a late write of a cancelled download then only repeats the same bytes.
        let mut file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&self.path)?;
        let length = file.seek(io::SeekFrom::End(0))?;
        if length < self.expected_bytes {
            return Ok(Some((file, length)));
        }
        if length == self.expected_bytes && self.sync_and_verify(&mut file)? {
            return Ok(None);
        }
        file.set_len(0)?;
        file.rewind()?;
        Ok(Some((file, 0)))
    }

    /// Appends `parts` to the `received` bytes of the file, then syncs and verifies it.
    fn complete(&self, mut file: File, mut received: u64, mut parts: impl BufRead) -> Result<(), StoreError> {
        loop {
            let part = parts.fill_buf()?;
            let length = part.len();
            received += length as u64;
            if length == 0 || received > self.expected_bytes {
                break;
            }
            file.write_all(part)?;
            parts.consume(length);
        }
        if received < self.expected_bytes {
            return Err(StoreError::SizeMismatch { expected: self.expected_bytes, received });
        }
        if received > self.expected_bytes || !self.sync_and_verify(&mut file)? {
            // There is no way to tell which part is corrupt.
            std::fs::remove_file(&self.path)?;
            return Err(StoreError::DigestMismatch(self.digest.clone()));
        }
        Ok(())
    }

    fn sync_and_verify(&self, file: &mut File) -> io::Result<bool> {
        file.sync_all()?;
        file.rewind()?;
        Ok(hash_reader(file)? == self.digest)
    }
}

/// Waits up to [`IDLE_TIMEOUT`] for a response from a node.
pub(super) async fn with_idle_timeout<T>(response: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let timeout_error = |_| {
        Err(io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for the node that has the artifact"))
    };
    tokio::time::timeout(IDLE_TIMEOUT, response).await.unwrap_or_else(timeout_error)
}
