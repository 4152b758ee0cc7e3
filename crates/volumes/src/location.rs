//! Where the repository of a task is.

use std::path::{Path, PathBuf};

use temps_core::model::{
    BackupPlace, BackupTarget, ClusterState, EnvironmentId, Index, NodeId, TaskKind, VolumeSet, VolumeTask,
};

use crate::Result;

#[derive(Clone, Debug)]
pub(crate) enum Location {
    Directory(PathBuf),
    /// A directory of another node, which derives its path from the task.
    Peer {
        node: NodeId,
        address: String,
    },
    /// The variables by which restic finds the bucket.
    Bucket(Vec<String>),
}

pub(crate) fn backups_dir(data_dir: &Path, set: &VolumeSet) -> PathBuf {
    data_dir.join("volume-backups").join(repository_name(set))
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
    match task.kind {
        TaskKind::Move => moves_dir(data_dir).join(move_name(set.id, task.id)),
        TaskKind::Backup | TaskKind::Restore => backups_dir(data_dir, set),
    }
}

/// `own` has this node's ID and data directory, and the cluster's ID.
pub(crate) async fn locate(
    state: &ClusterState,
    set: &VolumeSet,
    task: &VolumeTask,
    (own_node, data_dir, cluster): (NodeId, &Path, &str),
) -> Result<Location> {
    let name = match &task.place {
        BackupPlace::Node(node) if *node == own_node => {
            return Ok(Location::Directory(node_dir(data_dir, set, task)));
        }
        BackupPlace::Node(node) => {
            let address = &state.nodes.get(node).ok_or("the repository's node was removed")?.control_addr;
            return Ok(Location::Peer { node: *node, address: address.clone() });
        }
        BackupPlace::Destination(name) => name,
    };
    let destination =
        state.backup_destinations.get(name).ok_or_else(|| format!("the destination {name} was removed"))?;
    let subpath = format!("volumes/{cluster}/{}", repository_name(set));
    match &destination.target {
        // Creating the directory could fill the disk beneath a share that is not mounted.
        BackupTarget::Directory { path } => {
            let dir = Path::new(path).join(subpath);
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
        BackupTarget::Bucket { endpoint, bucket, prefix, region, access_key, secret_key } => {
            let parts = [endpoint.trim_end_matches('/'), bucket, prefix, &subpath];
            let url = parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("/");
            Ok(Location::Bucket(vec![
                format!("RESTIC_REPOSITORY=s3:{url}"),
                format!("AWS_DEFAULT_REGION={region}"),
                format!("AWS_ACCESS_KEY_ID={access_key}"),
                format!("AWS_SECRET_ACCESS_KEY={}", secret_key.0),
            ]))
        }
    }
}
