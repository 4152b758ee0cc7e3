//! Encodes and decodes the cluster state as a snapshot.

use std::fmt;
use std::io::{self, Read};

use bytes::Bytes;
use temps_core::command::LOG_FORMAT;
use temps_core::model::ClusterState;
use temps_wire::codec;

use crate::store::RecordError;
use crate::types::SnapshotMeta;

pub(crate) struct SnapshotPayload {
    /// The encoded cluster state, as stored on disk and sent to followers.
    pub(crate) bytes: Bytes,
    /// The decoded cluster state, if already available. Decoding takes many seconds in a large cluster.
    pub(crate) state: Option<Box<ClusterState>>,
}

impl From<Vec<u8>> for SnapshotPayload {
    fn from(bytes: Vec<u8>) -> Self {
        Self { bytes: bytes.into(), state: None }
    }
}

/// Prints only the size, because the cluster state contains users' environment variables.
impl fmt::Debug for SnapshotPayload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.bytes.len())
    }
}

/// First byte of a snapshot that has a version prefix. No MessagePack value starts with this byte.
const VERSION_MARKER: u8 = 0xc1;

/// The first bytes of a compressed snapshot. Uncompressed data starts with a MessagePack map header.
const ZSTD_MAGIC: [u8; 4] = 0xfd2f_b528_u32.to_le_bytes();
/// Higher compression levels cost more CPU time than they save in write time.
const ZSTD_LEVEL: i32 = 1;

/// Encodes the cluster state as a snapshot.
///
/// The snapshot starts with a marker and the log format, so that an older version refuses it instead of losing
/// data. The rest consists mostly of field names, so it is compressed.
pub(crate) fn encode_state(state: &ClusterState) -> Vec<u8> {
    let mut buf = vec![VERSION_MARKER];
    buf.extend_from_slice(&state.version.to_be_bytes());
    let mut encoder = zstd::Encoder::new(buf, ZSTD_LEVEL).expect("the compression level is valid");
    codec::encode_state(state, &mut encoder);
    encoder.finish().expect("writing to a Vec cannot fail")
}

/// Decodes the cluster state from a snapshot.
pub(crate) fn decode_state(meta: &SnapshotMeta, data: &[u8]) -> io::Result<ClusterState> {
    let invalid_data_error = |reason: String| io::Error::new(io::ErrorKind::InvalidData, reason);
    let data = match data {
        [VERSION_MARKER, high, low, rest @ ..] => match u16::from_be_bytes([*high, *low]) {
            version if version > LOG_FORMAT => {
                return Err(RecordError::newer_log_format("the snapshot".to_owned(), version).into());
            }
            _ => rest,
        },
        _ => data,
    };
    // Decompress as a stream, because a buffer for the uncompressed bytes would nearly double the memory
    // usage.
    let mut reader: Box<dyn Read> = if data.starts_with(&ZSTD_MAGIC) {
        Box::new(zstd::Decoder::with_buffer(data)?)
    } else {
        Box::new(data)
    };
    let mut state = codec::decode_state(&mut reader)
        .map_err(|error| invalid_data_error(format!("the snapshot cannot be decoded: {error}")))?;
    let index = meta.last_log_id.map_or(0, |id| id.index);
    if state.index != index {
        return Err(invalid_data_error(format!("the snapshot has index {}, expected {index}", state.index)));
    }
    state.share_specs();
    Ok(state)
}

#[cfg(test)]
mod tests {
    use openraft::alias::LeaderIdOf;
    use temps_core::model::ClusterState;
    use temps_wire::codec;

    use super::{VERSION_MARKER, decode_state, encode_state};
    use crate::types::{LogId, SnapshotMeta, TypeConfig};

    #[test]
    fn reads_its_own_snapshots_and_those_of_old_versions() {
        let log_id = LogId::new(LeaderIdOf::<TypeConfig> { term: 1, node_id: 1 }, 7);
        let meta = SnapshotMeta { last_log_id: Some(log_id), ..SnapshotMeta::default() };
        let domain = "a.example ".repeat(1_000);
        let state = ClusterState { index: 7, domain: domain.clone(), ..ClusterState::default() };
        let compressed = encode_state(&state);
        assert!(compressed.len() < domain.len() / 2);
        let mut plain = Vec::new();
        codec::encode_state(&state, &mut plain);
        let marked = [[VERSION_MARKER, 0, 11].as_slice(), &plain].concat();
        for encoded in [compressed, marked, plain] {
            assert_eq!(decode_state(&meta, &encoded).unwrap(), state);
            assert!(decode_state(&meta, &encoded[..encoded.len() - 1]).is_err());
        }
    }
}
