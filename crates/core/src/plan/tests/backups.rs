//! What would be lost with the machines, and when the cluster saves a backup.

mod moving;
mod protection;

use super::{Cluster, web_spec, with_first_release};
use crate::backups::exposure::{self, DataKind, Loss};
use crate::backups::{images, status};
use crate::command::{BackupCommand, Command, ImageReport, StoreWrite};
use crate::model::{
    BackupTarget, CopyId, DAY, DatabaseEngine, DatabasePart, NodeId, Redacted, RepositoryStatus, SavedBackup,
    WalArchiveStatus,
};
use crate::problems::Clocks;
use crate::{backups, volumes};

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;

fn recovery_key(letter: &str) -> Command {
    Command::SetRecoveryKey { recipient: format!("age1{}", letter.repeat(58)), verifier: "0".repeat(64) }
}

impl Cluster {
    pub(super) fn add_bucket(&mut self, prefix: &str) {
        self.name_bucket(prefix);
        self.save_cluster_backup();
    }

    fn name_bucket(&mut self, prefix: &str) {
        self.try_write(recovery_key("q")).unwrap();
        let target = BackupTarget::Bucket {
            endpoint: "https://s3.test".to_owned(),
            bucket: "backups".to_owned(),
            prefix: prefix.to_owned(),
            region: "garage".to_owned(),
            access_key: "id".to_owned(),
            secret_key: Redacted("secret".to_owned()),
        };
        let name = "offsite".to_owned();
        self.write(Command::Backups(BackupCommand::AddDestination {
            name,
            target,
            interval: DAY,
            is_write_only: false,
        }));
    }

    fn is_cluster_backup_due(&self) -> bool {
        !backups::due(&self.state, self.now, self.now).is_empty()
    }

    pub(super) fn save_cluster_backup(&mut self) {
        assert!(self.is_cluster_backup_due());
        let contents = backups::contents(&self.state).map(Box::new);
        let outcome = Ok(SavedBackup {
            file: "temps.age".to_owned(),
            bytes: 1,
            taken_at: self.now,
            contents,
            ..SavedBackup::default()
        });
        self.write(Command::Backups(BackupCommand::Attempted { name: "offsite".to_owned(), outcome }));
        self.now += 2_000;
        assert!(self.state.backup_destinations["offsite"].due_at > self.now);
    }

    pub(super) fn back_up_database(&mut self) {
        let repository = RepositoryStatus { oldest: Some(1), newest: Some(1), ..RepositoryStatus::default() };
        assert!(self.store(DatabasePart::Backups, StoreWrite::Backups(repository)));
        let archive = WalArchiveStatus { marker: 2, until: 3, ..WalArchiveStatus::default() };
        assert!(self.store(DatabasePart::Copy(CopyId::FIRST), StoreWrite::Archive(archive)));
    }

    fn report_images(&mut self, report: ImageReport) {
        let (name, located_at) = ("offsite".to_owned(), self.state.backup_destinations["offsite"].located_at);
        self.write(Command::Backups(BackupCommand::Images { name, located_at, report }));
    }

    /// Returns the first letter of each saved image's digest.
    fn save_images(&mut self) -> String {
        for artifact in images::needed(&self.state, "offsite").into_iter().cloned().collect::<Vec<_>>() {
            self.report_images(ImageReport::Saved(artifact));
        }
        self.report_images(ImageReport::Finished { failure: None });
        self.state.backup_destinations["offsite"].images.saved.keys().map(|digest| &digest[..1]).collect()
    }

    /// Describes the fault that one kind of backup has if nothing happens for `delay`.
    fn backup_fault(&self, kind: &str, delay: u64) -> Option<String> {
        let now = self.now + delay;
        let clocks = Clocks { now, wall_now: now, next_time: |_, _, after| Ok(Some(after + DAY)) };
        let status =
            status::all(&self.state, &clocks).into_iter().find(|s| s.subject.kind() == kind).unwrap();
        Some(status.describe(&self.state, &status.fault()?))
    }

    fn losses(&self, kind: DataKind) -> [Loss; 2] {
        let exposure = exposure::all(&self.state).into_iter().find(|e| e.kind == kind).unwrap();
        assert_eq!(exposure.advice.is_some(), exposure.all_machines == Loss::Everything);
        [exposure.one_machine, exposure.all_machines]
    }
}

#[test]
fn volumes_are_off_site_once_the_bucket_has_them_and_the_way_to_them() {
    let mut cluster = Cluster::with_volume();
    let is_due = |c: &Cluster, delay| {
        volumes::first_backup_at(&c.state, c.volume_set()).is_some_and(|at| at <= c.now + delay)
    };
    assert_eq!(cluster.losses(DataKind::Volumes), [Loss::Everything; 2]);
    assert!(!is_due(&cluster, 0) && is_due(&cluster, 15 * MINUTE));
    cluster.back_up();
    assert!(matches!(cluster.losses(DataKind::Volumes), [Loss::Since(_), Loss::Everything]));
    assert!(!is_due(&cluster, 15 * MINUTE));

    cluster.add_bucket("temps");
    assert!(is_due(&cluster, 15 * MINUTE));
    cluster.back_up();
    assert_eq!(cluster.losses(DataKind::Volumes)[1], Loss::Everything);
    cluster.save_cluster_backup();
    assert_eq!(
        cluster.losses(DataKind::Volumes)[1],
        Loss::Since(cluster.volume_set().backups[0].snapshot.taken_at)
    );

    cluster.write(recovery_key("z"));
    for kind in [DataKind::Settings, DataKind::Volumes] {
        assert_eq!(cluster.losses(kind)[1], Loss::Everything);
    }
    cluster.save_cluster_backup();
    assert!(matches!(cluster.losses(DataKind::Volumes), [Loss::Since(_), Loss::Since(_)]));

    cluster.add_bucket("elsewhere");
    assert_eq!(cluster.losses(DataKind::Volumes)[1], Loss::Everything);
    assert!(is_due(&cluster, 15 * MINUTE));
}

#[test]
fn database_is_off_site_only_once_the_bucket_has_its_key() {
    let mut cluster = Cluster::with_database();
    cluster.add_bucket("temps");
    assert_eq!(cluster.losses(DataKind::Database), [Loss::Nothing, Loss::Everything]);
    cluster.advance(121_000);
    cluster.back_up_database();
    assert_eq!(cluster.losses(DataKind::Database)[1], Loss::Everything);
    assert!(cluster.database().risks()[0].contains("no backup of the cluster there has its key"));
    cluster.save_cluster_backup();
    assert_eq!(cluster.losses(DataKind::Database)[1], Loss::Since(3));
    assert!(cluster.database().risks().is_empty());
}

#[test]
fn other_changes_are_saved_within_five_minutes_and_failures_are_problems() {
    let mut cluster = with_first_release();
    cluster.add_bucket("temps");
    cluster.now += 60 * MINUTE;
    cluster.write(Command::CreateProject { name: "blog".to_owned() });
    assert!(!cluster.is_cluster_backup_due());
    cluster.now += 5 * MINUTE;
    cluster.save_cluster_backup();

    assert_eq!(cluster.backup_fault("cluster", DAY), None);
    assert!(cluster.backup_fault("cluster", DAY + HOUR).unwrap().ends_with("are 1h overdue"));
    let outcome = Err("it answered 403".to_owned());
    cluster.write(Command::Backups(BackupCommand::Attempted { name: "offsite".to_owned(), outcome }));
    assert_eq!(
        cluster.backup_fault("cluster", 0).unwrap(),
        "the cluster's backups to offsite fail: it answered 403"
    );
    assert!(
        cluster.try_write(Command::Backups(BackupCommand::Protect { name: "offsite".to_owned() })).is_err()
    );
}

#[test]
fn removal_of_a_lost_node_with_the_backups_of_a_database_says_what_force_does() {
    let mut cluster = Cluster::with_database();
    let NodeId(node) = cluster.database().environment(DatabasePart::Backups).unwrap().volume_node.unwrap();
    cluster.mark_node_lost(node);
    cluster.now += 10 * MINUTE;
    let refusal = cluster.try_write(Command::RemoveNode { node: NodeId(node), force: false }).unwrap_err();
    assert!(refusal.to_string().contains("the database keeps running"), "{refusal}");
}

#[test]
fn destination_with_data_cannot_be_declared_write_only() {
    let mut cluster = Cluster::with_deployment(web_spec(1));
    cluster.add_bucket("temps");
    let (name, target) = ("offsite".to_owned(), cluster.state.backup_destinations["offsite"].target.clone());
    let add = BackupCommand::AddDestination { name, target, interval: DAY, is_write_only: true };
    let refusal = cluster.try_write(Command::Backups(add)).unwrap_err();
    assert!(refusal.to_string().contains("cannot be write-only"), "{refusal}");
}

#[test]
fn images_are_off_site_with_the_backup_that_names_them_and_expire_a_week_after_their_use() {
    let mut cluster = Cluster::with_deployment(web_spec(1));
    cluster.add_bucket("temps");
    assert_eq!(cluster.save_images(), "a");
    for (digest, saved) in [('b', "ab"), ('c', "abc")] {
        cluster.deploy_runnable(digest, web_spec(1));
        cluster.advance(121_000);
        assert_eq!(cluster.save_images(), saved);
        assert_eq!(cluster.losses(DataKind::Images)[1], Loss::Everything);
        cluster.save_cluster_backup();
        assert_eq!(cluster.losses(DataKind::Images), [Loss::Nothing; 2]);
    }
    cluster.report_images(ImageReport::Damaged("b".repeat(64)));
    assert_eq!(cluster.losses(DataKind::Images)[1], Loss::Everything);
    cluster.report_images(ImageReport::Finished { failure: Some("it is full".to_owned()) });
    assert!(cluster.backup_fault("images", 0).unwrap().ends_with("it is full"));
    cluster.now += images::RETENTION;
    assert_eq!(cluster.save_images(), "bc");
}

#[test]
fn full_destination_keeps_only_the_images_that_its_last_backup_may_need() {
    let mut cluster = Cluster::with_deployment(web_spec(1));
    cluster.add_bucket("temps");
    for digest in ['b', 'c', 'd'] {
        cluster.deploy_runnable(digest, web_spec(1));
        cluster.advance(121_000);
        cluster.save_images();
        cluster.now += MINUTE;
        if digest == 'c' {
            cluster.save_cluster_backup();
        }
    }
    let outcome = Err("it is full".to_owned());
    cluster.write(Command::Backups(BackupCommand::Attempted { name: "offsite".to_owned(), outcome }));
    assert_eq!(cluster.save_images(), "abcd");
    for _ in 0..2 {
        cluster.now += 100 * DAY;
        assert_eq!(cluster.save_images(), "bcd");
    }
}

#[test]
fn images_that_are_never_uploaded_become_overdue() {
    let mut cluster = Cluster::with_deployment(web_spec(1));
    cluster.add_bucket("temps");
    cluster.now += DAY;
    cluster.save_cluster_backup();
    assert_eq!(cluster.backup_fault("images", HOUR), None);
    cluster.now += DAY;
    cluster.save_cluster_backup();
    assert!(cluster.backup_fault("images", 0).unwrap().starts_with("the backups of images to offsite are"));
    cluster.save_images();
    assert_eq!(cluster.backup_fault("images", DAY), None);
}

#[test]
fn first_and_later_backups_of_volumes_become_overdue() {
    let mut cluster = Cluster::with_volume();
    assert_eq!(cluster.backup_fault("volumes", HOUR), None);
    assert!(cluster.backup_fault("volumes", 4 * HOUR).unwrap().ends_with("overdue"));
    cluster.back_up();
    assert_eq!(cluster.backup_fault("volumes", DAY + HOUR), None);
    assert_eq!(
        cluster.backup_fault("volumes", DAY + 4 * HOUR).unwrap(),
        "the backups of the volumes of shop (production) are 4h overdue"
    );
}

#[test]
fn backups_fail_if_their_schedule_cannot_be_read() {
    let clocks = Clocks { now: 0, wall_now: 0, next_time: |_, _, _| Err("unknown zone".to_owned()) };
    assert_eq!(
        status::all(&Cluster::with_volume().state, &clocks)[0].fault(),
        Some(status::BackupFault::UnreadableSchedule("unknown zone".to_owned()))
    );
}

#[test]
fn first_and_later_backups_of_databases_become_overdue() {
    for (engine, kind, first, later) in [
        (DatabaseEngine::Postgres, "postgres", DAY, 2 * DAY),
        (DatabaseEngine::Valkey, "valkey", 3 * HOUR, 4 * HOUR),
    ] {
        for (has_backup, limit) in [(false, first), (true, later)] {
            let mut cluster = Cluster::with_database();
            if has_backup {
                cluster.back_up_database();
            }
            let id = cluster.database().database.id;
            cluster.state.databases.get_mut(&id).unwrap().settings.engine = engine;
            assert_eq!(cluster.backup_fault(kind, limit - HOUR), None);
            assert!(cluster.backup_fault(kind, limit + MINUTE).unwrap().ends_with("overdue"));
        }
    }
}
