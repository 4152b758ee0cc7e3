//! Starts the server of a recovered node in such a way that it keeps running after `temps recover` exits.

use std::fs::File;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use nix::unistd::{User, geteuid, getgid, getuid, setegid, seteuid};
use tokio::net::TcpStream;

use super::Report;
use crate::config::{Config, DEFAULT_CONFIG_PATH};
use crate::server::files;

const UNIT: &str = "temps.service";

pub(super) enum Launcher {
    /// Start the server as the package's systemd service, which runs as the given user.
    Service(User),
    /// Start the server as a background process, with the given configuration file if there is one.
    Process(Option<PathBuf>),
}

/// While this guard exists, the process runs as the systemd service's user, so that new files belong to that
/// user.
pub(super) struct ServiceUser;

impl Launcher {
    pub(super) fn choose(config: Option<&Path>) -> Result<Self> {
        let has_unit = config.is_none_or(|path| path == Path::new(DEFAULT_CONFIG_PATH))
            && unit_property("LoadState").is_some_and(|state| state == "loaded");
        if !has_unit {
            return Ok(Self::Process(config.map(std::path::absolute).transpose()?));
        }
        ensure!(
            geteuid().is_root(),
            "a recovery starts {UNIT}, which only root can do; repeat the command with sudo"
        );
        let name = unit_property("User").unwrap_or_else(|| "root".to_owned());
        Ok(Self::Service(
            User::from_name(&name)?.with_context(|| format!("the user {name} of {UNIT} does not exist"))?,
        ))
    }

    pub(super) fn act_as_server(&self) -> Result<Option<ServiceUser>> {
        let Self::Service(user) = self else { return Ok(None) };
        let guard = ServiceUser;
        setegid(user.gid)
            .and_then(|()| seteuid(user.uid))
            .with_context(|| format!("cannot act as {}", user.name))?;
        Ok(Some(guard))
    }

    /// Starts the server unless it is already running, and waits until it listens.
    pub(super) async fn start(&self, config: &Config, report: Report<'_>) -> Result<()> {
        if files::check_unlocked(&config.data_dir).is_err() {
            return Ok(());
        }
        let Self::Process(config_path) = self else {
            let output =
                tokio::process::Command::new("systemctl").args(["enable", "--now", UNIT]).output().await?;
            ensure!(
                output.status.success(),
                "{UNIT} did not start; see `journalctl -u temps`, and then repeat this command"
            );
            report(&format!("Started {UNIT}"));
            return Ok(());
        };
        let log_path = config.data_dir.join("server.log");
        let log = File::options().create(true).append(true).open(&log_path)?;
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("server").args(config_path.iter().flat_map(|path| [Path::new("--config"), path]));
        // Use a new process group, so that neither Ctrl-C nor closing the terminal stops the server.
        let mut server =
            command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).process_group(0).spawn()?;
        report(&format!(
            "Started the server as process {}, with its log in {}. No service starts it again after a reboot",
            server.id(),
            log_path.display()
        ));
        while TcpStream::connect(local_address(config)).await.is_err() {
            if let Some(status) = server.try_wait()? {
                bail!(
                    "the server has exited ({status}); see {}, and then repeat this command",
                    log_path.display()
                );
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    }
}

impl Drop for ServiceUser {
    fn drop(&mut self) {
        // This cannot fail, because a process may always return to its real IDs.
        let _ = seteuid(getuid()).and_then(|()| setegid(getgid()));
    }
}

/// Returns the address at which this machine can reach its own node's API. The advertised address is not
/// used, because a machine behind NAT may be unable to reach it.
pub(super) fn local_address(config: &Config) -> SocketAddr {
    match config.listen_addr {
        address if !address.ip().is_unspecified() => address,
        SocketAddr::V4(address) => (Ipv4Addr::LOCALHOST, address.port()).into(),
        SocketAddr::V6(address) => (Ipv6Addr::LOCALHOST, address.port()).into(),
    }
}

/// Reads a property of the Temps systemd unit. Returns `None` if the property is empty or systemd is not
/// running.
fn unit_property(name: &str) -> Option<String> {
    let output =
        Command::new("systemctl").args(["show", "--value", "--property", name, UNIT]).output().ok()?;
    let value = String::from_utf8(output.stdout).ok()?.trim().to_owned();
    (output.status.success() && !value.is_empty()).then_some(value)
}
