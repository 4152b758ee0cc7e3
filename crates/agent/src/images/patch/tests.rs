//! Layers that no engine builds, but that a base image can bring. `tests/images/patch.rs` has the ordinary ones.

use std::io;
use std::sync::Arc;

use tar::EntryType::{self, Directory, Link, Regular, Symlink};
use tar::Header;

use crate::store::{ChunkPin, Store};

fn entry(entry_type: EntryType, name: &str, link: &str) -> Vec<u8> {
    let mut header = Header::new_ustar();
    header.set_entry_type(entry_type);
    header.set_size(0);
    header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
    header.set_link_name_literal(link).unwrap();
    header.set_cksum();
    header.as_bytes().to_vec()
}

fn file(name: &str) -> Vec<u8> {
    entry(Regular, name, "")
}

/// Returns the names in the patch.
fn patch(layers: [&[Vec<u8>]; 3]) -> io::Result<Vec<String>> {
    let dir = tempfile::tempdir()?;
    let pin = ChunkPin::new(Arc::new(Store::open(dir.path().to_owned())?));
    let [lower, old, new] = layers
        .map(|entries| pin.write_file(&mut [entries.concat(), vec![0; 1024]].concat().as_slice()).unwrap());
    let mut patch = Vec::new();
    super::write(&pin, &[&lower], (&old, &new), u64::MAX, &mut patch)?;
    let mut archive = tar::Archive::new(patch.as_slice());
    archive.entries()?.map(|entry| Ok(entry?.path()?.display().to_string())).collect()
}

#[test]
fn has_only_the_changes_and_their_directories() {
    let [a, b, c] = ["a/", "b/", "c/"].map(|name| entry(Directory, name, ""));
    let old = [a.clone(), file("a/kept"), b.clone(), file("b/kept"), file("b/old"), c, file("c/old")];
    let new = [a, file("a/kept"), b, file("b/kept"), file("b/new")];
    assert_eq!(patch([&[], &old, &new]).unwrap(), ["b/", "b/new", "b/.wh.old", ".wh.c"]);
}

#[test]
fn refuses_an_old_layer_that_could_leave_something_behind() {
    let mut other_version = file("z");
    other_version[263..265].copy_from_slice(b"01");
    other_version[345..348].copy_from_slice(b"etc");
    let extension = |key| {
        let mut archive = tar::Builder::new(Vec::new());
        archive.append_pax_extensions([(key, &b"1"[..])]).unwrap();
        archive.get_ref().clone()
    };
    for (case, old) in [
        ("a prefix that only Go reads", vec![other_version]),
        ("a file behind a link", vec![entry(Symlink, "a", "bin"), file("a/sh")]),
        ("a target behind a link", vec![entry(Symlink, "a", "bin"), entry(Link, "z", "a/sh")]),
        ("a parent directory", vec![entry(Directory, "a", ""), file("a/../z")]),
        ("a repeated path", vec![file("z"), file("z")]),
        ("a whiteout", vec![file(".wh.etc")]),
        ("another size", vec![extension("size"), file("z")]),
        ("an overlay attribute", vec![extension("SCHILY.xattr.trusted.overlay.opaque"), file("z")]),
    ] {
        assert_eq!(patch([&[], &old, &[]]).expect_err(case).kind(), io::ErrorKind::Unsupported, "{case}");
    }
}

#[test]
fn refuses_to_hide_what_a_lower_layer_may_have() {
    let behind_link = [entry(Directory, "a", ""), entry(Symlink, "a", "."), file("a/z")];
    for lower in [&[file("./z")], &behind_link[1..], &behind_link] {
        assert_eq!(patch([lower, &[file("z")], &[]]).unwrap_err().kind(), io::ErrorKind::Unsupported);
    }
    assert_eq!(patch([&[entry(Directory, "./", ""), file("z-2")], &[file("z")], &[]]).unwrap(), [".wh.z"]);
}

#[test]
fn refuses_too_many_changes() {
    let new: Vec<_> = (0..=super::MAX_CHANGES).map(|number| file(&format!("{number:05}"))).collect();
    assert_eq!(patch([&[], &[], &new[1..]]).unwrap().len(), super::MAX_CHANGES);
    assert_eq!(patch([&[], &[], &new]).unwrap_err().kind(), io::ErrorKind::Unsupported);
}
