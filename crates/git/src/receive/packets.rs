//! Git's pkt-line framing: four hex digits with the packet's length, then the data. See gitprotocol-common(5).

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};

/// Ends a list of packets.
pub(super) const FLUSH: &[u8] = b"0000";
const HEADER_BYTES: usize = 4;
/// Maximum size of the data in one side-band packet.
const MAX_BAND_BYTES: usize = 65_515;

/// A channel of the `side-band-64k` capability.
#[derive(Clone, Copy, Debug)]
pub(super) enum Band {
    Data = 1,
    /// Text that git prints after `remote:`.
    Messages = 2,
}

pub(super) struct PacketReader {
    input: BoxStream<'static, Bytes>,
    buffer: BytesMut,
}

impl PacketReader {
    pub(super) fn new(input: BoxStream<'static, Bytes>) -> Self {
        Self { input, buffer: BytesMut::new() }
    }

    /// Returns the next packet as a line of text, or `None` for a flush packet.
    pub(super) async fn read_line(&mut self) -> Result<Option<String>, String> {
        let header = self.take(HEADER_BYTES).await?;
        let length = str::from_utf8(&header).ok().and_then(|digits| usize::from_str_radix(digits, 16).ok());
        let data = match length {
            Some(0) => return Ok(None),
            Some(length @ HEADER_BYTES..) => self.take(length - HEADER_BYTES).await?,
            Some(_) | None => return Err("the request is not a git push".to_owned()),
        };
        let line =
            str::from_utf8(&data).map_err(|_| "ref names and push options must be UTF-8".to_owned())?;
        Ok(Some(line.trim_end_matches('\n').to_owned()))
    }

    /// Returns the input that follows the packets.
    pub(super) fn into_rest(self) -> BoxStream<'static, Bytes> {
        stream::iter([self.buffer.freeze()]).chain(self.input).boxed()
    }

    async fn take(&mut self, length: usize) -> Result<BytesMut, String> {
        while self.buffer.len() < length {
            self.buffer.extend_from_slice(&self.input.next().await.ok_or("the push ended early")?);
        }
        Ok(self.buffer.split_to(length))
    }
}

pub(super) fn encode(data: &[u8]) -> Vec<u8> {
    [format!("{:04x}", data.len() + HEADER_BYTES).as_bytes(), data].concat()
}

/// Encodes each line as a packet, and appends a flush packet.
pub(super) fn encode_lines(lines: impl IntoIterator<Item = String>) -> Vec<u8> {
    lines.into_iter().flat_map(|line| encode((line + "\n").as_bytes())).chain(FLUSH.iter().copied()).collect()
}

pub(super) fn encode_in_band(band: Band, data: &[u8]) -> Vec<u8> {
    data.chunks(MAX_BAND_BYTES).flat_map(|chunk| encode(&[&[band as u8][..], chunk].concat())).collect()
}
