//! Reads a request's body before an instance is picked, so that a slow client occupies no instance.
//!
//! Buffering never fails a request. When a limit is reached or the disk refuses, the rest of the body is streamed.

use std::fs::File;
use std::io::{self, Write};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body::{Body, Frame, SizeHint};

use super::requested_host::Refusal;
use crate::assets::body::FileBody;
use crate::http1::body::Incoming;
use crate::upstream::upload::{BodyError, next_frame};

/// A request's data goes to disk whenever this much has gathered in memory.
const MAX_MEMORY_BYTES: usize = 64 * 1024;
const MAX_BODY_BYTES: u64 = 256 << 20;
/// The limit for all requests of an edge together.
const MAX_DISK_BYTES: u64 = 1 << 30;
/// Uploads must not take the space that the log and the images need.
const MIN_FREE_BYTES: u64 = 2 << 30;

/// The disk space for the uploads of all workers. Their files have no names, so a crash leaves none behind.
#[derive(Debug)]
pub(crate) struct UploadSpace {
    directory: PathBuf,
    used_bytes: AtomicU64,
}

impl UploadSpace {
    pub(crate) fn new(directory: PathBuf) -> Self {
        Self { directory, used_bytes: AtomicU64::new(0) }
    }
}

/// A body whose parts are, in this order, on disk, in memory, and still with the client.
#[derive(Debug)]
pub(crate) struct BufferedBody {
    stored: Option<FileBody>,
    recent: Bytes,
    trailers: Option<Frame<Bytes>>,
    rest: Option<Incoming>,
    _file: SpoolFile,
}

/// Whether a body has a known length within the limit. One of unknown length may be a conversation.
pub(super) fn is_suitable(body: &Incoming) -> bool {
    body.size_hint().exact().is_some_and(|length| (1..=MAX_BODY_BYTES).contains(&length))
}

/// Reads as much of a body as there is space for. `timeout` limits the wait for each part.
pub(super) async fn read(
    body: Incoming,
    space: &Arc<UploadSpace>,
    timeout: Duration,
) -> Result<Incoming, Refusal> {
    let mut file = SpoolFile { space: Arc::clone(space), file: None, length: 0, reserved_bytes: 0 };
    let (mut rest, mut trailers, mut recent) = (Some(body), None, BytesMut::new());
    while let Some(body) = &mut rest {
        let frame =
            tokio::time::timeout(timeout, next_frame(body)).await.map_err(|_| Refusal::BodyTimeout)?;
        match frame.transpose().map_err(|_| Refusal::BadBody)?.map(Frame::into_data) {
            Some(Ok(data)) => recent.extend_from_slice(&data),
            Some(Err(frame)) => (trailers, rest) = (Some(frame), None),
            None => rest = None,
        }
        if recent.len() >= MAX_MEMORY_BYTES {
            let data = std::mem::take(&mut recent).freeze();
            if let Err(error) = file.append(data.clone()).await {
                tracing::debug!(%error, "cannot buffer more of an upload");
                recent = data.into();
                break;
            }
        }
    }
    let stored = file.file.take().map(|handle| FileBody::new(handle, 0, file.length));
    Ok(Incoming::Buffered(Box::new(BufferedBody {
        stored,
        recent: recent.freeze(),
        trailers,
        rest,
        _file: file,
    })))
}

impl BufferedBody {
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        if let Some(stored) = self.stored.as_mut().filter(|stored| stored.remaining > 0) {
            stored.poll_chunk(cx).map(|chunk| Some(chunk.map(Frame::data).map_err(Into::into)))
        } else if !self.recent.is_empty() {
            Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut self.recent)))))
        } else if let Some(rest) = &mut self.rest {
            Pin::new(rest).poll_frame(cx)
        } else {
            Poll::Ready(self.trailers.take().map(Ok))
        }
    }

    pub(crate) fn is_end_stream(&self) -> bool {
        self.size_hint().lower() == 0
            && self.trailers.is_none()
            && self.rest.as_ref().is_none_or(Body::is_end_stream)
    }

    pub(crate) fn size_hint(&self) -> SizeHint {
        let stored = self.stored.as_ref().map_or(0, |stored| stored.remaining);
        let rest = self.rest.as_ref().map_or(0, |rest| rest.size_hint().lower());
        SizeHint::with_exact(stored + self.recent.len() as u64 + rest)
    }
}

/// One request's file, and its share of the [`UploadSpace`].
#[derive(Debug)]
struct SpoolFile {
    space: Arc<UploadSpace>,
    file: Option<Arc<File>>,
    length: u64,
    reserved_bytes: u64,
}

impl SpoolFile {
    async fn append(&mut self, data: Bytes) -> io::Result<()> {
        let (size, space, file) = (data.len() as u64, Arc::clone(&self.space), self.file.clone());
        self.reserved_bytes += size;
        let used_bytes = space.used_bytes.fetch_add(size, Ordering::Relaxed) + size;
        let write = move || -> io::Result<_> {
            let disk = rustix::fs::statvfs(&space.directory)?;
            if used_bytes > MAX_DISK_BYTES || disk.f_bavail.saturating_mul(disk.f_frsize) < MIN_FREE_BYTES {
                return Err(io::ErrorKind::StorageFull.into());
            }
            let file = file.map_or_else(|| tempfile::tempfile_in(&space.directory).map(Arc::new), Ok)?;
            file.as_ref().write_all(&data)?;
            Ok(file)
        };
        self.file = Some(tokio::task::spawn_blocking(write).await??);
        self.length += size;
        Ok(())
    }
}

impl Drop for SpoolFile {
    fn drop(&mut self) {
        self.space.used_bytes.fetch_sub(self.reserved_bytes, Ordering::Relaxed);
    }
}
