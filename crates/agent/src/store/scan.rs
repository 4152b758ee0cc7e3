//! Rebuilds the store's index from disk at startup.

use std::fs;
use std::io;
use std::path::Path;

use super::index::{Index, StoredArtifact};
use super::manifest::{ChunkRef, Manifest};
use super::{CHUNKS_DIR, IMAGES_DIR, INCOMING_DIR, PARTIAL_CHUNKS_DIR, PARTIAL_DIR, is_digest};
use crate::files;

/// Builds the index from the files in `dir`. Removes leftover files but keeps partial fetches.
pub(super) fn load_index(dir: &Path) -> io::Result<Index> {
    files::remove_tree(&dir.join(INCOMING_DIR))?;
    for subdir in [PARTIAL_DIR, INCOMING_DIR, IMAGES_DIR, CHUNKS_DIR, PARTIAL_CHUNKS_DIR] {
        files::create_private_dir(&dir.join(subdir))?;
    }
    let mut index = Index::default();
    for (name, bytes) in list_digest_files(dir)? {
        index.add(dir, &name, StoredArtifact::File { bytes });
    }
    let chunks_dir = dir.join(CHUNKS_DIR);
    for (name, bytes) in list_digest_files(&chunks_dir)? {
        index.record_chunk(&name, bytes);
    }
    for (name, bytes) in list_digest_files(&dir.join(IMAGES_DIR))? {
        let path = dir.join(IMAGES_DIR).join(&name);
        let Ok(manifest) = Manifest::read(&path, &name)? else {
            tracing::warn!(digest = name, "stored image manifest is corrupt");
            fs::remove_file(path)?;
            continue;
        };
        let chunks = manifest.chunks();
        for ChunkRef { digest, bytes, .. } in &chunks {
            if index.chunk_size(digest).is_some_and(|actual| actual != *bytes) {
                tracing::warn!(%digest, "stored chunk is corrupt");
                index.evict_corrupt(dir, &digest.to_string())?;
            }
        }
        let is_complete = chunks.iter().all(|chunk| index.has_chunk(&chunk.digest));
        if is_complete {
            index.add(dir, &name, StoredArtifact::Image { bytes, parts: manifest.parts() });
        } else {
            fs::rename(path, dir.join(PARTIAL_DIR).join(&name))?;
            index.begin_image(&name, manifest.parts());
        }
    }
    for (name, _) in list_digest_files(&dir.join(PARTIAL_DIR))? {
        if let Ok(manifest) = Manifest::read(&dir.join(PARTIAL_DIR).join(&name), &name)? {
            index.begin_image(&name, manifest.parts());
        }
    }
    // Remove chunks left behind by an interrupted export, deletion or fetch.
    index.remove_unreferenced_chunks(dir)?;
    for (name, _) in list_digest_files(&dir.join(PARTIAL_CHUNKS_DIR))? {
        if !index.is_referenced(&name) {
            fs::remove_file(dir.join(PARTIAL_CHUNKS_DIR).join(name))?;
        }
    }
    Ok(index)
}

/// Lists the files in `dir` whose name is a digest, with their sizes.
fn list_digest_files(dir: &Path) -> io::Result<Vec<(String, u64)>> {
    let mut entries = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if is_digest(&name) {
            entries.push((name, entry.metadata()?.len()));
        }
    }
    Ok(entries)
}
