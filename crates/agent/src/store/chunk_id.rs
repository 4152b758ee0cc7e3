//! The digest of a chunk, in the form that stays in memory.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use sha2::{Digest, Sha256};

/// Takes a third of the memory of the hexadecimal name. The store holds several for each chunk of each image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ChunkId([u8; 32]);

impl ChunkId {
    pub(super) fn of(chunk: &[u8]) -> Self {
        Self(Sha256::digest(chunk).into())
    }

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

impl Serialize for ChunkId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for ChunkId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::parse(&String::deserialize(deserializer)?)
            .ok_or_else(|| de::Error::custom("a chunk has an invalid digest"))
    }
}
