//! Buffers a request's body before an instance is picked, so that a slow client does not tie up an instance.
//!
//! Buffering never fails a request. If a limit is reached or a disk write fails, the rest of the body is
//! streamed.

use std::fs::File;
use std::io::{self, Write};
use std::net::IpAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body::{Body, Frame, SizeHint};

use super::requested_host::Refusal;
use super::upload_budget::{Budget, Reservation};
use crate::assets::body::FileBody;
use crate::http1::body::Incoming;
use crate::upstream::upload::{BodyError, next_frame};

/// A request's buffer is written to disk whenever it reaches this size.
const MAX_MEMORY_BYTES: usize = 64 * 1024;
const MAX_BODY_BYTES: u64 = 256 << 20;
/// Maximum memory and disk space that all buffered uploads of an edge may use in total.
const MAX_TOTAL_MEMORY_BYTES: u64 = 128 << 20;
const MAX_DISK_BYTES: u64 = 1 << 30;
/// Disk space that buffered uploads must leave free for the replicated log and for container images.
const MIN_FREE_BYTES: u64 = 2 << 30;

/// The memory and disk space that all workers share for buffering uploads. Uploads use unnamed temporary
/// files, so a crash leaves no files behind.
#[derive(Debug)]
pub(crate) struct UploadSpace {
    directory: PathBuf,
    memory: Arc<Budget>,
    disk: Arc<Budget>,
}

impl UploadSpace {
    pub(crate) fn new(directory: PathBuf) -> Self {
        let [memory, disk] =
            [MAX_TOTAL_MEMORY_BYTES, MAX_DISK_BYTES].map(|limit| Arc::new(Budget::new(limit)));
        Self { directory, memory, disk }
    }
}

/// A partly or fully buffered body. Its start is on disk, the next part is in memory, and the rest is still
/// unread.
#[derive(Debug)]
pub(crate) struct BufferedBody {
    stored: Option<FileBody>,
    recent: Bytes,
    trailers: Option<Frame<Bytes>>,
    rest: Option<Incoming>,
    _memory: Reservation,
    _file: SpoolFile,
}

/// Whether to buffer a body. It must have a known length within the limit, because a body of unknown length
/// may be part of a bidirectional stream.
pub(in crate::client) fn is_suitable(body: &Incoming) -> bool {
    body.size_hint().exact().is_some_and(|length| (1..=MAX_BODY_BYTES).contains(&length))
}

/// Reads as much of a body as there is space for. `timeout` limits the wait for each part.
pub(in crate::client) async fn read(
    body: Incoming,
    space: &Arc<UploadSpace>,
    client: IpAddr,
    timeout: Duration,
) -> Result<Incoming, Refusal> {
    let mut memory = Reservation::new(&space.memory, client);
    if !memory.try_grow(body.size_hint().lower().min(MAX_MEMORY_BYTES as u64)) {
        return Ok(body);
    }
    let reservation = Reservation::new(&space.disk, client);
    let mut file = SpoolFile { space: Arc::clone(space), file: None, length: 0, reservation };
    let mut rest = Some(body);
    let mut trailers = None;
    let mut recent = BytesMut::new();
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
        _memory: memory,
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
    reservation: Reservation,
}

impl SpoolFile {
    async fn append(&mut self, data: Bytes) -> io::Result<()> {
        let size = data.len() as u64;
        let space = Arc::clone(&self.space);
        let file = self.file.clone();
        if !self.reservation.try_grow(size) {
            return Err(io::ErrorKind::QuotaExceeded.into());
        }
        let write = move || -> io::Result<_> {
            let disk = rustix::fs::statvfs(&space.directory)?;
            if disk.f_bavail.saturating_mul(disk.f_frsize) < MIN_FREE_BYTES {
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
