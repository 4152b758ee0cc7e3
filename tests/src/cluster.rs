//! Runs a cluster of the real binary on this machine.

pub(crate) mod access;
pub mod backend;
pub mod bucket;
pub mod deployment;
pub mod engines;
pub mod node;
mod power;
mod repositories;
pub mod settled;
mod start;
mod upgrade;

use std::collections::BTreeSet;
use std::io::Write;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, thread};

use serde_json::Value;
use tempfile::TempDir;

use crate::app::App;
use crate::clients::cli::{Cli, CliOutput};
use crate::error::{Context, Result, TestError};
use crate::load::Target;
use crate::machine::{Switch, leftovers};
use crate::{faults, wait};
use backend::Backend;
use deployment::{Deployment, Instance, deployment_number, json_list, json_str};
use node::Node;

pub use start::with_cluster;

/// How long a cluster may take to become ready on a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a deployment of [`App::quick`] may take on a busy machine.
pub const DEPLOY_TIMEOUT: Duration = Duration::from_secs(120);

/// A running cluster. Dropping it kills all its processes. Its directory is preserved unless
/// [`Cluster::close`] was called.
#[derive(Debug)]
pub struct Cluster {
    dir: Option<TempDir>,
    root: PathBuf,
    binary: PathBuf,
    /// The nodes, named `n1`, `n2` and so on.
    pub nodes: Vec<Node>,
    token: String,
    /// The virtual switch, if the nodes have separate networks. Declared after `nodes` so that it is dropped
    /// last.
    switch: Option<Switch>,
    backend: Backend,
    /// Whether new machines get disks that lose unsynced writes.
    has_volatile_disks: bool,
    /// The engine of new machines without volatile disks.
    dockerd: PathBuf,
}

impl Cluster {
    #[must_use]
    pub fn backend(&self) -> Backend {
        self.backend
    }

    /// Returns the address at which edges and instances can reach the test process.
    #[must_use]
    pub fn host_ip(&self) -> IpAddr {
        self.switch.as_ref().map_or(Ipv4Addr::LOCALHOST, Switch::address).into()
    }

    /// Returns the virtual switch that connects the machines.
    ///
    /// # Errors
    /// Fails if the nodes share the loopback interface.
    pub fn switch(&self) -> Result<&Switch> {
        self.switch.as_ref().ok_or_else(|| TestError::new("the nodes do not have separate networks"))
    }

    /// Creates a single-use join token.
    ///
    /// # Errors
    /// Fails if the cluster returns no token.
    pub fn join_token(&self) -> Result<String> {
        let response = self.cli().json(&["cluster", "token"])?;
        let token = json_str(&response, "token");
        if token.is_empty() {
            Err(TestError::new(format!("the response contains no join token: {response}")))
        } else {
            Ok(token)
        }
    }

    /// Returns the directory that holds all files of this cluster.
    #[must_use]
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Returns a CLI with all nodes as endpoints.
    #[must_use]
    pub fn cli(&self) -> Cli {
        self.cli_at(&(0..self.nodes.len()).collect::<Vec<_>>())
    }

    /// Returns a CLI with the given nodes as endpoints, in order.
    #[must_use]
    pub fn cli_at(&self, nodes: &[usize]) -> Cli {
        Cli {
            binary: self.binary.clone(),
            endpoints: nodes.iter().map(|i| self.nodes[*i].config.listen_addr.to_string()).collect(),
            token: self.token.clone(),
            home: self.root.join("home"),
            variables: Vec::new(),
            timeout: DEPLOY_TIMEOUT,
            namespace: None,
        }
    }

    /// Returns a CLI that runs on a node's machine and connects only to that node.
    ///
    /// # Errors
    /// Fails if the node does not run on its own simulated machine.
    pub fn cli_on(&self, node: usize) -> Result<Cli> {
        let namespace = Some(self.nodes[node].machine()?.namespace().to_owned());
        Ok(Cli { namespace, ..self.cli_at(&[node]) })
    }

    /// Writes the application to disk and returns its directory.
    ///
    /// # Errors
    /// Fails if the files cannot be written.
    pub fn write_app(&self, app: &App) -> Result<String> {
        Ok(app.write(&self.root, self.backend)?.to_string_lossy().into_owned())
    }

    /// Returns all edges as load targets.
    #[must_use]
    pub fn edges(&self) -> Vec<Target> {
        self.edges_of(&(0..self.nodes.len()).collect::<Vec<_>>())
    }

    /// Returns the edges of the given nodes as load targets.
    #[must_use]
    pub fn edges_of(&self, nodes: &[usize]) -> Vec<Target> {
        let target_for = |i: &usize| Target {
            name: self.nodes[*i].name.clone(),
            address: self.nodes[*i].config.edge_addr,
            cli: Some(self.cli_at(nodes)),
        };
        nodes.iter().map(target_for).collect()
    }

    /// Returns the number of nodes whose status is `up`.
    #[must_use]
    pub fn up_node_count(&self) -> usize {
        let status = self.cli().json(&["cluster", "status"]).unwrap_or_default();
        json_list(&status, "nodes").iter().filter(|node| json_str(node, "status") == "up").count()
    }

    /// Returns the index of the leader according to the given nodes.
    #[must_use]
    pub fn leader_seen_by(&self, nodes: &[usize]) -> Option<usize> {
        let status = self.cli_at(nodes).json(&["cluster", "status"]).ok()?;
        let leader = json_list(&status, "nodes").iter().find(|n| n.get("leader") == Some(&Value::Bool(true)));
        let name = json_str(leader?, "name");
        self.nodes.iter().position(|node| node.name == name)
    }

    /// Waits for a leader and returns its index in `nodes`.
    ///
    /// # Errors
    /// Fails if there is no leader within a minute.
    pub fn leader(&self) -> Result<usize> {
        let all_nodes: Vec<usize> = (0..self.nodes.len()).collect();
        wait::find("a leader", START_TIMEOUT, || self.leader_seen_by(&all_nodes))
    }

    /// Reconnects all machines, restarts stopped engines and servers, and waits until all nodes are up.
    ///
    /// # Errors
    /// Fails if a node does not come back.
    pub fn heal(&mut self) -> Result {
        for node in &mut self.nodes {
            node.heal_machine()?;
            if !node.is_up() {
                node.restart()?;
            }
        }
        // Ask each server directly. A node counts as up until its lease ends, even while its server is still
        // starting.
        for node in 0..self.nodes.len() {
            wait::until("every server to rejoin", START_TIMEOUT, || {
                self.cli_at(&[node]).json(&["cluster", "status"]).is_ok_and(|status| status["quorum"] == true)
            })?;
        }
        let node_count = self.nodes.len();
        wait::until("all nodes to be up again", START_TIMEOUT, || self.up_node_count() == node_count)
    }

    /// Deploys `app` and waits for the deployment to finish, successfully or not.
    ///
    /// # Errors
    /// Fails if the command cannot run or reports no deployment.
    pub fn deploy(&self, app: &App) -> Result<(CliOutput, Deployment)> {
        let path = self.write_app(app)?;
        let output = self.cli().run(&["deploy", "-p", app.project(), &path, "-y", "--json"])?;
        let number = deployment_number(&output.json()?)?;
        Ok((output, self.deployment(number)?))
    }

    /// Deploys `app` and expects the deployment to succeed.
    ///
    /// # Errors
    /// Fails if the deployment does not succeed.
    pub fn deploy_ok(&self, app: &App) -> Result<Deployment> {
        let (output, deployment) = self.deploy(app)?;
        if output.code == 0 && deployment.phase == "succeeded" {
            return Ok(deployment);
        }
        Err(TestError::new(format!(
            "the deployment of {} did not succeed: {output:#?}\n{}",
            app.version(),
            deployment.timeline()
        )))
    }

    /// Starts a deployment without waiting for it and returns its number.
    ///
    /// # Errors
    /// Fails if the cluster rejects the deployment.
    pub fn deploy_detached(&self, app: &App) -> Result<u64> {
        let path = self.write_app(app)?;
        let response = self.cli().json(&["deploy", "-p", app.project(), &path, "-y", "--detach"])?;
        deployment_number(&response)
    }

    /// Fetches the current state of a deployment.
    ///
    /// # Errors
    /// Fails if no node returns the deployment.
    pub fn deployment(&self, number: u64) -> Result<Deployment> {
        Deployment::from_json(&self.cli().json(&["deployments", "show", &number.to_string()])?)
    }

    /// Waits until a deployment satisfies `condition`.
    ///
    /// # Errors
    /// Fails if `timeout` expires first.
    pub fn await_deployment(
        &self,
        number: u64,
        description: &str,
        timeout: Duration,
        condition: impl Fn(&Deployment) -> bool,
    ) -> Result<Deployment> {
        let mut last_state = Deployment::default();
        let result = wait::find(&format!("deployment #{number} {description}"), timeout, || {
            last_state = self.deployment(number).ok()?;
            condition(&last_state).then(|| last_state.clone())
        });
        result.map_err(|error| TestError::new(format!("{error}\n{}", last_state.timeline())))
    }

    /// Waits until a deployment has finished.
    ///
    /// # Errors
    /// Fails if `timeout` expires first.
    pub fn await_finished(&self, number: u64, timeout: Duration) -> Result<Deployment> {
        self.await_deployment(number, "to finish", timeout, |d| d.ended)
    }

    /// Returns a project's instances, except those in the state `gone`, `exited` or `lost`.
    ///
    /// # Errors
    /// Fails if no node returns the project's status.
    pub fn instances(&self, project: &str) -> Result<Vec<Instance>> {
        let status = self.cli().json(&["status", "-p", project])?;
        let entries = json_list(&status, "environments").iter().flat_map(|e| json_list(e, "instances"));
        let mut instances: Vec<_> = entries.map(Instance::from_json).collect();
        instances.retain(|i| !matches!(i.state.as_str(), "gone" | "exited" | "lost"));
        instances.sort();
        Ok(instances)
    }

    /// Returns the PIDs of a project's running application processes, regardless of what the cluster reports.
    #[must_use]
    pub fn app_pids(&self, project: &str) -> BTreeSet<u32> {
        self.app_pids_with_env(&format!("TEMPS_PROJECT={project}"))
    }

    /// Returns the PID of the application process of an instance such as `i7`.
    ///
    /// # Errors
    /// Fails if the instance is not running.
    pub fn app_pid(&self, instance: &str) -> Result<u32> {
        let pids = self.app_pids_with_env(&format!("TEMPS_INSTANCE={instance}"));
        pids.into_iter().next().ok_or_else(|| TestError::new(format!("{instance} is not running")))
    }

    fn app_pids_with_env(&self, variable: &str) -> BTreeSet<u32> {
        let is_match = |pid: &u32| {
            let is_sample_app =
                fs::read_link(format!("/proc/{pid}/exe")).is_ok_and(|exe| exe.ends_with("hello"));
            let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
            is_sample_app && environment.split(|byte| *byte == 0).any(|entry| entry == variable.as_bytes())
        };
        let pids: Vec<u32> = match self.backend {
            Backend::Processes => {
                faults::processes_using(&self.root).into_iter().map(|(pid, _)| pid).collect()
            }
            Backend::Docker => self.nodes.iter().flat_map(Node::instance_pids).collect(),
        };
        pids.into_iter().filter(is_match).collect()
    }

    /// Kills all processes of the cluster.
    fn kill_all(&mut self) -> Result {
        for node in &mut self.nodes {
            node.kill()?;
        }
        in_parallel(&mut self.nodes, Node::destroy)?;
        // Children of the killed processes take a moment to exit.
        for (pid, cmdline) in faults::processes_using(&self.root) {
            faults::await_exit(pid).context(format!("a process is still running: {cmdline}"))?;
        }
        Ok(())
    }

    /// Kills all processes and deletes the directory.
    ///
    /// # Errors
    /// Fails if a process is left behind, in which case the directory is preserved.
    pub fn close(mut self) -> Result {
        self.kill_all()?;
        if let Some(dir) = self.dir.take() {
            leftovers::remove_tree(&dir.keep())?;
        }
        Ok(())
    }
}

/// Runs `work` on all items in parallel.
fn in_parallel<I: Send, T: Send>(
    items: impl IntoIterator<Item = I>,
    work: impl Fn(I) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    let work = &work;
    let results: Vec<Result<T>> = thread::scope(|scope| {
        let handles: Vec<_> = items.into_iter().map(|item| scope.spawn(move || work(item))).collect();
        let panic_error = |_| Err(TestError::new("a thread panicked"));
        handles.into_iter().map(|handle| handle.join().unwrap_or_else(panic_error)).collect()
    });
    results.into_iter().collect()
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let Some(dir) = self.dir.take() else {
            return;
        };
        let kill_result = self.kill_all();
        let path = dir.keep();
        leftovers::exempt_from_cleanup(&path);
        let mut stderr = std::io::stderr();
        // If stderr is closed, there is nowhere to report the error.
        let _ = writeln!(stderr, "the cluster's data is kept in {}", path.display());
        if let Err(error) = kill_result {
            let _ = writeln!(stderr, "{error}");
        }
    }
}
