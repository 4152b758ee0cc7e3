use std::process::Command;

use super::{Proof, Signer, Trust};

const LIST: &[u8] = b"0123  temps_0.17.0_amd64.deb\n";

/// A new key, and its signature of [`LIST`].
struct Publisher {
    key: Signer,
    fingerprint: String,
    signature: Vec<u8>,
}

impl Publisher {
    fn new(kind: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let keygen = |arguments: &[&str]| {
            let output = Command::new("ssh-keygen").args(arguments).current_dir(&dir).output().unwrap();
            assert!(output.status.success(), "{output:?}");
            String::from_utf8(output.stdout).unwrap()
        };
        std::fs::write(dir.path().join("list"), LIST).unwrap();
        keygen(&["-t", kind, "-N", "", "-C", "", "-f", "key"]);
        keygen(&["-Y", "sign", "-n", "temps-release", "-f", "key", "list"]);
        Self {
            key: Signer::new(keygen(&["-y", "-f", "key"]).trim()),
            fingerprint: keygen(&["-l", "-f", "key"]).split(' ').nth(1).unwrap().to_owned(),
            signature: std::fs::read(dir.path().join("list.sig")).unwrap(),
        }
    }
}

fn knowing(publishers: &[&Publisher]) -> Trust {
    let known = publishers.iter().map(|publisher| publisher.key.clone()).collect();
    Trust { given: None, known, allows_unsigned: false }
}

async fn refusal(trust: &Trust, list: &[u8], signature: Option<&[u8]>) -> String {
    let failure = trust.verify(list, signature).await.unwrap_err();
    format!("{}; {}", failure.message, failure.help.join("; "))
}

#[tokio::test]
#[ignore = "needs ssh-keygen"]
async fn first_key_proves_nothing_and_binds_later_packages() {
    let (first, other) = (Publisher::new("ed25519"), Publisher::new("ecdsa"));
    for publisher in [&first, &other] {
        let proof = knowing(&[]).verify(LIST, Some(&publisher.signature)).await.unwrap();
        assert!(!proof.shows_origin() && proof.describe().contains(&publisher.fingerprint), "{proof:?}");
        assert_eq!(proof, Proof::NewKey(publisher.key.clone()));
    }
    assert_eq!(knowing(&[]).verify(LIST, None).await.unwrap(), Proof::Unsigned);

    let trust = knowing(&[&first]);
    assert_eq!(trust.verify(LIST, Some(&first.signature)).await.unwrap(), Proof::KnownKey(first.key.clone()));
    let text = refusal(&trust, LIST, Some(&other.signature)).await;
    assert!(
        [&first.fingerprint, &other.fingerprint, "--signer"].iter().all(|part| text.contains(part)),
        "{text}"
    );
    assert!(refusal(&trust, LIST, None).await.contains("--allow-unsigned"));
    // One machine has not learned of the new key.
    assert!(refusal(&knowing(&[&first, &other]), LIST, Some(&first.signature)).await.contains("--signer"));
}

#[tokio::test]
#[ignore = "needs ssh-keygen"]
async fn each_flag_allows_only_its_own_case() {
    let (first, other) = (Publisher::new("ed25519"), Publisher::new("ed25519"));
    let unsigned = Trust { allows_unsigned: true, ..knowing(&[&first]) };
    assert_eq!(unsigned.verify(LIST, None).await.unwrap(), Proof::Unsigned);
    assert!(refusal(&unsigned, LIST, Some(&other.signature)).await.contains("--signer"));

    let given = Trust { given: Some(format!("{} a comment\n", other.key.0)), ..knowing(&[&first]) };
    assert_eq!(given.verify(LIST, Some(&other.signature)).await.unwrap(), Proof::GivenKey(other.key.clone()));
    assert!(refusal(&given, LIST, Some(&first.signature)).await.contains("not signed with the expected key"));
    assert!(refusal(&given, LIST, None).await.contains("no SHA256SUMS.sig"));
}

#[tokio::test]
#[ignore = "needs ssh-keygen"]
async fn changed_list_or_damaged_signature_is_refused() {
    let publisher = Publisher::new("ed25519");
    for trust in [knowing(&[]), knowing(&[&publisher])] {
        let signature = publisher.signature.as_slice();
        for (list, signature) in
            [(&LIST[1..], signature), (LIST, &signature[..60]), (LIST, &[]), (LIST, &[0xff])]
        {
            assert!(refusal(&trust, list, Some(signature)).await.contains("does not match"));
        }
    }
}

#[test]
fn finds_a_public_key_but_no_private_one() {
    let key = Signer::in_text("ssh-ed25519 AAAAC3Nz ann@laptop\r\n");
    assert_eq!(key, Some(Signer::new("ssh-ed25519 AAAAC3Nz")));
    assert_eq!(Signer::in_text("-----BEGIN OPENSSH PRIVATE KEY-----\nb3Bl\nAAAAC3Nz\n"), None);
}
