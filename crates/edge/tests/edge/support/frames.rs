//! Raw HTTP/2 frames, for input that no client library would send.

use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::with_timeout;

pub(crate) const DATA: u8 = 0;
pub(crate) const HEADERS: u8 = 1;
pub(crate) const RESET: u8 = 3;
pub(crate) const SETTINGS: u8 = 4;
pub(crate) const PING: u8 = 6;
pub(crate) const GO_AWAY: u8 = 7;
pub(crate) const WINDOW_UPDATE: u8 = 8;
pub(crate) const CONTINUATION: u8 = 9;

pub(crate) const END_STREAM: u8 = 1;
pub(crate) const END_HEADERS: u8 = 4;

/// HPACK header block for a plaintext `GET /` to the default test host.
pub(crate) const GET_HEADER_BLOCK: &[u8] = b"\x82\x86\x84\x41\x06a.test";

pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

#[derive(Debug)]
pub(crate) struct Frame {
    pub(crate) kind: u8,
    pub(crate) flags: u8,
    pub(crate) stream: u32,
    pub(crate) payload: Vec<u8>,
}

impl Frame {
    /// Returns the big-endian `u32` (an error code or stream id) at `offset` in the payload.
    pub(crate) fn u32_at(&self, offset: usize) -> u32 {
        u32::from_be_bytes(self.payload[offset..offset + 4].try_into().unwrap())
    }
}

pub(crate) fn encode_frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    let mut bytes = length[1..].to_vec();
    bytes.extend([kind, flags]);
    bytes.extend(stream.to_be_bytes());
    bytes.extend(payload);
    bytes
}

/// Removes and returns the first frame, or returns `None` if it is incomplete.
pub(crate) fn take_frame(bytes: &mut Vec<u8>) -> Option<Frame> {
    let head = bytes.first_chunk::<9>()?;
    let length = usize::from(head[0]) << 16 | usize::from(head[1]) << 8 | usize::from(head[2]);
    if bytes.len() < 9 + length {
        return None;
    }
    let bytes: Vec<u8> = bytes.drain(..9 + length).collect();
    Some(Frame {
        kind: bytes[3],
        flags: bytes[4],
        stream: u32::from_be_bytes(bytes[5..9].try_into().unwrap()),
        payload: bytes[9..].to_vec(),
    })
}

/// An HTTP/2 connection on which the test writes each frame by hand.
pub(crate) struct FrameClient {
    pub(crate) stream: TcpStream,
    buffer: Vec<u8>,
}

impl FrameClient {
    /// Connects and sends the client preface.
    pub(crate) async fn connect(address: SocketAddr) -> Self {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.set_nodelay(true).unwrap();
        stream.write_all(PREFACE).await.unwrap();
        stream.write_all(&encode_frame(SETTINGS, 0, 0, &[])).await.unwrap();
        Self { stream, buffer: Vec::new() }
    }

    /// Writes raw bytes. Fails if the peer has closed the connection.
    pub(crate) async fn send(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        with_timeout("sending", self.stream.write_all(bytes)).await
    }

    /// Returns the next frame, or `None` if the connection closes.
    pub(crate) async fn next(&mut self) -> Option<Frame> {
        loop {
            if let Some(frame) = take_frame(&mut self.buffer) {
                return Some(frame);
            }
            self.buffer.reserve(16 * 1024);
            self.stream.read_buf(&mut self.buffer).await.ok().filter(|count| *count > 0)?;
        }
    }

    pub(crate) async fn next_of_kind(&mut self, kind: u8) -> Option<Frame> {
        loop {
            let frame = with_timeout("reading a frame", self.next()).await?;
            if frame.kind == kind {
                return Some(frame);
            }
        }
    }
}
