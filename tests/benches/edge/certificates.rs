//! Generates certificates for the nodes and the application.

use std::fs;
use std::path::Path;

use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
use temps_core::routing::table::ServerCertificate;
use temps_tests::error::{Context, Result};

/// Generates a self-signed certificate for `hosts`. The benchmark clients do not verify it.
pub(super) fn self_signed_certificate(hosts: &[&str]) -> Result<ServerCertificate> {
    let names: Vec<_> = hosts.iter().map(|&host| host.to_owned()).collect();
    let params = CertificateParams::new(names.clone()).context("creating a certificate")?;
    let not_after = u64::try_from(params.not_after.unix_timestamp())? * 1_000;
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).context("generating a key")?;
    let chain = params.self_signed(&key).context("signing a certificate")?.pem();
    Ok(ServerCertificate { names, chain, key: key.serialize_pem(), not_after })
}

/// A cluster's certificate authority.
pub(super) struct CertificateAuthority {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl CertificateAuthority {
    pub(super) fn new() -> Result<Self> {
        let mut params = CertificateParams::new(Vec::new()).context("creating the CA certificate")?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).context("generating a key")?;
        let pem = params.self_signed(&key).context("signing the CA certificate")?.pem();
        Ok(Self { pem, issuer: Issuer::new(params, key) })
    }

    /// Writes the CA certificate and a node's certificate and key to `dir`.
    pub(super) fn issue_node_cert(&self, node: u64, dir: &Path) -> Result {
        let mut params = CertificateParams::new(vec![format!("node-{node}.temps.internal")])
            .context("creating a certificate")?;
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).context("generating a key")?;
        let certificate = params.signed_by(&key, &self.issuer).context("signing a certificate")?;
        fs::create_dir_all(dir)?;
        fs::write(dir.join("ca.pem"), &self.pem)?;
        fs::write(dir.join("node.pem"), certificate.pem())?;
        fs::write(dir.join("node.key"), key.serialize_pem())?;
        Ok(())
    }
}
