//! Locates restic repositories: on this node, on a peer, or in a backup destination.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use axum::body::Body;
use axum::response::Response;
use http::Request;
use temps_bucket::Bucket;
use temps_core::model::{
    BackupPlace, BackupTarget, ClusterState, EnvironmentId, Index, TaskKind, VolumeSet, VolumeTask,
};
use tonic::transport::Channel;

use crate::bucket::BucketRepository;
use crate::peer::{self, PEER_PREFIX};
use crate::stages::Stage;
use crate::{Result, VolumeNode, repository};

/// The subdirectory of a node's data directory that contains its backup repositories.
const BACKUPS_DIR: &str = "volume-backups";

#[derive(Clone)]
pub(crate) enum Location {
    Directory(PathBuf),
    /// A directory of another node, which derives its path from the task.
    Peer {
        channel: Channel,
        environment: EnvironmentId,
        task: Index,
    },
    Bucket(Box<BucketRepository>),
}

impl Location {
    /// Handles a request of restic's REST protocol. `path` is relative to the repository.
    pub(crate) async fn respond(&self, path: &str, request: Request<Body>) -> Response {
        match self {
            Self::Directory(dir) => repository::respond(dir, path, request).await,
            Self::Peer { channel, environment, task } => {
                let path = format!("{PEER_PREFIX}{}/{task}/{path}", environment.0);
                peer::forward(channel.clone(), &path, request).await
            }
            Self::Bucket(bucket) => bucket.respond(path, request).await,
        }
    }

    fn in_bucket(node: &VolumeNode, client: Bucket, name: &str) -> Self {
        let dir = format!("{}/{name}", cluster_dir(node));
        let spool_dir = node.data_dir.clone();
        Self::Bucket(Box::new(BucketRepository { client, dir, spool_dir }))
    }
}

pub(crate) fn backups_dir(data_dir: &Path, set: &VolumeSet) -> PathBuf {
    data_dir.join(BACKUPS_DIR).join(repository_name(set))
}

/// Returns the directory of the cluster's repositories, relative to a backup destination.
fn cluster_dir(node: &VolumeNode) -> String {
    format!("volumes/{}", node.cluster)
}

/// Returns the directory of the temporary repositories of moves.
pub(crate) fn moves_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("volume-moves")
}

pub(crate) fn move_name(environment: EnvironmentId, task: Index) -> String {
    format!("{environment}.{task}")
}

fn repository_name(set: &VolumeSet) -> String {
    format!("{}.{}.{}", set.project, set.environment, set.id)
}

/// Returns the task's repository on the node that stores it.
pub(crate) fn node_dir(data_dir: &Path, set: &VolumeSet, task: &VolumeTask) -> PathBuf {
    match (task.kind, &task.adoption) {
        (TaskKind::Backup | TaskKind::Restore, None) => backups_dir(data_dir, set),
        (TaskKind::Move, _) | (_, Some(_)) => moves_dir(data_dir).join(move_name(set.id, task.id)),
    }
}

/// Returns the location of the repository that the stage's volume task uses.
pub(crate) async fn locate(stage: &Stage<'_>) -> Result<Location> {
    let Stage { node, state, set, task, .. } = *stage;
    let name = match &task.place {
        BackupPlace::Node(id) if *id == node.ledger.node() => {
            return Ok(Location::Directory(node_dir(&node.data_dir, set, task)));
        }
        BackupPlace::Node(id) => {
            let address = &state.nodes.get(id).ok_or("the repository's node was removed")?.control_addr;
            let channel = node.peers.volume_channel(*id, address);
            return Ok(Location::Peer { channel, environment: set.id, task: task.id });
        }
        BackupPlace::Destination(name) => name,
    };
    match find_target(state, name)? {
        // Creating the directory could fill the disk beneath a share that is not mounted.
        BackupTarget::Directory { path } => {
            let dir = Path::new(path).join(cluster_dir(node)).join(repository_name(set));
            let has_backups = set.backups.iter().any(|backup| backup.place == task.place);
            let expected_dir = if has_backups { &dir } else { Path::new(path) };
            match tokio::fs::metadata(expected_dir).await {
                Ok(_) => Ok(Location::Directory(dir)),
                Err(error) => Err(format!(
                    "the destination's directory is not available: {}: {error}. Mount it, or create it to begin a new repository",
                    expected_dir.display()
                )),
            }
        }
        target @ BackupTarget::Bucket { .. } => {
            Ok(Location::in_bucket(node, Bucket::new(target)?, &repository_name(set)))
        }
    }
}

/// Lists the backup repositories on this node or in a destination, with their names. Includes those of
/// removed environments, which may no longer be in the state.
pub(crate) async fn list(node: &VolumeNode, place: &BackupPlace) -> Result<Vec<(String, Location)>> {
    let state = node.ledger.state();
    let has_backups =
        state.volumes.values().flat_map(|set| &set.backups).any(|backup| backup.place == *place);
    let (dir, may_be_absent) = match place {
        BackupPlace::Node(_) => (node.data_dir.join(BACKUPS_DIR), true),
        BackupPlace::Destination(name) => match find_target(&state, name)? {
            BackupTarget::Directory { path } => {
                // Treat a missing destination directory as an error rather than as empty. It may be an
                // unmounted network share, with repositories that the cluster state no longer lists.
                let is_present = tokio::fs::metadata(path).await.is_ok();
                (Path::new(path).join(cluster_dir(node)), is_present && !has_backups)
            }
            target @ BackupTarget::Bucket { .. } => {
                let client = Bucket::new(target)?;
                let names = match client.list_dirs(&cluster_dir(node)).await {
                    // Treat a denied listing as empty if the bucket has no known volume backups. Its access
                    // key may be write-only, and so unable to list objects.
                    Err(error) if error.kind == temps_bucket::ErrorKind::Denied && !has_backups => Vec::new(),
                    result => result?,
                };
                let locate = |name: &String| (name.clone(), Location::in_bucket(node, client.clone(), name));
                return Ok(names.iter().map(locate).collect());
            }
        },
    };
    match list_directory(&dir).await {
        Err(error) if error.kind() == ErrorKind::NotFound && may_be_absent => Ok(Vec::new()),
        result => result.map_err(|error| format!("cannot list {}: {error}", dir.display())),
    }
}

async fn list_directory(dir: &Path) -> io::Result<Vec<(String, Location)>> {
    let mut entries = tokio::fs::read_dir(dir).await?;
    let mut repositories = Vec::new();
    while let Some(entry) = entries.next_entry().await? {
        if !entry.file_type().await?.is_file() {
            repositories
                .push((entry.file_name().to_string_lossy().into_owned(), Location::Directory(entry.path())));
        }
    }
    Ok(repositories)
}

fn find_target<'a>(state: &'a ClusterState, name: &str) -> Result<&'a BackupTarget> {
    let target = state.backup_destinations.get(name).map(|destination| &destination.target);
    target.ok_or_else(|| format!("the destination {name} was removed"))
}
