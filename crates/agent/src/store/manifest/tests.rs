use serde_json::{Value, json};
use temps_core::model::{Artifact, ArtifactKind};

use super::{MAX_CHUNK_BYTES, Manifest};

fn digest(letter: &str) -> String {
    letter.repeat(64)
}

/// A valid manifest, like one that an export produces.
fn valid_manifest() -> Value {
    let layer = |name: &str, letter: &str| {
        json!({"name": name, "kind": "file", "mode": 0o644, "mtime": 0, "size": 5,
               "chunks": [{"digest": digest(letter), "bytes": 9, "size": 5}]})
    };
    json!({
        "version": 1,
        "image": format!("sha256:{}", digest("e")),
        "entries": [
            {"name": "one/", "kind": "directory", "mode": 0o755, "mtime": 7},
            layer("one/layer.tar", "a"),
            layer("two/layer.tar", "b"),
            {"name": "three/layer.tar", "kind": "symlink", "mode": 0o777, "mtime": 0, "link": "../one/layer.tar"},
            {"name": "four", "kind": "hardlink", "mode": 0o644, "mtime": 0, "link": "one/layer.tar"},
            layer("again", "a"),
            {"name": "empty", "kind": "file", "mode": 0o600, "mtime": 0},
        ],
    })
}

fn parse_bytes(json: &[u8]) -> Result<Manifest, String> {
    Manifest::parse(json).expect("read")
}

fn parse(value: &Value) -> Result<Manifest, String> {
    parse_bytes(&serde_json::to_vec(value).expect("JSON"))
}

#[test]
fn accepts_exported_manifest() {
    let manifest = parse(&valid_manifest()).expect("accepted");
    assert_eq!(manifest.chunks().len(), 2);
    assert_eq!(manifest.stored_bytes(), 18);
    let reparsed_manifest = parse_bytes(&serde_json::to_vec(&manifest).expect("JSON")).expect("accepted");
    assert_eq!(reparsed_manifest, manifest);
    let image_kind = |id: &str, total_bytes| ArtifactKind::Image {
        id: format!("sha256:{}", digest(id)),
        total_bytes,
        architecture: None,
    };
    let artifact = |kind| Artifact { digest: digest("f"), bytes: 1, kind };
    manifest.check_against(&artifact(image_kind("e", 18))).expect("the manifest matches the artifact");
    for (wrong_kind, expected) in [
        (image_kind("e", 17), "18 bytes instead of 17"),
        (image_kind("d", 18), "describes image"),
        (ArtifactKind::Bundle, "not an image"),
    ] {
        let error = manifest.check_against(&artifact(wrong_kind)).expect_err("refused");
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn rejects_unsafe_manifests() {
    let oversized_len = MAX_CHUNK_BYTES as u64 + 1;
    let chunk = |bytes: u64, size: u64| json!([{"digest": digest("c"), "bytes": bytes, "size": size}]);
    let cases: Vec<(&str, Value, &str)> = vec![
        ("/version", json!(3), "version"),
        ("/version", json!(-1), "cannot be parsed"),
        ("/image", json!("latest"), "image ID is invalid"),
        ("/image", json!(format!("sha256:{}", digest("E"))), "image ID is invalid"),
        ("/entries", json!("none"), "cannot be parsed"),
        ("/entries/1/name", json!("../etc/passwd"), "invalid name"),
        ("/entries/1/name", json!("one/../../x"), "invalid name"),
        ("/entries/1/name", json!("/etc/passwd"), "invalid name"),
        ("/entries/1/name", json!(""), "invalid name"),
        ("/entries/1/name", json!("."), "invalid name"),
        ("/entries/1/name", json!("a\u{0}b"), "invalid name"),
        ("/entries/1/name", json!("x".repeat(2_000)), "invalid name"),
        ("/entries/1/kind", json!("device"), "cannot be parsed"),
        ("/entries/1/mode", json!(0o10_000), "invalid mode"),
        ("/entries/1/link", json!("x"), "a file and a link"),
        ("/entries/1/size", json!(6), "a size of 6"),
        ("/entries/1/size", json!(u64::MAX), "a size of"),
        ("/entries/1/chunks/0/digest", json!("../../x"), "invalid digest"),
        ("/entries/1/chunks/0/digest", json!(digest("A")), "invalid digest"),
        ("/entries/1/chunks", chunk(9, oversized_len), "invalid size"),
        ("/entries/1/chunks", chunk(u64::MAX, 5), "invalid size"),
        ("/entries/1/chunks", chunk(0, 5), "invalid size"),
        ("/entries/1/chunks", chunk(9, 0), "invalid size"),
        ("/entries/5/chunks/0/bytes", json!(10), "conflicting sizes"),
        ("/entries/3/link", json!("../../x"), "not allowed"),
        ("/entries/3/link", json!("/etc/passwd"), "not allowed"),
        ("/entries/3/link", json!("x/../../../y"), "not allowed"),
        ("/entries/3/link", json!(null), "not allowed"),
        ("/entries/4/link", json!("../x"), "not allowed"),
        ("/entries/0/size", json!(1), "not a regular file"),
    ];
    for (pointer, value, expected) in cases {
        let mut manifest = valid_manifest();
        match manifest.pointer_mut(pointer) {
            Some(field) => *field = value.clone(),
            None => {
                let (parent, key) = pointer.rsplit_once('/').expect("a JSON pointer");
                manifest.pointer_mut(parent).expect("a parent")[key] = value.clone();
            }
        }
        let error = parse(&manifest).expect_err(&format!("{pointer} = {value} should be rejected"));
        assert!(error.contains(expected), "{pointer}: {error}");
        assert!(error.len() < 400, "{pointer}: {error}");
    }
    let entry = json!({"name": "x", "kind": "file", "mode": 0, "mtime": 0});
    let mut manifest = valid_manifest();
    manifest["entries"] = Value::Array(vec![entry; 100_001]);
    assert!(parse(&manifest).expect_err("refused").contains("entries"));
    let file = tempfile::NamedTempFile::new().expect("a file");
    file.as_file().set_len(81 << 20).expect("extended");
    assert!(Manifest::read(file.path(), "").expect("read").expect_err("refused").contains("bytes"));
    assert!(parse_bytes("[".repeat(1 << 20).as_bytes()).is_err());
}

#[test]
fn parse_never_panics_on_mutated_input() {
    let original_bytes = serde_json::to_vec(&valid_manifest()).expect("JSON");
    // A fixed seed keeps the test deterministic.
    let mut seed: u64 = 42;
    let mut random_below = |limit: usize| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(seed >> 33).expect("31 bits") % limit
    };
    for _ in 0..20_000 {
        let mut bytes = original_bytes.clone();
        for _ in 0..=random_below(4) {
            match random_below(4) {
                0 => bytes.truncate(random_below(bytes.len()).max(1)),
                1 => {
                    let index = random_below(bytes.len());
                    bytes[index] = u8::try_from(random_below(256)).expect("a byte");
                }
                2 => {
                    let index = random_below(bytes.len());
                    bytes[index] = b"0123456789\"{}[]:,.-/"[random_below(20)];
                }
                _ => {
                    let (from, to) = (random_below(bytes.len()), random_below(bytes.len()));
                    let fragment = bytes[from.min(to)..from.max(to)].to_vec();
                    bytes.splice(from..from, fragment);
                }
            }
        }
        if let Ok(manifest) = parse_bytes(&bytes) {
            // Every accepted manifest must be safe.
            assert!(manifest.entries.iter().all(|e| !e.name.starts_with('/') && !e.name.contains("..")));
            assert!(manifest.chunks().iter().all(|p| p.size <= MAX_CHUNK_BYTES as u64));
        }
    }
}
