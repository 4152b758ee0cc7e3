//! Streams a stored build source to the engine as a tar archive (the build context).

mod rewrite;

use std::fs::File;
use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use temps_ledger::wall_clock;
use tokio::sync::mpsc;

use crate::compression::decompress;
use crate::store::hash_file;
use rewrite::TarRewriter;

/// Maximum uncompressed size of a build context.
const MAX_CONTEXT_BYTES: u64 = 16 * 1024 * 1024 * 1024;
const CHUNK_BYTES: usize = 256 * 1024;
const MAX_BUFFERED_CHUNKS: usize = 4;

/// A build context that is being streamed.
pub(super) struct BuildContext {
    pub(super) chunks: BoxStream<'static, io::Result<Bytes>>,
    /// An error that is found while the archive is streamed.
    pub(super) archive_error: Arc<OnceLock<String>>,
}

/// Changes that the engine's copy of the Dockerfile gets.
#[derive(Clone, Debug, Default)]
pub(super) struct DockerfileEdit {
    pub(super) path: String,
    pub(super) replacement: Option<String>,
    /// Whether to blank the `# syntax=` directive.
    pub(super) strip_syntax: bool,
}

pub(super) enum OpenError {
    /// The content does not match its digest.
    Damaged,
    Io(io::Error),
}

impl From<io::Error> for OpenError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// Starts streaming the file at `path`. Verifies its digest first, so that the engine never builds from
/// corrupt content.
pub(super) async fn open(
    path: PathBuf,
    digest: &str,
    edit: DockerfileEdit,
) -> Result<BuildContext, OpenError> {
    if hash_file(path.clone()).await? != digest {
        return Err(OpenError::Damaged);
    }
    let (tx, rx) = mpsc::channel(MAX_BUFFERED_CHUNKS);
    let archive_error = Arc::new(OnceLock::new());
    let error_slot = Arc::clone(&archive_error);
    tokio::task::spawn_blocking(move || {
        if let Err(error) = unpack(path, edit, &tx) {
            error_slot.get_or_init(|| format!("the source is not a valid build archive: {error}"));
            // Fail the stream so that the engine does not treat a truncated archive as complete.
            let _ = tx.blocking_send(Err(error));
        }
    });
    let chunks = futures_util::stream::unfold(rx, |mut rx: mpsc::Receiver<io::Result<Bytes>>| async {
        rx.recv().await.map(|chunk| (chunk, rx))
    });
    Ok(BuildContext { chunks: chunks.boxed(), archive_error })
}

fn unpack(path: PathBuf, edit: DockerfileEdit, tx: &mpsc::Sender<io::Result<Bytes>>) -> io::Result<()> {
    let reader = decompress(File::open(path)?)?;
    let mut reader = TarRewriter::new(reader, wall_clock() / 1000, edit);
    let mut bytes_sent: u64 = 0;
    loop {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        reader.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut chunk)?;
        bytes_sent = bytes_sent.saturating_add(chunk.len() as u64);
        if bytes_sent > MAX_CONTEXT_BYTES {
            return Err(io::Error::other(format!("the uncompressed size exceeds {MAX_CONTEXT_BYTES} bytes")));
        }
        // If the receiver was dropped, the build has ended.
        if chunk.is_empty() || tx.blocking_send(Ok(chunk.into())).is_err() {
            return Ok(());
        }
    }
}
