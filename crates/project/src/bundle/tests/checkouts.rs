//! Packs one commit as git checks it out on Linux, Windows and macOS.

use std::fs::{self, Permissions};
use std::ops::ControlFlow;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use crate::bundle::{BundleError, PackPlan, pack};
use crate::{Directory, git};

const WINDOWS: [&str; 3] = ["core.autocrlf=true", "core.symlinks=false", "core.filemode=false"];

pub(super) fn run_git(directory: &Path, args: &[&str]) {
    let config =
        ["-c", "user.name=Test", "-c", "user.email=test@example.com", "-c", "protocol.file.allow=always"];
    git::run(directory, &[&config[..], args].concat()).unwrap_or_else(|| panic!("{args:?}"));
}

pub(super) fn commit(directory: &Path, files: &[(&str, &str)]) {
    for (path, text) in files {
        let path = directory.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        if text.starts_with("#!") {
            fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
        }
    }
    for args in [&["init", "-q"][..], &["add", "."], &["commit", "-qm", "Add files"]] {
        run_git(directory, args);
    }
}

/// Creates a repository with the application in `app/`, and returns its path.
fn repository(root: &Path) -> PathBuf {
    let (library, origin) = (root.join("library"), root.join("origin"));
    commit(&library, &[("tool", "#!/bin/sh\ntrue\n")]);
    commit(
        &origin,
        &[
            (".gitattributes", "*.bat text eol=crlf\n*.raw -text\n"),
            ("app/.dockerignore", "docs/old\n"),
            ("app/bin/start", "#!/bin/sh\nexec server\n"),
            ("app/docs/caf\u{e9}/\u{fc}ber.txt", "one\ntwo\n"),
            ("app/docs/cafz", "sorts between the two spellings\n"),
            ("app/docs/committed-e\u{301}/file", "keeps its name\n"),
            ("app/docs/old/file", "excluded\n"),
            ("app/committed-with.crlf", "a\r\nb\r\n"),
            ("app/run.bat", "echo\n"),
            ("app/data.raw", "a\r\n"),
            ("app/image", "\0\r\n"),
            ("app/ignored", "secret\n"),
            ("app/secret", "excluded\n"),
        ],
    );
    symlink("bin/start", origin.join("app/start")).unwrap();
    symlink("ignored", origin.join("app/.tempsignore")).unwrap();
    run_git(&origin, &["submodule", "-q", "add", library.to_str().unwrap(), "app/lib"]);
    commit(&origin, &[]);
    origin
}

fn clone(origin: &Path, name: &str, config: &[&str]) -> PathBuf {
    let clone = origin.with_file_name(name);
    run_git(origin, &["clone", "-q", "--no-checkout", ".", clone.to_str().unwrap()]);
    for (key, value) in config.iter().filter_map(|setting| setting.split_once('=')) {
        run_git(&clone, &["config", key, value]);
    }
    run_git(&clone, &["reset", "-q", "--hard"]);
    // On Windows these are global settings, which apply to submodules too.
    let flags = config.iter().flat_map(|setting| ["-c", setting]);
    run_git(&clone, &flags.chain(["submodule", "-q", "update", "--init"]).collect::<Vec<_>>());
    clone.join("app")
}

fn digest(directory: &Path) -> Result<String, BundleError> {
    let root = Directory::local(directory);
    let plan = PackPlan::with_generated_dockerfile(&root, ".temps/Dockerfile", "FROM scratch\n", &[])?;
    Ok(pack(&root, &plan, |_, _| ControlFlow::Continue(()))?.digest)
}

fn set_file_modes(directory: &Path, mode: u32) {
    for entry in fs::read_dir(directory).unwrap() {
        match entry.unwrap().path() {
            path if path.is_dir() => set_file_modes(&path, mode),
            path => fs::set_permissions(path, Permissions::from_mode(mode)).unwrap(),
        }
    }
}

#[test]
fn windows_checkout_gives_same_bundle() {
    let root = tempfile::tempdir().unwrap();
    let origin = repository(root.path());
    let (linux, windows) = (clone(&origin, "linux", &[]), clone(&origin, "windows", &WINDOWS));
    assert_eq!(fs::read_to_string(windows.join("lib/tool")).unwrap(), "#!/bin/sh\r\ntrue\r\n");
    assert_eq!(fs::read_to_string(windows.join("start")).unwrap(), "bin/start");
    fs::write(windows.join("docs/Thumbs.db"), "").unwrap();
    fs::write(linux.join("untracked"), "new\n").unwrap();
    fs::write(windows.join("untracked"), "new\r\n").unwrap();
    for mode in [0o644, 0o777] {
        set_file_modes(&windows, mode);
        assert_eq!(digest(&windows).unwrap(), digest(&linux).unwrap(), "{mode:o}");
    }
    fs::write(windows.join("start"), "../../outside").unwrap();
    assert!(matches!(digest(&windows), Err(BundleError::LinkEscapes { .. })));
}

#[test]
fn macos_checkout_gives_same_bundle() {
    let root = tempfile::tempdir().unwrap();
    let origin = repository(root.path());
    let (linux, macos) =
        (clone(&origin, "linux", &[]), clone(&origin, "macos", &["core.precomposeunicode=true"]));
    let decompose_names = |app: &Path| {
        let directory = app.join("docs/cafe\u{301}");
        fs::rename(app.join("docs/caf\u{e9}"), &directory).unwrap();
        fs::rename(directory.join("\u{fc}ber.txt"), directory.join("u\u{308}ber.txt")).unwrap();
    };
    decompose_names(&macos);
    fs::write(macos.join("docs/.DS_Store"), "").unwrap();
    fs::write(macos.join("._image"), b"\x00\x05\x16\x07\x00\x02").unwrap();
    assert_eq!(digest(&macos).unwrap(), digest(&linux).unwrap());
    decompose_names(&linux);
    assert_ne!(digest(&macos).unwrap(), digest(&linux).unwrap(), "on Linux these are different names");
}

#[test]
fn keeps_what_git_did_not_convert() {
    let root = tempfile::tempdir().unwrap();
    for (name, text) in [("crlf", "a\r\n"), ("lf", "a\n"), ("hidden", "a\n")] {
        fs::create_dir(root.path().join(name)).unwrap();
        fs::write(root.path().join(name).join("file"), text).unwrap();
    }
    fs::write(root.path().join("hidden/._config"), "not an AppleDouble file").unwrap();
    let [crlf, lf, hidden] = ["crlf", "lf", "hidden"].map(|name| digest(&root.path().join(name)).unwrap());
    assert!(crlf != lf && hidden != lf);
}

#[test]
fn ignores_repository_that_a_branch_contains() {
    let root = tempfile::tempdir().unwrap();
    let (inner, branch, marker) =
        (root.path().join("inner"), root.path().join("branch"), root.path().join("ran"));
    commit(&inner, &[("file", "text")]);
    let command = format!("touch {}; false", marker.display());
    for (key, value) in [("core.worktree", "."), ("core.filemode", "false"), ("core.fsmonitor", &command)] {
        run_git(&inner, &["config", "--file", ".git/config", key, value]);
    }
    commit(&branch, &[("temps.toml", "")]);
    fs::rename(inner.join(".git"), branch.join("context")).unwrap();
    digest(&branch.join("context")).unwrap();
    assert_eq!(git::head_commit(&branch.join("context")), None);
    assert!(!marker.exists());
}
