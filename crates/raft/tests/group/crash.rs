//! Kills a real process while it is writing.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use temps_raft::StoreKey;

use temps_core::model::NodeId;
use temps_ledger::Ledger;
use temps_raft::{OpenOptions, RaftLedger, SnapshotSettings};

use crate::cluster::{TIMINGS, bootstrap_command, has_project, put_project};
use crate::net::{SimNetwork, SimTransport, address};

const DATA_DIR_VAR: &str = "TEMPS_TEST_RAFT_DATA";
const ACK_PREFIX: &str = "acknowledged ";

pub(crate) async fn open(data_dir: &Path) -> RaftLedger {
    let options = OpenOptions {
        applier: temps_raft::Applier::default(),
        key: StoreKey::derive("test"),
        node: NodeId(1),
        address: address(1),
        data_dir: data_dir.to_owned(),
        timings: TIMINGS,
        // Take snapshots often, so that the process is sometimes killed during a snapshot or log purge.
        snapshots: SnapshotSettings { interval: 7, retained_entries: 0 },
        transport: Arc::new(SimTransport { net: SimNetwork::seeded(1), from: 1 }),
    };
    RaftLedger::open(options).await.expect("the store opens")
}

/// Not a test: the child process that the test below kills.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "started by the test below"]
async fn child_that_writes_subprocess() {
    let data_dir = std::env::var(DATA_DIR_VAR).expect("the parent test names the directory");
    let node = open(Path::new(&data_dir)).await;
    node.bootstrap("test", bootstrap_command()).await.unwrap();
    let first_number = node.state().projects.len();
    for n in first_number..usize::MAX {
        let name = format!("shop-{n}");
        put_project(&node, &name).await.unwrap();
        writeln!(std::io::stdout(), "\n{ACK_PREFIX}{name}").unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_writes_survive_process_kill() {
    let directory = tempfile::tempdir().unwrap();
    for round in 0..4 {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["crash::child_that_writes_subprocess", "--exact", "--ignored", "--nocapture"])
            .env(DATA_DIR_VAR, directory.path())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines().map_while(Result::ok);
        let acked_names = lines.filter_map(|line| line.strip_prefix(ACK_PREFIX).map(ToOwned::to_owned));
        let names: Vec<String> = acked_names.take(25 + 3 * round).collect();
        assert_eq!(names.len(), 25 + 3 * round, "the child exited early");
        child.kill().unwrap();
        child.wait().unwrap();
        let node = open(directory.path()).await;
        let index = node.barrier().await.unwrap();
        assert!(index > 0);
        let lost_writes: Vec<&String> = names.iter().filter(|name| !has_project(&node, name)).collect();
        assert!(lost_writes.is_empty(), "acknowledged writes were lost: {lost_writes:?}");
        node.shutdown().await;
    }
}
