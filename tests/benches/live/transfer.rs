//! Counts the bytes that each node stores and receives.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde::Serialize;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::node::Node;
use temps_tests::error::Result;

/// What one node has stored and received between two snapshots.
#[derive(Debug, Serialize)]
pub(super) struct Transfer {
    /// The size of the new files in the artifact store. Files that were deleted meanwhile do not reduce it.
    pub(super) stored_bytes: u64,
    /// The disk blocks that those files occupy.
    pub(super) disk_bytes: u64,
    /// All TCP packets from other nodes, except those between edges, which carry the load.
    pub(super) received_bytes: u64,
}

/// The counters of one node.
pub(super) struct Snapshot {
    files: BTreeMap<PathBuf, fs::Metadata>,
    received_bytes: u64,
}

/// Starts the packet counters that snapshots read.
pub(super) fn start_counting(cluster: &Cluster) -> Result {
    cluster.nodes.iter().try_for_each(|node| {
        let (host, port) = (cluster.host_ip(), node.config.peer_addr.port());
        node.netns()?.count_incoming(&format!("-i eth0 ! -s {host} -p tcp ! --sport {port} ! --dport {port}"))
    })
}

impl Snapshot {
    pub(super) fn take(node: &Node) -> Result<Self> {
        let mut files = BTreeMap::new();
        list_files(&node.dir().join("artifacts"), &mut files)?;
        Ok(Self { files, received_bytes: node.netns()?.counted_bytes()? })
    }

    /// The store names files by their content, so a file never changes.
    pub(super) fn since(&self, earlier: &Self) -> Transfer {
        let new_files = self.files.iter().filter(|(path, _)| !earlier.files.contains_key(*path));
        Transfer {
            stored_bytes: new_files.clone().map(|(_, file)| file.len()).sum(),
            disk_bytes: new_files.map(|(_, file)| file.blocks() * 512).sum(),
            received_bytes: self.received_bytes - earlier.received_bytes,
        }
    }
}

fn list_files(dir: &Path, files: &mut BTreeMap<PathBuf, fs::Metadata>) -> Result {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        // The store may have deleted the file since it was listed.
        let Ok(metadata) = fs::metadata(&path) else { continue };
        if metadata.is_dir() {
            list_files(&path, files)?;
        } else {
            files.insert(path, metadata);
        }
    }
    Ok(())
}
