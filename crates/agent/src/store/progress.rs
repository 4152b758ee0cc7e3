//! Copies the chunks of an image to other nodes while the image is still being stored.
//!
//! The storing node keeps a list of the chunks so far, one line each, which other nodes read like an artifact. This
//! only saves time: they fetch the finished image as usual, and find most of its chunks present.

use std::collections::{BTreeMap, HashMap};
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use temps_core::model::NodeId;

use super::fetch::{Downloader, with_idle_timeout};
use super::manifest::MAX_MANIFEST_BYTES;
use super::{ChunkId, ChunkPin, Fetch, Store, StoreError};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A digest, a space, a size of ten digits and a line feed.
const LINE_BYTES: usize = 76;

/// The lists of the images that this node is storing, by [`list_digest`].
#[derive(Debug, Default)]
pub(super) struct ProgressLists(Mutex<HashMap<String, Vec<(ChunkId, u32)>>>);

/// Returns the name under which other nodes read the list of an image.
pub(super) fn list_digest(image_id: &str) -> String {
    hex::encode(Sha256::digest(format!("chunks of {image_id}")))
}

impl ProgressLists {
    pub(super) fn open(&self, list: &str) {
        self.0.lock().entry(list.to_owned()).or_default();
    }

    pub(super) fn close(&self, list: &str) {
        self.0.lock().remove(list);
    }

    pub(super) fn append(&self, list: &str, chunk: &ChunkId, bytes: u64) {
        if let Some(chunks) = self.0.lock().get_mut(list) {
            chunks.extend(u32::try_from(bytes).map(|bytes| (*chunk, bytes)));
        }
    }

    pub(super) fn size_of(&self, list: &str) -> Option<u64> {
        self.0.lock().get(list).map(|chunks| (chunks.len() * LINE_BYTES) as u64)
    }

    pub(super) fn read(&self, list: &str, offset: u64) -> Option<Bytes> {
        let offset = usize::try_from(offset).ok()?;
        let mut lines = Vec::new();
        for (chunk, bytes) in self.0.lock().get(list)?.get(offset / LINE_BYTES..)? {
            let _ = writeln!(lines, "{chunk} {bytes:010}");
        }
        lines.get(offset % LINE_BYTES..).map(Bytes::copy_from_slice)
    }
}

impl Store {
    /// Fetches the chunks of the image that `builder` is storing, until it has finished or a fetch fails. The returned
    /// pin keeps the chunks.
    pub(crate) async fn follow_export(
        self: Arc<Self>,
        image_id: &str,
        builder: NodeId,
        fetch: &dyn Fetch,
    ) -> ChunkPin {
        let pin = ChunkPin::new(Arc::clone(&self));
        let list = list_digest(image_id);
        let downloader = Downloader::new(&[builder], fetch);
        let mut offset = 0;
        let error: StoreError = loop {
            let lines = match read_lines(fetch, builder, &list, offset).await {
                Ok(lines) => lines,
                Err(error) => break error.into(),
            };
            offset += lines.len() as u64;
            let chunks: BTreeMap<_, _> = lines.lines().filter_map(parse_line).collect();
            chunks.keys().for_each(|chunk| pin.hold(*chunk));
            let chunks = chunks.iter().map(|(chunk, bytes)| (chunk, *bytes)).collect();
            if let Err(error) = self.fetch_chunks(chunks, &downloader).await {
                break error;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        tracing::debug!(image = image_id, reason = %error, "stopped copying an image that is being stored");
        pin
    }
}

async fn read_lines(fetch: &dyn Fetch, node: NodeId, list: &str, offset: u64) -> io::Result<String> {
    let mut content = with_idle_timeout(fetch.fetch(&[node], list, offset)).await?;
    let mut lines = Vec::new();
    while let Some(part) = with_idle_timeout(content.try_next()).await? {
        lines.extend_from_slice(&part);
        if offset + lines.len() as u64 > MAX_MANIFEST_BYTES {
            return Err(io::Error::other("the list of chunks is too long"));
        }
    }
    String::from_utf8(lines).map_err(io::Error::other)
}

fn parse_line(line: &str) -> Option<(ChunkId, u64)> {
    let (digest, bytes) = line.split_once(' ')?;
    Some((ChunkId::parse(digest)?, bytes.parse().ok()?))
}
