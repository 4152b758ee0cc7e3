//! The body of an answer, and what is owed when it ends.
//!
//! While an instance's answer is under way its request is in flight. At the end the connection to it can carry
//! another, unless the answer broke off or the client left.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use tracing::debug;

use crate::assets::body::FileBody;
use crate::client::broken_answer::Parting;
use crate::client::connections::Active;
use crate::client::headers::clean_trailers;
use crate::client::log_entry::Record;
use crate::http1::body::Incoming;
use crate::process::counters::{Account, Fault};
use crate::upstream::instance::Lease;
use crate::upstream::peer_client;
use crate::upstream::pool::Carrier;
use crate::upstream::upload::{BodyError, Upload};

/// The body of an answer.
#[derive(Debug)]
pub(crate) struct Answer {
    kind: Kind,
    owed: Option<Owed>,
    record: Option<Rc<Record>>,
    /// The last byte of a part, which goes out by itself.
    last: Option<Bytes>,
    /// It broke off.
    parting: Option<Parting>,
}

/// Larger parts of an answer take more than one frame of HTTP/2.
const FRAME: usize = 16 * 1024;

#[derive(Debug)]
enum Kind {
    Text(Bytes),
    Stream(Incoming),
    File(Box<FileBody>),
}

/// What is owed when an answer ends.
#[derive(Debug)]
pub(crate) struct Owed {
    pub(crate) carrier: Option<Carrier>,
    pub(crate) upload: Option<Rc<Upload>>,
    /// Dropped with the rest: then the request is no longer in flight.
    pub(crate) lease: Option<Lease>,
    pub(crate) account: Option<Rc<Account>>,
    pub(crate) active: Option<Active>,
}

impl Owed {
    fn nothing_but(active: Option<Active>) -> Self {
        Self { carrier: None, upload: None, lease: None, account: None, active }
    }

    /// The answer is complete.
    fn pay(self) {
        let Owed { carrier, upload, lease, account: _, mut active } = self;
        if let Some(active) = &mut active {
            active.answered();
        }
        match upload {
            Some(upload) if !upload.ended() => upload.discard(active),
            Some(_) | None => {
                if let Some(carrier) = carrier {
                    carrier.put_back();
                }
            }
        }
        drop(lease);
    }

    /// The answer broke off.
    fn cut(self, error: &BodyError) -> Fault {
        let by_client = self.upload.as_ref().is_some_and(|upload| upload.failed());
        let fault = match &self.lease {
            Some(lease) if !by_client => lease.broke(),
            Some(_) => Fault::Reset,
            None => peer_client::why_broken(&**error),
        };
        if let (Some(account), false) = (&self.account, by_client) {
            account.broke(fault);
        }
        self.forget();
        fault
    }

    /// The client left, or the answer broke off: nothing of this exchange is used again.
    fn forget(self) {
        if let Some(upload) = &self.upload {
            drop(upload.cancel());
        }
    }
}

impl Answer {
    fn new(kind: Kind, owed: Owed) -> Self {
        Self { kind, owed: Some(owed), record: None, last: None, parting: None }
    }

    pub(crate) fn text(text: Bytes, active: Option<Active>) -> Self {
        Self::new(Kind::Text(text), Owed::nothing_but(active))
    }

    pub(crate) fn file(file: FileBody, active: Active) -> Self {
        Self::new(Kind::File(Box::new(file)), Owed::nothing_but(Some(active)))
    }

    pub(crate) fn stream(incoming: Incoming, owed: Owed) -> Self {
        Self::new(Kind::Stream(incoming), owed)
    }

    /// Reads and discards the rest of the request's body when this response is complete.
    pub(crate) fn discard_afterwards(&mut self, upload: Rc<Upload>) {
        if let Some(owed) = &mut self.owed {
            owed.upload = Some(upload);
        }
    }

    /// Is told in the log.
    pub(crate) fn recorded(mut self, record: Rc<Record>) -> Self {
        self.record = Some(record);
        self
    }

    fn count(&self, data: &Bytes) {
        if let Some(record) = &self.record {
            record.note(|line| line.bytes_out += data.len() as u64);
        }
    }

    /// hyper asks for more as soon as a client of HTTP/2 takes the first byte of a part. The last byte of a large part is
    /// therefore a part of its own: when there is a next one, or an error, the client takes the whole.
    fn keep_last(&mut self, mut frame: Frame<Bytes>) -> Frame<Bytes> {
        let active = self.owed.as_ref().and_then(|owed| owed.active.as_ref());
        if let Some(data) = frame.data_mut().filter(|data| data.len() > FRAME)
            && active.is_some_and(Active::in_http2)
        {
            self.last = Some(data.split_off(data.len() - 1));
        }
        frame
    }

    /// The application, or whoever is in between, broke off.
    fn part(&mut self, error: BodyError) {
        debug!(%error, "an answer broke off");
        if let Some(record) = &self.record {
            record.note(|line| line.error = Some("the answer broke off".into()));
        }
        let mut owed = self.owed.take();
        let active = owed.as_mut().and_then(|owed| owed.active.take());
        let error = match owed.map(|owed| owed.cut(&error)) {
            // Another edge learns so whose fault it is.
            Some(Fault::Cut) => peer_client::broken_by_us().into(),
            Some(_) | None => error,
        };
        self.parting = Some(Parting::new(error, active));
    }

    fn ended(&mut self) {
        if let Some(record) = self.record.take() {
            record.end();
        }
        if let Some(owed) = self.owed.take() {
            owed.pay();
        }
    }
}

impl Body for Answer {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = &mut *self;
        if let Some(last) = this.last.take() {
            return Poll::Ready(Some(Ok(Frame::data(last))));
        }
        if let Some(parting) = &mut this.parting {
            return parting.poll(cx).map(|error| error.map(Err));
        }
        match &mut this.kind {
            Kind::Text(text) if text.is_empty() => Poll::Ready(None),
            Kind::Text(text) => {
                let text = std::mem::take(text);
                this.count(&text);
                Poll::Ready(Some(Ok(Frame::data(text))))
            }
            Kind::File(file) if file.left == 0 => Poll::Ready(None),
            Kind::File(file) => {
                let chunk = ready!(file.poll_chunk(cx))?;
                this.count(&chunk);
                Poll::Ready(Some(Ok(Frame::data(chunk))))
            }
            Kind::Stream(incoming) => match ready!(Pin::new(&mut *incoming).poll_frame(cx)) {
                Some(Ok(mut frame)) => {
                    if let Some(trailers) = frame.trailers_mut() {
                        clean_trailers(trailers);
                    }
                    let is_last = frame.is_trailers() || incoming.is_end_stream();
                    if let Some(data) = frame.data_ref() {
                        this.count(data);
                    }
                    if is_last {
                        this.ended();
                        return Poll::Ready(Some(Ok(frame)));
                    }
                    Poll::Ready(Some(Ok(this.keep_last(frame))))
                }
                Some(Err(error)) => {
                    this.part(error);
                    self.poll_frame(cx)
                }
                None => {
                    this.ended();
                    Poll::Ready(None)
                }
            },
        }
    }

    fn is_end_stream(&self) -> bool {
        match &self.kind {
            Kind::Text(text) => text.is_empty(),
            Kind::File(file) => file.left == 0,
            Kind::Stream(incoming) => {
                self.last.is_none() && self.parting.is_none() && incoming.is_end_stream()
            }
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.kind {
            Kind::Text(text) => SizeHint::with_exact(text.len() as u64),
            Kind::File(file) => SizeHint::with_exact(file.left),
            Kind::Stream(incoming) => incoming.size_hint(),
        }
    }
}

impl Drop for Answer {
    fn drop(&mut self) {
        let complete = match &self.kind {
            Kind::Text(_) => true,
            Kind::File(file) => file.left == 0,
            // An answer without a body is never polled.
            Kind::Stream(incoming) => incoming.is_end_stream(),
        };
        if let Some(record) = self.record.take().filter(|_| complete) {
            record.end();
        }
        match self.owed.take() {
            Some(owed) if complete => owed.pay(),
            Some(owed) => owed.forget(),
            None => {}
        }
    }
}
