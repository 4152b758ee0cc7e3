//! Names the recovery files that a cluster stores next to its backups: Debian packages of Temps, and one
//! empty marker file (a key notice) for each recovery key.
//!
//! Each name ends in a message authentication code (MAC), so listing the directory is enough to tell which
//! files the cluster wrote. Every backup contains the key that verifies the MACs. See
//! docs/design/recovery.md.

use std::fmt;

use sha2::{Digest, Sha256};
use temps_core::model::Millis;

use crate::seal::Seal;

/// Maximum size of a Debian package of Temps. It limits the memory that downloading one takes, also on the
/// leader. Real packages are less than a quarter of this size.
pub const MAX_PACKAGE_BYTES: usize = 128 << 20;

#[derive(Clone)]
pub struct RecoveryFiles {
    seal: Seal,
    verifier: String,
}

/// The fields in the file name of a Debian package.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PackageName {
    pub version: String,
    /// Debian's name for the architecture, such as `amd64`.
    pub architecture: String,
    /// The SHA-256 of the file, in hex.
    pub checksum: String,
}

impl fmt::Debug for RecoveryFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.dir())
    }
}

impl RecoveryFiles {
    /// Creates the naming scheme for a cluster. `verifier` is the verifying key of the cluster's recovery
    /// key.
    #[must_use]
    pub fn new(seal: Seal, verifier: &str) -> Self {
        Self { seal, verifier: verifier.to_ascii_lowercase() }
    }

    /// Returns the directory of this cluster's recovery files in a backup destination, with a trailing slash.
    #[must_use]
    pub fn dir(&self) -> String {
        format!("recovery/{}/", hex::encode(&self.seal.derive("the directory for recoveries, format 1")[..6]))
    }

    /// Returns the file name for a package. The MAC depends on both the CA key and the recovery key's
    /// verifier. An attacker who has stolen the CA key therefore cannot forge names once the recovery key is
    /// replaced.
    #[must_use]
    pub fn package(&self, PackageName { version, architecture, checksum }: &PackageName) -> String {
        let stem = format!("temps_{version}_{architecture}_{checksum}");
        format!("{stem}_{}.deb", self.mac(&format!("{stem} for {}", self.verifier)))
    }

    /// Parses a package's file name and verifies its MAC. Returns `None` unless this cluster created the name
    /// under this recovery key.
    #[must_use]
    pub fn verify_package(&self, name: &str) -> Option<PackageName> {
        PackageName::parse(name).filter(|package| self.package(package) == name)
    }

    /// Returns the name of the empty marker file that records that a recovery key was set at `set_at`.
    #[must_use]
    pub fn key_notice(&self, set_at: Millis) -> String {
        let stem = format!("key_{set_at}");
        format!("{stem}_{}", self.mac(&stem))
    }

    /// Verifies the name of a key notice, and returns the time at which that key was set. Accepts the notices
    /// for all of this cluster's recovery keys, not only the current one.
    #[must_use]
    pub fn verify_key_notice(&self, name: &str) -> Option<Millis> {
        name.split('_').nth(1)?.parse().ok().filter(|set_at| self.key_notice(*set_at) == name)
    }

    fn mac(&self, text: &str) -> String {
        hex::encode(&self.seal.derive(&format!("the file for recoveries {text}"))[..16])
    }
}

impl PackageName {
    #[must_use]
    pub fn new(version: &str, architecture: &str, content: &[u8]) -> Self {
        let checksum = hex::encode(Sha256::digest(content));
        Self { version: version.to_owned(), architecture: architecture.to_owned(), checksum }
    }

    /// Parses a package's file name without verifying its MAC.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        let mut parts = name.strip_prefix("temps_")?.strip_suffix(".deb")?.split('_').map(str::to_owned);
        Some(Self { version: parts.next()?, architecture: parts.next()?, checksum: parts.next()? })
    }

    #[must_use]
    pub fn matches(&self, content: &[u8]) -> bool {
        hex::encode(Sha256::digest(content)) == self.checksum
    }
}
