//! Changes the binary and the log format of a running cluster.

use std::path::Path;

use nix::sys::signal::Signal;

use super::deployment::json_str;
use super::node::Node;
use super::{Cluster, DEPLOY_TIMEOUT, START_TIMEOUT};
use crate::error::{Context, Result, TestError};
use crate::{check, check_eq, faults, parallel, wait};

impl Node {
    /// Sends `signal` to the server, and waits until it has exited.
    pub fn stop_server(&mut self, signal: Signal) -> Result {
        check!(self.is_up(), "the server exited unexpectedly: {}", self.log_tail(20));
        faults::signal(self.server_pid().ok_or_else(|| TestError::new("the server has no PID"))?, signal)?;
        wait::until("the server to exit", START_TIMEOUT, || !self.is_up())
    }
}

impl Cluster {
    /// Selects the binary of the CLI and of new nodes.
    pub fn use_binary(&mut self, binary: &Path) {
        binary.clone_into(&mut self.binary);
    }

    /// Stops a node's server with `signal` and starts another binary. Waits until that has replaced the edge
    /// and all nodes are up.
    pub fn restart_with_binary(&mut self, index: usize, binary: &Path, signal: Signal) -> Result {
        let cli = self.cli_at(&[index]);
        let node = &mut self.nodes[index];
        let old_edge = node.edge_pid();
        node.stop_server(signal)?;
        node.use_binary(binary);
        node.restart()?;
        wait::until("the node to restart with the other binary", START_TIMEOUT, || {
            cli.json(&["cluster", "status"]).is_ok_and(|status| status["quorum"] == true)
        })
        .context(node.log_tail(20))?;
        wait::until("the edge to be replaced", START_TIMEOUT, || node.edge_pid() != old_edge)?;
        wait::until("all nodes to be up", START_TIMEOUT, || self.up_node_count() == self.nodes.len())
    }

    /// Restarts the servers as the package does, in the order follower, leader, follower, and raises the log format.
    /// Runs `check` after each step.
    pub fn upgrade_in_turn(&mut self, binary: &Path, check: impl Fn() -> Result) -> Result {
        let (leader, old_format) = (self.leader()?, self.log_format()?);
        for node in [(leader + 1) % 3, leader, (leader + 2) % 3] {
            self.restart_with_binary(node, binary, Signal::SIGTERM)?;
            check()?;
            self.await_equal_hashes()?;
        }
        self.use_binary(binary);
        check_eq!(self.log_format()?, old_format, "the log format before the switch");
        self.raise_log_format()?;
        check!(self.log_format()? > old_format, "the log format was not raised");
        check()
    }

    pub fn log_format(&self) -> Result<u64> {
        let status = self.cli().json(&["cluster", "status"])?;
        status["version"].as_u64().ok_or_else(|| TestError::new(format!("no log format in {status}")))
    }

    /// Switches to the newest log format.
    pub fn raise_log_format(&self) -> Result {
        let (cli, mut refusal) = (self.cli(), String::new());
        // Retry, because the command is refused until the last node has reported its new version.
        wait::until("the new log format", START_TIMEOUT, || {
            cli.text(&["cluster", "upgrade", "-y"]).map_err(|error| refusal = error.to_string()).is_ok()
        })
        .context(refusal)?;
        let status = cli.json(&["cluster", "status"])?;
        check_eq!(status["version"], status["known_version"], "the log format");
        Ok(())
    }

    /// Waits until each node has reported the same state hash as the first. It compares pairs at the same log index,
    /// because the log of a cluster with a database never stops growing.
    pub fn await_equal_hashes(&self) -> Result {
        let state_on = |node| {
            let status = self.cli_at(&[node]).json(&["cluster", "status"])?;
            Ok((status["index"].as_u64(), json_str(&status, "state_hash")))
        };
        (1..self.nodes.len()).try_for_each(|node| {
            let (first, other) = wait::find("two nodes at the same log index", DEPLOY_TIMEOUT, || {
                parallel::both(|| state_on(0), || state_on(node))
                    .ok()
                    .filter(|(first, other)| first.0 == other.0)
            })?;
            check!(!first.1.is_empty(), "the first node reports no state hash");
            check_eq!(first, other, "the states of the first node and of {}", self.nodes[node].name);
            Ok(())
        })
    }
}
