use std::collections::BTreeMap;
use std::fs;
use std::ops::ControlFlow;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::time::{Duration, SystemTime};

use super::pack::pack_with_limit;
use super::{Bundle, BundleError, PackPlan, pack};
use crate::Directory;

mod checkouts;
mod credentials;
mod deltas;
mod git_ignored;
mod working_dir;

fn project_dir(files: &[(&str, &str)]) -> tempfile::TempDir {
    let root = tempfile::tempdir().unwrap();
    for (path, text) in files {
        let path = root.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    root
}

fn pack_dir(root: &Path) -> Bundle {
    pack_with(root, &PackPlan::bundle())
}

fn pack_with(root: &Path, plan: &PackPlan) -> Bundle {
    pack(&Directory::local(root), plan, |_, _| ControlFlow::Continue(())).unwrap()
}

fn pack_error(root: &Path) -> String {
    pack(&Directory::local(root), &PackPlan::bundle(), |_, _| ControlFlow::Continue(()))
        .unwrap_err()
        .to_string()
}

/// Lists each entry's mode, path, link target and contents.
fn list_entries(bundle: Bundle) -> Vec<String> {
    let mtime = mtime(&bundle);
    let mut archive = tar::Archive::new(zstd::Decoder::new(bundle.file).unwrap());
    let entries = archive.entries().unwrap().map(|entry| {
        let mut entry = entry.unwrap();
        let header = entry.header();
        assert_eq!((header.mtime().unwrap(), header.uid().unwrap(), header.gid().unwrap()), (mtime, 0, 0));
        let mode = header.mode().unwrap();
        let path = entry.path().unwrap().display().to_string();
        let link =
            entry.link_name().unwrap().map_or(String::new(), |target| format!(" -> {}", target.display()));
        let mut text = String::new();
        std::io::Read::read_to_string(&mut entry, &mut text).unwrap();
        format!("{mode:o} {path}{link} {text}").trim_end().to_owned()
    });
    entries.collect()
}

/// Lists the paths of all entries but directories.
fn file_paths(bundle: Bundle) -> Vec<String> {
    let mut archive = tar::Archive::new(zstd::Decoder::new(bundle.file).unwrap());
    let entries = archive.entries().unwrap().map(Result::unwrap);
    let files = entries.filter(|entry| !entry.header().entry_type().is_dir());
    files.map(|entry| entry.path().unwrap().display().to_string()).collect()
}

/// Returns the mtime of the first entry.
fn mtime(bundle: &Bundle) -> u64 {
    let mut file = bundle.file.try_clone().unwrap();
    let mut archive = tar::Archive::new(zstd::Decoder::new(&file).unwrap());
    let mtime = archive.entries().unwrap().next().unwrap().unwrap().header().mtime().unwrap();
    std::io::Seek::rewind(&mut file).unwrap();
    mtime
}

#[test]
fn same_size_content_change_changes_mtime() {
    let root = project_dir(&[("index.html", "one"), ("style.css", "x")]);
    let first_mtime = mtime(&pack_dir(root.path()));
    fs::write(root.path().join("index.html"), "two").unwrap();
    let second_mtime = mtime(&pack_dir(root.path()));
    assert_ne!(first_mtime, second_mtime, "a file server would treat the file as unchanged");
    let range = 1_000_000_000..1_300_000_000;
    assert!(range.contains(&first_mtime) && range.contains(&second_mtime), "{first_mtime} {second_mtime}");
    fs::write(root.path().join("index.html"), "one").unwrap();
    assert_eq!(mtime(&pack_dir(root.path())), first_mtime);
}

#[test]
fn build_context_honours_dockerignore() {
    let root = project_dir(&[
        (".dockerignore", "**\n!src\nsrc/*.tmp\n!deep/er/kept\n"),
        (".tempsignore", "*.log\nsecret/\n"),
        (".git/HEAD", "ref"),
        ("Dockerfile", "FROM scratch"),
        ("other", "x"),
        ("src/main.rs", "x"),
        ("src/a.tmp", "x"),
        ("src/a.log", "x"),
        ("deep/er/kept", "x"),
        ("deep/er/out", "x"),
        ("deep/out/x", "x"),
    ]);
    // Excluded entries may be of any file type.
    nix::unistd::mkfifo(&root.path().join("deep/pipe"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    let paths = |plan: &PackPlan| -> Vec<String> {
        let lines = list_entries(pack_with(root.path(), plan));
        lines.iter().map(|line| line.split(' ').nth(1).unwrap().to_owned()).collect()
    };
    assert_eq!(
        paths(&PackPlan::build_context("Dockerfile")),
        [".dockerignore", "Dockerfile", "deep", "deep/er", "deep/er/kept", "src", "src/main.rs"]
    );
    // A Dockerfile in a subdirectory is packed even if `.tempsignore` excludes it.
    fs::create_dir(root.path().join("secret")).unwrap();
    fs::write(root.path().join("secret/Dockerfile"), "FROM x").unwrap();
    fs::write(root.path().join("secret/other"), "x").unwrap();
    let packed_paths = paths(&PackPlan::build_context("secret/Dockerfile"));
    assert!(packed_paths.contains(&"secret/Dockerfile".to_owned()), "{packed_paths:?}");
    assert!(
        !packed_paths.iter().any(|path| path == "secret/other" || path == "Dockerfile"),
        "{packed_paths:?}"
    );
    // The Dockerfile's own ignore file takes precedence.
    fs::write(root.path().join("secret/Dockerfile.dockerignore"), "*\n!other\n").unwrap();
    assert_eq!(
        paths(&PackPlan::build_context("secret/Dockerfile")),
        [".dockerignore", "other", "secret", "secret/Dockerfile", "secret/Dockerfile.dockerignore"]
    );
    // `.dockerignore` does not apply to plain bundles.
    fs::remove_file(root.path().join("deep/pipe")).unwrap();
    assert!(paths(&PackPlan::bundle()).contains(&"other".to_owned()));
}

#[test]
fn generated_dockerfile_replaces_existing_one() {
    let root = project_dir(&[
        (".dockerignore", "*.md\n!node_modules/kept"),
        ("a.md", "x"),
        ("server.js", "x"),
        ("node_modules/left-pad/index.js", "x"),
        ("node_modules/kept/index.js", "x"),
        (".temps/Dockerfile", "an older one"),
    ]);
    let excludes = ["node_modules".to_owned()];
    let plan = PackPlan::with_generated_dockerfile(
        &Directory::local(root.path()),
        ".temps/Dockerfile",
        "FROM scratch\n",
        &excludes,
    )
    .unwrap();
    let bundle = pack_with(root.path(), &plan);
    let digest = bundle.digest.clone();
    assert_eq!(
        list_entries(bundle),
        [
            "755 .temps",
            "755 node_modules",
            "755 node_modules/kept",
            "644 node_modules/kept/index.js x",
            "644 server.js x",
            "644 .temps/Dockerfile FROM scratch",
            "644 .dockerignore *.md\n!node_modules/kept\n.temps\n.dockerignore",
        ]
    );
    assert!(root.path().join("a.md").exists() && !root.path().join(".temps/.x").exists());
    assert_eq!(fs::read_to_string(root.path().join(".temps/Dockerfile")).unwrap(), "an older one");
    assert_eq!(pack_with(root.path(), &plan).digest, digest);
    let other_plan = PackPlan::with_generated_dockerfile(
        &Directory::local(root.path()),
        ".temps/Dockerfile",
        "FROM other\n",
        &excludes,
    )
    .unwrap();
    assert_ne!(pack_with(root.path(), &other_plan).digest, digest);

    // The generated `.temps` directory replaces a file of the same name. The project has no other files, so
    // the bundle counts as empty.
    let root = project_dir(&[(".temps", "x")]);
    let plan = PackPlan::with_generated_dockerfile(
        &Directory::local(root.path()),
        ".temps/Dockerfile",
        "FROM scratch\n",
        &[],
    )
    .unwrap();
    let error = pack(&Directory::local(root.path()), &plan, |_, _| ControlFlow::Continue(())).unwrap_err();
    assert!(matches!(error, BundleError::Empty { .. }), "{error}");
}

#[test]
fn digest_is_reproducible() {
    let dir_a = project_dir(&[("b/2", "two"), ("a", "one"), ("b/1", "x"), ("run.sh", "#!/bin/sh")]);
    let dir_b = project_dir(&[("run.sh", "#!/bin/sh"), ("b/1", "x"), ("a", "one"), ("b/2", "two")]);
    fs::set_permissions(dir_a.path().join("run.sh"), fs::Permissions::from_mode(0o700)).unwrap();
    fs::set_permissions(dir_b.path().join("run.sh"), fs::Permissions::from_mode(0o775)).unwrap();
    fs::set_permissions(dir_b.path().join("a"), fs::Permissions::from_mode(0o600)).unwrap();
    let yesterday = SystemTime::now() - Duration::from_secs(86_400);
    fs::File::options().write(true).open(dir_b.path().join("a")).unwrap().set_modified(yesterday).unwrap();
    let (first, second) = (pack_dir(dir_a.path()), pack_dir(dir_b.path()));
    assert_eq!(first.digest, second.digest);
    assert_eq!((first.digest.len(), first.files), (64, 4));
    assert_eq!(first.bytes, first.file.metadata().unwrap().len());
    assert_eq!(
        list_entries(first),
        ["644 a one", "755 b", "644 b/1 x", "644 b/2 two", "755 run.sh #!/bin/sh"],
    );

    fs::write(dir_b.path().join("a"), "One").unwrap();
    assert_ne!(pack_dir(dir_b.path()).digest, second.digest, "different contents should change the digest");
}

#[test]
fn packs_long_paths_empty_files_and_deep_directories() {
    let long_path = format!("{}/{}", "d".repeat(120), "f".repeat(200));
    let root = project_dir(&[(&long_path, ""), ("x/y/z/w", "deep")]);
    fs::create_dir(root.path().join("empty")).unwrap();
    let bundle = pack_dir(root.path());
    let entries = list_entries(bundle);
    assert!(entries.contains(&format!("644 {long_path}")), "{entries:?}");
    assert!(entries.contains(&"755 empty".to_owned()), "{entries:?}");
    assert!(entries.contains(&"644 x/y/z/w deep".to_owned()), "{entries:?}");
}

#[test]
fn excludes_ignored_paths() {
    let root = project_dir(&[
        (".tempsignore", "*.log\nnode_modules/\n"),
        (".git/HEAD", "ref"),
        ("a.log", "x"),
        ("node_modules/left-pad/index.js", "x"),
        ("server", "x"),
    ]);
    // An excluded pipe is not an error.
    let fifo_path = root.path().join("pipe.log");
    nix::unistd::mkfifo(&fifo_path, nix::sys::stat::Mode::S_IRWXU).unwrap();
    assert_eq!(
        list_entries(pack_dir(root.path())),
        ["644 .tempsignore *.log\nnode_modules/", "644 server x"]
    );
}

#[test]
fn preserves_internal_symlinks() {
    let root = project_dir(&[("bin/server", "x"), ("lib/a", "y")]);
    symlink("server", root.path().join("bin/current")).unwrap();
    symlink("../lib/a", root.path().join("bin/a")).unwrap();
    symlink("missing", root.path().join("bin/dangling")).unwrap();
    symlink("lib", root.path().join("libs")).unwrap();
    let entries = list_entries(pack_dir(root.path()));
    for link in ["bin/current -> server", "bin/a -> ../lib/a", "bin/dangling -> missing", "libs -> lib"] {
        assert!(entries.contains(&format!("777 {link}")), "{entries:?}");
    }
    assert!(
        !entries.iter().any(|line| line.contains("libs/a")),
        "symlinks should not be followed: {entries:?}"
    );
}

#[test]
fn rejects_escaping_symlinks() {
    for target in ["/etc/passwd", "../outside", "../../x", "b/../../x", "up/../../x", "loop-a"] {
        let root = project_dir(&[("sub/b/file", "x")]);
        // Each of these links stays inside the directory on its own, but following `up/../..` escapes it.
        symlink("../..", root.path().join("sub/b/top")).unwrap();
        symlink("sub", root.path().join("up")).unwrap();
        symlink("loop-b", root.path().join("loop-a")).unwrap();
        symlink("loop-a", root.path().join("loop-b")).unwrap();
        symlink(target, root.path().join("link")).unwrap();
        if target != "loop-a" {
            fs::remove_file(root.path().join("loop-a")).unwrap();
            fs::remove_file(root.path().join("loop-b")).unwrap();
            let message = format!(
                "link is a symbolic link to {target}, which is outside of the project directory. The link would be broken on a node; copy the target into the project directory, or add the link to .tempsignore"
            );
            assert_eq!(pack_error(root.path()), message);
        } else {
            assert!(pack_error(root.path()).contains("symbolic link"));
        }
    }
    // This link escapes the directory by way of a second link that is valid on its own.
    let root = project_dir(&[("sub/file", "x")]);
    symlink("..", root.path().join("sub/top")).unwrap();
    symlink("sub/top/../passwd", root.path().join("z")).unwrap();
    assert!(pack_error(root.path()).starts_with("z is a symbolic link to sub/top/../passwd"));
}

#[test]
fn pipes_and_sockets_are_refused() {
    let root = project_dir(&[("a", "x")]);
    nix::unistd::mkfifo(&root.path().join("pipe"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    assert_eq!(
        pack_error(root.path()),
        "pipe is a named pipe and cannot be deployed; remove it, or add it to .tempsignore"
    );
    fs::remove_file(root.path().join("pipe")).unwrap();
    let _listener = std::os::unix::net::UnixListener::bind(root.path().join("sock")).unwrap();
    assert_eq!(
        pack_error(root.path()),
        "sock is a socket and cannot be deployed; remove it, or add it to .tempsignore"
    );
}

#[test]
fn rejects_empty_or_missing_directory() {
    let root = project_dir(&[(".git/HEAD", "x")]);
    fs::create_dir(root.path().join("empty")).unwrap();
    assert_eq!(pack_error(root.path()), format!("there is nothing to deploy in {}", root.path().display()));
    let dir_with_file = project_dir(&[("a", "x")]);
    assert!(pack_error(&dir_with_file.path().join("a")).ends_with("is not a directory"));
    assert!(pack_error(&dir_with_file.path().join("none")).ends_with("is not a directory"));
}

#[test]
fn rejects_oversized_bundle_and_lists_largest_entries() {
    // Incompressible bytes from a small generator with a fixed seed.
    let mut seed = 7_u64;
    let mut random_byte = || {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (seed >> 33) as u8
    };
    let root = project_dir(&[("small", "x")]);
    fs::create_dir(root.path().join("target")).unwrap();
    fs::write(root.path().join("target/big"), (0..300_000).map(|_| random_byte()).collect::<Vec<_>>())
        .unwrap();
    let error = pack_with_limit(&Directory::local(root.path()), &PackPlan::bundle(), 100_000, &mut |_, _| {
        ControlFlow::Continue(())
    })
    .unwrap_err();
    assert!(matches!(error, BundleError::TooLarge { .. }));
    assert_eq!(
        error.to_string(),
        "the bundle is larger than 100kB; the largest parts are target (300kB), small (1B). Add unneeded files to .tempsignore"
    );
}

#[test]
fn reports_progress_to_completion() {
    let root = project_dir(&[("a", "12345"), ("b", "678")]);
    let mut reports = BTreeMap::new();
    pack(&Directory::local(root.path()), &PackPlan::bundle(), |done, total| {
        reports.insert(done, total);
        ControlFlow::Continue(())
    })
    .unwrap();
    let error =
        pack(&Directory::local(root.path()), &PackPlan::bundle(), |_, _| ControlFlow::Break(())).unwrap_err();
    assert!(matches!(error, BundleError::Cancelled));
    assert_eq!(reports.into_iter().collect::<Vec<_>>(), [(5, 16), (8, 16), (13, 16), (16, 16)]);
}

#[test]
fn digest_of_watched_files_ignores_the_others() {
    let digest = |changed: (&str, &str), pattern: &str| {
        let root = project_dir(&[("api/app.py", "1"), ("web/app.py", "1"), ("shared/a", ""), changed]);
        pack_with(
            root.path(),
            &PackPlan::bundle().watching("apps".to_owned(), &[pattern, "apps/shared"].map(str::to_owned)),
        )
        .watched_files
    };
    let original = digest(("api/app.py", "1"), "apps/api");
    assert!(original.is_some());
    assert_eq!(digest(("web/app.py", "2"), "apps/api"), original);
    assert_ne!(digest(("api/app.py", "2"), "apps/api"), original);
    assert_ne!(digest(("api/new.py", ""), "apps/api"), original);
    // A pattern with a typo must not make every change look irrelevant.
    assert_eq!(digest(("api/app.py", "1"), "apps/apu"), None);
}
