//! Tests that Temps's own keys and tokens are never packed.

use std::fs;
use std::ops::ControlFlow;

use super::{file_paths, pack_dir, project_dir};
use crate::Directory;
use crate::bundle::{Credential, PackPlan, pack};

const KEY_FILE: &str = include_str!("../../../../../tests/released/0.17.0/recovery.key");
const TOKEN_FILE: &str = include_str!("../../../../../tests/released/0.17.0/admin.token");

#[test]
fn files_with_credentials_are_left_out_whatever_names_them() {
    let token = TOKEN_FILE.trim();
    let root = project_dir(&[
        (".tempsignore", "!notes\n"),
        ("Dockerfile", "FROM scratch"),
        ("a/credentials.toml", &format!("[tokens]\ndefault = \"{token}\"\n")),
        ("join", &token.replace("temps1", "tempsjoin1")),
        ("notes", KEY_FILE),
        ("token.txt", TOKEN_FILE),
    ]);
    let utf16 = format!("\u{feff}{token}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
    fs::write(root.path().join("windows.txt"), utf16).unwrap();
    let plan = PackPlan::build_context("Dockerfile").naming(["token.txt".to_owned()]);
    for directory in [Directory::local(root.path()), Directory::confined(root.path()).unwrap()] {
        let bundle = pack(&directory, &plan, |_, _| ControlFlow::Continue(())).unwrap();
        let expected = [
            ("a/credentials.toml", Credential::ApiToken),
            ("join", Credential::JoinToken),
            ("notes", Credential::RecoveryKey),
            ("token.txt", Credential::ApiToken),
            ("windows.txt", Credential::ApiToken),
        ];
        assert_eq!(bundle.credentials, expected.map(|(path, credential)| (path.into(), credential)));
        assert_eq!(bundle.files, 2);
        assert_eq!(file_paths(bundle), [".tempsignore", "Dockerfile"]);
    }
}

#[test]
fn digest_does_not_depend_on_a_file_that_is_left_out() {
    let with_key = project_dir(&[("index.html", "x"), ("recovery.key", KEY_FILE)]);
    assert_eq!(pack_dir(with_key.path()).digest, pack_dir(project_dir(&[("index.html", "x")]).path()).digest);
}

#[test]
fn mentions_and_placeholders_are_packed() {
    let (part, key) = ("x".repeat(43), "X".repeat(58));
    let text = format!(
        "Tokens start with temps1., keys with AGE-SECRET-KEY-1.\ntemps1.{part}.{part}\nAGE-SECRET-KEY-1{key}\n"
    );
    let root = project_dir(&[("README.md", &text), ("truncated", &TOKEN_FILE[..60])]);
    assert_eq!(file_paths(pack_dir(root.path())), ["README.md", "truncated"]);
}
