//! Stores a node identity as files. The node ID file is written last, so a directory without that file has no
//! identity yet.

use std::fs;
use std::path::Path;

use temps_core::model::NodeId;

use crate::error::IdentityError;
use crate::files::{self, FileMode};
use crate::node::NodeIdentity;

const CA_CERT_FILE: &str = "ca.pem";
const CA_KEY_FILE: &str = "ca.key";
const NODE_CERT_FILE: &str = "node.pem";
pub(crate) const NODE_KEY_FILE: &str = "node.key";
const NODE_ID_FILE: &str = "node.id";

impl NodeIdentity {
    /// Whether `dir` holds an identity.
    #[must_use]
    pub fn exists(dir: &Path) -> bool {
        dir.join(NODE_ID_FILE).exists()
    }

    /// Loads the identity from `dir`.
    ///
    /// # Errors
    /// [`IdentityError`] if a file is missing, is malformed, belongs to another identity, or is a key that
    /// other users can read.
    pub fn load(dir: &Path) -> Result<Self, IdentityError> {
        let node_id = read(&dir.join(NODE_ID_FILE))?;
        let node_id = node_id.trim().parse().map_err(|e| IdentityError::damaged("node.id", e))?;
        let identity = Self {
            node: NodeId(node_id),
            cert_pem: read(&dir.join(NODE_CERT_FILE))?,
            key_pem: read_key(&dir.join(NODE_KEY_FILE))?,
            ca_pem: read(&dir.join(CA_CERT_FILE))?,
            ca_key_pem: read_key(&dir.join(CA_KEY_FILE))?,
        };
        identity.validate()?;
        Ok(identity)
    }

    /// Saves the identity to `dir`. After a crash, the identity is either complete or absent.
    ///
    /// # Errors
    /// [`IdentityError::File`] if a file cannot be written.
    pub fn save(&self, dir: &Path) -> Result<(), IdentityError> {
        fs::create_dir_all(dir).map_err(|source| IdentityError::File { path: dir.to_owned(), source })?;
        let node_id = format!("{}\n", self.node.0);
        let entries = [
            (CA_CERT_FILE, &self.ca_pem, FileMode::WorldReadable),
            (CA_KEY_FILE, &self.ca_key_pem, FileMode::OwnerOnly),
            (NODE_KEY_FILE, &self.key_pem, FileMode::OwnerOnly),
            (NODE_CERT_FILE, &self.cert_pem, FileMode::WorldReadable),
            (NODE_ID_FILE, &node_id, FileMode::WorldReadable),
        ];
        for (name, content, file_mode) in entries {
            let path = dir.join(name);
            files::write_atomically(&path, content.as_bytes(), file_mode)
                .map_err(|source| IdentityError::File { path, source })?;
        }
        Ok(())
    }
}

/// Reads the CA certificate, node certificate and node key; the other files need not exist. Does not check
/// the key's permissions, so that an edge that starts without its server can still handle requests.
pub(crate) fn read_credentials(dir: &Path) -> Result<[String; 3], IdentityError> {
    Ok([read(&dir.join(CA_CERT_FILE))?, read(&dir.join(NODE_CERT_FILE))?, read(&dir.join(NODE_KEY_FILE))?])
}

fn read(path: &Path) -> Result<String, IdentityError> {
    fs::read_to_string(path).map_err(|source| IdentityError::File { path: path.to_owned(), source })
}

pub(crate) fn read_key(path: &Path) -> Result<String, IdentityError> {
    let metadata =
        std::fs::metadata(path).map_err(|source| IdentityError::File { path: path.to_owned(), source })?;
    if files::exposed_mode(&metadata).is_some() {
        Err(IdentityError::Exposed { path: path.to_owned() })
    } else {
        read(path)
    }
}
