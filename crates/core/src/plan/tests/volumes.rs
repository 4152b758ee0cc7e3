//! Backups, restores and moves of volumes, with nodes whose work takes no time.

mod adoption;

use super::Cluster;
use super::machines::database_spec;
use crate::command::{Command, DataReport, Lifecycle, TaskRequest, VolumeCommand};
use crate::model::{
    BackupPlace, Deletion, EnvironmentId, KeptData, KeptStatus, NodeId, Snapshot, TaskStage, VolumeId,
    VolumeSet,
};
use crate::nodes::assignment::assignment;
use crate::version::JOBS_FORMAT;
use crate::{container_data, invariants, volumes};

const ENVIRONMENT: EnvironmentId = EnvironmentId(1);

fn request(request: TaskRequest) -> Command {
    Command::Volumes(VolumeCommand::Request {
        project: "shop".to_owned(),
        environment: "production".to_owned(),
        request,
    })
}

fn remove(volume: u64) -> Command {
    Command::Volumes(VolumeCommand::Remove { project: "shop".to_owned(), volume: VolumeId(volume) })
}

impl Cluster {
    pub(super) fn with_volume() -> Self {
        let mut cluster = Self::with_deployment(database_spec());
        cluster.report_volumes(&["data"]);
        cluster
    }

    pub(super) fn volume_set(&self) -> &VolumeSet {
        &self.state.volumes[&ENVIRONMENT]
    }

    fn stage(&self) -> Option<TaskStage> {
        self.volume_set().task.as_ref().map(|task| task.stage)
    }

    fn report_volumes(&mut self, names: &[&str]) {
        let (node, generation) =
            (volumes::node_of(&self.state, self.volume_set()).unwrap(), self.volume_set().generation);
        let volumes = names.iter().map(|name| ((*name).to_owned(), Some(1_000))).collect();
        self.write(Command::Volumes(VolumeCommand::Found {
            environment: ENVIRONMENT,
            node,
            generation,
            volumes,
        }));
    }

    pub(super) fn finish_stage(&mut self, failure: Option<&str>) {
        let task = self.volume_set().task.as_ref().unwrap();
        let snapshot = Snapshot {
            id: task.id.to_string(),
            taken_at: self.now,
            bytes: 1_000,
            volumes: ["data".to_owned()].into(),
        };
        let result = failure.map_or(Ok(vec![snapshot]), |reason| Err(reason.to_owned()));
        self.write(Command::Volumes(VolumeCommand::Finished {
            environment: ENVIRONMENT,
            task: task.id,
            stage: task.stage,
            result,
        }));
    }

    /// Lets the nodes work until the task reaches `stage`.
    fn work_until(&mut self, stage: Option<TaskStage>) {
        for _ in 0..10 {
            invariants::check(&self.state).unwrap();
            match self.stage() {
                current if current == stage => return,
                Some(TaskStage::Stopping | TaskStage::Starting) => self.advance(0),
                _ => self.finish_stage(None),
            }
        }
        panic!("the task is stuck in {:?}", self.stage());
    }

    pub(super) fn back_up(&mut self) {
        self.write(request(TaskRequest::Backup));
        self.work_until(None);
    }
}

#[test]
fn a_drain_ends_when_the_application_serves_from_its_new_volumes() {
    let mut cluster = Cluster::with_volume();
    cluster.write(Command::DrainNode { node: NodeId(1) });
    cluster.advance(60_000);
    assert_eq!(cluster.serving_nodes(), [1], "the instance leaves only with its volumes");
    let request = TaskRequest::Move { node: None };
    cluster.write(Command::Volumes(VolumeCommand::Due {
        environment: ENVIRONMENT,
        after: 0,
        request,
        refusal: None,
    }));
    cluster.work_until(Some(TaskStage::Starting));
    assert!(cluster.route().options.long_wait && cluster.route().maintenance.is_none());
    assert!(!cluster.state.nodes[&NodeId(1)].drained);
    cluster.work_until(None);
    assert_eq!(cluster.serving_nodes(), [2]);
    assert!(cluster.state.nodes[&NodeId(1)].drained && !cluster.route().options.long_wait);
    assert_eq!(cluster.volume_set().volumes.iter().map(|volume| volume.node.0).collect::<Vec<_>>(), [1, 2]);
    assert!(cluster.volume_set().deletions.is_empty());
}

#[test]
fn a_move_that_fails_at_any_stage_leaves_the_old_side_running() {
    use TaskStage::{Loading, LoadingChanges, Saving, SavingChanges, Stopping};
    for stage in [Saving, Loading, Stopping, SavingChanges, LoadingChanges] {
        for loses_target in [false, true] {
            let mut cluster = Cluster::with_volume();
            cluster.write(Command::DrainNode { node: NodeId(1) });
            cluster.write(request(TaskRequest::Move { node: Some(NodeId(2)) }));
            cluster.work_until(Some(stage));
            let task = cluster.volume_set().task.as_ref().unwrap().id;
            if loses_target {
                cluster.mark_node_lost(2)
            } else {
                cluster.finish_stage(Some("the disk is full"))
            }
            assert_eq!(cluster.route().options.long_wait, stage > Stopping, "{stage:?}");
            cluster.advance(0);
            assert!(!cluster.route().options.long_wait);
            assert_eq!((cluster.stage(), cluster.serving_nodes()), (None, vec![1]), "{stage:?}");
            assert_eq!(cluster.volume_set().deletions, [(NodeId(2), Deletion::Generation(task))].into());
            assert!(cluster.notification_topics().contains(&"volume_failed"));
        }
    }
}

#[test]
fn a_restore_replaces_a_lost_node_and_keeps_its_volume() {
    for is_removed in [false, true] {
        let mut cluster = Cluster::with_volume();
        let restore = || request(TaskRequest::Restore { backup: None, node: None });
        assert!(cluster.rejection_message(restore()).contains("no backup"));
        cluster.back_up();
        assert_eq!(cluster.volume_set().backups[0].place, BackupPlace::Node(NodeId(2)));
        cluster.mark_node_lost(1);
        if is_removed {
            cluster.write(Command::RemoveNode { node: NodeId(1), force: true });
        }
        cluster.write(restore());
        cluster.work_until(None);
        assert_eq!(cluster.serving_nodes(), [3]);
        assert_eq!(cluster.volume_set().volumes.len(), if is_removed { 1 } else { 2 });
        assert!(assignment(&cluster.state, NodeId(1)).instances.is_empty());
    }
}

#[test]
fn a_missing_volume_is_expected_until_a_user_gives_it_up() {
    let mut cluster = Cluster::with_volume();
    let is_expected = |cluster: &Cluster| {
        assignment(&cluster.state, NodeId(1))
            .instances
            .values()
            .all(|task| task.expected_volumes.contains("data"))
    };
    cluster.report_volumes(&[]);
    assert!(is_expected(&cluster));
    assert_eq!(cluster.notification_topics(), ["volume_failed"]);
    assert!(cluster.rejection_message(request(TaskRequest::Backup)).contains("is missing on n1"));
    cluster.write(Command::Lifecycle(Lifecycle::StartEmpty {
        project: "shop".to_owned(),
        environment: "production".to_owned(),
    }));
    assert!(!is_expected(&cluster));
}

#[test]
fn a_volume_outlives_its_environment_until_it_is_removed() {
    let mut cluster = Cluster::with_volume();
    cluster.back_up();
    assert!(cluster.rejection_message(remove(1)).contains("the application uses v1"));
    cluster.write(Command::Lifecycle(Lifecycle::Remove { project: "shop".to_owned(), environment: None }));
    cluster.advance(0);
    assert!(cluster.state.environments.is_empty() && cluster.volume_set().deletions.is_empty());
    cluster.write(remove(1));
    let deletions = cluster.volume_set().deletions.clone();
    assert_eq!(deletions.iter().map(|(node, _)| node.0).collect::<Vec<_>>(), [1, 2]);
    for (node, deletion) in deletions {
        cluster.write(Command::Volumes(VolumeCommand::Deleted { environment: ENVIRONMENT, node, deletion }));
    }
    assert!(cluster.state.volumes.is_empty());
}

#[test]
fn a_repeated_failure_is_reported_once() {
    let mut cluster = Cluster::with_volume();
    for reason in ["the disk is full: 3 MB free", "the disk is full: 2 MB free", "the backups are damaged"] {
        cluster.write(request(TaskRequest::Backup));
        cluster.finish_stage(Some(reason));
    }
    assert_eq!(cluster.notification_topics(), ["volume_failed"; 2]);
}

#[test]
fn volumes_of_an_older_format_are_adopted_with_backups() {
    let mut cluster = Cluster::with_volume();
    assert!(volumes::schedule(&cluster.state, cluster.volume_set()).is_some());
    cluster.state.volumes.remove(&ENVIRONMENT);
    cluster.state.version = JOBS_FORMAT;
    cluster.write(Command::Upgrade);
    assert_eq!(cluster.volume_set().generation, 0);
    assert!(volumes::schedule(&cluster.state, cluster.volume_set()).is_some());
}

#[test]
fn backups_return_to_the_node_with_their_history() {
    let mut cluster = Cluster::with_volume();
    cluster.back_up();
    cluster.mark_node_lost(2);
    cluster.back_up();
    cluster.boot_node(2);
    cluster.back_up();
    let places: Vec<_> = cluster.volume_set().backups.iter().map(|backup| backup.place.clone()).collect();
    assert_eq!(places, [2, 3].map(|node| BackupPlace::Node(NodeId(node))));
}

#[test]
fn a_backup_that_is_lost_with_its_node_is_replaced_at_once() {
    let mut cluster = Cluster::with_volume();
    let is_urgent = |cluster: &Cluster| volumes::is_backup_urgent(&cluster.state, cluster.volume_set());
    assert!(!is_urgent(&cluster));
    cluster.back_up();
    assert!(!is_urgent(&cluster));
    cluster.mark_node_lost(2);
    cluster.write(Command::RemoveNode { node: NodeId(2), force: true });
    assert!(is_urgent(&cluster));
    cluster.back_up();
    assert!(!is_urgent(&cluster));
}

#[test]
fn a_move_to_the_node_of_the_backups_causes_a_backup_and_no_warning() {
    let mut cluster = Cluster::with_volume();
    cluster.back_up();
    cluster.write(request(TaskRequest::Move { node: Some(NodeId(2)) }));
    cluster.work_until(None);
    assert!(volumes::is_backup_urgent(&cluster.state, cluster.volume_set()));
    assert!(volumes::warnings(&cluster.state, &cluster.state.environments[&ENVIRONMENT]).is_empty());
}

#[test]
fn an_older_backup_does_not_pass_for_the_newest() {
    let mut cluster = Cluster::with_volume();
    let check =
        |cluster: &Cluster| volumes::prepare::check_newest_backup(&cluster.state, cluster.volume_set());
    cluster.back_up();
    cluster.mark_node_lost(2);
    cluster.back_up();
    cluster.boot_node(2);
    assert_eq!(check(&cluster), Ok(()));
    cluster.mark_node_lost(3);
    assert!(check(&cluster).unwrap_err().starts_with("the newest backup is in node n3"));
}

#[test]
fn container_data_is_adopted_only_by_its_project_and_survives_a_failed_adoption() {
    let (mut cluster, volume) = (Cluster::with_volume(), VolumeId(2));
    let data =
        KeptData { environment_id: Some(ENVIRONMENT), ..container_data::tests::kept("shop", 1, 10, 10) };
    cluster.write(Command::Volumes(VolumeCommand::Report {
        node: NodeId(2),
        report: DataReport::Kept(data.into()),
    }));
    let adopt = |project: &str| {
        Command::Volumes(VolumeCommand::Adopt {
            project: project.to_owned(),
            environment: None,
            volume,
            name: Some("data".to_owned()),
        })
    };
    assert!(cluster.rejection_message(adopt("blog")).contains("kept volume v2 in project"));
    let foreign_removal = Command::Volumes(VolumeCommand::Remove { project: "blog".to_owned(), volume });
    assert!(cluster.rejection_message(foreign_removal).contains("volume v2 in project"));

    cluster.write(adopt("shop"));
    assert!(cluster.rejection_message(remove(2)).contains("being adopted"));
    cluster.work_until(Some(TaskStage::LoadingChanges));
    cluster.finish_stage(Some("the disk is full"));
    assert_eq!((cluster.volume_set().generation, &cluster.volume_set().move_failures), (0, &None));
    assert_eq!(cluster.state.kept_volumes[&volume].status, KeptStatus::Kept);
}
