//! The move to another destination: the former one protects nothing, and stays in use until the new one is filled.

use super::{Cluster, MINUTE, web_spec};
use crate::backups::exposure::{DataKind, Loss};
use crate::backups::{self, images, usage};
use crate::command::{BackupCommand, Command, ImageReport};
use crate::model::{BackupTarget, DAY, SavedBackup};

impl Cluster {
    fn move_to_share(&mut self) {
        let (name, target) = (|| "nas".to_owned(), BackupTarget::Directory { path: "/mnt/nas".to_owned() });
        let add = BackupCommand::AddDestination { name: name(), target, interval: DAY, is_write_only: false };
        self.write(Command::Backups(add));
        let contents = backups::contents(&self.state).map(Box::new);
        let outcome = Ok(SavedBackup { taken_at: self.now, contents, ..SavedBackup::default() });
        self.write(Command::Backups(BackupCommand::Attempted { name: name(), outcome }));
        self.write(Command::Backups(BackupCommand::Protect { name: name() }));
    }
}

fn cluster_with_saved_images() -> Cluster {
    let mut cluster = Cluster::with_deployment(web_spec(1));
    cluster.add_bucket("temps");
    cluster.save_images();
    cluster.now += MINUTE;
    cluster.save_cluster_backup();
    assert_eq!(cluster.losses(DataKind::Images)[1], Loss::Nothing);
    cluster
}

#[test]
fn former_destination_is_in_use_until_the_new_one_has_the_images() {
    let mut cluster = cluster_with_saved_images();
    cluster.move_to_share();
    assert_eq!(cluster.losses(DataKind::Images)[1], Loss::Everything);
    let harm = usage::harm_of_abandoning(&cluster.state, "offsite", &[]).unwrap();
    assert!(harm.text.contains("in use by the images."), "{harm:?}");

    let located_at = cluster.state.backup_destinations["nas"].located_at;
    for artifact in images::needed(&cluster.state, "nas").into_iter().cloned().collect::<Vec<_>>() {
        let (name, report) = ("nas".to_owned(), ImageReport::Saved(artifact));
        cluster.write(Command::Backups(BackupCommand::Images { name, located_at, report }));
    }
    assert_eq!(cluster.losses(DataKind::Images)[1], Loss::Nothing);
    assert_eq!(usage::harm_of_abandoning(&cluster.state, "offsite", &[]), None);
}

#[test]
fn volumes_in_the_former_destination_do_not_count() {
    let mut cluster = Cluster::with_volume();
    cluster.add_bucket("temps");
    cluster.back_up();
    cluster.save_cluster_backup();
    assert!(matches!(cluster.losses(DataKind::Volumes)[1], Loss::Since(_)));
    cluster.move_to_share();
    assert_eq!(cluster.losses(DataKind::Volumes)[1], Loss::Everything);
}

#[test]
fn images_do_not_count_while_their_destination_fails() {
    let mut cluster = cluster_with_saved_images();
    cluster.report_images(ImageReport::Finished { failure: Some("it is not mounted".to_owned()) });
    assert_eq!(cluster.losses(DataKind::Images)[1], Loss::Everything);
    cluster.save_images();
    assert_eq!(cluster.losses(DataKind::Images)[1], Loss::Nothing);
}
