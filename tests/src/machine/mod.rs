//! Simulated machines for nodes that run containers. Each is a network namespace with its own Docker engine,
//! connected to a shared switch. The load and the CLI reach them from the host.
//!
//! Namespace and interface names contain the test's process ID, and each cluster directory records its owner,
//! so that [`leftovers`] can clean up after a killed run. This module manages only a machine's network and
//! engine, not the programs that run on it.

mod api;
mod containers;
mod disk;
mod engine;
mod isolated;
mod layers;
pub mod leftovers;
mod memory;
mod net;
mod power;
mod router;
mod unmanaged;

use std::ffi::OsStr;
use std::fs;
use std::io::Write;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::error::{Context, Result, TestError};

pub use self::containers::Container;
pub use self::disk::Disk;
pub use self::engine::Engine;
pub(crate) use self::engine::{DOCKERD, newest_dockerd};
pub(crate) use self::layers::{mark_as_pulled, share_layers};
pub use self::net::command_in_namespace;
pub use self::net::{NetNamespace, Switch};
pub use isolated::IsolatedNetwork;
pub use router::Router;
pub use unmanaged::UnmanagedContainer;

/// Programs that a machine needs. `dockerd` must come first, because `check_netns_supported` skips it.
const REQUIRED_PROGRAMS: [&str; 4] = ["dockerd", "ip", "iptables", "nsenter"];

/// A machine connected to a switch. It is destroyed on drop.
#[derive(Debug)]
pub struct Machine {
    pub netns: NetNamespace,
    destroyed: bool,
    pub engine: Engine,
    /// Empty if the machine keeps its files on the host's file system, where no write is lost.
    disks: Vec<Disk>,
}

impl Machine {
    /// Connects a machine to the switch and starts its engine, which keeps its files under `dir`.
    pub fn start(switch: &Switch, dir: &Path) -> Result<Self> {
        Self::start_with_engine(switch, dir, Path::new(DOCKERD), None)
    }

    /// Like [`Machine::start`], but runs the program `dockerd`. If `disk_bytes` is set, stores images and containers
    /// on a tmpfs of that size.
    pub fn start_with_engine(
        switch: &Switch,
        dir: &Path,
        dockerd: &Path,
        disk_bytes: Option<u64>,
    ) -> Result<Self> {
        let netns = switch.attach_namespace()?;
        let mut engine = Engine::new(netns.name(), dir.to_owned());
        dockerd.clone_into(&mut engine.program);
        if let Some(disk_bytes) = disk_bytes {
            fs::create_dir_all(engine.data_dir())?;
            let size = format!("size={disk_bytes}");
            run("mount", &["-t", "tmpfs", "-o", &size, "tmpfs", &engine.data_dir().to_string_lossy()])?;
        }
        let mut machine = Self { netns, engine, disks: Vec::new(), destroyed: false };
        machine.engine.start()?;
        Ok(machine)
    }

    /// Returns the machine's address on the switch.
    #[must_use]
    pub fn address(&self) -> Ipv4Addr {
        self.netns.address()
    }

    /// Returns the name of the machine's network namespace.
    #[must_use]
    pub fn namespace(&self) -> &str {
        self.netns.name()
    }

    /// Returns a command that runs on this machine.
    #[must_use]
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        self.netns.command(program)
    }

    /// Stops the containers and the engine, deletes their files and disconnects the machine.
    pub fn destroy(&mut self) -> Result {
        if std::mem::replace(&mut self.destroyed, true) {
            return Ok(());
        }
        let destroy_result = self.engine.destroy().and(self.unmount_disks());
        let netns_result = self.netns.remove();
        destroy_result.and(netns_result)
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if let Err(error) = self.destroy() {
            // There is nowhere to report a closed stderr.
            let _ = writeln!(std::io::stderr(), "cannot clean up {}: {error}", self.netns.name());
        }
    }
}

/// Checks that this host has the privileges and programs that simulated machines need.
pub fn check_supported() -> Result {
    require_programs(&REQUIRED_PROGRAMS)
}

/// Checks that this host can create and partition network namespaces. Does not need an engine.
pub fn check_netns_supported() -> Result {
    require_programs(&REQUIRED_PROGRAMS[1..])?;
    let netns = Switch::new()?.attach_namespace()?;
    let unused_address = [Ipv4Addr::new(192, 0, 2, 1)];
    netns.partition_from(&unused_address)?;
    netns.rejoin(&unused_address)
}

fn require_programs(programs: &[&str]) -> Result {
    if !nix::unistd::geteuid().is_root() {
        return Err(TestError::new("network namespaces and Docker engines need root"));
    }
    match programs.iter().find(|program| find_program(program).is_none()) {
        Some(program) => {
            Err(TestError::new(format!("{program} is not installed; run: scripts/setup --docker")))
        }
        None => Ok(()),
    }
}

/// Looks up a program in `PATH` and the common system directories.
pub(crate) fn find_program(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let system_dirs = ["/usr/local/sbin", "/usr/sbin", "/sbin", "/usr/bin"].map(PathBuf::from);
    std::env::split_paths(&path).chain(system_dirs).map(|dir| dir.join(program)).find(|file| file.is_file())
}

/// Runs a program and returns its stdout. Fails if it exits with an error.
pub(crate) fn run(program: &str, arguments: &[&str]) -> Result<String> {
    let path = find_program(program).ok_or_else(|| TestError::new(format!("{program} is not installed")))?;
    let mut command = Command::new(path);
    command.args(arguments);
    capture_stdout(command, program)
}

/// Runs a command and returns its stdout. Fails if it exits with an error.
pub fn capture_stdout(mut command: Command, program: &str) -> Result<String> {
    let output = command.output().context(program)?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(TestError::new(format!("{command:?}: {}", stderr.trim())))
}

/// Unmounts everything under a directory, innermost mounts first.
fn unmount_under(dir: &Path) -> Result {
    let mounts = fs::read_to_string("/proc/self/mountinfo")?;
    let mount_points = mounts.lines().filter_map(|line| line.split(' ').nth(4));
    let mut mount_points: Vec<&str> =
        mount_points.filter(|mount_point| Path::new(mount_point).starts_with(dir)).collect();
    mount_points.sort_unstable_by_key(|mount_point| std::cmp::Reverse(mount_point.len()));
    for mount_point in mount_points {
        // Lazy unmount: a busy mount is detached now and released with its last user. The path is not resolved,
        // because that fails on a disk without power.
        run("umount", &["--lazy", "--no-canonicalize", mount_point])?;
    }
    Ok(())
}
