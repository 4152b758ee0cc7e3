//! Bringing back volumes that were replaced, or whose project was removed.

use super::{Cluster, ENVIRONMENT, database_spec, remove, request};
use crate::command::{Command, Lifecycle, TaskRequest, VolumeCommand};
use crate::model::{NodeId, TaskStage, VolumeId};
use crate::volumes::adoptable::Adoptable;
use crate::{invariants, volumes};

const FIRST: VolumeId = VolumeId(1);

fn adopt(volume: VolumeId, environment: Option<&str>) -> Command {
    let (project, environment) = ("shop".to_owned(), environment.map(str::to_owned));
    Command::Volumes(VolumeCommand::Adopt { project, environment, volume, name: None })
}

/// Returns a cluster whose application has moved to n2, and left its first volume on n1.
fn moved_cluster() -> Cluster {
    let mut cluster = Cluster::with_volume();
    assert!(cluster.rejection_message(adopt(FIRST, None)).contains("shop (production) uses v1"));
    cluster.write(request(TaskRequest::Move { node: Some(NodeId(2)) }));
    cluster.work_until(None);
    cluster
}

fn nodes_of_volumes(cluster: &Cluster) -> Vec<u64> {
    cluster.volume_set().volumes.iter().map(|volume| volume.node.0).collect()
}

#[test]
fn replaced_volume_is_adopted_and_what_it_replaces_is_kept() {
    let mut cluster = moved_cluster();
    cluster.write(adopt(FIRST, None));
    assert!(cluster.rejection_message(remove(1)).contains("being adopted"));
    cluster.work_until(None);
    assert_eq!((cluster.serving_nodes(), nodes_of_volumes(&cluster)), (vec![1], vec![1, 2, 1]));
    cluster.write(adopt(VolumeId(2), None));
    cluster.work_until(None);
    assert_eq!((cluster.serving_nodes(), nodes_of_volumes(&cluster)), (vec![2], vec![1, 2, 1, 2]));
}

#[test]
fn replaced_volume_is_adopted_without_a_backup_after_the_new_node_is_lost() {
    let mut cluster = moved_cluster();
    cluster.mark_node_lost(2);
    cluster.write(adopt(FIRST, None));
    assert_eq!(cluster.stage(), Some(TaskStage::Loading), "nothing is read from the lost node");
    cluster.work_until(None);
    assert_eq!(cluster.volume_set().history[0].failure, None);
    assert_eq!(volumes::node_of(&cluster.state, cluster.volume_set()), Some(NodeId(1)));
    assert_eq!(nodes_of_volumes(&cluster), [1, 2, 1], "the lost node may return with its volume");
}

#[test]
fn later_project_with_the_same_name_gets_old_data_only_if_it_is_named() {
    let mut cluster = Cluster::with_volume();
    let is_own = |cluster: &Cluster| {
        Adoptable::find(&cluster.state, FIRST).unwrap().is_of_current_project(&cluster.state)
    };
    assert!(is_own(&cluster));
    cluster.write(Command::Lifecycle(Lifecycle::Remove { project: "shop".to_owned(), environment: None }));
    cluster.advance(60_000);
    cluster.deploy_runnable('b', database_spec());
    cluster.advance(121_000);
    let later = cluster.state.environment("shop", "production").unwrap().id;
    assert!(later != ENVIRONMENT && !is_own(&cluster));

    assert!(cluster.rejection_message(adopt(FIRST, None)).contains("--into"));
    assert!(cluster.rejection_message(adopt(FIRST, Some("staging"))).contains("staging"));
    cluster.write(adopt(FIRST, Some("production")));
    let adoption = volumes::task(&cluster.state, later).unwrap().adoption.as_ref().unwrap();
    assert_eq!((adoption.kept, adoption.name.as_str()), (FIRST, "data"));
    assert!(cluster.rejection_message(remove(1)).contains("being adopted"));
    invariants::check(&cluster.state).unwrap();
}
