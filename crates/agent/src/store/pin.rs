//! Pins chunks so that they are not deleted while in use.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use temps_core::model::{Artifact, ArtifactKind};

use super::chunk_id::ChunkId;
use super::index::StoredArtifact;
use super::manifest::MAX_MANIFEST_BYTES;
use super::{CHUNKS_DIR, ChunkRef, Entry, IMAGES_DIR, INCOMING_DIR, Manifest, Store, hash_reader, progress};
use crate::files;

/// Guard that keeps chunks in the store. Dropping it deletes the chunks that nothing else references.
///
/// Its methods do blocking I/O.
#[derive(Debug)]
pub(crate) struct ChunkPin {
    store: Arc<Store>,
    chunks: Mutex<BTreeSet<ChunkId>>,
    /// The chunks of a whole image, shared with the index.
    image_chunks: Arc<[ChunkId]>,
    /// The [list](super::progress) that tells other nodes about the chunks, if they are for a new image.
    progress_list: Option<String>,
    /// The total size of the chunks that [`Self::put`] added to the store.
    new_bytes: AtomicU64,
}

impl ChunkPin {
    pub(crate) fn new(store: Arc<Store>) -> Self {
        Self {
            store,
            chunks: Mutex::default(),
            image_chunks: Arc::default(),
            progress_list: None,
            new_bytes: AtomicU64::new(0),
        }
    }

    /// Creates a pin for storing the engine's image `image_id`. Other nodes can [follow](Store::follow_export).
    pub(crate) fn for_export(store: Arc<Store>, image_id: &str) -> Self {
        let mut pin = Self::new(store);
        pin.store.progress_lists.open(pin.progress_list.insert(progress::list_digest(image_id)));
        pin
    }

    /// Pins the chunks of a stored image, and returns the pin and the manifest. Returns `None` if the image
    /// is not stored or its manifest is corrupt. A corrupt manifest is evicted.
    pub(crate) fn for_image(store: Arc<Store>, digest: &str) -> io::Result<Option<(Self, Manifest)>> {
        let mut pin = Self::new(store);
        {
            let mut index = pin.store.index.lock();
            let Some(StoredArtifact::Image { parts, .. }) = index.get(digest) else { return Ok(None) };
            pin.image_chunks = Arc::clone(&parts.chunks);
            index.add_refs(pin.image_chunks.iter());
        }
        let manifest = match Manifest::read(&pin.store.dir.join(IMAGES_DIR).join(digest), digest) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            result => result?.ok(),
        };
        if manifest.is_none() {
            pin.store.evict_corrupt(digest);
        }
        Ok(manifest.map(|manifest| (pin, manifest)))
    }

    /// Pins a chunk, which need not be stored yet.
    pub(super) fn hold(&self, chunk: ChunkId) {
        if self.chunks.lock().insert(chunk) {
            self.store.index.lock().add_refs([&chunk].into_iter());
        }
    }

    /// Pins a file of a stored image for use in another image. That image must be pinned during the call.
    pub(crate) fn reuse(&self, entry: &Entry) {
        for chunk in entry.chunk_refs() {
            self.hold(chunk.digest);
            self.announce(&chunk.digest, chunk.bytes);
        }
    }

    /// Stores and pins a chunk, and returns its digest.
    pub(super) fn put(&self, chunk: &[u8]) -> io::Result<ChunkId> {
        let digest = ChunkId::of(chunk);
        let bytes = chunk.len() as u64;
        self.hold(digest);
        let stored_size = self.store.index.lock().chunk_size(&digest);
        if stored_size != Some(bytes)
            || !fs::File::open(self.store.chunk_path(&digest)).is_ok_and(|file| has_content(file, chunk))
        {
            self.store.check_space(bytes).map_err(io::Error::other)?;
            let file = self.write_temp(chunk)?;
            self.store.index.lock().commit_chunk(&self.store.dir, file.path(), &digest, bytes)?;
            // The file was renamed, so there is nothing to delete at the temporary path.
            let _ = file.into_temp_path().keep();
            self.new_bytes.fetch_add(bytes, Ordering::Relaxed);
        }
        self.announce(&digest, bytes);
        Ok(digest)
    }

    pub(crate) fn has_chunks_of(&self, entry: &Entry) -> bool {
        let index = self.store.index.lock();
        entry.chunk_refs().all(|chunk| index.has_chunk(&chunk.digest))
    }

    pub(crate) fn new_bytes(&self) -> u64 {
        self.new_bytes.load(Ordering::Relaxed)
    }

    fn announce(&self, digest: &ChunkId, bytes: u64) {
        if let Some(list) = &self.progress_list {
            self.store.progress_lists.append(list, digest, bytes);
        }
    }

    /// Returns `None` if the chunk is missing or has the wrong size.
    pub(super) fn open_chunk(&self, chunk: &ChunkRef) -> io::Result<Option<fs::File>> {
        let file = match fs::File::open(self.store.chunk_path(&chunk.digest)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            result => result?,
        };
        Ok((file.metadata()?.len() == chunk.bytes).then_some(file))
    }

    /// Stores the manifest of an image whose chunks are all pinned.
    pub(crate) fn publish(&self, manifest: &Manifest) -> io::Result<Artifact> {
        let invalid_data_error = |reason: String| io::Error::new(io::ErrorKind::InvalidData, reason);
        // Other nodes would reject an invalid manifest when fetching it.
        manifest.validate().map_err(invalid_data_error)?;
        let file = tempfile::NamedTempFile::new_in(self.store.dir.join(INCOMING_DIR))?;
        let mut writer = io::BufWriter::new(file.reopen()?);
        serde_json::to_writer(&mut writer, manifest)?;
        writer.into_inner()?.sync_all()?;
        let size = file.as_file().metadata()?.len();
        if size > MAX_MANIFEST_BYTES {
            return Err(invalid_data_error(format!(
                "the manifest is larger than {MAX_MANIFEST_BYTES} bytes"
            )));
        }
        let digest = hash_reader(file.as_file())?;
        files::sync_dir(&self.store.dir.join(CHUNKS_DIR))?;
        let parts = manifest.parts();
        {
            let mut index = self.store.index.lock();
            if let Some(missing_chunk) = parts.chunks.iter().find(|chunk| !index.has_chunk(chunk)) {
                return Err(invalid_data_error(format!("chunk {missing_chunk} is no longer in the store")));
            }
            fs::rename(file.path(), self.store.dir.join(IMAGES_DIR).join(&digest))?;
            let artifact = StoredArtifact::Image { bytes: size, parts };
            index.add(&self.store.dir, &digest, artifact);
        }
        let _ = file.into_temp_path().keep();
        files::sync_dir(&self.store.dir.join(IMAGES_DIR))?;
        self.store.changed.send_replace(());
        let kind = ArtifactKind::Image {
            id: manifest.image.clone(),
            total_bytes: manifest.stored_bytes(),
            architecture: None,
        };
        Ok(Artifact { digest, bytes: size, kind })
    }

    fn write_temp(&self, bytes: &[u8]) -> io::Result<tempfile::NamedTempFile> {
        let mut file = tempfile::NamedTempFile::new_in(self.store.dir.join(INCOMING_DIR))?;
        file.write_all(bytes)?;
        file.as_file().sync_all()?;
        Ok(file)
    }
}

impl Drop for ChunkPin {
    fn drop(&mut self) {
        if let Some(list) = &self.progress_list {
            self.store.progress_lists.close(list);
        }
        let chunks = self.chunks.get_mut();
        self.store.index.lock().release_refs(&self.store.dir, chunks.iter().chain(&*self.image_chunks));
    }
}

/// Compares piece by piece, to avoid a buffer of each chunk's size.
fn has_content(mut file: fs::File, content: &[u8]) -> bool {
    let mut buffer = [0; 16 << 10];
    file.metadata().is_ok_and(|metadata| metadata.len() == content.len() as u64)
        && content.chunks(buffer.len()).all(|piece| {
            let buffer = &mut buffer[..piece.len()];
            file.read_exact(buffer).is_ok() && buffer == piece
        })
}
