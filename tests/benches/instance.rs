//! Starts, checks and stops an application without a cluster, for the baselines of deployments.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use temps_tests::error::{Context, Result, TestError};
use temps_tests::machine::{Machine, UnmanagedContainer};
use temps_tests::paths;

/// Containers use a dedicated network, as in a cluster. They start more slowly there than on the default
/// network.
pub(crate) const NETWORK: &str = "by-hand";
const PORT: &str = "8080";
/// Interval between polls of an application that is not listening yet.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// The checks that a new instance must pass, named as in `temps.toml`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HealthCheck {
    pub(crate) path: &'static str,
    pub(crate) interval: Duration,
    pub(crate) healthy_threshold: usize,
}

/// A running instance, removed on drop.
pub(crate) struct Instance<'a> {
    address: SocketAddr,
    handle: InstanceHandle<'a>,
}

enum InstanceHandle<'a> {
    Process(Child),
    Container(&'a Machine, String),
}

impl<'a> Instance<'a> {
    pub(crate) fn start_process(address: SocketAddr) -> Result<Self> {
        let mut command = Command::new(paths::hello_binary()?);
        command.env("PORT", address.port().to_string());
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        Ok(Self { address, handle: InstanceHandle::Process(command.spawn()?) })
    }

    /// Starts a container on [`NETWORK`], which must exist.
    pub(crate) fn start_container(machine: &'a Machine, name: &str, image: &str) -> Result<Self> {
        let variables = &[("PORT", PORT)];
        let id = machine.engine.create(&UnmanagedContainer {
            name,
            image,
            network: NETWORK,
            variables,
            ..UnmanagedContainer::default()
        })?;
        machine.engine.start_container(&id)?;
        let details = machine.engine.inspect(&id)?;
        let ip = details["NetworkSettings"]["Networks"][NETWORK]["IPAddress"].as_str().unwrap_or_default();
        let address = format!("{ip}:{PORT}").parse().context("parsing the container's address")?;
        Ok(Self { address, handle: InstanceHandle::Container(machine, id) })
    }

    /// Waits until the instance responds and then passes the remaining health checks.
    pub(crate) fn await_health(&self, check: HealthCheck) -> Result {
        let deadline = Instant::now() + START_TIMEOUT;
        while !self.is_healthy(check.path) {
            if Instant::now() > deadline {
                return Err(TestError::new("the application did not become healthy"));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        for _ in 1..check.healthy_threshold {
            std::thread::sleep(check.interval);
            if !self.is_healthy(check.path) {
                return Err(TestError::new("the application is no longer healthy"));
            }
        }
        Ok(())
    }

    fn is_healthy(&self, path: &str) -> bool {
        let probe = || {
            let mut stream = self.connect()?;
            let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
            stream.write_all(request.as_bytes())?;
            let mut response = String::new();
            stream.read_to_string(&mut response)?;
            Result::Ok(response)
        };
        probe().is_ok_and(|response| response.starts_with("HTTP/1.1 200"))
    }

    fn connect(&self) -> Result<TcpStream> {
        match &self.handle {
            InstanceHandle::Process(_) => Ok(TcpStream::connect(self.address)?),
            InstanceHandle::Container(machine, _) => machine.netns.connect(self.address),
        }
    }

    pub(crate) fn stop(mut self) -> Result {
        match &mut self.handle {
            InstanceHandle::Process(process) => {
                kill(Pid::from_raw(i32::try_from(process.id())?), Signal::SIGTERM)?;
                process.wait()?;
                Ok(())
            }
            InstanceHandle::Container(machine, id) => machine.engine.stop_container(id),
        }
    }
}

impl Drop for Instance<'_> {
    fn drop(&mut self) {
        // The instance may have exited already.
        match &mut self.handle {
            InstanceHandle::Process(process) => _ = (process.kill(), process.wait()),
            InstanceHandle::Container(machine, id) => _ = machine.engine.remove(id),
        }
    }
}
