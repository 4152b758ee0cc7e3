//! Sends a request to a local instance and reads its response, over a reusable connection.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::{Response, StatusCode};
use http_body::Body;
use socket2::SockRef;
use tokio::net::TcpStream;
use tokio_util::task::AbortOnDropHandle;

use super::buffered::{BodyState, BufferedConn};
use super::encode::{self, OutgoingHead};
use crate::http1::body::{BodyReader, Incoming};
use crate::http1::head::{self, ResponseHead};
use crate::http1::output::{MessageWriter, WriteError};
use crate::upstream::call::Call;
use crate::upstream::pool::Abortable;
use crate::upstream::upload::{BodyError, RequestBody};

/// An HTTP/1.1 connection to a local instance.
#[derive(Debug)]
pub(crate) struct Http1Connection {
    conn: Rc<BufferedConn<TcpStream>>,
    /// Whether a response head has arrived and its body is still incomplete.
    is_responding: Cell<bool>,
    /// Set if the connection cannot be reused: the instance is closing it, or the start of the next response
    /// is unknown.
    must_close: Cell<bool>,
    /// Whether the instance is waiting for more of a request body, and has not responded.
    is_uploading: Cell<bool>,
    /// Task that sends the rest of the request body while the response arrives.
    send_task: RefCell<Option<AbortOnDropHandle<()>>>,
}

/// Why a request got no response.
#[derive(Debug)]
pub(crate) enum SendError {
    /// No byte of the request was sent.
    Unsent(String),
    /// The instance may have received the request.
    NoResponse(BodyError),
}

impl Http1Connection {
    pub(crate) fn new(stream: TcpStream) -> Self {
        let conn = Rc::new(BufferedConn::new(stream, Bytes::new()));
        Self {
            conn,
            is_responding: Cell::new(false),
            must_close: Cell::new(false),
            is_uploading: Cell::new(false),
            send_task: RefCell::default(),
        }
    }

    /// Whether the connection is reusable and, as far as the kernel has reported, still open.
    pub(crate) fn is_open(&self) -> bool {
        // `try_read` makes no system call unless the socket was reported readable.
        let would_block = |stream: &TcpStream| {
            stream.try_read(&mut [0]).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
        };
        let is_drained = self.conn.body_state() == BodyState::Complete && !self.conn.has_buffered_data();
        is_drained && !self.must_close.get() && self.conn.with_io(would_block)
    }

    /// Whether the previous request has been sent completely.
    pub(crate) fn is_request_sent(&self) -> bool {
        let mut send_task = self.send_task.borrow_mut();
        send_task.take_if(|task| task.is_finished());
        send_task.is_none()
    }

    /// Marks the response as complete. Returns whether the connection can be reused.
    pub(crate) fn finish_response(&self) -> bool {
        self.is_responding.set(false);
        self.is_open()
    }

    /// Sends a request and waits for the response head.
    pub(crate) async fn send(&self, call: &Call) -> Result<Response<Incoming>, SendError> {
        let mut body = call.body();
        let mut writer = {
            let headers = call.instance_headers();
            let request_head = OutgoingHead {
                method: call.method(),
                path: call.path(),
                headers: &headers,
                origin: call.origin.as_ref(),
                size: (!matches!(body, RequestBody::Empty)).then(|| body.size_hint()),
                expects_continue: call.begin_expect_continue(),
            };
            MessageWriter::new(|out| encode::write_request_head(out, &request_head))
        };
        // Write only the head first, so that the request body is still unconsumed if that write fails.
        let result = std::future::poll_fn(|cx| writer.poll_write(&self.conn, cx)).await;
        if let Err(error) = result {
            let to_error =
                if writer.has_written() { |e| SendError::NoResponse(Box::new(e)) } else { not_sent_error };
            return Err(to_error(error));
        }
        let mut is_sending = !matches!(body, RequestBody::Empty);
        self.is_uploading.set(is_sending);
        let head_future = std::future::poll_fn(|cx| {
            if is_sending && let Poll::Ready(send_result) = writer.poll(&mut body, &*self.conn, cx) {
                is_sending = false;
                match send_result {
                    Ok(()) => self.is_uploading.set(false),
                    // The instance may have responded before closing the connection.
                    Err(WriteError::Connection) => self.must_close.set(true),
                    Err(WriteError::Body(error)) => return Poll::Ready(Err(error)),
                }
            }
            self.poll_response(cx, call)
        });
        let ResponseHead { response, decoder, is_last } = head_future.await.map_err(SendError::NoResponse)?;
        self.is_uploading.set(false);
        self.is_responding.set(true);
        if is_last {
            self.must_close.set(true);
        }
        if is_sending {
            self.spawn_send(writer, body);
        }
        let conn: Rc<BufferedConn> = Rc::clone(&self.conn) as _;
        Ok(response.map(|()| Incoming::FastPath(BodyReader::new(decoder, conn))))
    }

    /// Spawns a task that sends the rest of the request while the response is read.
    fn spawn_send(&self, mut writer: MessageWriter, mut body: RequestBody) {
        let conn = Rc::clone(&self.conn);
        let task = tokio::task::spawn_local(async move {
            if std::future::poll_fn(|cx| writer.poll(&mut body, &*conn, cx)).await.is_err() {
                shutdown(&conn);
            }
        });
        *self.send_task.borrow_mut() = Some(AbortOnDropHandle::new(task));
    }

    fn poll_response(&self, cx: &mut Context<'_>, call: &Call) -> Poll<Result<ResponseHead, BodyError>> {
        loop {
            if !self.conn.has_buffered_data() {
                ready!(self.poll_more(cx))?;
            }
            match self.conn.with_buffer(|buffer| head::parse_response(buffer, call.method()))? {
                Some(response_head) if is_interim(&response_head) => {
                    if response_head.response.status() == StatusCode::CONTINUE {
                        call.on_continue();
                    }
                }
                Some(response_head) => return Poll::Ready(Ok(response_head)),
                None => ready!(self.poll_more(cx))?,
            }
        }
    }

    /// Reads more of the response head.
    fn poll_more(&self, cx: &mut Context<'_>) -> Poll<Result<(), BodyError>> {
        let is_open = ready!(self.conn.poll_fill(cx))?;
        Poll::Ready(if is_open {
            Ok(())
        } else {
            Err("connection closed before the response started".into())
        })
    }
}

impl Drop for Http1Connection {
    /// Resets the connection if it ends within a request body. After an orderly close, servers such as gunicorn
    /// pass the part that has arrived to the application as the whole body.
    fn drop(&mut self) {
        if self.is_uploading.get() {
            // The socket may already be closed.
            let _ = self.conn.with_io(|stream| SockRef::from(stream).set_linger(Some(Duration::ZERO)));
        }
    }
}

impl Abortable for Http1Connection {
    fn is_responding(&self) -> bool {
        self.is_responding.get()
    }

    fn abort(&self) {
        shutdown(&self.conn);
    }
}

fn not_sent_error(error: io::Error) -> SendError {
    SendError::Unsent(error.to_string())
}

/// Shuts down the socket, so that both local readers and the instance see EOF.
fn shutdown(conn: &BufferedConn<TcpStream>) {
    // The socket may already be closed.
    let _ = conn.with_io(|stream| SockRef::from(stream).shutdown(std::net::Shutdown::Both));
}

fn is_interim(response_head: &ResponseHead) -> bool {
    let status = response_head.response.status();
    status.is_informational() && status != StatusCode::SWITCHING_PROTOCOLS
}
