//! The first working destination protects existing data, and a broken one takes no backups away.

use super::super::databases::request;
use super::{Cluster, HOUR, MINUTE};
use crate::backups::exposure::{self, DataKind};
use crate::backups::{default_destination, usage};
use crate::command::{
    BackupCommand, Command, DatabaseChanges, DatabaseRequest, StoreWrite, TaskRequest, VolumeCommand,
};
use crate::model::{BackupPlace, BackupTarget, DAY, DatabasePart, PartReport, RepositoryStatus, SavedBackup};
use crate::version::{self, FORMAT_0_17, FORMAT_0_18};
use crate::{backups, volumes};

const NAME: &str = "offsite";

fn choose(destination: &str) -> Command {
    let changes = DatabaseChanges { destination: Some(destination.to_owned()), ..DatabaseChanges::default() };
    request(DatabaseRequest::Update { changes, context: None })
}

fn protect() -> Command {
    Command::Backups(BackupCommand::Protect { name: NAME.to_owned() })
}

impl Cluster {
    fn attempt(&mut self, outcome: Result<SavedBackup, String>) {
        self.write(Command::Backups(BackupCommand::Attempted { name: NAME.to_owned(), outcome }));
    }

    fn database_destination(&self) -> Option<&str> {
        self.database().database.settings.destination.as_deref()
    }

    fn needs_action(&self, kind: DataKind) -> bool {
        let exposure = exposure::all(&self.state).into_iter().find(|e| e.kind == kind).unwrap();
        exposure.advice.is_some_and(|advice| advice.is_needed)
    }

    fn report_repository(&mut self, oldest: u64) {
        let status = RepositoryStatus { oldest: Some(oldest), newest: Some(oldest), ..Default::default() };
        assert!(self.store(DatabasePart::Backups, StoreWrite::Backups(status)));
    }

    fn fail_database_backups(&mut self) {
        let report = PartReport { failure: Some("no route".to_owned()), ..PartReport::default() };
        assert!(self.store(DatabasePart::Backups, StoreWrite::Report(Box::new(report))));
    }

    /// Runs a scheduled backup of the volumes, which fails in the destination. Returns whether it went to a node.
    fn back_up_without_destination(&mut self) -> bool {
        let (environment, after) = (self.volume_set().id, self.volume_set().last_task());
        let due = VolumeCommand::Due { environment, after, request: TaskRequest::Backup, refusal: None };
        self.write(Command::Volumes(due));
        let is_on_node = matches!(self.volume_set().task.as_ref().unwrap().place, BackupPlace::Node(_));
        self.finish_stage((!is_on_node).then_some("not mounted"));
        is_on_node
    }
}

#[test]
fn destination_protects_nothing_until_a_backup_was_read_back() {
    let mut cluster = Cluster::with_database();
    cluster.name_bucket("temps");
    let contents = backups::contents(&cluster.state).map(Box::new);
    let unreadable = SavedBackup { contents, is_write_only: true, ..SavedBackup::default() };
    let undeletable = SavedBackup { is_write_only: false, cannot_delete: true, ..unreadable.clone() };
    for outcome in [Err("refused".to_owned()), Ok(unreadable.clone()), Ok(undeletable)] {
        cluster.attempt(outcome);
        cluster.advance(2_000);
        assert_eq!((default_destination(&cluster.state), cluster.database_destination()), (None, None));
        assert!(cluster.needs_action(DataKind::Database) && cluster.try_write(choose(NAME)).is_err());
        assert!(cluster.try_write(protect()).is_err());
    }
    cluster.attempt(Ok(SavedBackup { is_write_only: false, ..unreadable }));
    cluster.advance(2_000);
    assert_eq!(cluster.database_destination(), Some(NAME));
    assert!(!cluster.needs_action(DataKind::Database));
}

#[test]
fn database_returns_to_its_backups_if_the_bucket_fails_before_it_has_one() {
    let mut cluster = Cluster::with_database();
    cluster.back_up_database();
    let primary = |c: &Cluster| c.database().instance(super::super::databases::copy(1)).unwrap().id;
    let (span, instance) = (cluster.database().store.restorable_span(), primary(&cluster));
    cluster.add_bucket("temps");
    cluster.advance(2_000);
    assert_eq!(cluster.database_destination(), Some(NAME));
    cluster.report_repository(1);
    assert_eq!(cluster.database().store.restorable_span(), None, "a late report of the old repository");

    cluster.fail_database_backups();
    cluster.advance(MINUTE);
    assert_eq!(cluster.database_destination(), Some(NAME));
    cluster.advance(5 * MINUTE);
    assert_eq!((cluster.database_destination(), cluster.database().store.restorable_span()), (None, span));
    assert!(cluster.needs_action(DataKind::Database));

    let (name, target) = ("nas".to_owned(), BackupTarget::Directory { path: "/mnt/nas".to_owned() });
    let add =
        BackupCommand::AddDestination { name: name.clone(), target, interval: DAY, is_write_only: false };
    cluster.write(Command::Backups(add));
    cluster.write(Command::Backups(BackupCommand::SaveNow { name }));
    cluster.advance(2_000);
    assert_eq!(cluster.database_destination(), None, "another destination repeats no move");

    cluster.write(Command::Backups(BackupCommand::SaveNow { name: NAME.to_owned() }));
    cluster.advance(2_000);
    cluster.report_repository(2);
    cluster.fail_database_backups();
    cluster.advance(5 * MINUTE);
    assert_eq!(cluster.database_destination(), Some(NAME), "the bucket has a backup now");
    assert_eq!(primary(&cluster), instance);
}

#[test]
fn choice_of_the_cluster_for_a_database_stays() {
    let mut cluster = Cluster::with_database();
    cluster.write(choose("cluster"));
    cluster.add_bucket("temps");
    cluster.advance(MINUTE);
    assert_eq!(cluster.database_destination(), None);
    assert!(!cluster.needs_action(DataKind::Database));
}

#[test]
fn upgrade_protects_the_data_of_a_cluster_that_has_a_destination() {
    let mut cluster = Cluster::with_database();
    cluster.back_up_database();
    cluster.add_bucket("temps");
    cluster.state.backup_destinations.get_mut(NAME).unwrap().is_default = false;
    cluster.state.version = FORMAT_0_17;
    cluster.write(Command::Upgrade);
    cluster.advance(2_000);
    // The key has yet to show that it may delete.
    assert_eq!((default_destination(&cluster.state), cluster.database_destination()), (None, None));
    cluster.save_cluster_backup();
    cluster.advance(2_000);
    assert!(default_destination(&cluster.state).is_some());
    assert_eq!(cluster.database_destination(), Some(NAME));
}

#[test]
fn database_outside_the_default_bucket_waits_for_a_decision_after_the_upgrade() {
    for (decision, expected) in [(protect(), Some(NAME)), (choose("cluster"), None)] {
        let mut cluster = Cluster::with_database();
        cluster.back_up_database();
        cluster.add_bucket("temps");
        cluster.state.version = FORMAT_0_17;
        cluster.write(Command::Upgrade);
        cluster.advance(2_000);
        assert!(cluster.database_destination().is_none() && cluster.needs_action(DataKind::Database));
        cluster.write(decision);
        cluster.advance(2_000);
        assert_eq!(cluster.database_destination(), expected);
        assert!(!cluster.needs_action(DataKind::Database));
    }
}

#[test]
fn choice_of_the_cluster_needs_the_format_that_records_it() {
    let mut cluster = Cluster::with_database();
    cluster.state.version = FORMAT_0_17;
    for (program, expected) in [("0.17.0", None), ("0.18.0", Some(FORMAT_0_18))] {
        cluster.state.nodes.update_where(|_| true, |node| node.version = program.to_owned());
        assert_eq!(version::for_command(&cluster.state, &choose("cluster")).ok(), expected);
    }
}

#[test]
fn upgrade_schedules_the_backups_of_volumes_that_are_older_than_their_record() {
    let mut cluster = Cluster::with_volume();
    cluster.state.volumes.update_where(|_| true, |set| set.is_adopted = true);
    cluster.state.version = FORMAT_0_17;
    assert_eq!(volumes::schedule(&cluster.state, cluster.volume_set()), None);
    cluster.write(Command::Upgrade);
    assert!(volumes::schedule(&cluster.state, cluster.volume_set()).is_some());
}

#[test]
fn volumes_get_a_daily_backup_on_a_node_while_the_default_destination_fails() {
    let mut cluster = Cluster::with_volume();
    cluster.back_up();
    cluster.add_bucket("temps");
    for day in 1..=2 {
        cluster.now += DAY + HOUR;
        let places: Vec<_> = (0..5).map(|_| cluster.back_up_without_destination()).collect();
        assert_eq!(places.iter().filter(|is_on_node| **is_on_node).count(), 1, "day {day}: {places:?}");
        assert_eq!(cluster.volume_set().backups[0].snapshot.taken_at, cluster.now);
        assert!(cluster.backup_fault("volumes", 0).unwrap().contains("not mounted"));
    }
}

#[test]
fn refusal_names_the_users_of_a_destination() {
    let mut cluster = Cluster::with_volume();
    cluster.name_bucket("temps");
    assert_eq!(usage::harm_of_abandoning(&cluster.state, NAME, &[]), None);
    cluster.save_cluster_backup();
    let harm = usage::harm_of_abandoning(&cluster.state, NAME, &["abandon:other".to_owned()]).unwrap();
    let users = "the cluster's settings and secrets, the images, the volumes of shop (production).";
    assert!(!harm.is_accepted && harm.text.contains(users), "{harm:?}");
    assert!(usage::harm_of_abandoning(&cluster.state, NAME, &[harm.name]).unwrap().is_accepted);
}
