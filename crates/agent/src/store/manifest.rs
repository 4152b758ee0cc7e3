//! The image manifest, which lists the chunks that make up an image.
//!
//! A manifest describes an archive that engines can load, entry by entry. Each chunk belongs to a single
//! entry, so identical layers in different images yield identical chunks. Manifests may come from other nodes
//! and are untrusted: validation enforces size limits and rejects paths and links that escape the archive.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufReader, Read, Seek};
use std::path::{Component, Path};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use temps_core::model::{Artifact, ArtifactKind};

use super::chunk_id::ChunkId;
use super::{hash_reader, is_digest};

/// Maximum uncompressed size of a chunk.
pub(super) const MAX_CHUNK_BYTES: usize = 4 * 1024 * 1024;
/// Maximum manifest size. Enough for a 400 GB image.
pub(super) const MAX_MANIFEST_BYTES: u64 = 80 * 1024 * 1024;
/// Maximum compressed size of a chunk. Incompressible data grows slightly.
const MAX_STORED_CHUNK_BYTES: u64 = MAX_CHUNK_BYTES as u64 + 64 * 1024;
const FIRST_VERSION: u32 = 1;
/// Adds [`Entry::headers`].
const HEADERS_VERSION: u32 = 2;
/// The directory of the entries that are named after the SHA-256 of their content: layers and configurations.
const BLOBS_DIR: &str = "blobs/sha256/";
const MAX_ENTRIES: usize = 100_000;
/// Maximum length of an entry name or link target.
const MAX_NAME_BYTES: usize = 1_024;

/// Describes an image archive as a list of entries and their chunks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    version: u32,
    /// The engine's ID for the image.
    pub(crate) image: String,
    /// The archive's entries, in order.
    pub(crate) entries: Vec<Entry>,
}

/// An entry of the image's tar archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) name: String,
    pub(crate) kind: EntryKind,
    pub(crate) mode: u32,
    /// Modification time, in Unix seconds.
    pub(crate) mtime: u64,
    /// File size in bytes.
    #[serde(default)]
    pub(crate) size: u64,
    /// The target of a symlink or hard link.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) link: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) chunks: Vec<ChunkRef>,
    /// If the file is a layer that was [split](super::chunking): its tar headers. `chunks` then has the rest.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) headers: Vec<ChunkRef>,
}

/// What the store's index knows about an image.
#[derive(Clone, Debug, Default)]
pub(super) struct ImageParts {
    /// Sorted and distinct.
    pub(super) chunks: Arc<[ChunkId]>,
    /// The digests of its layers and its configuration.
    pub(super) blobs: BTreeSet<String>,
}

/// Returns the digest and the stored size of each chunk of an image.
///
/// # Errors
/// Fails if `manifest` is invalid.
pub fn list_chunks(manifest: &[u8]) -> io::Result<Vec<(String, u64)>> {
    let manifest =
        Manifest::parse(manifest)?.map_err(|reason| io::Error::new(io::ErrorKind::InvalidData, reason))?;
    Ok(manifest.chunks().into_iter().map(|chunk| (chunk.digest.to_string(), chunk.bytes)).collect())
}

/// Returns the name of the entry for the layer or configuration with this SHA-256.
pub(crate) fn blob_name(digest: &str) -> String {
    format!("{BLOBS_DIR}{digest}")
}

/// The inverse of [`blob_name`].
pub(crate) fn blob_digest(name: &str) -> Option<&str> {
    name.strip_prefix(BLOBS_DIR).filter(|digest| is_digest(digest))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum EntryKind {
    File,
    Directory,
    Symlink,
    Hardlink,
}

/// A reference to one chunk of a file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ChunkRef {
    /// SHA-256 of the stored, compressed bytes.
    pub(crate) digest: ChunkId,
    /// Compressed size in bytes.
    pub(crate) bytes: u64,
    /// Uncompressed size in bytes.
    pub(crate) size: u64,
}

impl Manifest {
    pub(crate) fn new(image: String, entries: Vec<Entry>) -> Self {
        let has_headers = entries.iter().any(|entry| !entry.headers.is_empty());
        Self { version: if has_headers { HEADERS_VERSION } else { FIRST_VERSION }, image, entries }
    }

    pub(crate) fn file(&self, name: &str) -> Option<&Entry> {
        self.entries.iter().find(|entry| entry.name == name && entry.kind == EntryKind::File)
    }

    pub(super) fn parts(&self) -> ImageParts {
        let files = self.entries.iter().filter(|entry| entry.kind == EntryKind::File);
        let blobs = files.filter_map(|entry| blob_digest(&entry.name));
        ImageParts {
            chunks: self.chunks().iter().map(|chunk| chunk.digest).collect(),
            blobs: blobs.map(str::to_owned).collect(),
        }
    }

    /// Reads the manifest with this digest. The inner error is the reason why the file is not that, or is invalid.
    pub(super) fn read(path: &Path, digest: &str) -> io::Result<Result<Self, String>> {
        let mut file = File::open(path)?;
        if file.metadata()?.len() > MAX_MANIFEST_BYTES {
            return Ok(Err(format!("the manifest is larger than {MAX_MANIFEST_BYTES} bytes")));
        }
        let manifest = Self::parse(BufReader::new(&file))?;
        file.rewind()?;
        if manifest.is_ok() && hash_reader(&file)? != digest {
            return Ok(Err("the manifest does not match its digest".to_owned()));
        }
        Ok(manifest)
    }

    fn parse(json: impl Read) -> io::Result<Result<Self, String>> {
        match serde_json::from_reader::<_, Self>(json) {
            Ok(manifest) => Ok(manifest.validate().map(|()| manifest)),
            Err(error) if error.is_io() => Err(error.into()),
            Err(error) => Ok(Err(format!("the JSON cannot be parsed ({error})"))),
        }
    }

    /// Checks that the manifest matches the image ID and total size that `artifact` declares.
    pub(super) fn check_against(&self, artifact: &Artifact) -> Result<(), String> {
        let ArtifactKind::Image { id, total_bytes, .. } = &artifact.kind else {
            return Err("the artifact is not an image".to_owned());
        };
        if *id != self.image {
            return Err(format!("the manifest describes image {} instead of {id}", self.image));
        }
        let actual_bytes = self.stored_bytes();
        if actual_bytes != *total_bytes {
            return Err(format!("the total chunk size is {actual_bytes} bytes instead of {total_bytes}"));
        }
        Ok(())
    }

    /// Returns the distinct chunks, sorted by digest.
    pub(crate) fn chunks(&self) -> Vec<&ChunkRef> {
        let mut chunks: Vec<_> = self.entries.iter().flat_map(Entry::chunk_refs).collect();
        chunks.sort_unstable();
        chunks.dedup();
        chunks
    }

    /// Returns the total compressed size of the distinct chunks.
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.chunks().iter().fold(0, |sum, chunk| sum.saturating_add(chunk.bytes))
    }

    pub(super) fn validate(&self) -> Result<(), String> {
        if !(FIRST_VERSION..=HEADERS_VERSION).contains(&self.version) {
            return Err(format!("unsupported version {}, expected at most {HEADERS_VERSION}", self.version));
        }
        if !is_image_id(&self.image) {
            return Err("the image ID is invalid".to_owned());
        }
        if self.entries.len() > MAX_ENTRIES {
            return Err(format!("the archive has more than {MAX_ENTRIES} entries"));
        }

        for entry in &self.entries {
            entry.validate().map_err(|reason| format!("entry {:?}: {reason}", truncate_name(&entry.name)))?;
        }
        if let Some(pair) = self.chunks().windows(2).find(|pair| pair[0].digest == pair[1].digest) {
            return Err(format!("chunk {} has conflicting sizes", pair[0].digest));
        }
        Ok(())
    }
}

impl Entry {
    /// Creates an entry for a regular file whose content is in `chunks` and `headers`.
    pub(super) fn file(name: String, chunks: Vec<ChunkRef>, headers: Vec<ChunkRef>) -> Self {
        let size = chunks.iter().chain(&headers).map(|chunk| chunk.size).sum();
        Self { name, kind: EntryKind::File, mode: 0o644, mtime: 0, size, link: None, chunks, headers }
    }

    pub(crate) fn chunk_refs(&self) -> impl Iterator<Item = &ChunkRef> {
        self.headers.iter().chain(&self.chunks)
    }

    fn validate(&self) -> Result<(), String> {
        let path = Path::new(&self.name);
        if self.name.len() > MAX_NAME_BYTES
            || !is_printable(&self.name)
            || resolve_depth(path, 0).is_none_or(|depth| depth == 0)
        {
            return Err("invalid name".to_owned());
        }
        if self.mode > 0o7777 {
            return Err("invalid mode".to_owned());
        }
        let depth = resolve_depth(path, 0).unwrap_or_default().saturating_sub(1);
        let link_stays_in_archive = |start_depth| {
            let link = self.link.as_deref().unwrap_or_default();
            !link.is_empty()
                && link.len() <= MAX_NAME_BYTES
                && is_printable(link)
                && resolve_depth(Path::new(link), start_depth).is_some()
        };
        let link_is_valid = match self.kind {
            EntryKind::File => return self.validate_chunks(),
            EntryKind::Directory => self.link.is_none(),
            EntryKind::Symlink => link_stays_in_archive(depth),
            EntryKind::Hardlink => link_stays_in_archive(0),
        };
        if !link_is_valid {
            return Err("the entry's link target is not allowed".to_owned());
        }
        if self.size != 0 || self.chunk_refs().next().is_some() {
            return Err("the entry has content but is not a regular file".to_owned());
        }
        Ok(())
    }

    fn validate_chunks(&self) -> Result<(), String> {
        if self.link.is_some() {
            return Err("the entry is both a file and a link".to_owned());
        }
        let mut size: u64 = 0;
        for chunk in self.chunk_refs() {
            let size_is_valid = (1..=MAX_CHUNK_BYTES as u64).contains(&chunk.size)
                && (1..=MAX_STORED_CHUNK_BYTES).contains(&chunk.bytes);
            if !size_is_valid {
                return Err("a chunk has an invalid size".to_owned());
            }
            size = size.saturating_add(chunk.size);
        }
        if size != self.size {
            return Err(format!(
                "the chunks total {size} bytes, but the entry declares a size of {}",
                self.size
            ));
        }
        Ok(())
    }
}

/// Returns the depth below the root that `path` resolves to when it starts at `depth`. Returns `None` if the
/// path is absolute or escapes the root.
pub(crate) fn resolve_depth(path: &Path, mut depth: usize) -> Option<usize> {
    let mut has_descended = false;
    for component in path.components() {
        match component {
            Component::CurDir => {}
            Component::Normal(_) => {
                depth += 1;
                has_descended = true;
            }
            // Allow `..` only before any normal component, so that the path cannot escape through a symlink.
            Component::ParentDir if !has_descended && depth > 0 => depth -= 1,
            Component::ParentDir | Component::RootDir | Component::Prefix(_) => return None,
        }
    }
    Some(depth)
}

fn is_printable(name: &str) -> bool {
    !name.chars().any(char::is_control)
}

fn truncate_name(name: &str) -> String {
    name.chars().take(100).collect()
}

pub(crate) fn is_image_id(text: &str) -> bool {
    text.strip_prefix("sha256:").is_some_and(is_digest)
}

#[cfg(test)]
mod tests;
