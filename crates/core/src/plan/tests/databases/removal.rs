//! A removed database stays restorable for its retention period, and is then forgotten.

use super::{Cluster, PRIMARY, copy, request};
use crate::backups::usage::harm_of_abandoning;
use crate::command::{Command, DatabaseChanges, DatabaseRequest, NewDatabase, StoreWrite, VolumeCommand};
use crate::databases::{self, removed};
use crate::invariants;
use crate::model::{
    Artifact, DAY, DatabasePart, Deletion, EnvironmentId, Instance, Millis, RemovedDatabase,
    RepositoryStatus, WalArchiveStatus,
};
use crate::nodes::assignment::assignment;

const REFERENCE: &str = "db@1";

pub(in crate::plan::tests) fn creation(origin: Option<(&str, Option<Millis>)>) -> Command {
    request(DatabaseRequest::Create(Box::new(NewDatabase {
        context: Artifact::bundle("c".repeat(64), 1),
        changes: DatabaseChanges { copies: Some(1), ..DatabaseChanges::default() },
        origin: origin.map(|(name, time)| (name.to_owned(), time)),
        ..NewDatabase::default()
    })))
}

fn forget() -> Command {
    Command::Database { name: REFERENCE.to_owned(), request: DatabaseRequest::Remove }
}

impl Cluster {
    /// Returns a cluster with a database that has a backup, and the environment whose volume has that backup.
    fn with_backed_up_database() -> (Self, EnvironmentId) {
        let mut cluster = Self::with_containers();
        cluster.write(creation(None));
        cluster.build_everywhere('d');
        cluster.advance(1_000);
        cluster.promote_first_copy();
        let Instance { environment, node, .. } = *cluster.database().instance(DatabasePart::Backups).unwrap();
        let volumes = [("backups".to_owned(), None)].into();
        cluster.write(Command::Volumes(VolumeCommand::Found { environment, node, generation: 0, volumes }));
        cluster.report_backup(cluster.now);
        cluster.archive();
        cluster.advance(10_000);
        (cluster, environment)
    }

    fn with_removed_database() -> (Self, EnvironmentId) {
        let (mut cluster, environment) = Self::with_backed_up_database();
        cluster.write(request(DatabaseRequest::Remove));
        cluster.archive();
        cluster.advance(60_000);
        (cluster, environment)
    }

    fn report_backup(&mut self, oldest: Millis) {
        let status = RepositoryStatus { oldest: Some(oldest), ..RepositoryStatus::default() };
        assert!(self.store(DatabasePart::Backups, StoreWrite::Backups(status)));
    }

    pub(in crate::plan::tests) fn move_backups_to(&mut self, place: &str) {
        let changes = DatabaseChanges { destination: Some(place.to_owned()), ..DatabaseChanges::default() };
        self.write(request(DatabaseRequest::Update { changes, context: None }));
    }

    /// Removes the database without saving its last writes, and returns its record.
    pub(in crate::plan::tests) fn remove_and_find(&mut self) -> RemovedDatabase {
        self.write(request(DatabaseRequest::Remove));
        self.advance(11 * 60_000);
        removed::all(&self.state).next().unwrap().clone()
    }

    fn promote_first_copy(&mut self) {
        assert!(self.put(1, "leader", "") && self.put(1, "members/copy-1", PRIMARY));
    }

    fn archive(&mut self) {
        let status = WalArchiveStatus { marker: self.now, until: self.now, ..WalArchiveStatus::default() };
        assert!(self.store(copy(1), StoreWrite::Archive(status)));
    }

    /// Returns the other environment whose volume the part `backups` mounts.
    fn lender(&self) -> Option<EnvironmentId> {
        let instance = self.database().instance(DatabasePart::Backups).unwrap();
        Some(assignment(&self.state, instance.node).instances[&instance.id].volume_owner.as_ref()?.id)
    }
}

#[test]
fn removal_waits_for_the_last_writes_but_not_forever() {
    let (mut cluster, _) = Cluster::with_backed_up_database();
    cluster.write(request(DatabaseRequest::Remove));
    cluster.advance(9 * 60_000);
    assert!(cluster.database().instance(copy(1)).is_some());
    cluster.advance(2 * 60_000);
    assert!(
        databases::find(&cluster.state, "db").is_none() && removed::find(&cluster.state, REFERENCE).is_some()
    );
}

#[test]
fn restore_borrows_the_volume_of_a_removed_database_and_gives_it_back() {
    let (mut cluster, environment) = Cluster::with_removed_database();
    assert!(cluster.rejection_message(creation(Some(("db", None)))).contains("database \"db\""));
    let too_late = creation(Some((REFERENCE, Some(cluster.now))));
    assert!(cluster.rejection_message(too_late).contains("end before that time"));
    cluster.write(creation(Some((REFERENCE, None))));
    cluster.build_everywhere('e');
    cluster.advance(5_000);
    assert_eq!(cluster.lender(), Some(environment));
    assert!(cluster.database().instance(copy(1)).is_none(), "the restore waits for the repository");
    let volume = cluster.state.volumes[&environment].volumes[0].id;
    let deletion = Command::Volumes(VolumeCommand::Remove { project: "db".to_owned(), volume });
    for command in [forget(), deletion] {
        assert!(cluster.rejection_message(command).contains("is being restored"));
    }

    assert!(cluster.store(DatabasePart::Backups, StoreWrite::Report(Box::default())));
    cluster.advance(5_000);
    cluster.promote_first_copy();
    cluster.advance(60_000);
    assert_eq!(cluster.lender(), None);
    assert!(removed::find(&cluster.state, REFERENCE).unwrap().volume(&cluster.state).is_some());
    invariants::check(&cluster.state).unwrap();
}

#[test]
fn keys_and_backups_are_dropped_after_the_retention_period_or_on_request() {
    for is_requested in [false, true] {
        let (mut cluster, environment) = Cluster::with_removed_database();
        cluster.now += 13 * DAY;
        cluster.advance(0);
        assert!(removed::find(&cluster.state, REFERENCE).is_some());
        assert!(cluster.rejection_message(request(DatabaseRequest::Remove)).contains("database \"db\""));
        match is_requested {
            true => cluster.write(forget()),
            false => cluster.now += DAY,
        }
        cluster.advance(0);
        let deletions: Vec<_> =
            cluster.state.volumes[&environment].deletions.iter().map(|(_, d)| d).collect();
        assert_eq!(deletions, [&Deletion::Volume { name: "backups".to_owned(), generation: 0 }]);
        assert!(cluster.state.removed_databases.is_empty());
    }
}

#[test]
fn record_is_dropped_with_the_volume_of_its_backups() {
    let (mut cluster, environment) = Cluster::with_removed_database();
    let volume = cluster.state.volumes[&environment].volumes[0].id;
    cluster.write(Command::Volumes(VolumeCommand::Remove { project: "db".to_owned(), volume }));
    cluster.advance(0);
    assert!(cluster.state.removed_databases.is_empty());
}

#[test]
fn node_with_the_backups_is_removed_only_by_force() {
    let (mut cluster, environment) = Cluster::with_removed_database();
    let node = cluster.state.volumes[&environment].volumes[0].node;
    cluster.mark_node_lost(node.0);
    assert!(cluster.rejection_message(creation(Some((REFERENCE, None)))).contains("not in service"));
    assert!(cluster.rejection_message(Command::RemoveNode { node, force: false }).contains(REFERENCE));
    cluster.write(Command::RemoveNode { node, force: true });
    cluster.advance(0);
    assert!(cluster.state.removed_databases.is_empty());
}

#[test]
fn removal_keeps_waiting_through_a_brief_failure() {
    let (mut cluster, _) = Cluster::with_backed_up_database();
    cluster.write(request(DatabaseRequest::Remove));
    let status = WalArchiveStatus { is_failing: true, ..cluster.database().store.archive.clone() };
    assert!(cluster.store(copy(1), StoreWrite::Archive(status)));
    cluster.advance(60_000);
    cluster.archive();
    let saved_until = cluster.now;
    cluster.advance(60_000);
    assert_eq!(removed::find(&cluster.state, REFERENCE).unwrap().store.archive.until, saved_until);
}

#[test]
fn keys_stay_although_no_backup_is_recorded() {
    let (mut cluster, _) = Cluster::with_backed_up_database();
    assert!(cluster.store(DatabasePart::Backups, StoreWrite::Backups(RepositoryStatus::default())));
    cluster.write(request(DatabaseRequest::Remove));
    cluster.advance(11 * 60_000);
    assert!(removed::find(&cluster.state, REFERENCE).is_some());
}

#[test]
fn restore_reads_the_cluster_if_the_bucket_got_no_backup() {
    let (mut cluster, environment) = Cluster::with_backed_up_database();
    let span = cluster.database().store.restorable_span();
    cluster.move_backups_to("cluster");
    cluster.add_bucket("temps");
    cluster.move_backups_to("offsite");
    cluster.advance(5_000);
    cluster.archive();
    assert_eq!(cluster.remove_and_find().store.restorable_span(), span);
    cluster.write(creation(Some((REFERENCE, None))));
    cluster.build_everywhere('e');
    cluster.advance(5_000);
    assert_eq!(cluster.lender(), Some(environment));
}

#[test]
fn restore_without_a_primary_does_not_read_an_empty_place() {
    let (mut cluster, _) = Cluster::with_backed_up_database();
    cluster.add_bucket("temps");
    cluster.advance(5_000);
    cluster.report_backup(1);
    cluster.move_backups_to("cluster");
    cluster.state.databases.update_where(|_| true, |database| database.lock_holder = None);
    let Command::Database { request, .. } = creation(Some(("db", None))) else { unreachable!() };
    let restore = Command::Database { name: "copy".to_owned(), request };
    assert!(cluster.rejection_message(restore).contains("keeps the backups in their previous place"));
    assert_eq!(cluster.remove_and_find().database.settings.destination.as_deref(), Some("offsite"));
}

#[test]
fn removed_database_keeps_the_bucket_until_its_new_place_has_a_backup() {
    for has_new_backup in [false, true] {
        let (mut cluster, _) = Cluster::with_backed_up_database();
        cluster.add_bucket("temps");
        cluster.advance(5_000);
        cluster.report_backup(1);
        cluster.move_backups_to("cluster");
        cluster.advance(5_000);
        // With the same oldest backup, this is a late report of the bucket.
        cluster.report_backup(if has_new_backup { 2 } else { 1 });
        let is_used = |cluster: &Cluster, user: &str| {
            harm_of_abandoning(&cluster.state, "offsite", &[]).is_some_and(|harm| harm.text.contains(user))
        };
        assert_eq!(is_used(&cluster, "the database db"), !has_new_backup);
        let removed = cluster.remove_and_find();
        assert_eq!(removed.database.settings.destination.is_none(), has_new_backup);
        assert_eq!(removed.removal.volumes.is_some(), has_new_backup);
        assert_eq!(is_used(&cluster, REFERENCE), !has_new_backup);
    }
}

#[test]
fn database_takes_over_only_an_empty_project() {
    let mut cluster = Cluster::with_containers();
    cluster.write(Command::CreateProject { name: "db".to_owned() });
    let project = cluster.state.project("db").unwrap().id;
    cluster.write(creation(None));
    assert_eq!(cluster.database().database.id, project);
    assert!(cluster.rejection_message(creation(None)).contains("already the name"));

    let mut cluster = Cluster::with_containers();
    cluster.write(Command::CreateEnvironment { project: "db".to_owned(), environment: "staging".to_owned() });
    assert!(cluster.rejection_message(creation(None)).contains("already the name"));
}
