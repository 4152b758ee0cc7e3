//! Directories in which somebody works: files are written, vanish, may not be read, and are linked.

use std::fs::{self, File, Permissions};
use std::io::Write;
use std::ops::ControlFlow;
use std::os::unix::fs::{PermissionsExt, symlink};

use nix::unistd::{Uid, setfsuid};

use super::{app, listed, packed, refused};
use crate::Directory;
use crate::bundle::{Plan, pack};

#[test]
fn what_is_written_meanwhile_is_taken_as_it_was() {
    let root = app(&[("app.log", "one\n"), ("cache/x", "x"), ("emptied", "long ago"), ("z", "z")]);
    let at = |name: &str| root.path().join(name);
    let bundle = pack(&Directory::local(root.path()), &Plan::bundle(), |_, _| {
        // Called for the first time when the first file was read once.
        File::options().append(true).open(at("app.log")).unwrap().write_all(b"more\n").unwrap();
        let _ = fs::remove_file(at("cache/x"));
        fs::write(at("emptied"), "s").unwrap();
        ControlFlow::Continue(())
    })
    .unwrap();
    assert_eq!(bundle.files, 3);
    assert_eq!(listed(bundle), ["644 app.log one", "755 cache", "644 emptied s", "644 z z"]);
}

#[test]
fn a_file_that_is_shortened_while_it_is_read_is_read_again() {
    let long = "x".repeat(300_000);
    let root = app(&[("database", &long)]);
    let mut shortened = false;
    let bundle = pack(&Directory::local(root.path()), &Plan::bundle(), |done, _| {
        // Everything is read once before it is packed.
        if done > 300_000 && !std::mem::replace(&mut shortened, true) {
            File::options().write(true).open(root.path().join("database")).unwrap().set_len(5).unwrap();
        }
        ControlFlow::Continue(())
    })
    .unwrap();
    assert!(shortened);
    assert_eq!(listed(bundle), ["644 database xxxxx"]);
}

#[test]
fn an_absolute_link_into_the_directory_leads_to_the_same_place_on_a_node() {
    let root = app(&[("storage/index.html", "picture"), ("public/deep/x", "x")]);
    let elsewhere = tempfile::tempdir().unwrap();
    let other_name = elsewhere.path().join("project");
    symlink(root.path(), &other_name).unwrap();
    symlink(root.path().join("storage"), root.path().join("public/storage")).unwrap();
    symlink(other_name.join("storage/index.html"), root.path().join("public/deep/page")).unwrap();
    symlink(root.path().join("gone"), root.path().join("dangling")).unwrap();
    symlink(root.path(), root.path().join("top")).unwrap();
    // By way of a link that is absolute itself.
    symlink("public/storage/index.html", root.path().join("current")).unwrap();
    let links: Vec<String> =
        listed(packed(root.path())).into_iter().filter(|line| line.starts_with("777")).collect();
    assert_eq!(
        links,
        [
            "777 current -> public/storage/index.html",
            "777 dangling -> gone",
            "777 public/deep/page -> ../../storage/index.html",
            "777 public/storage -> ../storage",
            "777 top -> .",
        ]
    );
}

#[test]
fn an_absolute_link_that_only_begins_in_the_directory_is_refused_by_name() {
    for target in ["storage/../../x", "public/out/hosts"] {
        let root = app(&[("storage/x", "x"), ("public/x", "x")]);
        symlink(root.path().join(target), root.path().join("bad")).unwrap();
        if target.contains("out") {
            symlink("/etc", root.path().join("public/out")).unwrap();
        }
        let why = refused(root.path());
        assert!(why.starts_with("bad is a symbolic link to "), "{why}");
    }
}

#[test]
fn the_links_of_editors_stop_nothing() {
    let root = app(&[("app.py", "x")]);
    symlink("me@laptop.4711:1700000000", root.path().join(".#app.py")).unwrap();
    symlink("gone.txt", root.path().join("current")).unwrap();
    assert_eq!(listed(packed(root.path())).len(), 3);
}

#[test]
fn what_may_not_be_read_is_named_with_the_line_that_leaves_it_out() {
    let check = || {
        // Root may read everything; this thread is nobody where files are concerned.
        setfsuid(Uid::from_raw(65_534));
        let root = app(&[("pgdata/PG_VERSION", "x"), ("keys/id_rsa", "x"), ("server", "x")]);
        for (closed, line) in [("pgdata", "/pgdata"), ("keys/id_rsa", "/keys/id_rsa")] {
            fs::set_permissions(root.path().join(closed), Permissions::from_mode(0o000)).unwrap();
            let list = root.path().join(".tempsignore");
            assert_eq!(
                refused(root.path()),
                format!(
                    "you have no permission to read {closed}; if the application does not need it, add the line `{line}` to {}",
                    list.display()
                )
            );
            let mut list = File::options().append(true).create(true).open(list).unwrap();
            writeln!(list, "{line}").unwrap();
        }
        assert_eq!(
            listed(packed(root.path())),
            ["644 .tempsignore /pgdata\n/keys/id_rsa", "755 keys", "644 server x"]
        );
        fs::set_permissions(root.path().join("pgdata"), Permissions::from_mode(0o700)).unwrap();
    };
    std::thread::spawn(check).join().unwrap();
}

#[test]
fn a_list_that_windows_saved_leaves_out_what_it_names() {
    let root =
        app(&[(".tempsignore", "\u{feff}secret\r\n*.log\r\n"), ("secret", "x"), ("a.log", "x"), ("a", "x")]);
    assert_eq!(listed(packed(root.path())).len(), 2);
    let wide: Vec<u8> = "\u{feff}secret\r\n*.log\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(root.path().join(".tempsignore"), wide).unwrap();
    let bundle = packed(root.path());
    assert_eq!(bundle.files, 2);
}
