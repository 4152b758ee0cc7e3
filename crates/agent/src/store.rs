//! Content-addressed artifact store: each file is named by the SHA-256 of its content.
//!
//! A file appears only once it is complete, verified and synced to disk. An image consists of a manifest and
//! chunks. Chunks are separate files that images can share, and an image counts as stored only when all its
//! chunks are present. Other nodes read both manifests and chunks by digest. The store does not otherwise
//! interpret artifacts or track which ones are in use.

mod chunk_id;
mod chunk_reader;
mod chunking;
mod fetch;
mod hash;
mod index;
mod manifest;
mod pin;
mod progress;
mod scan;
mod space;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::pin::Pin;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use temps_core::model::{Artifact, ArtifactKind};
use tokio::fs::{self, File};
use tokio::io::{AsyncWriteExt, BufWriter};
use tokio::sync::{Semaphore, watch};

pub(crate) use chunk_reader::{ChunkReader, DamagedChunk};
pub(crate) use chunking::{BLOCK_BYTES, content_bytes};
pub use fetch::Fetch;
pub(crate) use hash::{HashingReader, hash_file, hash_reader};
pub use manifest::list_chunks;
pub(crate) use manifest::{
    ChunkRef, Entry, EntryKind, Manifest, blob_digest, blob_name, is_image_id, resolve_depth,
};
pub(crate) use pin::ChunkPin;
pub(crate) use space::DiskSpace;
pub(crate) use space::check as check_space;
pub use space::{FREE_SPACE_MARGIN, InsufficientSpace, disk_size, free_space};

use crate::keyed_lock::KeyedLock;
use crate::{files, stream};
use chunk_id::ChunkId;
use index::{Index, StoredArtifact};
use progress::ProgressLists;

/// The content of an artifact as a byte stream. The stream may start at an offset.
pub type ByteStream = Pin<Box<dyn Stream<Item = io::Result<Bytes>> + Send>>;

#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The name is not 64 lower-case hexadecimal digits.
    #[error("{0:?} is not a SHA-256 digest")]
    InvalidDigest(String),
    /// The content does not match its digest and must be sent again.
    #[error("the content does not match the digest {0}")]
    DigestMismatch(String),
    /// The received size differs from the declared size.
    #[error("received {received} bytes, expected {expected}")]
    SizeMismatch {
        expected: u64,
        /// Bytes received before the transfer was stopped. The stream may have been longer.
        received: u64,
    },
    /// The image manifest matches its digest but fails validation.
    #[error("invalid image manifest: {0}")]
    InvalidManifest(String),
    #[error(transparent)]
    InsufficientSpace(#[from] InsufficientSpace),
    /// No node that has the artifact could be reached, or a disk operation failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl StoreError {
    pub(crate) fn is_lack_of_space(&self) -> bool {
        let Self::Io(error) = self else { return matches!(self, Self::InsufficientSpace(_)) };
        error.kind() == io::ErrorKind::StorageFull
            || error.get_ref().is_some_and(|inner| inner.is::<InsufficientSpace>())
    }
}

/// A node's local artifact store.
#[derive(Debug)]
pub struct Store {
    dir: PathBuf,
    index: Mutex<Index>,
    /// Per-digest locks, so that concurrent fetches do not write the same file.
    locks: KeyedLock,
    progress_lists: ProgressLists,
    open_permits: Semaphore,
    changed: watch::Sender<()>,
}

impl Store {
    /// Opens or creates the store in `dir`. Discards incomplete files, except partial fetches, which can be
    /// resumed.
    ///
    /// # Errors
    /// Fails if the directory is not usable.
    pub fn open(dir: PathBuf) -> io::Result<Self> {
        let index = Mutex::new(scan::load_index(&dir)?);
        Ok(Self {
            dir,
            index,
            locks: KeyedLock::default(),
            progress_lists: ProgressLists::default(),
            open_permits: Semaphore::new(MAX_CONCURRENT_OPENS),
            changed: watch::Sender::new(()),
        })
    }

    /// Returns whether an artifact is completely stored.
    #[must_use]
    pub fn has(&self, digest: &str) -> bool {
        self.index.lock().has(digest)
    }

    /// Returns the digests of all stored artifacts.
    #[must_use]
    pub fn list(&self) -> BTreeSet<String> {
        self.index.lock().list()
    }

    /// Returns the digests of all stored artifacts and partially stored images.
    #[must_use]
    pub fn list_with_partial(&self) -> BTreeSet<String> {
        self.index.lock().list_with_partial()
    }

    /// Returns the store's disk usage in bytes, excluding partially written files.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        self.index.lock().used_bytes()
    }

    /// Checks that the store's disk has `bytes` plus [`FREE_SPACE_MARGIN`] free.
    ///
    /// # Errors
    /// Returns [`InsufficientSpace`] if less space is free.
    pub fn check_space(&self, bytes: u64) -> Result<(), InsufficientSpace> {
        space::check(&self.dir, bytes)
    }

    /// Returns a receiver that is notified when the set of stored artifacts changes.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Stores a bundle from a stream, and returns once it is verified and synced to disk. The stream is not
    /// read if the artifact is already stored. Images are rejected, because they consist of several files.
    ///
    /// # Errors
    /// See [`StoreError`]. Nothing is stored on error.
    pub async fn store<S>(&self, artifact: &Artifact, content: S) -> Result<(), StoreError>
    where
        S: Stream<Item = io::Result<Bytes>> + Send,
    {
        check_digest(&artifact.digest)?;
        if self.has(&artifact.digest) {
            return Ok(());
        }
        if artifact.kind != ArtifactKind::Bundle {
            return Err(StoreError::InvalidManifest("an image must be fetched chunk by chunk".to_owned()));
        }
        let temp_file = tempfile::NamedTempFile::new_in(self.dir.join(INCOMING_DIR))?;
        let mut file = BufWriter::with_capacity(stream::PART_BYTES, File::from_std(temp_file.reopen()?));
        let mut hash = Sha256::new();
        let mut received_bytes = 0;
        let mut content = std::pin::pin!(content);
        while let Some(chunk) = content.next().await {
            let chunk = chunk?;
            received_bytes += chunk.len() as u64;
            if received_bytes > artifact.bytes {
                return Err(StoreError::SizeMismatch { expected: artifact.bytes, received: received_bytes });
            }
            hash.update(&chunk);
            file.write_all(&chunk).await?;
        }
        if received_bytes != artifact.bytes {
            return Err(StoreError::SizeMismatch { expected: artifact.bytes, received: received_bytes });
        }
        if hex::encode(hash.finalize()) != artifact.digest {
            return Err(StoreError::DigestMismatch(artifact.digest.clone()));
        }
        file.flush().await?;
        file.get_ref().sync_all().await?;
        self.commit(temp_file.path(), artifact).await?;
        // The file was renamed, so there is nothing to delete at the temporary path.
        let _ = temp_file.into_temp_path().keep();
        Ok(())
    }

    /// Streams an artifact or chunk, starting at `offset`.
    ///
    /// # Errors
    /// Fails if the file is not stored or cannot be read.
    pub async fn read(&self, digest: &str, offset: u64) -> io::Result<ByteStream> {
        if let Some(lines) = self.progress_lists.read(digest, offset) {
            return Ok(Box::pin(futures_util::stream::iter([Ok(lines)])));
        }
        let not_found_error =
            || io::Error::new(io::ErrorKind::NotFound, format!("{digest} is not stored on this node"));
        let path = self.find(digest).ok_or_else(not_found_error)?;
        let expected_digest = (offset == 0 && !self.has(digest)).then(|| digest.to_owned());
        let _permit = if expected_digest.is_some() { self.open_permits.acquire().await.ok() } else { None };
        let open = move || -> io::Result<_> {
            let mut file = std::fs::File::open(path)?;
            if let Some(digest) = expected_digest
                && hash_reader(&mut file)? != digest
            {
                return Ok(None);
            }
            Ok(Some((file.metadata()?.len(), file)))
        };
        let Some((length, file)) = tokio::task::spawn_blocking(open).await?? else {
            // The requester will fall back to another node, and this node will fetch the chunk again.
            tracing::warn!(digest, "stored chunk is corrupt");
            self.evict_corrupt(digest);
            return Err(not_found_error());
        };
        Ok(Box::pin(stream::read_file(file, offset..length)))
    }

    /// Returns the path of an artifact or chunk, if it is stored.
    #[must_use]
    pub fn find(&self, digest: &str) -> Option<PathBuf> {
        let index = self.index.lock();
        match index.get(digest) {
            Some(artifact) => Some(self.dir.join(artifact.dir()).join(digest)),
            None => ChunkId::parse(digest)
                .filter(|chunk| index.has_chunk(chunk))
                .map(|chunk| self.chunk_path(&chunk)),
        }
    }

    /// Returns the file size of an artifact or chunk in bytes, if it is stored.
    #[must_use]
    pub fn size_of(&self, digest: &str) -> Option<u64> {
        let index = self.index.lock();
        let size = index
            .get(digest)
            .map(StoredArtifact::bytes)
            .or_else(|| index.chunk_size(&ChunkId::parse(digest)?));
        size.or_else(|| self.progress_lists.size_of(digest))
    }

    /// Returns the digests of the stored images that contain any of `blobs`, starting with those that contain the most.
    pub(crate) fn images_with_blobs(&self, blobs: &[String]) -> Vec<String> {
        self.index.lock().images_with_blobs(blobs)
    }

    /// Returns the path of an artifact. For an artifact that is not stored, returns the path at which a
    /// bundle with this digest would be stored.
    #[must_use]
    pub fn path(&self, digest: &str) -> PathBuf {
        self.find(digest).unwrap_or_else(|| self.dir.join(digest))
    }

    /// Deletes an artifact and, for an image, the chunks that nothing else references. Reads in progress are
    /// not affected.
    ///
    /// # Errors
    /// Fails if the file cannot be removed.
    pub async fn delete(&self, digest: &str) -> Result<(), StoreError> {
        check_digest(digest)?;
        let result = self.index.lock().remove(&self.dir, digest);
        self.changed.send_replace(());
        Ok(result?)
    }

    /// Creates an anonymous temporary file on the store's disk.
    ///
    /// # Errors
    /// Fails if the file cannot be created.
    pub fn scratch_file(&self) -> io::Result<std::fs::File> {
        tempfile::tempfile_in(self.dir.join(INCOMING_DIR))
    }

    /// Marks an artifact as not stored, without removing its file.
    pub(crate) fn mark_unavailable(&self, digest: &str) {
        self.index.lock().mark_unavailable(digest);
        self.changed.send_replace(());
    }

    /// Removes a corrupt chunk or manifest. Images that use the file count as not stored until the file is
    /// fetched again. Their other chunks are kept.
    pub(crate) fn evict_corrupt(&self, digest: &str) {
        if let Err(error) = self.index.lock().evict_corrupt(&self.dir, digest) {
            tracing::warn!(digest, %error, "failed to remove corrupt file");
        }
        self.changed.send_replace(());
    }

    /// Discards partial fetches, except those listed in `keep` and those still in progress.
    ///
    /// # Errors
    /// Fails if a file cannot be listed or removed.
    pub fn prune_partial_downloads(&self, keep: &BTreeSet<String>) -> io::Result<()> {
        for entry in std::fs::read_dir(self.dir.join(PARTIAL_DIR))? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            if is_digest(&name) && !keep.contains(&name) && !self.locks.is_locked(&name) {
                self.index.lock().discard_partial(&self.dir, &name)?;
            }
        }
        Ok(())
    }

    /// Moves a verified temporary file into place as a stored artifact.
    async fn commit(&self, file: &Path, artifact: &Artifact) -> io::Result<()> {
        fs::rename(file, self.dir.join(&artifact.digest)).await?;
        sync_dir(self.dir.clone()).await?;
        self.index.lock().add(&self.dir, &artifact.digest, StoredArtifact::File { bytes: artifact.bytes });
        self.changed.send_replace(());
        Ok(())
    }

    fn chunk_path(&self, chunk: &ChunkId) -> PathBuf {
        self.dir.join(CHUNKS_DIR).join(chunk.to_string())
    }
}

/// Opening a chunk takes a thread that hashes it, and each node asks for several at once.
const MAX_CONCURRENT_OPENS: usize = 2;

/// Subdirectories of the store. Bundles are stored at the top level.
const INCOMING_DIR: &str = "incoming";
const PARTIAL_DIR: &str = "partial";
const IMAGES_DIR: &str = "images";
const CHUNKS_DIR: &str = "chunks";
const PARTIAL_CHUNKS_DIR: &str = "partial-chunks";

pub(crate) fn is_digest(name: &str) -> bool {
    name.len() == 64 && name.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
}

fn check_digest(digest: &str) -> Result<(), StoreError> {
    if is_digest(digest) { Ok(()) } else { Err(StoreError::InvalidDigest(digest.to_owned())) }
}

async fn sync_dir(dir: PathBuf) -> io::Result<()> {
    tokio::task::spawn_blocking(move || files::sync_dir(&dir)).await.map_err(io::Error::other)?
}

#[cfg(test)]
mod tests;
