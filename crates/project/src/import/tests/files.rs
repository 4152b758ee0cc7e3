//! Tests that a repository can make the import neither read nor create files outside itself.

use std::fs;
use std::os::unix::fs::symlink;

use tempfile::TempDir;

use super::{assert_notes, parse_imported, variables};
use crate::ProjectError;
use crate::import::{ImportOptions, ImportResult, import};

/// Creates the repository `shop` with files and symbolic links, and some files beside it.
fn repository(files: &[(&str, &str)], links: &[(&str, &str)]) -> TempDir {
    let temp_dir = tempfile::tempdir().unwrap();
    let prepare = |path: &str| {
        let path = temp_dir.path().join("shop").join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        path
    };
    let others = [
        (".git/config", "A=CANARY"),
        ("../other.env", "A=CANARY"),
        ("../other.yaml", "services: { web: { image: other } }"),
    ];
    others.iter().chain(files).for_each(|(path, text)| fs::write(prepare(path), text).unwrap());
    links.iter().for_each(|(path, target)| symlink(target, prepare(path)).unwrap());
    temp_dir
}

fn import_in(temp_dir: &TempDir, path: &str) -> Result<ImportResult, ProjectError> {
    import(&temp_dir.path().join(path), &ImportOptions::default())
}

#[test]
fn reads_only_the_repository_and_the_files_that_the_user_names() {
    for compose in [
        "include: [../other.yaml]",
        "include: [link.yaml]",
        "include: [{ path: a.yaml, env_file: ../other.env }]",
        "include: [{ path: a.yaml, env_file: .git/config }]",
        "services: { a: { extends: { file: ../other.yaml, service: web } } }",
    ] {
        let temp_dir =
            repository(&[("compose.yaml", compose), ("a.yaml", "")], &[("link.yaml", "../other.yaml")]);
        assert!(import_in(&temp_dir, "shop").unwrap_err().message.contains("leads outside"), "{compose}");
    }
    for name in ["compose.yaml", "Procfile"] {
        let temp_dir = repository(&[("app.json", "{}")], &[(name, "../other.yaml")]);
        assert!(import_in(&temp_dir, "shop").unwrap_err().message.contains("leads outside"), "{name}");
    }
    let temp_dir = repository(
        &[
            ("deploy/compose.yaml", "include: [../common.yaml]"),
            ("common.yaml", "services: { web: { image: a, environment: [A, B] } }"),
            (".env", "B=1"),
        ],
        &[("deploy/.env", "../../other.env")],
    );
    let overrides = vec![temp_dir.path().join("other.yaml")];
    let options = ImportOptions { overrides, ..ImportOptions::default() };
    let imported = import(&temp_dir.path().join("shop/deploy"), &options).unwrap();
    assert_eq!(imported.image.as_deref(), Some("other"));
    assert_eq!(variables(&parse_imported(&imported)), ["B=1"]);
    assert_notes(&imported, &[".env was skipped: it leads outside"]);
}

#[test]
fn copies_only_files_of_the_repository_and_never_through_links() {
    let compose = "services:
  web: { image: a, ports: [80] }
  db: { image: postgres, volumes: ['./a.conf:/a.conf', './key.conf:/key.conf', './.git/config:/git.conf'] }
  cache: { image: redis, volumes: ['./a.conf:/a.conf', './sub/b.conf:/b.conf'] }
  tool: { build: .git, volumes: ['./a.conf:/a.conf'] }";
    let temp_dir = repository(
        &[("compose.yaml", compose), ("a.conf", "a"), ("sub/b.conf", "b")],
        &[("db", ".."), ("key.conf", "../other.env"), ("cache/a.conf", "../../new"), ("cache/sub", "../..")],
    );
    let root = temp_dir.path().join("shop");
    let imported = import_in(&temp_dir, "shop").unwrap();
    let mut copies = Vec::new();
    for dependency in &imported.dependencies {
        dependency.check_destination(&root).unwrap();
        dependency.copy_files(&root).unwrap();
        copies.extend(dependency.files_to_copy.keys().map(|name| format!("{}/{name}", dependency.directory)));
    }
    copies.sort();
    assert_eq!(copies, ["shop-db/a.conf", "tool/a.conf"]);
    assert_eq!(fs::read_to_string(root.join("shop-db/a.conf")).unwrap(), "a");
    assert_eq!(fs::read_dir(temp_dir.path()).unwrap().count(), 3);
    assert_notes(&imported, &["db.volumes./key.conf`", "cache.volumes./a.conf`"]);

    // The output directory can be another one, with other links.
    let db = imported.dependencies.iter().find(|dependency| dependency.project == "shop-db").unwrap();
    for link in ["shop-db", "shop-db/a.conf"] {
        let output = repository(&[], &[(link, "../new")]);
        assert!(db.check_destination(&output.path().join("shop")).is_err(), "{link}");
    }
}
