//! A random per-node key, used to derive names that a build cannot guess.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use sha2::{Digest, Sha256};

use crate::files;

/// The node's random key. If the key is lost, the only effect is that the build cache is invalidated.
pub(crate) struct NodeKey([u8; 32]);

impl NodeKey {
    /// Reads the key from `file`, generating it if necessary.
    pub(crate) fn open(file: &Path) -> io::Result<Self> {
        if let Some(key) = files::read_json(file)?.value() {
            return Ok(Self(key));
        }
        let mut key = [0; 32];
        File::open("/dev/urandom")?.read_exact(&mut key)?;
        files::write_json(file, &key)?;
        Ok(Self(key))
    }

    /// Returns a keyed digest of `parts` as 32 hex digits. Truncating the hash prevents length extension
    /// attacks.
    pub(crate) fn digest<'a>(&self, parts: impl IntoIterator<Item = &'a str>) -> String {
        let mut hasher = Sha256::new_with_prefix(self.0);
        for part in parts {
            hasher.update((part.len() as u64).to_be_bytes());
            hasher.update(part);
        }
        hex::encode(&hasher.finalize()[..16])
    }
}

#[cfg(test)]
mod tests {
    use super::NodeKey;

    #[test]
    fn digest_depends_on_key_and_part_boundaries() {
        let dir = tempfile::tempdir().unwrap();
        let digest =
            |file: &str, parts: [&str; 2]| NodeKey::open(&dir.path().join(file)).unwrap().digest(parts);
        assert_eq!(digest("one", ["a", "bc"]), digest("one", ["a", "bc"]));
        assert_ne!(digest("one", ["a", "bc"]), digest("one", ["ab", "c"]));
        assert_ne!(digest("one", ["a", "bc"]), digest("two", ["a", "bc"]));
    }
}
