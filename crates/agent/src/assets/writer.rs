//! Writes an asset archive. The output is deterministic, so releases that differ only in server code share
//! one archive.

use std::collections::BTreeMap;
use std::io;

use sha2::{Digest, Sha256};
use temps_core::assets::file::{ArchiveIndex, AssetEntry, MAX_INDEX_BYTES, encode_trailer};
use temps_core::model::{Artifact, StoredArchive};
use tokio::fs::File;
use tokio::io::{AsyncSeekExt, AsyncWriteExt};
use tokio_util::io::ReaderStream;

use crate::store::Store;

const PART_BYTES: usize = 128 * 1024;

pub(super) struct ArchiveWriter<'a> {
    store: &'a Store,
    /// Created when the first asset is added.
    file: Option<File>,
    hasher: Sha256,
    bytes_written: u64,
    index: ArchiveIndex,
    index_bytes: usize,
    header_sets: BTreeMap<Vec<(String, String)>, usize>,
}

impl<'a> ArchiveWriter<'a> {
    pub(super) fn new(store: &'a Store) -> Self {
        let (hasher, index, header_sets) = Default::default();
        Self { store, file: None, hasher, bytes_written: 0, index, index_bytes: 0, header_sets }
    }

    pub(super) async fn add(
        &mut self,
        path: String,
        headers: Vec<(String, String)>,
        body: &[u8],
    ) -> io::Result<()> {
        let header_set_index = *self.header_sets.entry(headers).or_insert_with_key(|headers| {
            self.index_bytes += headers.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>();
            self.index.headers.push(headers.clone());
            self.index.headers.len() - 1
        });
        self.index_bytes += path.len();
        check_index_size(self.index_bytes)?;
        self.index.assets.insert(
            path,
            AssetEntry { offset: self.bytes_written, bytes: body.len() as u64, headers: header_set_index },
        );
        self.write(body).await
    }

    /// Whether any asset was added under the given URL path.
    pub(super) fn has_assets_under(&self, url: &str) -> bool {
        let directory = format!("{}/", url.trim_end_matches('/'));
        self.index.assets.keys().any(|path| path.starts_with(&directory))
    }

    /// Stores the archive, unless it is empty.
    pub(super) async fn finish(mut self) -> io::Result<Option<StoredArchive>> {
        if !self.index.assets.is_empty() {
            let index = serde_json::to_vec(&self.index)?;
            check_index_size(index.len())?;
            self.write(&[index, encode_trailer(self.bytes_written)].concat()).await?;
        }
        let Some(mut file) = self.file else { return Ok(None) };
        file.flush().await?;
        file.rewind().await?;
        let artifact = Artifact::bundle(hex::encode(self.hasher.finalize()), self.bytes_written);
        self.store.check_space(artifact.bytes).map_err(io::Error::other)?;
        self.store
            .store(&artifact, ReaderStream::with_capacity(file, PART_BYTES))
            .await
            .map_err(io::Error::other)?;
        Ok(Some(StoredArchive { artifact, files: self.index.assets.len() as u64 }))
    }

    async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            None => self.file.insert(File::from_std(self.store.scratch_file()?)),
        };
        // Hash in parts, so that other tasks can run between the writes of a large file.
        for part in bytes.chunks(PART_BYTES) {
            self.hasher.update(part);
            file.write_all(part).await?;
        }
        self.bytes_written += bytes.len() as u64;
        Ok(())
    }
}

fn check_index_size(bytes: usize) -> io::Result<()> {
    if bytes > MAX_INDEX_BYTES {
        let limit = MAX_INDEX_BYTES >> 20;
        return Err(io::Error::other(format!(
            "the paths and response headers of the assets exceed {limit} MiB"
        )));
    }
    Ok(())
}
