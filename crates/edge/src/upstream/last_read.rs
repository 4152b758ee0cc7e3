//! Tracks when a connection last received data.
//!
//! Data sent over a broken link is lost for seconds before an error is reported. A silent connection stays
//! open in case the link recovers, but must not get new requests.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::Instant;

use super::observed::{IoObserver, ObservedIo};

/// The time of a connection's last read. Clones share that time.
#[derive(Clone, Debug)]
pub(crate) struct LastRead(Rc<Cell<Instant>>);

impl LastRead {
    /// Records the reads of `io`. The time of the last read is initially the current time.
    pub(crate) fn track<T>(io: T) -> (ObservedIo<T, Self>, Self) {
        let last_read = Self(Rc::new(Cell::new(Instant::now())));
        (ObservedIo { io, observer: last_read.clone() }, last_read)
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.0.get().elapsed()
    }
}

impl IoObserver for LastRead {
    fn on_read(&mut self, _: &[u8]) {
        self.0.set(Instant::now());
    }
}
