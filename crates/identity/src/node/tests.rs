use std::fs;
use std::os::unix::fs::PermissionsExt;

use temps_core::model::NodeId;

use super::NodeIdentity;
use crate::error::IdentityError;
use crate::subject::{node_id_from_cert, parse_node_name, pem_to_der};
use crate::{ClusterCa, csr_fingerprint, generate_csr, pending_csr};

#[test]
fn identity_round_trips_through_disk() {
    let dir = tempfile::tempdir().unwrap();
    let identity = NodeIdentity::bootstrap("test", NodeId(1)).unwrap();
    assert!(!NodeIdentity::exists(dir.path()));
    identity.save(dir.path()).unwrap();
    assert!(NodeIdentity::exists(dir.path()));
    let loaded_identity = NodeIdentity::load(dir.path()).unwrap();
    assert!(loaded_identity == identity);
    assert_eq!(loaded_identity.ca_fingerprint().unwrap(), identity.ca_fingerprint().unwrap());
    for (file, mode) in [("ca.key", 0o600), ("node.key", 0o600), ("node.pem", 0o644)] {
        let actual_mode = fs::metadata(dir.path().join(file)).unwrap().permissions().mode() & 0o777;
        assert_eq!(actual_mode, mode, "{file}");
    }
}

#[test]
fn rejects_invalid_identity_files() {
    let identity = NodeIdentity::bootstrap("test", NodeId(1)).unwrap();
    let other_identity = NodeIdentity::bootstrap("test", NodeId(1)).unwrap();
    let load_error_after = |tamper: &dyn Fn(&std::path::Path)| {
        let dir = tempfile::tempdir().unwrap();
        identity.save(dir.path()).unwrap();
        tamper(dir.path());
        NodeIdentity::load(dir.path()).map(|_| ()).unwrap_err()
    };
    let load_error_with = |file: &'static str, content: String| {
        load_error_after(&move |dir| fs::write(dir.join(file), &content).unwrap())
    };
    assert!(matches!(load_error_with("node.id", "2".to_owned()), IdentityError::Mismatch(_)));
    assert!(matches!(load_error_with("node.id", "x".to_owned()), IdentityError::Damaged { .. }));
    assert!(matches!(
        load_error_with("node.pem", other_identity.cert_pem.clone()),
        IdentityError::Mismatch(_)
    ));
    assert!(matches!(load_error_with("node.pem", "hello".to_owned()), IdentityError::Damaged { .. }));
    assert!(matches!(
        load_error_with("ca.key", other_identity.ca_key_pem.clone()),
        IdentityError::Mismatch(_)
    ));
    assert!(matches!(
        load_error_after(&|dir| fs::remove_file(dir.join("ca.pem")).unwrap()),
        IdentityError::File { .. }
    ));
    let error = load_error_after(&|dir| {
        fs::set_permissions(dir.join("ca.key"), fs::Permissions::from_mode(0o640)).unwrap();
    });
    assert!(matches!(error, IdentityError::Exposed { .. }));
}

#[test]
fn signed_certificate_identifies_its_node() {
    let ca = ClusterCa::create("test").unwrap();
    let (csr, key_pem) = generate_csr().unwrap();
    let cert_pem = ca.sign_node(&csr, NodeId(7)).unwrap();
    let identity =
        NodeIdentity::from_join_response(cert_pem, key_pem, ca.cert_pem.clone(), ca.key_pem.clone()).unwrap();
    assert_eq!(identity.node, NodeId(7));
    assert_eq!(identity.fingerprint().unwrap(), csr_fingerprint(&csr).unwrap());
    let der = pem_to_der("it", &identity.cert_pem).unwrap();
    assert_eq!(node_id_from_cert(&der), Some(NodeId(7)));
}

#[test]
fn ignores_names_in_csr() {
    let ca = ClusterCa::create("test").unwrap();
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let params = rcgen::CertificateParams::new(vec!["node-1.temps.internal".to_owned()]).unwrap();
    let csr = params.serialize_request(&key).unwrap();
    let cert = ca.sign_node(csr.der(), NodeId(9)).unwrap();
    assert_eq!(node_id_from_cert(&pem_to_der("it", &cert).unwrap()), Some(NodeId(9)));
}

#[test]
fn rejects_corrupt_csr() {
    let ca = ClusterCa::create("test").unwrap();
    let (csr, _) = generate_csr().unwrap();
    assert!(ca.sign_node(b"hello", NodeId(2)).is_err());
    let fingerprint = csr_fingerprint(&csr).unwrap();
    for index in 0..csr.len() {
        let mut corrupt_csr = csr.clone();
        corrupt_csr[index] ^= 1;
        // A few bytes are not covered by the signature. Corrupting one may go undetected, but must not change
        // the key fingerprint.
        assert!(csr_fingerprint(&corrupt_csr).map_or(true, |other| other == fingerprint), "byte {index}");
    }
}

#[test]
fn retried_join_reuses_key() {
    let dir = tempfile::tempdir().unwrap();
    let (first_csr, first_key) = pending_csr(dir.path()).unwrap();
    let (second_csr, second_key) = pending_csr(dir.path()).unwrap();
    assert!(first_key == second_key);
    assert_eq!(csr_fingerprint(&first_csr).unwrap(), csr_fingerprint(&second_csr).unwrap());
    assert!(!NodeIdentity::exists(dir.path()));
}

#[test]
fn parses_only_canonical_node_names() {
    for (name, node) in [
        ("node-1.temps.internal", Some(NodeId(1))),
        ("node-18446744073709551615.temps.internal", Some(NodeId(u64::MAX))),
        ("node-01.temps.internal", None),
        ("node-+1.temps.internal", None),
        ("node-.temps.internal", None),
        ("node-1.temps.internal.example", None),
        ("cluster.temps.internal", None),
    ] {
        assert_eq!(parse_node_name(name), node, "{name}");
    }
}

#[test]
fn debug_output_omits_keys() {
    let identity = NodeIdentity::bootstrap("test", NodeId(1)).unwrap();
    for text in [format!("{identity:?}"), format!("{:?}", identity.ca())] {
        assert!(!text.contains("KEY") && !text.contains("BEGIN"), "{text}");
    }
}
