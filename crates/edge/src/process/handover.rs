//! Hands the listening sockets of a running edge to its successor.
//!
//! The file descriptors themselves are passed, so connections in the accept queues are not lost. The
//! successor then acts as the previous edge's server: it forwards routing tables and aggregates reports until
//! the previous edge has drained.

use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::time::Duration;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags,
};
use serde::{Deserialize, Serialize};
use temps_core::routing::table::{EdgeReport, Table};
use tokio::io::Interest;

use crate::client::connections::listeners::Sockets;
use crate::process::config::EdgeError;
use crate::process::frames::{Channel, MAX_FRAME_BYTES, MessageToEdge};

/// Maximum number of file descriptors that the kernel passes in one message.
const MAX_FDS: usize = 253;

/// Read and write timeout on the connection to the running edge.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(10);

/// The file descriptors passed in a handover.
#[derive(Debug)]
pub(crate) struct Listeners {
    /// Prevents other edges from using the same data directory.
    pub(crate) lock: File,
    /// The unix socket that the server connects to.
    pub(crate) control: UnixListener,
    pub(crate) sockets: Vec<Sockets>,
}

/// Describes the passed descriptors. Their order is: lock, control socket, then each worker's sockets.
#[derive(Debug, Serialize, Deserialize)]
struct FdLayout {
    workers: usize,
    /// Sockets per worker.
    sockets: usize,
    /// HTTPS sockets per worker, included in `sockets`.
    #[serde(rename = "secure", default)]
    https_sockets: usize,
}

impl Listeners {
    /// Sends the descriptors over a connection on the edge's unix socket.
    pub(crate) async fn send_to(&self, channel: &Channel) -> io::Result<()> {
        let mut fds: Vec<BorrowedFd<'_>> = vec![self.lock.as_fd(), self.control.as_fd()];
        fds.extend(self.sockets.iter().flat_map(Sockets::fds));
        if fds.len() > MAX_FDS {
            return Err(io::Error::other("too many workers to hand over"));
        }
        let layout = FdLayout {
            workers: self.sockets.len(),
            sockets: self.sockets.first().map_or(0, |set| set.fds().count()),
            https_sockets: self.sockets.first().map_or(0, |set| set.https.len()),
        };
        let json = serde_json::to_vec(&layout)?;
        let length = u32::try_from(json.len()).map_err(io::Error::other)?.to_be_bytes();
        let stream = channel.get_ref();
        let sent_bytes = stream
            .async_io(Interest::WRITABLE, || {
                let mut control_buffer = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_FDS))];
                let mut ancillary = SendAncillaryBuffer::new(&mut control_buffer);
                ancillary.push(SendAncillaryMessage::ScmRights(&fds));
                let parts = [IoSlice::new(&length), IoSlice::new(&json)];
                Ok(rustix::net::sendmsg(stream, &parts, &mut ancillary, SendFlags::empty())?)
            })
            .await?;
        // A message this short fits into an empty socket buffer.
        if sent_bytes == length.len() + json.len() { Ok(()) } else { Err(io::ErrorKind::WriteZero.into()) }
    }
}

/// A running edge that has sent its listeners. It keeps accepting until the takeover is confirmed.
#[derive(Debug)]
pub(crate) struct Predecessor {
    pub(crate) stream: UnixStream,
    /// The routing table that the running edge currently serves.
    pub(crate) table: Option<Table>,
}

/// Receives the listeners of the running edge whose control socket is `socket`.
pub(crate) fn take_over(socket: &Path) -> Result<(Listeners, Predecessor), EdgeError> {
    try_take_over(socket)
        .map_err(|error| EdgeError::Takeover { path: socket.to_owned(), reason: error.to_string() })
}

fn try_take_over(socket: &Path) -> io::Result<(Listeners, Predecessor)> {
    let mut stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(HANDOVER_TIMEOUT))?;
    stream.set_write_timeout(Some(HANDOVER_TIMEOUT))?;
    write_frame(&mut stream, &MessageToEdge::Takeover)?;
    let (layout, fds) = receive_fds(&mut stream)?;
    let listeners = listeners_from_fds(&layout, fds)
        .ok_or_else(|| io::Error::other("received an unexpected set of file descriptors"))?;
    let table = match serde_json::from_slice(&read_frame(&mut stream)?)? {
        MessageToEdge::Table(table) => Some(*table),
        _ => None,
    };
    Ok((listeners, Predecessor { stream, table }))
}

impl Predecessor {
    /// Tells the previous edge to stop accepting and waits for its first report as confirmation. On failure
    /// this edge must exit, or both would accept connections.
    pub(crate) fn confirm(&mut self) -> io::Result<EdgeReport> {
        write_frame(&mut self.stream, &MessageToEdge::Taken)?;
        Ok(serde_json::from_slice(&read_frame(&mut self.stream)?)?)
    }
}

fn receive_fds(stream: &mut UnixStream) -> io::Result<(FdLayout, Vec<OwnedFd>)> {
    let mut fds = Vec::new();
    let mut length = [0; 4];
    let mut control_buffer = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_FDS))];
    let mut ancillary = RecvAncillaryBuffer::new(&mut control_buffer);
    let mut parts = [IoSliceMut::new(&mut length)];
    let recv_result = rustix::net::recvmsg(&*stream, &mut parts, &mut ancillary, RecvFlags::CMSG_CLOEXEC)?;
    for message in ancillary.drain() {
        if let RecvAncillaryMessage::ScmRights(received_fds) = message {
            fds.extend(received_fds);
        }
    }
    stream.read_exact(&mut length[recv_result.bytes..])?;
    let layout = serde_json::from_slice(&read_payload(stream, length)?)?;
    Ok((layout, fds))
}

fn listeners_from_fds(layout: &FdLayout, fds: Vec<OwnedFd>) -> Option<Listeners> {
    if layout.workers == 0 || fds.len() != 2 + layout.workers.checked_mul(layout.sockets)? {
        return None;
    }
    let mut fds = fds.into_iter();
    let lock = File::from(fds.next()?);
    let control = UnixListener::from(fds.next()?);
    let next_set = |_| Sockets::from_fds(fds.by_ref().take(layout.sockets).collect(), layout.https_sockets);
    let sockets = (0..layout.workers).map(next_set).collect::<Option<Vec<_>>>()?;
    Some(Listeners { lock, control, sockets })
}

fn write_frame<T: Serialize>(stream: &mut UnixStream, message: &T) -> io::Result<()> {
    let json = serde_json::to_vec(message)?;
    let mut frame = u32::try_from(json.len()).map_err(io::Error::other)?.to_be_bytes().to_vec();
    frame.extend(json);
    stream.write_all(&frame)
}

fn read_frame(stream: &mut UnixStream) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    read_payload(stream, length)
}

fn read_payload(stream: &mut UnixStream, length: [u8; 4]) -> io::Result<Vec<u8>> {
    let length = u32::from_be_bytes(length) as usize;
    if length > MAX_FRAME_BYTES {
        return Err(io::Error::other("frame exceeds the size limit"));
    }
    let mut frame = vec![0; length];
    stream.read_exact(&mut frame)?;
    Ok(frame)
}
