//! Sorts certificates into a chain, in the order in which TLS servers send them.

use rustls::crypto::aws_lc_rs::default_provider;
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::prelude::{FromDer, X509Certificate};

const PEM_BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const PEM_END: &str = "-----END CERTIFICATE-----";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chain {
    /// The leaf certificate followed by each issuer in turn, in PEM. Unrelated certificates are omitted.
    pub pem: String,
    /// Name of the leaf's issuer, set if the chain contains only the leaf. Clients reject such a chain unless
    /// the issuer is a trusted root. Browsers also accept it if they have cached the issuer's certificate.
    pub missing_issuer: Option<String>,
}

/// Sorts the certificates in a PEM file into a chain. Returns `None` if none of them matches the key, or if
/// one is malformed.
#[must_use]
pub fn sort_chain(pem_file: &str, key: &str) -> Option<Chain> {
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).ok()?;
    let mut unsorted_certs = Vec::new();
    for block in
        pem_file.split_inclusive(PEM_END).filter_map(|part| part.find(PEM_BEGIN).map(|at| &part[at..]))
    {
        unsorted_certs.push((block, CertificateDer::from_pem_slice(block.as_bytes()).ok()?));
    }
    let leaf_index = unsorted_certs.iter().position(|(_, certificate)| matches_key(certificate, &key))?;
    let (mut block, mut certificate) = unsorted_certs.remove(leaf_index);
    let mut pem = format!("{block}\n");
    let mut missing_issuer = None;
    loop {
        let (_, x509) = X509Certificate::from_der(&certificate).ok()?;
        if x509.subject().as_raw() == x509.issuer().as_raw() {
            break;
        }
        let is_issuer = |(_, other): &(&str, CertificateDer<'_>)| {
            X509Certificate::from_der(other)
                .is_ok_and(|(_, other)| other.subject().as_raw() == x509.issuer().as_raw())
        };
        let Some(issuer_index) = unsorted_certs.iter().position(is_issuer) else {
            missing_issuer = (pem.matches(PEM_BEGIN).count() == 1).then(|| super::issuer_name(&x509));
            break;
        };
        (block, certificate) = unsorted_certs.remove(issuer_index);
        pem.push_str(block);
        pem.push('\n');
    }
    Some(Chain { pem, missing_issuer })
}

pub(super) fn matches_key(certificate: &CertificateDer<'_>, key: &PrivateKeyDer<'_>) -> bool {
    let chain = vec![certificate.clone().into_owned()];
    CertifiedKey::from_der(chain, key.clone_key(), &default_provider()).is_ok()
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

    use super::super::parse;
    use super::sort_chain;

    /// Creates a certificate for `name`, signed by `signer`, or self-signed if that is `None`.
    fn issue_cert(name: &str, signer: Option<&Issuer<'_, KeyPair>>) -> (String, Issuer<'static, KeyPair>) {
        let mut params = CertificateParams::new(vec![format!("{name}.test")]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let certificate = match signer {
            Some(issuer) => params.signed_by(&key, issuer),
            None => params.self_signed(&key),
        };
        (certificate.unwrap().pem(), Issuer::new(params, key))
    }

    #[test]
    fn sorts_chain_and_reports_missing_issuer() {
        let (root, root_issuer) = issue_cert("root", None);
        let (intermediate, intermediate_issuer) = issue_cert("middle", Some(&root_issuer));
        let (leaf, leaf_issuer) = issue_cert("leaf", Some(&intermediate_issuer));
        let (unrelated_cert, _) = issue_cert("stranger", None);
        let key = leaf_issuer.key().serialize_pem();
        let join_pems = |pems: &[&String]| pems.iter().map(|pem| pem.replace('\r', "")).collect::<String>();
        let expected = join_pems(&[&leaf, &intermediate, &root]);
        for pems in
            [[&leaf, &intermediate, &root], [&root, &intermediate, &leaf], [&intermediate, &leaf, &root]]
        {
            let input = format!("Bag Attributes\n{}{}", join_pems(&pems), join_pems(&[&unrelated_cert]));
            let chain = sort_chain(&input, &key).unwrap();
            assert_eq!(
                (chain.pem.replace('\r', "").as_str(), &chain.missing_issuer),
                (expected.as_str(), &None)
            );
            assert!(parse(&chain.pem, &key).is_ok());
        }
        assert_eq!(sort_chain(&leaf, &key).unwrap().missing_issuer.as_deref(), Some("middle"));
        assert_eq!(sort_chain(&format!("{intermediate}{leaf}"), &key).unwrap().missing_issuer, None);
        assert_eq!(sort_chain(&root, &root_issuer.key().serialize_pem()).unwrap().missing_issuer, None);
        assert_eq!(sort_chain(&format!("{root}{intermediate}"), &key), None);
        let error = parse(&format!("{root}{leaf}"), &key).unwrap_err();
        assert!(error.starts_with("the certificates are in the wrong order"), "{error}");
    }
}
