//! The baseline: the same rolling update without a cluster. It starts, health-checks and stops the same
//! application with no other delays.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use temps_tests::app::App;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::error::Result;
use temps_tests::machine::Machine;
use temps_tests::parallel;

use super::{Case, HEALTH_CHECK};
use crate::instance::{Instance, NETWORK};

const IMAGE: &str = "by-hand";
/// Number of preallocated addresses, which exceeds the number of processes in one update.
const ADDRESS_COUNT: usize = 256;

/// Replaces all instances with the maximum allowed concurrency and returns the elapsed time.
pub(super) fn measure_update(hosts: &InstanceLauncher<'_>, case: Case) -> Result<Duration> {
    let old_instances = (0..case.instances).map(|_| hosts.start()).collect::<Result<Vec<_>>>()?;
    parallel::all(old_instances.len(), |n| old_instances[n].await_health(HEALTH_CHECK))?;
    let (old_instances, new_instances) = (Mutex::new(old_instances), Mutex::new(Vec::new()));
    let next_old_instance = || old_instances.lock().pop();
    let started = Instant::now();
    // Stop an old instance once its replacement is healthy. Only then may the next replacement start.
    parallel::all(case.surge, |_| {
        while let Some(old_instance) = next_old_instance() {
            let instance = hosts.start()?;
            instance.await_health(HEALTH_CHECK)?;
            new_instances.lock().push(instance);
            old_instance.stop()?;
        }
        Ok(())
    })?;
    Ok(started.elapsed())
}

/// Starts instances round-robin on the engines of a cluster's machines, or as local processes if there are no
/// engines.
pub(super) struct InstanceLauncher<'a> {
    machines: Vec<&'a Machine>,
    /// Addresses for local processes. They are allocated in advance, because a process spawned while a port
    /// is being probed briefly holds that port.
    addresses: Vec<SocketAddr>,
    started_count: AtomicUsize,
}

impl<'a> InstanceLauncher<'a> {
    pub(super) fn new(cluster: &'a Cluster) -> Result<Self> {
        let mut machines = Vec::new();
        if cluster.backend() == Backend::Docker {
            let source = App::named(IMAGE, "v0")?.write(cluster.root(), Backend::Docker)?;
            for node in &cluster.nodes {
                node.machine()?.engine.build(IMAGE, &source)?;
                node.machine()?.engine.create_network(NETWORK)?;
                machines.push(node.machine()?);
            }
        }
        let addresses = (0..ADDRESS_COUNT).map(|_| crate::ports::allocate()).collect::<Result<_>>()?;
        Ok(Self { machines, addresses, started_count: AtomicUsize::new(0) })
    }

    fn start(&self) -> Result<Instance<'a>> {
        let number = self.started_count.fetch_add(1, Ordering::Relaxed);
        match number.checked_rem(self.machines.len()) {
            Some(index) => {
                Instance::start_container(self.machines[index], &format!("{IMAGE}-{number}"), IMAGE)
            }
            None => Instance::start_process(self.addresses[number % ADDRESS_COUNT]),
        }
    }
}
