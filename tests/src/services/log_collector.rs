//! Collects log lines from the sample application over TCP, so that the lines outlive the instances that
//! wrote them.

use std::io::{BufRead, BufReader, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::error::Result;

/// A TCP listener that stores lines and acknowledges each with one byte.
#[derive(Debug)]
pub struct LogCollector {
    address: SocketAddr,
    lines: Arc<Mutex<Vec<String>>>,
    closed: Arc<AtomicBool>,
}

impl LogCollector {
    /// Listens on a free port of `ip`.
    pub fn open(ip: IpAddr) -> Result<Self> {
        let listener = TcpListener::bind((ip, 0))?;
        let collector =
            Self { address: listener.local_addr()?, lines: Arc::default(), closed: Arc::default() };
        let (lines, closed) = (Arc::clone(&collector.lines), Arc::clone(&collector.closed));
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                if closed.load(Ordering::SeqCst) {
                    return;
                }
                let lines = Arc::clone(&lines);
                std::thread::spawn(move || collect_lines(&stream, &lines));
            }
        });
        Ok(collector)
    }

    /// Returns the `address:port` to pass to the application.
    #[must_use]
    pub fn address(&self) -> String {
        self.address.to_string()
    }

    /// Returns all lines received so far.
    #[must_use]
    pub fn lines(&self) -> Vec<String> {
        self.lines.lock().clone()
    }

    /// Returns the number of lines that contain `text`.
    #[must_use]
    pub fn count_matching(&self, text: &str) -> usize {
        self.lines().iter().filter(|line| line.contains(text)).count()
    }
}

impl Drop for LogCollector {
    fn drop(&mut self) {
        self.closed.store(true, Ordering::SeqCst);
        // Wake the listener thread so that it exits.
        let _ = TcpStream::connect(self.address);
    }
}

fn collect_lines(mut stream: &TcpStream, lines: &Mutex<Vec<String>>) {
    // Send each one-byte acknowledgement immediately. A failure here only adds latency.
    let _ = stream.set_nodelay(true);
    for line in BufReader::new(stream).lines() {
        let Ok(line) = line else {
            return;
        };
        lines.lock().push(line);
        if stream.write_all(b"\n").is_err() {
            return;
        }
    }
}
