//! Three nodes of one store, each a process of its own.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;
use temps_tests::trouble::{Context, Result, Trouble};
use temps_tests::wait;

const NODES: usize = 3;
/// How long nodes may take until they take writes, also with a large state.
const PATIENCE: Duration = Duration::from_secs(240);

/// Whose nodes they are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Store {
    Etcd,
    Ledger,
}

impl Store {
    /// As the measuring program calls it.
    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::Ledger => "ledger",
        }
    }
}

/// A directory for the data of all nodes, beside this program: what is below `/tmp` may be in memory, where nothing waits for
/// a disk.
pub(super) fn directory() -> Result<TempDir> {
    let program = std::env::current_exe()?;
    let beside = program.parent().ok_or_else(|| Trouble::new("this program is in no directory"))?;
    Ok(tempfile::Builder::new().prefix("bench-raft-").tempdir_in(beside)?)
}

/// The nodes of one store. Dropping it kills them.
pub(super) struct Group {
    pub(super) store: Store,
    program: PathBuf,
    nodes: Vec<Node>,
}

struct Node {
    /// `host:port` for its clients.
    clients: String,
    command: Vec<String>,
    log: PathBuf,
    process: Child,
}

impl Group {
    /// Starts the nodes and waits until they take writes.
    pub(super) fn start(store: Store, directory: &Path) -> Result<Self> {
        let program = program()?;
        let addresses =
            || (0..NODES).map(|_| Ok(crate::ports::free()?.to_string())).collect::<Result<Vec<_>>>();
        let (clients, peers) = (addresses()?, addresses()?);
        let mut group = Self { store, program, nodes: Vec::new() };
        for (n, clients) in clients.into_iter().enumerate() {
            let command = match store {
                Store::Etcd => etcd(directory, n, &clients, &peers),
                Store::Ledger => group.ledger(directory, n, &clients, &peers),
            };
            let log = directory.join(format!("{}-{n}.log", store.word()));
            let process = spawn(&command, &log)?;
            group.nodes.push(Node { clients, command, log, process });
            if store == Store::Ledger && n == 0 {
                // It makes the identities of the others.
                let last = directory.join("n1/identity/node.id");
                wait::until("the first node to found its cluster", PATIENCE, || last.exists())?;
            }
        }
        group.settle()?;
        Ok(group)
    }

    fn ledger(&self, directory: &Path, n: usize, clients: &str, peers: &[String]) -> Vec<String> {
        let program = self.program.to_string_lossy().into_owned();
        let words = ["node".to_owned(), directory.to_string_lossy().into_owned(), (n + 1).to_string()];
        std::iter::once(program).chain(words).chain([clients.to_owned(), peers.join(",")]).collect()
    }

    /// Waits until all nodes are there and writes are acknowledged.
    fn settle(&self) -> Result {
        let settled = wait::until("a group to take writes", PATIENCE, || {
            let answers = |node: &Node| std::net::TcpStream::connect(&node.clients).is_ok();
            self.nodes.iter().all(answers) && self.measure("writes", &["1", "0.5"]).is_ok()
        });
        let logs = || self.nodes.iter().map(|node| fs::read_to_string(&node.log).unwrap_or_default());
        settled.map_err(|error| Trouble::new(format!("{error}\n{}", logs().collect::<String>())))
    }

    /// Lets so many clients write for a time.
    pub(super) fn writes(&self, clients: usize, time: Duration) -> Result<Value> {
        self.measure("writes", &[&clients.to_string(), &time.as_secs_f64().to_string()])
    }

    /// Kills the leader under the load of so many clients, and starts it again afterwards.
    pub(super) fn kill_leader(&mut self, clients: usize) -> Result<Value> {
        let found = self.measure("failover", &[&clients.to_string()])?;
        let killed = found.get("killed").and_then(Value::as_u64);
        let node = self.nodes.iter_mut().find(|node| Some(node.process.id().into()) == killed);
        let node = node.ok_or_else(|| Trouble::new(format!("no node was killed: {found}")))?;
        node.process.wait()?;
        node.process = spawn(&node.command, &node.log)?;
        self.settle()?;
        Ok(found)
    }

    fn measure(&self, what: &str, words: &[&str]) -> Result<Value> {
        let nodes = self.nodes.iter().map(|node| format!("{}@{}", node.process.id(), node.clients));
        let mut command = Command::new(&self.program);
        let ran = command.args([what, self.store.word()]).args(words).args(nodes).output()?;
        if !ran.status.success() {
            let why = String::from_utf8_lossy(&ran.stderr);
            return Err(Trouble::new(format!("{} of {}: {why}", what, self.store.word())));
        }
        serde_json::from_slice(&ran.stdout).context(what)
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            // It may have ended by itself.
            let _ = node.process.kill();
            let _ = node.process.wait();
        }
    }
}

/// etcd as it is by default: it syncs its log before it acknowledges a write.
fn etcd(directory: &Path, n: usize, clients: &str, peers: &[String]) -> Vec<String> {
    let all = peers.iter().enumerate().map(|(n, peer)| format!("n{n}=http://{peer}"));
    let (clients, peer) = (format!("http://{clients}"), format!("http://{}", peers[n]));
    let data = directory.join(format!("etcd-{n}"));
    [
        ("name", format!("n{n}")),
        ("data-dir", data.to_string_lossy().into_owned()),
        ("listen-client-urls", clients.clone()),
        ("advertise-client-urls", clients),
        ("listen-peer-urls", peer.clone()),
        ("initial-advertise-peer-urls", peer),
        ("initial-cluster", all.collect::<Vec<_>>().join(",")),
    ]
    .into_iter()
    .fold(vec!["etcd".to_owned()], |words, (name, value)| {
        words.into_iter().chain([format!("--{name}"), value]).collect()
    })
}

fn spawn(command: &[String], log: &Path) -> Result<Child> {
    let log = fs::File::options().create(true).append(true).open(log)?;
    let (program, words) = command.split_first().ok_or_else(|| Trouble::new("there is no program"))?;
    let mut command = Command::new(program);
    command.args(words).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    command.spawn().context(program)
}

/// Where `scripts/bench` has built the nodes of the ledger, and what measures all.
fn program() -> Result<PathBuf> {
    let path = std::env::var_os("TEMPS_BENCH_RAFT").map(PathBuf::from);
    path.filter(|path| path.exists())
        .ok_or_else(|| Trouble::new("TEMPS_BENCH_RAFT does not name a program; run scripts/bench raft"))
}
