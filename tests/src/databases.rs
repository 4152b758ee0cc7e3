//! A cluster with a managed database, and the Django application of `tests/databases` that writes numbered rows to it.

pub mod faults;
mod plain;
pub mod pressure;
mod writer;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::Value;

use crate::clients::cli::Cli;
use crate::cluster::Cluster;
use crate::cluster::backend::Backend;
use crate::cluster::deployment::{json_list, json_str};
use crate::error::{Context, Result, TestError};
use crate::faults::read_proc_file;
use crate::machine::{Container, capture_stdout, mark_as_pulled};
use crate::{parallel, wait};

pub use plain::PlainServer;
pub use writer::{Writer, Writes};

pub const DATABASE: &str = "shop-db";
pub const TIMEOUT: Duration = Duration::from_secs(300);

/// Returns the path of a file in `tests/databases`.
#[must_use]
pub fn fixture(name: &str) -> String {
    format!("{}/databases/{name}", env!("CARGO_MANIFEST_DIR"))
}

/// Starts machines with the default timings and the stand-in for the base image.
pub fn start_cluster(nodes: usize) -> Result<Cluster> {
    with_base_image(|archive| Cluster::start_with_shared_layers(nodes, archive))
}

/// Like [`start_cluster`], with three machines whose disks lose unsynced writes.
pub fn start_cluster_with_volatile_disks() -> Result<Cluster> {
    let cluster = with_base_image(|_| Cluster::start_with_volatile_disks(3))?;
    cluster.sync_disks()?;
    Ok(cluster)
}

/// Like [`start_cluster`], with three machines that are set up as a package does it.
pub fn start_cluster_with_package_defaults() -> Result<Cluster> {
    with_base_image(|_| Cluster::start_with_package_defaults(Backend::Docker))
}

fn with_base_image(start: impl FnOnce(&Path) -> Result<Cluster>) -> Result<Cluster> {
    let archive = base_image_archive()?;
    let cluster = start(&archive)?;
    parallel::all(cluster.nodes.len(), |node| load_base_image(&cluster, node, &archive))?;
    Ok(cluster)
}

pub fn base_image_archive() -> Result<PathBuf> {
    let script = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("databases/database-image"));
    Ok(capture_stdout(script, "database-image")?.trim().into())
}

pub fn load_base_image(cluster: &Cluster, node: usize, archive: &Path) -> Result {
    const IMAGE: &str = "temps-test-debian:13";
    let engine = cluster.engine(node)?;
    if engine.image_id(IMAGE)?.is_none() {
        engine.run_client(&["load", "--quiet", "--input", &archive.to_string_lossy()])?;
    }
    mark_as_pulled(engine, IMAGE)?;
    engine.tag(IMAGE, "debian", "13-slim")
}

/// Gives every machine the image with the migration tools and the clients of queues.
pub fn load_tools_image(cluster: &Cluster) -> Result {
    let script = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/databases/migrations-image"));
    let archive = capture_stdout(script, "migrations-image")?;
    parallel::all(cluster.nodes.len(), |node| {
        docker(cluster, node, &["load", "--input", archive.trim()]).map(drop)
    })?;
    Ok(())
}

/// Runs Docker's client on the engine of a node.
pub fn docker(cluster: &Cluster, node: usize, arguments: &[&str]) -> Result<String> {
    cluster.engine(node)?.run_client(arguments)
}

/// Returns a CLI that confirms every question, and waits as long as a build may take.
#[must_use]
pub fn cli(cluster: &Cluster) -> Cli {
    Cli { timeout: 3 * TIMEOUT, ..cluster.cli().with_env("TEMPS_YES", "1") }
}

/// Runs `temps databases` with the words of `line`.
pub fn run(cluster: &Cluster, line: &str) -> Result<Value> {
    cli(cluster).json(&["databases"].into_iter().chain(line.split_whitespace()).collect::<Vec<_>>())
}

/// Creates the database with further `flags`, and deploys the application, which migrates it.
pub fn create_with_shop(cluster: &Cluster, flags: &str) -> Result {
    run(cluster, &format!("create {DATABASE} --for shop {flags}"))?;
    cli(cluster).text(&["deploy", "-p", "shop", &fixture("shop")]).map(drop)
}

/// Runs a statement with this machine's psql, and returns its result.
pub fn query(cluster: &Cluster, database: &str, sql: &str) -> Result<String> {
    Ok(cluster.cli().text(&["databases", "connect", database, "--", "-XAtq", "-c", sql])?.trim().to_owned())
}

/// Runs the words of `line` with this machine's client of Valkey, and returns the reply.
pub fn valkey(cluster: &Cluster, database: &str, line: &str) -> Result<String> {
    let arguments: Vec<_> =
        ["databases", "connect", database, "--"].into_iter().chain(line.split(' ')).collect();
    Ok(cluster.cli().text(&arguments)?.trim().to_owned())
}

/// Waits until what `temps databases show` prints satisfies `condition`.
pub fn await_database(cli: &Cli, description: &str, condition: impl Fn(&Value) -> bool) -> Result<Value> {
    let mut last = Value::Null;
    let result = wait::until(description, TIMEOUT, || {
        last = cli.json(&["databases", "show", DATABASE]).unwrap_or_default();
        !last.is_null() && condition(&last)
    });
    result.context(&last).map(|()| last)
}

pub(crate) fn is_ready(database: &Value) -> bool {
    database["state"] == "ready" && holder_of(database, "stopped").is_none()
}

/// Waits until every copy has its role.
pub fn await_ready(cluster: &Cluster) -> Result<Value> {
    await_database(&cluster.cli(), "the database to be ready", is_ready)
}

/// Waits until both standbys are connected. It asks PostgreSQL too, because the state may still have the old roles
/// just after a fault.
pub(crate) fn await_replication(cluster: &Cluster) -> Result {
    wait::until("every copy to be back", TIMEOUT, || {
        query(cluster, DATABASE, "select count(*) from pg_stat_replication").is_ok_and(|count| count == "2")
            && faults::ROLES.iter().all(|role| Member::with_role(cluster, role).is_ok())
    })?;
    await_ready(cluster).map(drop)
}

/// Returns the container of the fixture `idle` on a machine.
pub fn idle_client(cluster: &Cluster, node: usize) -> Result<Container> {
    let mut containers = cluster.engine(node)?.containers_of("idle")?.into_iter();
    containers
        .find(|container| container.label("process") == "client")
        .ok_or_else(|| TestError::new("a machine has no client"))
}

/// Returns the copy with a role.
#[must_use]
pub fn holder_of<'a>(database: &'a Value, role: &str) -> Option<&'a Value> {
    json_list(database, "copies").iter().find(|copy| copy["role"] == role)
}

/// A running copy of the database.
#[derive(Clone, Debug)]
pub struct Member {
    pub name: String,
    pub node: usize,
    pub container: Container,
}

impl Member {
    /// Waits until the database is ready, and returns the copy with a role.
    pub fn with_role(cluster: &Cluster, role: &str) -> Result<Self> {
        let database = await_ready(cluster)?;
        let copy = holder_of(&database, role)
            .ok_or_else(|| TestError::new(format!("no copy is {role}: {database}")))?;
        let (name, node) = (json_str(copy, "name"), cluster.node_index(&json_str(copy, "node"))?);
        let mut containers = cluster.engine(node)?.containers_of(DATABASE)?.into_iter();
        let container =
            containers.find(|container| container.is_running() && container.label("environment") == name);
        Ok(Self {
            container: container.ok_or_else(|| TestError::new(format!("{name} has no container")))?,
            name,
            node,
        })
    }

    /// Returns the processes of the copy's container whose command line begins with `prefix`.
    pub fn pids(&self, cluster: &Cluster, prefix: &str) -> Result<Vec<u32>> {
        let is_match = |pid: &u32| {
            read_proc_file(*pid, "cgroup").contains(&self.container.id)
                && read_proc_file(*pid, "cmdline").starts_with(prefix)
        };
        let pids: Vec<_> = cluster.engine(self.node)?.pids().into_iter().filter(is_match).collect();
        crate::check!(!pids.is_empty(), "{} runs no {prefix:?}", self.name);
        Ok(pids)
    }
}
