//! A node's identity: a certificate issued by the cluster's CA, and the matching keys.
//!
//! Every node also stores the CA's key, so that any node can issue a certificate to a joining node.

use std::fmt;

use temps_core::model::NodeId;

use crate::ca::ClusterCa;
use crate::csr::{self, generate_csr};
use crate::error::IdentityError;
use crate::subject::{ca_fingerprint, node_id_from_cert, pem_to_der};
use crate::token::Fingerprint;

/// A node's ID, certificate and key, together with the cluster's CA.
#[derive(Clone, PartialEq, Eq)]
pub struct NodeIdentity {
    /// Must match the node ID in the certificate.
    pub node: NodeId,
    pub cert_pem: String,
    pub key_pem: String,
    pub ca_pem: String,
    pub ca_key_pem: String,
}

impl fmt::Debug for NodeIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeIdentity").field("node", &self.node).finish_non_exhaustive()
    }
}

impl NodeIdentity {
    /// Creates the identity of a new cluster's first node, including a new CA.
    ///
    /// # Errors
    /// [`IdentityError::Signing`] if the certificates cannot be generated.
    pub fn bootstrap(cluster: &str, node: NodeId) -> Result<Self, IdentityError> {
        let ca = ClusterCa::create(cluster)?;
        let (csr, key_pem) = generate_csr()?;
        let cert_pem = ca.sign_node(&csr, node)?;
        Ok(Self { node, cert_pem, key_pem, ca_pem: ca.cert_pem, ca_key_pem: ca.key_pem })
    }

    /// Builds an identity from a join response. The node ID is read from the certificate.
    ///
    /// # Errors
    /// [`IdentityError`] if a part is malformed or the parts do not match.
    pub fn from_join_response(
        cert_pem: String,
        key_pem: String,
        ca_pem: String,
        ca_key_pem: String,
    ) -> Result<Self, IdentityError> {
        let node = node_id_from_cert(&pem_to_der("the node's certificate", &cert_pem)?)
            .ok_or_else(|| IdentityError::damaged("the node's certificate", "it contains no node name"))?;
        let identity = Self { node, cert_pem, key_pem, ca_pem, ca_key_pem };
        identity.validate()?;
        Ok(identity)
    }

    /// Returns the CA that this node uses to sign the certificates of joining nodes.
    #[must_use]
    pub fn ca(&self) -> ClusterCa {
        ClusterCa { cert_pem: self.ca_pem.clone(), key_pem: self.ca_key_pem.clone() }
    }

    /// Returns the SHA-256 of the CA certificate in DER. This cluster's tokens contain this fingerprint.
    ///
    /// # Errors
    /// [`IdentityError::Damaged`] if the CA certificate is malformed.
    pub fn ca_fingerprint(&self) -> Result<Fingerprint, IdentityError> {
        ca_fingerprint(&self.ca_pem)
    }

    /// Returns the hex SHA-256 of this node's public key.
    ///
    /// # Errors
    /// [`IdentityError::Damaged`] if the node's certificate is malformed.
    pub fn fingerprint(&self) -> Result<String, IdentityError> {
        csr::fingerprint_of_cert("the node's certificate", &self.cert_pem)
    }

    /// Checks that the node ID, certificates and keys are consistent with each other.
    pub(crate) fn validate(&self) -> Result<(), IdentityError> {
        let key_fingerprint = csr::fingerprint_of_key(&self.key_pem)?;
        if key_fingerprint != self.fingerprint()? {
            return Err(IdentityError::Mismatch("the node's certificate does not match its key".to_owned()));
        }
        let der = pem_to_der("the node's certificate", &self.cert_pem)?;
        if node_id_from_cert(&der) != Some(self.node) {
            return Err(IdentityError::Mismatch(format!(
                "the certificate was not issued for node {}",
                self.node
            )));
        }
        self.ca().check_key_matches()
    }
}

#[cfg(test)]
mod tests;
