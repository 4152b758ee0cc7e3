//! Sends lines over TCP to a remote collector, so that tests can read them after the instance has stopped.
//!
//! The collector acknowledges each line with one byte. Lines are never resent: an unacknowledged line is
//! reported as an error, and the caller decides what to do.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use parking_lot::Mutex;

/// Timeout for connecting, writing and reading. The I/O is synchronous, so it blocks the whole application.
const IO_TIMEOUT: Duration = Duration::from_secs(2);

/// Client for a remote line collector.
#[derive(Debug)]
pub(crate) struct LineSender {
    address: SocketAddr,
    connection: Mutex<Option<TcpStream>>,
}

impl LineSender {
    pub(crate) fn new(address: SocketAddr) -> Self {
        Self { address, connection: Mutex::new(None) }
    }

    /// Sends one line and waits for its acknowledgement.
    ///
    /// # Errors
    /// Fails if the line was not acknowledged.
    pub(crate) fn send(&self, line: &str) -> io::Result<()> {
        let mut cached_connection = self.connection.lock();
        let mut stream = match cached_connection.take() {
            Some(stream) => stream,
            None => self.connect()?,
        };
        stream.write_all(format!("{line}\n").as_bytes())?;
        stream.read_exact(&mut [0])?;
        // Reuse the connection only after a successful exchange.
        *cached_connection = Some(stream);
        Ok(())
    }

    fn connect(&self) -> io::Result<TcpStream> {
        let stream = TcpStream::connect_timeout(&self.address, IO_TIMEOUT)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(IO_TIMEOUT))?;
        stream.set_write_timeout(Some(IO_TIMEOUT))?;
        Ok(stream)
    }
}
