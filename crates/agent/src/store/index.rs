//! In-memory index of stored artifacts, with reference counts for chunks.
//!
//! This module renames and removes files under the same lock that guards the index, so a chunk cannot be
//! deleted while a reference to it is being added. Reads and writes are slower and happen outside the lock.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::Path;

use super::chunk_id::ChunkId;
use super::manifest::ImageParts;
use super::{CHUNKS_DIR, IMAGES_DIR, PARTIAL_CHUNKS_DIR, PARTIAL_DIR};
use crate::files::remove_file;

#[derive(Debug)]
pub(super) enum StoredArtifact {
    /// A single file.
    File { bytes: u64 },
    /// A manifest and its chunks.
    Image {
        /// Size of the manifest.
        bytes: u64,
        parts: ImageParts,
    },
}

impl StoredArtifact {
    pub(super) fn bytes(&self) -> u64 {
        match self {
            StoredArtifact::File { bytes } | StoredArtifact::Image { bytes, .. } => *bytes,
        }
    }

    /// Returns the subdirectory of the store that contains the artifact's file.
    pub(super) fn dir(&self) -> &'static str {
        match self {
            StoredArtifact::File { .. } => "",
            StoredArtifact::Image { .. } => IMAGES_DIR,
        }
    }
}

/// Tracks the artifacts and chunks in a store.
#[derive(Debug, Default)]
pub(super) struct Index {
    artifacts: BTreeMap<String, StoredArtifact>,
    /// Digests of artifacts that are in `artifacts` but are reported as not stored.
    unavailable_digests: BTreeSet<String>,
    /// Images whose manifest is downloaded but whose chunks are not all present.
    pending_images: BTreeMap<String, ImageParts>,
    /// The chunks that are on disk or referenced.
    chunks: BTreeMap<ChunkId, ChunkState>,
}

#[derive(Debug, Default)]
struct ChunkState {
    /// The size of the file, if it is on disk.
    bytes: Option<u32>,
    ref_count: u32,
}

impl ChunkState {
    fn set_size(&mut self, bytes: u64) {
        // Only a corrupt chunk is larger.
        self.bytes = Some(u32::try_from(bytes).unwrap_or(u32::MAX));
    }
}

impl Index {
    pub(super) fn has(&self, digest: &str) -> bool {
        self.artifacts.contains_key(digest) && !self.unavailable_digests.contains(digest)
    }

    pub(super) fn list(&self) -> BTreeSet<String> {
        self.artifacts.keys().filter(|digest| !self.unavailable_digests.contains(*digest)).cloned().collect()
    }

    pub(super) fn list_with_partial(&self) -> BTreeSet<String> {
        self.list().into_iter().chain(self.pending_images.keys().cloned()).collect()
    }

    pub(super) fn used_bytes(&self) -> u64 {
        let chunk_sizes = self.chunks.values().filter_map(|chunk| chunk.bytes).map(u64::from);
        self.artifacts.values().map(StoredArtifact::bytes).chain(chunk_sizes).sum()
    }

    pub(super) fn get(&self, digest: &str) -> Option<&StoredArtifact> {
        self.artifacts.get(digest).filter(|_| !self.unavailable_digests.contains(digest))
    }

    pub(super) fn images_with_blobs(&self, blobs: &[String]) -> Vec<String> {
        let with_count = |digest: &String| {
            let StoredArtifact::Image { parts, .. } = self.get(digest)? else { return None };
            let count = blobs.iter().filter(|blob| parts.blobs.contains(*blob)).count();
            (count > 0).then(|| (std::cmp::Reverse(count), digest.clone()))
        };
        let images: BTreeSet<_> = self.artifacts.keys().filter_map(with_count).collect();
        images.into_iter().map(|(_, digest)| digest).collect()
    }

    pub(super) fn chunk_size(&self, chunk: &ChunkId) -> Option<u64> {
        self.chunks.get(chunk)?.bytes.map(u64::from)
    }

    pub(super) fn has_chunk(&self, chunk: &ChunkId) -> bool {
        self.chunk_size(chunk).is_some()
    }

    pub(super) fn mark_unavailable(&mut self, digest: &str) {
        if self.artifacts.contains_key(digest) {
            self.unavailable_digests.insert(digest.to_owned());
        }
    }

    /// Records an artifact as stored. Its file must already be in place.
    pub(super) fn add(&mut self, dir: &Path, digest: &str, artifact: StoredArtifact) {
        if let StoredArtifact::Image { parts, .. } = &artifact {
            self.add_refs(parts.chunks.iter());
        }
        self.unavailable_digests.remove(digest);
        if let Some(StoredArtifact::Image { parts, .. }) = self.artifacts.insert(digest.to_owned(), artifact)
        {
            self.release_refs(dir, parts.chunks.iter());
        }
        // The image may have been exported locally while it was being fetched.
        if let Err(error) = self.discard_partial(dir, digest) {
            tracing::warn!(digest, %error, "failed to remove obsolete partial download");
        }
    }

    /// Records that an image's manifest is downloaded, and increments the reference counts of its chunks.
    pub(super) fn begin_image(&mut self, digest: &str, parts: ImageParts) {
        if !self.pending_images.contains_key(digest) {
            self.add_refs(parts.chunks.iter());
            self.pending_images.insert(digest.to_owned(), parts);
        }
    }

    /// Marks a pending image as stored. Returns `false` if any of its chunks is missing.
    pub(super) fn finish_image(&mut self, dir: &Path, digest: &str, bytes: u64) -> io::Result<bool> {
        let is_complete = |parts: &&ImageParts| parts.chunks.iter().all(|chunk| self.has_chunk(chunk));
        let Some(parts) = self.pending_images.get(digest).filter(is_complete).cloned() else {
            return Ok(false);
        };
        fs::rename(dir.join(PARTIAL_DIR).join(digest), dir.join(IMAGES_DIR).join(digest))?;
        self.add(dir, digest, StoredArtifact::Image { bytes, parts });
        Ok(true)
    }

    /// Discards the partially fetched data of an artifact.
    pub(super) fn discard_partial(&mut self, dir: &Path, digest: &str) -> io::Result<()> {
        remove_file(&dir.join(PARTIAL_DIR).join(digest))?;
        if let Some(parts) = self.pending_images.remove(digest) {
            self.release_refs(dir, parts.chunks.iter());
        }
        Ok(())
    }

    pub(super) fn remove(&mut self, dir: &Path, digest: &str) -> io::Result<()> {
        self.unavailable_digests.remove(digest);
        let Some(artifact) = self.artifacts.remove(digest) else { return Ok(()) };
        let result = remove_file(&dir.join(artifact.dir()).join(digest));
        if let StoredArtifact::Image { parts, .. } = artifact {
            self.release_refs(dir, parts.chunks.iter());
        }
        result
    }

    /// Removes a corrupt file. Images that use a corrupt chunk become pending again.
    pub(super) fn evict_corrupt(&mut self, dir: &Path, digest: &str) -> io::Result<()> {
        if self.artifacts.contains_key(digest) {
            return self.remove(dir, digest);
        }
        let Some(chunk) = ChunkId::parse(digest) else { return Ok(()) };
        if self.chunks.get_mut(&chunk).and_then(|state| state.bytes.take()).is_none() {
            return Ok(());
        }
        let digest_if_affected = |(image, artifact): (&String, &StoredArtifact)| match artifact {
            StoredArtifact::Image { parts, .. } if parts.chunks.binary_search(&chunk).is_ok() => {
                Some(image.clone())
            }
            StoredArtifact::Image { .. } | StoredArtifact::File { .. } => None,
        };
        let affected_images: Vec<_> = self.artifacts.iter().filter_map(digest_if_affected).collect();
        for image in affected_images {
            fs::rename(dir.join(IMAGES_DIR).join(&image), dir.join(PARTIAL_DIR).join(&image))?;
            if let Some(StoredArtifact::Image { parts, .. }) = self.artifacts.remove(&image) {
                self.begin_image(&image, parts.clone());
                self.release_refs(dir, parts.chunks.iter());
            }
            self.unavailable_digests.remove(&image);
        }
        remove_file(&dir.join(CHUNKS_DIR).join(digest))
    }

    /// Increments the reference count of each chunk, which protects the chunks from deletion.
    pub(super) fn add_refs<'a>(&mut self, chunks: impl Iterator<Item = &'a ChunkId>) {
        for chunk in chunks {
            self.chunks.entry(*chunk).or_default().ref_count += 1;
        }
    }

    /// Decrements the reference count of each chunk, and deletes the chunks whose count reaches zero.
    pub(super) fn release_refs<'a>(&mut self, dir: &Path, chunks: impl Iterator<Item = &'a ChunkId>) {
        for chunk in chunks {
            let Some(state) = self.chunks.get_mut(chunk) else { continue };
            state.ref_count -= 1;
            if state.ref_count > 0 {
                continue;
            }
            let mut subdirs = vec![PARTIAL_CHUNKS_DIR];
            if self.chunks.remove(chunk).is_some_and(|state| state.bytes.is_some()) {
                subdirs.push(CHUNKS_DIR);
            }
            for subdir in subdirs {
                if let Err(error) = remove_file(&dir.join(subdir).join(chunk.to_string())) {
                    tracing::warn!(%chunk, %error, "failed to remove unreferenced chunk");
                }
            }
        }
    }

    /// Moves a verified chunk into place. Does nothing if the chunk is no longer referenced.
    pub(super) fn commit_chunk(
        &mut self,
        dir: &Path,
        file: &Path,
        chunk: &ChunkId,
        bytes: u64,
    ) -> io::Result<()> {
        if let Some(state) = self.chunks.get_mut(chunk) {
            fs::rename(file, dir.join(CHUNKS_DIR).join(chunk.to_string()))?;
            state.set_size(bytes);
        }
        Ok(())
    }

    /// Records a chunk that was found on disk. [`Self::remove_unreferenced_chunks`] must follow.
    pub(super) fn record_chunk(&mut self, digest: &str, bytes: u64) {
        if let Some(chunk) = ChunkId::parse(digest) {
            self.chunks.entry(chunk).or_default().set_size(bytes);
        }
    }

    pub(super) fn remove_unreferenced_chunks(&mut self, dir: &Path) -> io::Result<()> {
        let mut unreferenced_chunks = self.chunks.extract_if(.., |_, state| state.ref_count == 0);
        unreferenced_chunks
            .try_for_each(|(chunk, _)| remove_file(&dir.join(CHUNKS_DIR).join(chunk.to_string())))
    }

    pub(super) fn is_referenced(&self, digest: &str) -> bool {
        ChunkId::parse(digest)
            .and_then(|chunk| self.chunks.get(&chunk))
            .is_some_and(|state| state.ref_count > 0)
    }
}
