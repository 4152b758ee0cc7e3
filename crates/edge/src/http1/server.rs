//! Serves a client's HTTP/1.1 requests sequentially on the fast path. They go to the same service as requests
//! that hyper reads.

use std::cell::Cell;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use http_body::Body;
use tracing::debug;

use super::buffered::{BodyState, BufferedConn, Stream};
use super::encode::{self, RequestInfo};
use crate::client::connections::{ActiveRequest, Client, Connection};
use crate::client::service;
use crate::http1::body::{BodyReader, Incoming};
use crate::http1::framing::Decoder;
use crate::http1::head::{self, ParseResult, RequestHead};
use crate::http1::output::MessageWriter;
use crate::http1::target;
use crate::worker::Worker;

/// A request head that exceeds these read or byte limits is handed to hyper, which enforces the actual size
/// limit.
const MAX_HEAD_READS: u32 = 8;
const MAX_HEAD_BYTES: usize = 32 * 1024;

/// The state needed to serve one client connection.
#[derive(Debug)]
pub(crate) struct Http1Session {
    pub(crate) worker: Rc<Worker>,
    pub(crate) client: Rc<Client>,
    pub(crate) connection: Arc<Connection>,
    /// Set to close the connection as soon as it is idle.
    pub(crate) close_when_idle: Cell<bool>,
}

/// A connection to hand over to hyper. Its buffered bytes start at a request boundary.
#[derive(Debug)]
pub(crate) struct Handoff<S> {
    pub(crate) conn: Rc<BufferedConn<S>>,
    /// Whether no request has been served on the connection yet.
    pub(crate) is_first_request: bool,
}

enum ConnectionEvent {
    Request(RequestHead),
    Unsupported,
    /// The edge wants to close the connection, and no request has begun.
    Idle,
    Closed,
}

impl Http1Session {
    /// Serves requests until the connection closes or a request needs hyper.
    pub(crate) async fn serve<S: Stream + 'static>(&self, conn: Rc<BufferedConn<S>>) -> Option<Handoff<S>> {
        let mut is_first_request = true;
        loop {
            let mut read_count = 0;
            match poll_fn(|cx| self.poll_next(&conn, cx, &mut read_count)).await {
                ConnectionEvent::Closed => return None,
                ConnectionEvent::Idle => break,
                ConnectionEvent::Unsupported if conn.with_buffer(target::escape) => continue,
                ConnectionEvent::Unsupported => return Some(Handoff { conn, is_first_request }),
                ConnectionEvent::Request(request_head) => {
                    if !self.serve_request(&conn, request_head).await? {
                        break;
                    }
                }
            }
            is_first_request = false;
        }
        // Shut down cleanly, even if the client has sent more data in the meantime.
        let _ = poll_fn(|cx| conn.poll_shutdown(cx)).await;
        None
    }

    fn poll_next<S: Stream>(
        &self,
        conn: &BufferedConn<S>,
        cx: &mut Context<'_>,
        read_count: &mut u32,
    ) -> Poll<ConnectionEvent> {
        loop {
            if conn.has_buffered_data() {
                match conn.with_buffer(head::parse_request) {
                    ParseResult::Complete(request_head) => {
                        return Poll::Ready(ConnectionEvent::Request(request_head));
                    }
                    ParseResult::Unsupported => return Poll::Ready(ConnectionEvent::Unsupported),
                    ParseResult::Incomplete
                        if *read_count > MAX_HEAD_READS
                            || conn.with_buffer(|buffer| buffer.len()) > MAX_HEAD_BYTES =>
                    {
                        return Poll::Ready(ConnectionEvent::Unsupported);
                    }
                    ParseResult::Incomplete => self.connection.on_read(),
                }
            }
            match conn.poll_fill(cx) {
                Poll::Ready(Ok(true)) => *read_count += 1,
                Poll::Ready(Ok(false) | Err(_)) => return Poll::Ready(ConnectionEvent::Closed),
                Poll::Pending if self.close_when_idle.get() && !conn.has_buffered_data() => {
                    return Poll::Ready(ConnectionEvent::Idle);
                }
                Poll::Pending => return Poll::Pending,
            }
        }
    }

    /// Serves one request. Returns whether the connection can be reused, or `None` if it failed.
    async fn serve_request<S: Stream + 'static>(
        &self,
        conn: &Rc<BufferedConn<S>>,
        request_head: RequestHead,
    ) -> Option<bool> {
        let RequestHead { request, body_length, accepts_trailers, is_last } = request_head;
        let info = RequestInfo { method: request.method().clone(), accepts_trailers };
        let reader = if body_length == 0 {
            BodyReader::empty()
        } else {
            let conn: Rc<BufferedConn> = Rc::clone(conn) as _;
            BodyReader::new(Decoder::Exact(body_length), conn)
        };
        let request = request.map(|()| Incoming::FastPath(reader));
        let active_request = ActiveRequest::begin(&self.connection);
        // Box this large future, so that idle connections use little memory. Allocate the box first, so that
        // the compiler can build the future directly on the heap.
        let mut future = Box::into_pin(Box::write(
            Box::new_uninit(),
            service::serve(Rc::clone(&self.worker), Rc::clone(&self.client), active_request, request),
        ));
        let result = poll_fn(|cx| match future.as_mut().poll(cx) {
            Poll::Ready(result) => Poll::Ready(result.ok()),
            Poll::Pending => poll_disconnect(conn, cx).map(|()| None),
        });
        let response = result.await?;
        drop(future);

        let (parts, mut body) = response.into_parts();
        let is_client_done = is_last && conn.body_state() == BodyState::Complete;
        let is_last = is_last || encode::has_connection_close(&parts.headers);
        let writer = MessageWriter::new(|out| {
            encode::write_response_head(out, &info, &parts, &body.size_hint(), is_last)
        });
        let mut writer = writer.with_close(is_client_done);
        drop(parts);
        let result = poll_fn(|cx| match writer.poll(&mut body, &**conn, cx) {
            Poll::Ready(result) => Poll::Ready(Some(result)),
            Poll::Pending => poll_disconnect(conn, cx).map(|()| None),
        });
        if let Err(error) = result.await? {
            debug!(?error, "failed to write response");
            return None;
        }
        drop(body);
        Some(poll_fn(|cx| conn.poll_body_end(cx)).await == BodyState::Complete && !is_last)
    }
}

/// Completes when the client disconnects while waiting for its response. Does not detect the disconnect if
/// the client has pipelined more data.
fn poll_disconnect<S: Stream>(conn: &BufferedConn<S>, cx: &mut Context<'_>) -> Poll<()> {
    loop {
        if ready!(conn.poll_body_end(cx)) == BodyState::Abandoned || conn.has_buffered_data() {
            return Poll::Pending;
        }
        if !matches!(ready!(conn.poll_fill(cx)), Ok(true)) {
            return Poll::Ready(());
        }
    }
}
