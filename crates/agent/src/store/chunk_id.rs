//! The digest of a chunk, in the form that stays in memory.

use std::fmt;

/// Takes a third of the memory of the hexadecimal name. The store holds several for each chunk of each image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ChunkId([u8; 32]);

impl ChunkId {
    /// Returns `None` unless `digest` is 64 lower-case hexadecimal digits.
    pub(super) fn parse(digest: &str) -> Option<Self> {
        let mut bytes = [0; 32];
        (super::is_digest(digest) && hex::decode_to_slice(digest, &mut bytes).is_ok()).then_some(Self(bytes))
    }
}

impl fmt::Display for ChunkId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&hex::encode(self.0))
    }
}
