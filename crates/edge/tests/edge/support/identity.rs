//! A certificate authority that issues node identities and server certificates.

use std::fs;
use std::path::Path;

use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
use temps_core::routing::table::ServerCertificate;

/// The CA of a test cluster.
pub(crate) struct Authority {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    pub(crate) fn new() -> Self {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let pem = params.self_signed(&key).unwrap().pem();
        Self { pem, issuer: Issuer::new(params, key) }
    }

    pub(crate) fn certificate_pem(&self) -> &str {
        &self.pem
    }

    /// Issues a server certificate for `names`. It expires `years` years after 2100.
    pub(crate) fn server_certificate(&self, names: &[&str], years: i32) -> ServerCertificate {
        let names: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names.clone()).unwrap();
        params.not_before = rcgen::date_time_ymd(2020, 1, 1);
        params.not_after = rcgen::date_time_ymd(2100 + years, 1, 1);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let chain = params.signed_by(&key, &self.issuer).unwrap().pem();
        let not_after = u64::try_from(params.not_after.unix_timestamp()).unwrap() * 1_000;
        ServerCertificate { names, chain, key: key.serialize_pem(), not_after }
    }

    /// Writes the CA certificate and the node's certificate and key into `directory`.
    pub(crate) fn write_node_identity(&self, node: u64, directory: &Path) {
        let mut params = CertificateParams::new(vec![format!("node-{node}.temps.internal")]).unwrap();
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        fs::create_dir_all(directory).unwrap();
        fs::write(directory.join("ca.pem"), &self.pem).unwrap();
        fs::write(directory.join("node.pem"), certificate.pem()).unwrap();
        fs::write(directory.join("node.key"), key.serialize_pem()).unwrap();
    }
}
