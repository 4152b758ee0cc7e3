//! Identity and cryptography: node certificates and keys, TLS configuration, API tokens, application
//! certificates, and secrets encrypted with the cluster's key.
//!
//! This crate knows nothing about authorization or about the protocols that run over its connections.

mod age;
pub mod authority;
mod ca;
pub mod certificate;
mod certificate_map;
mod csr;
pub mod error;
pub mod files;
mod node;
pub mod preview_password;
pub mod recovery;
pub mod recovery_files;
pub mod resolver;
pub mod seal;
mod secret_bytes;
mod store;
mod subject;
pub mod tls;
pub mod token;

pub use age::AgeError;
pub use ca::ClusterCa;
pub use certificate_map::CertificateMap;
pub use csr::{csr_fingerprint, generate_csr, pending_csr};
pub use error::IdentityError;
pub use node::NodeIdentity;
pub use subject::{
    CLUSTER_DNS_NAME, CertSubject, ca_fingerprint, cert_subject, der_fingerprint, node_id_from_cert,
    node_name,
};
