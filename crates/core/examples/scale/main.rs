//! How long the questions take that every change of a cluster asks, and how large its state is: `scale [--json]
//! [NODES ENVIRONMENTS INSTANCES DEPLOYMENTS]`, with so many instances in all, and so many deployments of each
//! environment. Without numbers it measures clusters of several sizes. `scale --write FILE NODES ENVIRONMENTS INSTANCES
//! DEPLOYMENTS` measures nothing, and keeps the state for other measurements.

// It measures, so it looks at the clock.
#![allow(clippy::disallowed_methods)]

mod cluster;

use std::io::Write;
use std::time::{Duration, Instant};

use cap::Cap;
use cluster::{Cluster, Size};
use mimalloc::MiMalloc;
use serde_json::{Value, json};
use temps_core::assignment::{Assignment, Assignments};
use temps_core::model::{ClusterState, Maintenance, NodeId};
use temps_core::plan::plan;
use temps_core::tables::Tables;

/// As in the program itself, and counted.
#[global_allocator]
static ALLOCATOR: Cap<MiMalloc> = Cap::new(MiMalloc, usize::MAX);

const SIZES: [[u64; 4]; 5] =
    [[3, 10, 30, 1], [3, 130, 433, 50], [10, 300, 1_000, 1], [10, 300, 1_000, 50], [100, 3_000, 10_000, 1]];

const USAGE: &str = "usage: scale [--json | --write FILE] [NODES ENVIRONMENTS INSTANCES DEPLOYMENTS]";

/// The node that measures.
const HERE: NodeId = NodeId(1);

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    if let [write, file, numbers @ ..] = words.as_slice()
        && write == "--write"
    {
        let [nodes, environments, instances, deployments] = read(numbers)?.try_into().map_err(|_| USAGE)?;
        let cluster = Cluster::of(Size { nodes, environments, instances, deployments });
        return Ok(std::fs::write(file, rmp_serde::to_vec_named(&cluster.state)?)?);
    }
    let json = words.iter().any(|word| word == "--json");
    let numbers = read(words.iter().filter(|word| *word != "--json"))?;
    let sizes = match numbers.as_slice() {
        [] => SIZES.to_vec(),
        [nodes, environments, instances, deployments] if *nodes > 0 && *environments > 0 => {
            vec![[*nodes, *environments, *instances, *deployments]]
        }
        _ => return Err(USAGE.into()),
    };
    let mut out = std::io::stdout();
    if !json {
        writeln!(
            out,
            "processor time in ms, medians            plan   apply  assignment  routes  a rollout  a lost machine  a drained one  memory   state  snapshot"
        )?;
    }
    let mut rows = Vec::new();
    for [nodes, environments, instances, deployments] in sizes {
        let size = Size { nodes, environments, instances, deployments };
        let row = measure(size);
        if !json {
            let name =
                format!("{nodes} nodes, {environments} x {deployments} deployments, {instances} inst.");
            let number = |key: &str| row[key].as_f64().unwrap_or_default();
            writeln!(
                out,
                "{name:<40} {:>6.2}  {:>6.3}  {:>10.2}  {:>6.2}  {:>9.0}  {:>14.0}  {:>13.0}  {:>6.0}  {:>6.1}  {:>5.1} MB",
                number("plan_ms"),
                number("apply_ms"),
                number("assignment_ms"),
                number("routes_ms"),
                number("rollout_ms"),
                number("lost_machine_ms"),
                number("drained_machine_ms"),
                number("memory_mb"),
                number("state_mb"),
                number("snapshot_mb")
            )?;
        }
        rows.push(row);
    }
    if json {
        writeln!(out, "{}", json!({ "sizes": rows }))?;
    }
    Ok(())
}

fn read<'a>(numbers: impl IntoIterator<Item = &'a String>) -> Result<Vec<u64>, std::num::ParseIntError> {
    numbers.into_iter().map(|number| number.parse()).collect()
}

fn measure(size: Size) -> Value {
    let before = ALLOCATOR.allocated();
    let mut cluster = Cluster::of(size);
    let memory = ALLOCATOR.allocated() - before;
    let bytes = rmp_serde::to_vec_named(&cluster.state).unwrap_or_default();
    let hash = cluster.state.hash();
    let snapshot = zstd::encode_all(&*bytes, 1).map_or(0, |snapshot| snapshot.len());
    let bytes = bytes.len();
    let planned = median(|| time(|| plan(&cluster.state, cluster.now)));
    let mut server = Server::new();
    let (first_assignment, first_table) = (server.assign(&cluster), server.route(&cluster));
    // Most changes concern one environment.
    let mut is_closed = false;
    let mut change = |cluster: &mut Cluster| {
        is_closed = !is_closed;
        let maintenance = is_closed.then_some(Maintenance { message: None, retry_after: 60 });
        // Somebody still reads the state before, as in a real node.
        time(|| {
            let _held = cluster.state.clone();
            cluster.close(size.environments / 2, maintenance);
        })
    };
    let applied = median(|| change(&mut cluster));
    let assigned = median(|| {
        change(&mut cluster);
        server.assign(&cluster)
    });
    let routed = median(|| {
        change(&mut cluster);
        server.route(&cluster)
    });
    let rollout = lead(&mut cluster, &mut server, |cluster| {
        cluster.deploy(size.environments / 2, size.deployments);
    });
    // The machine with the highest number is lost, and the others take its place.
    let replaced = lead(&mut cluster, &mut server, |cluster| cluster.lose(NodeId(size.nodes)));
    // The one before it is emptied.
    let emptied = lead(&mut cluster, &mut server, |cluster| cluster.drain(NodeId(size.nodes - 1)));
    cluster.check();
    drop(server);
    json!({
        "nodes": size.nodes,
        "environments": size.environments,
        "instances": size.instances,
        "deployments_each": size.deployments,
        "plan_ms": millis(planned),
        "apply_ms": millis(applied),
        "assignment_ms": millis(assigned),
        "routes_ms": millis(routed),
        "first_assignment_ms": millis(first_assignment),
        "first_routes_ms": millis(first_table),
        "rollout_ms": millis(rollout),
        "lost_machine_ms": millis(replaced),
        "drained_machine_ms": millis(emptied),
        "memory_mb": memory as f64 / 1e6,
        "state_mb": bytes as f64 / 1e6,
        "snapshot_mb": snapshot as f64 / 1e6,
        "state_hash": hash,
        "memory_of": memory_of(cluster.state),
    })
}

/// What a server keeps from one change to the next.
struct Server {
    assignments: Assignments,
    assigned: Assignment,
    tables: Tables,
}

impl Server {
    fn new() -> Self {
        Self {
            assignments: Assignments::new(HERE),
            assigned: Assignment::default(),
            tables: Tables::new(HERE),
        }
    }

    fn assign(&mut self, cluster: &Cluster) -> Duration {
        time(|| self.assignments.update(&mut self.assigned, &cluster.state))
    }

    fn route(&mut self, cluster: &Cluster) -> Duration {
        time(|| self.tables.table(&cluster.state))
    }
}

/// What the leader does after something has happened, until all has settled: it applies what the nodes tell, plans, and looks
/// what it has to run and to serve itself.
fn lead(cluster: &mut Cluster, server: &mut Server, happens: impl FnOnce(&mut Cluster)) -> Duration {
    let (begun, told) = (Instant::now(), cluster.told);
    happens(cluster);
    // Somebody still reads the state before.
    let mut held = cluster.state.clone();
    cluster.settle(|cluster| {
        server.assign(cluster);
        server.route(cluster);
        held = cluster.state.clone();
    });
    begun.elapsed().saturating_sub(cluster.told - told)
}

/// What each kind of record takes, in megabytes.
fn memory_of(mut state: ClusterState) -> Value {
    fn freed<T: Default>(records: &mut T) -> f64 {
        let before = ALLOCATOR.allocated();
        drop(std::mem::take(records));
        (before - ALLOCATOR.allocated()) as f64 / 1e6
    }
    json!({
        "events": freed(&mut state.events),
        "instances": freed(&mut state.instances),
        "deployments": freed(&mut state.deployments),
        "releases": freed(&mut state.releases),
        "rest": freed(&mut state),
    })
}

fn millis(time: Duration) -> f64 {
    (time.as_secs_f64() * 1e6).round() / 1e3
}

fn time<T>(work: impl FnOnce() -> T) -> Duration {
    let begun = Instant::now();
    let made = std::hint::black_box(work());
    let took = begun.elapsed();
    drop(made);
    took
}

/// Of up to 21 times, or of as many as fit into two seconds.
fn median(mut once: impl FnMut() -> Duration) -> Duration {
    let begun = Instant::now();
    let mut all = Vec::new();
    while all.is_empty() || all.len() < 21 && begun.elapsed() < Duration::from_secs(2) {
        all.push(once());
    }
    all.sort_unstable();
    all[all.len() / 2]
}
