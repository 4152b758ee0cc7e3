//! Sandboxes applications that run as local processes, so that they cannot access the node's keys, its Raft
//! log or other instances.
//!
//! Applications run as the same user as the server, so file permissions cannot isolate them. Landlock
//! isolates them without privileges: a process drops rights for itself and its descendants, and cannot
//! inspect less restricted processes.
//!
//! Landlock grants rights only on whole directory trees, so a confined process cannot create files directly
//! in any ancestor of the data directory. Processes are therefore confined only if their user cannot write to
//! those ancestors anyway. They are not confined if, for example, the data directory is under `/tmp` or the
//! server runs as root.

use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::{fs, io};

use landlock::{
    Access, AccessFs, CompatLevel, Compatible, PathBeneath, PathFd, Ruleset, RulesetAttr, RulesetCreated,
    RulesetCreatedAttr, RulesetError,
};
use nix::unistd::{AccessFlags, access};
use serde::{Deserialize, Serialize};

use super::landlock::{MIN_ABI, is_supported, spawn_restricted};

/// Subdirectories of the data directory that are private to the node. Other subdirectories may belong to
/// applications, so they remain accessible.
const PRIVATE_DIRS: [&str; 11] = [
    "artifacts",
    "backups",
    "builds",
    "bundles",
    "containers",
    "history",
    "identity",
    "instances",
    "logs",
    "raft",
    "repositories",
];

/// The parts of the node's data directory that a process may access.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Confinement {
    /// Canonical path of the data directory.
    #[serde(rename = "data")]
    pub(crate) data_dir: PathBuf,
    /// Paths inside the data directory that belong to the process.
    #[serde(rename = "open")]
    pub(crate) allowed_paths: Vec<PathBuf>,
}

/// Spawns a command, confined if `confinement` is given.
pub(crate) fn spawn(confinement: Option<&Confinement>, command: &mut Command) -> io::Result<Child> {
    match confinement {
        Some(confinement) => confinement.spawn(command),
        None => command.spawn(),
    }
}

impl Confinement {
    fn spawn(&self, command: &mut Command) -> io::Result<Child> {
        spawn_restricted(self.rules().map_err(io::Error::other)?, || command.spawn())
    }

    fn rules(&self) -> Result<RulesetCreated, RulesetError> {
        let full_access = AccessFs::from_all(MIN_ABI);
        let file_access = AccessFs::from_file(MIN_ABI);
        let mut rules = Ruleset::default()
            .set_compatibility(CompatLevel::HardRequirement)
            .handle_access(full_access)?
            .set_compatibility(CompatLevel::BestEffort)
            .handle_access(AccessFs::Truncate)?
            .create()?;
        let mut paths = self.allowed_paths.clone();
        let mut ancestors = Vec::new();
        collect_paths(&self.data_dir, &mut paths, &mut ancestors);
        for path in ancestors {
            // Grant only the right to list this directory.
            if let Ok(fd) = PathFd::new(path) {
                rules = rules.add_rule(PathBeneath::new(fd, AccessFs::ReadDir))?;
            }
        }
        for path in paths {
            let access = if path.is_dir() { full_access } else { file_access };
            // Some system files cannot be opened; skip them.
            if let Ok(fd) = PathFd::new(path) {
                rules = rules.add_rule(PathBeneath::new(fd, access | AccessFs::Truncate))?;
            }
        }
        Ok(rules)
    }
}

/// If applications cannot be sandboxed, returns a user-facing reason. The sandbox would deny them access to
/// `data_dir`.
pub(crate) fn unavailable_reason(data_dir: &Path) -> Option<String> {
    if !is_supported() {
        return Some(
            "the kernel has no Landlock support; sandboxing requires Linux 5.19 or later with Landlock enabled"
                .to_owned(),
        );
    }
    let writable_ancestor =
        data_dir.ancestors().skip(1).find(|dir| access(*dir, AccessFlags::W_OK).is_ok())?;
    let user = if nix::unistd::geteuid().is_root() { "root" } else { "the user that runs this server" };
    Some(format!("{user} can write to {}, which contains the data directory", writable_ancestor.display()))
}

/// Adds every path on this machine, except the node's private data, to `paths`. Adds the data directory and
/// its ancestors to `ancestors`.
fn collect_paths(data_dir: &Path, paths: &mut Vec<PathBuf>, ancestors: &mut Vec<PathBuf>) {
    let mut parents: Vec<&Path> = data_dir.ancestors().skip(1).collect();
    parents.reverse();
    for dir in parents {
        paths.extend(list_dir(dir).filter(|path| !data_dir.starts_with(path)));
        ancestors.push(dir.to_owned());
    }
    let is_private = |path: &PathBuf| {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        // Old Raft logs are renamed with a suffix, as in `raft.before-1`.
        PRIVATE_DIRS
            .iter()
            .any(|private_dir| name == *private_dir || name.starts_with(&format!("{private_dir}.")))
    };
    paths.extend(list_dir(data_dir).filter(|path| path.is_dir() && !is_private(path)));
    ancestors.push(data_dir.to_owned());
}

/// Lists the entries of a directory. Skips symlinks, because access to a symlink follows the rules for its
/// target.
fn list_dir(dir: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_type().is_ok_and(|kind| !kind.is_symlink())).map(|entry| entry.path())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::Command;

    use super::{Confinement, unavailable_reason};

    #[test]
    #[ignore = "needs Landlock"]
    fn confined_process_can_access_everything_except_node_data() {
        let tmp = tempfile::tempdir().unwrap();
        let root = fs::canonicalize(tmp.path()).unwrap();
        let data_dir = root.join("data");
        let reason = unavailable_reason(&data_dir).unwrap_or_default();
        assert!(!reason.contains("Landlock"), "{reason}");
        assert!(reason.contains(" can write to "), "temporary directories are world-writable: {reason}");
        for (file, text) in [
            ("data/identity/node.key", "KEY"),
            ("data/instances/i1/home/mine", "mine"),
            ("data/instances/i2/home/others", "OTHERS"),
            ("data/raft.before-1/log", "LOG"),
            ("data/table.json", "TABLE"),
            ("data/uploads/picture", "picture"),
            ("beside/file", "beside"),
        ] {
            let path = root.join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let home = data_dir.join("instances/i1/home");
        let confinement = Confinement { data_dir: data_dir.clone(), allowed_paths: vec![home.clone()] };
        let run_script = |script: &str| {
            let stdout_file = fs::File::create(home.join("out")).unwrap();
            let mut shell = Command::new("/bin/sh");
            shell.args(["-c", script]).current_dir(&root).stdout(stdout_file);
            let status = confinement.spawn(&mut shell).unwrap().wait().unwrap();
            (status.success(), fs::read_to_string(home.join("out")).unwrap())
        };
        let read_result = run_script("cat data/instances/i1/home/mine data/uploads/picture beside/file");
        assert_eq!(read_result, (true, "minepicturebeside".to_owned()));
        for file in ["identity/node.key", "instances/i2/home/others", "raft.before-1/log", "table.json"] {
            assert!(!run_script(&format!("cat data/{file} 2>&1")).0, "{file}");
            assert!(!run_script(&format!("echo x > data/{file}")).0, "{file}");
        }
        let move_script = "echo new > beside/new && mv beside/new data/uploads/new && rm data/uploads/new";
        assert!(run_script(move_script).0, "files can still be moved");
        let inspect_script = format!("readlink /proc/{}/cwd", std::process::id());
        assert!(!run_script(&inspect_script).0, "the process cannot inspect the server");
    }
}
