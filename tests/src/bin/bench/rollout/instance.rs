//! The sample application, started and stopped without a cluster.

use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use temps_tests::app::App;
use temps_tests::cluster::Cluster;
use temps_tests::ground::Ground;
use temps_tests::machine::{Machine, Stranger};
use temps_tests::paths;
use temps_tests::trouble::{Context, Result};

const IMAGE: &str = "by-hand";
/// As in a cluster, containers have a network of their own, in which they start more slowly than in the default one.
const NETWORK: &str = "by-hand";
const PORT: &str = "8080";
/// More than there are processes in one update.
const ADDRESSES: usize = 256;

/// Where instances are started: on the engines of a cluster's machines in turns, or as processes where it has none.
pub(super) struct Hosts<'a> {
    machines: Vec<&'a Machine>,
    /// Of processes. They are chosen beforehand: one that starts while a port is tried holds that port for a moment.
    addresses: Vec<SocketAddr>,
    started: AtomicUsize,
}

impl<'a> Hosts<'a> {
    pub(super) fn of(cluster: &'a Cluster) -> Result<Self> {
        let mut machines = Vec::new();
        if cluster.ground() == Ground::Docker {
            let source = App::named(IMAGE, "v0")?.write(cluster.root(), Ground::Docker)?;
            for node in &cluster.nodes {
                node.machine()?.engine.build(IMAGE, &source)?;
                node.machine()?.engine.create_network(NETWORK)?;
                machines.push(node.machine()?);
            }
        }
        let addresses = (0..ADDRESSES).map(|_| crate::ports::free()).collect::<Result<_>>()?;
        Ok(Self { machines, addresses, started: AtomicUsize::new(0) })
    }

    pub(super) fn start(&self) -> Result<Instance<'a>> {
        let number = self.started.fetch_add(1, Ordering::Relaxed);
        match number.checked_rem(self.machines.len()) {
            Some(turn) => Instance::container(self.machines[turn], &format!("{IMAGE}-{number}")),
            None => Instance::process(self.addresses[number % ADDRESSES]),
        }
    }
}

/// Dropping it removes it.
pub(super) struct Instance<'a> {
    address: SocketAddr,
    runs: Runs<'a>,
}

enum Runs<'a> {
    Process(Child),
    Container(&'a Machine, String),
}

impl<'a> Instance<'a> {
    fn process(address: SocketAddr) -> Result<Self> {
        let mut command = Command::new(paths::hello()?);
        command.env("PORT", address.port().to_string());
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        Ok(Self { address, runs: Runs::Process(command.spawn()?) })
    }

    fn container(machine: &'a Machine, name: &str) -> Result<Self> {
        let variables = &[("PORT", PORT)];
        let id = machine.engine.create(&Stranger {
            name,
            image: IMAGE,
            network: NETWORK,
            variables,
            ..Stranger::default()
        })?;
        machine.engine.start_container(&id)?;
        let told = machine.engine.inspect(&id)?;
        let ip = told["NetworkSettings"]["Networks"][NETWORK]["IPAddress"].as_str().unwrap_or_default();
        let address = format!("{ip}:{PORT}").parse().context("the address of a container")?;
        Ok(Self { address, runs: Runs::Container(machine, id) })
    }

    pub(super) fn connect(&self) -> Result<TcpStream> {
        match &self.runs {
            Runs::Process(_) => Ok(TcpStream::connect(self.address)?),
            Runs::Container(machine, _) => machine.place.connect(self.address),
        }
    }

    pub(super) fn stop(mut self) -> Result {
        match &mut self.runs {
            Runs::Process(process) => {
                kill(Pid::from_raw(i32::try_from(process.id())?), Signal::SIGTERM)?;
                process.wait()?;
                Ok(())
            }
            Runs::Container(machine, id) => machine.engine.stop_container(id),
        }
    }
}

impl Drop for Instance<'_> {
    fn drop(&mut self) {
        // It may have ended by itself.
        match &mut self.runs {
            Runs::Process(process) => _ = (process.kill(), process.wait()),
            Runs::Container(machine, id) => _ = machine.engine.remove(id),
        }
    }
}
