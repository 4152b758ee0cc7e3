//! Buffers a request's body before an instance is picked, so that a slow client does not tie up an instance,
//! and so that a body of unknown length gets a length.
//!
//! If a limit is reached or a disk write fails, the rest of the body is streamed. An application may take a body
//! that still has no length for an empty one, so its response counts only if it has read that body.

use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::header::{CONTENT_LENGTH, HeaderMap};
use http_body::{Body, Frame, SizeHint};

use super::admission::RouteOptions;
use super::requested_host::Refusal;
use crate::assets::body::FileBody;
use crate::client::spool::{Reservation, SpoolFile, SpoolSpace};
use crate::http1::body::Incoming;
use crate::upstream::upload::{BodyError, next_frame};

/// A request's buffer is written to disk whenever it reaches this size.
const MAX_MEMORY_BYTES: u64 = 64 * 1024;
const MAX_BODY_BYTES: u64 = 256 << 20;
/// A body without a length is streamed only if it is larger than all socket buffers on its way. Otherwise the edge
/// could not tell whether the application has read it.
const MIN_STREAMED_BYTES: u64 = 16 << 20;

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

/// Why a request cannot be forwarded.
#[derive(Debug)]
pub(in crate::client) enum BufferError {
    Refused(Refusal),
    /// A body of unknown length can be neither buffered nor streamed. Holds its unread part.
    NoSpace(Incoming),
}

/// Whether a route buffers this body.
pub(in crate::client) fn is_wanted(body: &Incoming, options: &RouteOptions) -> bool {
    match body.size_hint().exact() {
        Some(length) => options.buffer_uploads && (1..=MAX_BODY_BYTES).contains(&length),
        None => options.add_content_length,
    }
}

/// Reads as much of a body as there is space for. `timeout` limits the wait for each part. If the body had no
/// length and has ended, adds the length to `headers`.
pub(in crate::client) async fn read(
    (headers, body): (&mut HeaderMap, Incoming),
    space: &SpoolSpace,
    client: IpAddr,
    timeout: Duration,
) -> Result<Incoming, BufferError> {
    let needs_length = body.size_hint().exact().is_none();
    let mut memory = space.upload_memory(client);
    if !memory.try_cover(body.size_hint().lower().min(MAX_MEMORY_BYTES)) {
        return Ok(body);
    }
    let mut file = space.upload_file(client);
    let mut has_disk_space = true;
    let mut rest = Some(body);
    let mut trailers = None;
    let mut recent = BytesMut::new();
    let mut length = 0;
    while let Some(mut body) = rest.take() {
        let frame = tokio::time::timeout(timeout, next_frame(&mut body))
            .await
            .map_err(|_| BufferError::Refused(Refusal::BodyTimeout))?;
        match frame.transpose().map_err(|_| BufferError::Refused(Refusal::BadBody))?.map(Frame::into_data) {
            Some(Ok(data)) => {
                length += data.len() as u64;
                recent.extend_from_slice(&data);
            }
            end => {
                trailers = end.and_then(Result::err);
                break;
            }
        }
        if has_disk_space && recent.len() as u64 >= MAX_MEMORY_BYTES {
            let data = std::mem::take(&mut recent).freeze();
            if let Err(error) = file.append(data.clone()).await {
                tracing::debug!(%error, "cannot write more of an upload to disk");
                recent = data.into();
                has_disk_space = false;
            }
        }
        let is_full = match needs_length {
            // Its first part is outside the memory budget, so that no other client can cause a form to be refused.
            true if has_disk_space => length > MAX_BODY_BYTES,
            // Without disk space, it continues in memory.
            true => length > MAX_BODY_BYTES || !memory.try_cover(recent.len() as u64),
            false => !has_disk_space,
        };
        if is_full && needs_length && length < MIN_STREAMED_BYTES {
            return Err(BufferError::NoSpace(body));
        }
        rest = Some(body);
        if is_full {
            break;
        }
    }
    if needs_length && rest.is_none() {
        // In HTTP/1, a message with a length cannot have trailers.
        trailers = None;
        headers.insert(CONTENT_LENGTH, length.into());
    }
    Ok(Incoming::Buffered(Box::new(BufferedBody {
        stored: file.reader(),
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
        let buffered = stored + self.recent.len() as u64;
        let Some(rest) = self.rest.as_ref().map_or(Some(0), |rest| rest.size_hint().exact()) else {
            let mut hint = SizeHint::new();
            hint.set_lower(buffered);
            return hint;
        };
        SizeHint::with_exact(buffered + rest)
    }
}
