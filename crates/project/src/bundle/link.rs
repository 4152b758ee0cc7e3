//! Checks that a symbolic link stays inside the directory, also through other links, and makes it relative so
//! that it works on another machine.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::path::{Component, Path, PathBuf};

use crate::Directory;

/// As many links as Linux follows.
const LINKS_MAX: usize = 40;

/// The relative target of the link at `link`, if following it never leaves `root`. `link` is relative to
/// `root`. Parts that do not exist are taken as plain names.
pub(super) fn inside(root: &Directory, link: &Path, target: &Path) -> Option<PathBuf> {
    if !stays_inside(root, link, target) {
        return None;
    }
    if !target.is_absolute() {
        return Some(target.to_owned());
    }
    // The same place, counted from where the link is.
    let ups = link.parent().into_iter().flat_map(Path::iter).map(|_| "..");
    let relative: PathBuf = ups.map(PathBuf::from).chain([below(root, target)?]).collect();
    Some(if relative.as_os_str().is_empty() { PathBuf::from(".") } else { relative })
}

fn stays_inside(root: &Directory, link: &Path, target: &Path) -> bool {
    let mut at: Vec<OsString> =
        link.parent().into_iter().flat_map(|parent| parent.iter().map(OsString::from)).collect();
    let mut left: VecDeque<Part> = VecDeque::new();
    if !take(root, target, &mut left) {
        return false;
    }
    let mut links = 0;
    while let Some(part) = left.pop_front() {
        let name = match part {
            Part::Name(name) => name,
            Part::Top => {
                at.clear();
                continue;
            }
            Part::Up => {
                if at.pop().is_none() {
                    return false;
                }
                continue;
            }
        };
        at.push(name);
        if let Ok(next) = root.read_link(at.iter().collect::<PathBuf>()) {
            links += 1;
            at.pop();
            if links > LINKS_MAX || !take(root, &next, &mut left) {
                return false;
            }
        }
    }
    true
}

enum Part {
    /// Back to the top of the directory.
    Top,
    Up,
    Name(OsString),
}

/// Puts the parts of a path before those that are left, unless it is absolute and leads elsewhere.
fn take(root: &Directory, path: &Path, left: &mut VecDeque<Part>) -> bool {
    let inner = if path.is_absolute() { below(root, path) } else { Some(path.to_owned()) };
    let Some(inner) = inner else { return false };
    for component in inner.components().rev() {
        match component {
            Component::Prefix(_) | Component::RootDir => return false,
            Component::CurDir => {}
            Component::ParentDir => left.push_front(Part::Up),
            Component::Normal(name) => left.push_front(Part::Name(name.to_owned())),
        }
    }
    if path.is_absolute() {
        left.push_front(Part::Top);
    }
    true
}

/// The part of an absolute path below `root`, whichever links lead to `root` on this machine.
fn below(root: &Directory, path: &Path) -> Option<PathBuf> {
    // The author of a pushed tree does not know where it is written.
    if root.is_confined() {
        return None;
    }
    let root = root.path().canonicalize().ok()?;
    let above: Vec<&Path> = path.ancestors().collect();
    let top = above.into_iter().rev().find(|above| above.canonicalize().is_ok_and(|real| real == root))?;
    path.strip_prefix(top).ok().map(Path::to_owned)
}
