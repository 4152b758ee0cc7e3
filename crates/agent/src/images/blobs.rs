//! Collects the layers and the configuration of an image in the store, and writes the image's manifest.
//!
//! A blob is identified by the SHA-256 of its uncompressed content, which is the same on every engine.

use std::collections::BTreeMap;
use std::io::{self, BufReader, Read};
use std::sync::Arc;

use flate2::read::MultiGzDecoder;
use parking_lot::Mutex;
use temps_core::model::Artifact;

use super::archive;
use crate::compression::ZSTD_MAGIC;
use crate::store::{ChunkPin, Entry, HashingReader, Manifest, Store, blob_name};
use crate::stream::PART_BYTES;

const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

/// The blobs of an image that is being exported. Its methods do blocking I/O.
pub(super) struct Blobs {
    pin: ChunkPin,
    /// The digests of all the image's layers, from the bottom up.
    pub(super) layers: Vec<String>,
    entries: Mutex<BTreeMap<String, Entry>>,
}

impl Blobs {
    /// Starts with those of `layers` that are part of a stored image.
    pub(super) fn new(store: &Arc<Store>, image_id: &str, layers: &[String]) -> io::Result<Self> {
        let pin = ChunkPin::for_export(Arc::clone(store), image_id);
        let mut entries = BTreeMap::new();
        let mut missing_layers = layers.to_vec();
        while let Some(image) = store.images_with_blobs(&missing_layers).first() {
            // An image that cannot be opened has left the store, so this loop ends.
            let Some((_image_pin, manifest)) = ChunkPin::for_image(Arc::clone(store), image)? else {
                continue;
            };
            missing_layers.retain(|layer| {
                let Some(entry) = manifest.file(&blob_name(layer)) else { return true };
                pin.reuse(entry);
                entries.insert(layer.clone(), entry.clone());
                false
            });
        }
        Ok(Self { pin, layers: layers.to_vec(), entries: Mutex::new(entries) })
    }

    /// Returns the uncompressed size of a blob, if it is present.
    pub(super) fn size_of(&self, digest: &str) -> Option<u64> {
        self.entries.lock().get(digest).map(|entry| entry.size)
    }

    /// Whether a blob is present, and none of its chunks has been found to be corrupt since.
    pub(super) fn is_intact(&self, digest: &str) -> bool {
        self.entries.lock().get(digest).is_some_and(|entry| self.pin.has_chunks_of(entry))
    }

    pub(super) fn intact_sizes(&self) -> Vec<u64> {
        self.layers
            .iter()
            .filter(|layer| self.is_intact(layer))
            .filter_map(|layer| self.size_of(layer))
            .collect()
    }

    pub(super) fn has_all_layers(&self) -> bool {
        self.layers.iter().all(|layer| self.is_intact(layer))
    }

    /// Returns how much the store has grown.
    pub(super) fn new_bytes(&self) -> u64 {
        self.pin.new_bytes()
    }

    /// Stores a blob and returns its digest. Engines compress the same layer differently, so it is decompressed first.
    pub(super) fn add(&self, mut blob: impl Read) -> io::Result<String> {
        let mut magic = Vec::new();
        blob.by_ref().take(ZSTD_MAGIC.len() as u64).read_to_end(&mut magic)?;
        let blob = magic.as_slice().chain(blob);
        let content: Box<dyn Read> = if magic.starts_with(&GZIP_MAGIC) {
            Box::new(MultiGzDecoder::new(blob))
        } else if magic.starts_with(&ZSTD_MAGIC) {
            Box::new(zstd::stream::read::Decoder::new(blob)?)
        } else {
            Box::new(blob)
        };
        let mut reader = BufReader::with_capacity(PART_BYTES, HashingReader::new(content));
        let entry = self.pin.write_file(&mut reader)?;
        let digest = reader.into_inner().into_digest();
        self.entries.lock().insert(digest.clone(), Entry { name: blob_name(&digest), ..entry });
        Ok(digest)
    }

    /// Stores the image with the configuration `config`. Fails if any of its blobs is missing.
    pub(super) fn publish(&self, config: &str) -> io::Result<Artifact> {
        let find_entry = |digest: &str| {
            let entry = self.entries.lock().get(digest).cloned();
            entry.ok_or_else(|| archive::invalid_image_error(&format!("the engine did not export {digest}")))
        };
        let config_entry = find_entry(config)?;
        let layers = archive::layer_digests(&archive::read_metadata(&self.pin, &config_entry)?)?;
        let mut entries = vec![config_entry];
        for layer in &layers {
            let entry = find_entry(layer)?;
            if entries.iter().all(|other| other.name != entry.name) {
                entries.push(entry);
            }
        }
        let index = self.pin.write_file(&mut archive::docker_manifest(config, &layers).as_slice())?;
        entries.push(Entry { name: archive::MANIFEST_FILE.to_owned(), ..index });
        self.pin.publish(&Manifest::new(format!("sha256:{config}"), entries))
    }
}
