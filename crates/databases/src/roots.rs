//! The trusted root certificates for database containers.

use base64::prelude::{BASE64_STANDARD, Engine};

/// Returns the root certificates that this machine trusts, in PEM format. Database containers use them, so
/// that they trust the same backup bucket endpoints as the Temps server.
pub(crate) fn root_certificates() -> String {
    let to_pem = |der: &[u8]| {
        format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", BASE64_STANDARD.encode(der))
    };
    rustls_native_certs::load_native_certs().certs.iter().map(|der| to_pem(der)).collect()
}
