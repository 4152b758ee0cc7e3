//! What happens to a node's whole machine: it loses power, shuts down, and boots.

use std::fs::{self, OpenOptions};
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::Signal;

use super::{Node, Shape};
use crate::trouble::{Context, Result, Trouble};
use crate::{faults, wait};

/// `TimeoutStopSec` of `temps.service`.
const SHUTDOWN: Duration = Duration::from_secs(120);

impl Node {
    /// Has its edge listen on all addresses, publishes its own, and starts its address helper.
    pub(crate) fn serve_public_addresses(&mut self) -> Result {
        let Shape { edge, secure, .. } = self.shape;
        let lines = format!("http = \"[::]:{}\"\npublic = [\"{}\"]", edge.port(), edge.ip());
        let settings = fs::read_to_string(self.config())?.replace(&format!("http = \"{edge}\""), &lines);
        fs::write(self.config(), settings.replace(&secure.to_string(), &format!("[::]:{}", secure.port())))?;
        self.start_address_helper()
    }

    fn start_address_helper(&mut self) -> Result {
        let log = OpenOptions::new().create(true).append(true).open(self.log())?;
        let mut command = self.place()?.command(&self.binary);
        command.args(["address-helper", "--config"]).arg(self.config());
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        self.address_helper = Some(command.spawn().context(self.binary.display())?);
        Ok(())
    }

    pub(super) fn kill_address_helper(&mut self) -> Result {
        if let Some(helper) = &mut self.address_helper {
            helper.kill()?;
            helper.wait()?;
        }
        Ok(())
    }

    /// Cuts its machine's power. The cable goes first, so that no other machine sees a connection close.
    ///
    /// # Errors
    /// When it has no network of its own, or a process survives.
    pub fn power_off(&mut self) -> Result {
        self.place()?.pull_cable()?;
        self.kill()?;
        self.kill_address_helper()?;
        let mut pids: Vec<u32> = self.edge_pid().into_iter().collect();
        match self.machine_mut() {
            Ok(machine) => {
                machine.engine.kill()?;
                machine.engine.pids().into_iter().try_for_each(faults::slay)?;
            }
            Err(_) => pids.extend(self.instance_pids()),
        }
        self.end_all(pids)?;
        self.place()?.remove_temporary_addresses()
    }

    /// Shuts its machine down in order, as `temps.service` does.
    ///
    /// # Errors
    /// When its server does not exit.
    pub fn shut_down(&mut self) -> Result {
        let pid = self.server_pid().ok_or_else(|| Trouble::new(format!("{} has no server", self.name)))?;
        faults::signal(pid, Signal::SIGUSR1)?;
        wait::until("the server to drain its node and exit", SHUTDOWN, || !self.is_up())?;
        self.power_off()
    }

    /// Boots its machine.
    ///
    /// # Errors
    /// When its engine or its server cannot be started.
    pub fn power_on(&mut self) -> Result {
        self.place()?.plug_cable()?;
        self.heal_machine()?;
        if self.address_helper.is_some() {
            self.start_address_helper()?;
        }
        self.restart()
    }

    /// Whether its server asks for a reboot. The request is removed, as `temps-reboot.service` does.
    #[must_use]
    pub fn take_reboot_request(&self) -> bool {
        fs::remove_file(self.dir.join("reboot-request")).is_ok()
    }
}
