//! Starts git and the hook so that they can read the system's programs and a few named directories, and nothing else.
//!
//! This uses Landlock, which needs no privileges. On a kernel without it the programs run unconfined, and only the handle of
//! `temps_project::Directory` keeps a commit inside its tree.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use landlock::{
    ABI, Access, AccessFs, Ruleset, RulesetAttr, RulesetCreatedAttr, RulesetError, Scope, path_beneath_rules,
};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::process::{Child, Command};

/// The oldest interface that lets git move files between directories: that of Linux 5.19.
const OLDEST: ABI = ABI::V2;
/// The interface whose rights are restricted, as far as the kernel has them.
const WANTED: ABI = ABI::V6;
/// Programs, libraries, and what is needed to resolve names and check certificates.
const SYSTEM: [&str; 23] = [
    "/usr",
    "/bin",
    "/lib",
    "/lib64",
    "/nix/store",
    "/gnu/store",
    "/dev/urandom",
    "/etc/ld.so.cache",
    "/etc/alternatives",
    "/etc/localtime",
    "/etc/passwd",
    "/etc/nsswitch.conf",
    "/etc/hosts",
    "/etc/host.conf",
    "/etc/resolv.conf",
    "/etc/gai.conf",
    "/etc/ssl/certs",
    "/etc/ssl/cert.pem",
    "/etc/ssl/openssl.cnf",
    "/etc/pki/tls/certs",
    "/etc/pki/ca-trust",
    "/etc/ca-certificates",
    "/etc/crypto-policies",
];

/// The files that a program may use.
#[derive(Clone, Debug)]
pub(crate) struct Sandbox {
    read: Vec<PathBuf>,
    write: Vec<PathBuf>,
}

/// A program in a process group of its own, which is killed when this is dropped. A deployment never ends with it.
#[derive(Debug)]
pub(crate) struct Running {
    pub(crate) child: Child,
    group: Option<Pid>,
}

impl Drop for Running {
    fn drop(&mut self) {
        // Usually nobody is left.
        let _ = self.group.map(|group| killpg(group, Signal::SIGKILL));
    }
}

impl Sandbox {
    /// Allows the system's files and `programs`, except for the node's `data` directory if that is among them.
    pub(crate) fn new(programs: &[&Path], data: &Path) -> Self {
        let all = SYSTEM.iter().map(Path::new).chain(programs.iter().copied());
        let mut open: Vec<_> = all.filter_map(|path| path.canonicalize().ok()).collect();
        let mut read = Vec::new();
        while let Some(path) = open.pop() {
            if !data.starts_with(&path) {
                read.push(path);
            } else if path != data {
                // Rights are given for whole trees, so its entries take its place.
                let entries = path.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
                open.extend(entries.filter(|entry| !entry.is_symlink()));
            }
        }
        Self { read, write: vec![PathBuf::from("/dev/null")] }
    }

    pub(crate) fn reading(mut self, path: &Path) -> Self {
        self.read.push(path.to_owned());
        self
    }

    pub(crate) fn writing(mut self, path: &Path) -> Self {
        self.write.push(path.to_owned());
        self
    }

    /// Starts a program with pipes for its input and output.
    pub(crate) fn spawn(&self, command: &mut Command) -> io::Result<Running> {
        command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let runtime = tokio::runtime::Handle::current();
        // A thread gives up its rights for itself and for what it starts, so this one exits afterwards.
        let spawn = || {
            let _runtime = runtime.enter();
            self.enter().map_err(io::Error::other)?;
            command.spawn()
        };
        let spawned = std::thread::scope(|scope| scope.spawn(spawn).join());
        let child =
            spawned.unwrap_or_else(|_| Err(io::Error::other("the thread that starts it panicked")))?;
        let group = child.id().and_then(|id| i32::try_from(id).ok()).map(Pid::from_raw);
        Ok(Running { child, group })
    }

    fn enter(&self) -> Result<(), RulesetError> {
        if !is_supported() {
            return Ok(());
        }
        Ruleset::default()
            .handle_access(AccessFs::from_all(WANTED))?
            .scope(Scope::from_all(WANTED))?
            .create()?
            .add_rules(path_beneath_rules(&self.read, AccessFs::from_read(WANTED)))?
            .add_rules(path_beneath_rules(&self.write, AccessFs::from_all(WANTED)))?
            .restrict_self()
            .map(drop)
    }
}

fn is_supported() -> bool {
    let required =
        landlock::Compatible::set_compatibility(Ruleset::default(), landlock::CompatLevel::HardRequirement);
    required.handle_access(AccessFs::from_all(OLDEST)).and_then(Ruleset::create).is_ok()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tokio::process::Command;

    use super::{Sandbox, is_supported};

    #[tokio::test]
    async fn a_program_uses_what_it_was_given_and_no_other_file_of_the_node() {
        if !is_supported() {
            let note = "skipped: sandbox: the kernel has no Landlock\n";
            return std::io::Write::write_all(&mut std::io::stderr(), note.as_bytes()).unwrap();
        }
        let machine = tempfile::tempdir().unwrap();
        let prefix = machine.path().canonicalize().unwrap();
        for file in ["bin/tool", "data/admin-token", "data/cache/object", "data/push/file"] {
            fs::create_dir_all(prefix.join(file).parent().unwrap()).unwrap();
            fs::write(prefix.join(file), "content").unwrap();
        }
        // The data directory is below the prefix of a program.
        let sandbox = Sandbox::new(&[&prefix], &prefix.join("data"));
        let sandbox = sandbox.reading(&prefix.join("data/cache")).writing(&prefix.join("data/push"));
        let server = format!("cat /proc/{}/environ", std::process::id());
        for (script, allowed) in [
            ("cat bin/tool data/cache/object data/push/file", true),
            ("mkdir data/push/new && mv data/push/file data/push/new/", true),
            ("cat data/admin-token", false),
            ("ls data", false),
            ("echo x > data/cache/object", false),
            ("ln -s ../admin-token data/push/link && cat data/push/link", false),
            ("ln data/admin-token data/push/hard", false),
            (&server, false),
        ] {
            let mut running =
                sandbox.spawn(Command::new("/bin/sh").args(["-c", script]).current_dir(&prefix)).unwrap();
            assert_eq!(running.child.wait().await.unwrap().success(), allowed, "{script}");
        }
    }
}
