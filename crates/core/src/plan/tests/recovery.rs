//! The order in which a recovered cluster brings things back, and what it reports.

use super::databases::removal::creation;
use super::databases::{PRIMARY, request};
use super::prepare::build_source;
use super::{Cluster, deploy_command, new_node, web_spec};
use crate::apply::{DataRecovery, Recovery, next_node_id, recover};
use crate::backups::{self, images};
use crate::command::{AddressCommand, Command, DatabaseRequest, Lifecycle, NewNode};
use crate::databases::removed;
use crate::invariants;
use crate::model::{AddressMethod, BackupTarget, DAY, DataEvent, EventKind, FormerRepository, RuntimeKind};
use crate::recovery::database_with_newer_repository;
use crate::recovery::report::{self, Progress};

const RUNNING: Progress = Progress::Done("running");

impl Cluster {
    fn protected(mut self) -> Self {
        self.add_bucket("temps");
        self.advance(121_000);
        self
    }

    /// Recovers the present state on one new machine, which has all images.
    fn recover_with(&mut self, data: DataRecovery) {
        let (images, node) = (images::for_recovery(&self.state), next_node_id(&self.state).0);
        let recovery = Recovery {
            abandoned_nodes: self.state.nodes.keys().copied().collect(),
            new_node: Some(NewNode { token_hash: None, ..new_node(node) }),
            wall_time: self.now,
            data: Some(DataRecovery {
                images: images.iter().map(|image| image.digest.clone()).collect(),
                ..data
            }),
            ..Recovery::default()
        };
        recover(&mut self.state, &recovery);
        self.update_facts(node, |facts| facts.runtime = Some(RuntimeKind::Docker));
        invariants::check(&self.state).unwrap();
    }

    fn lose_all_machines(&mut self) {
        self.recover_with(DataRecovery::default());
        self.advance(2_000);
    }

    fn progress(&self) -> Vec<Progress> {
        report::items(&self.state, self.now).into_iter().map(|item| item.progress).collect()
    }

    /// Returns the repository that the pending restore reads, if that is not its source's present one.
    fn restored_repository(&self) -> &FormerRepository {
        let origin = self.database().database.pending_origin().unwrap();
        let source = removed::source(&self.state, origin.id).unwrap();
        source.database.former_repository(origin.former_repository).unwrap()
    }

    /// Returns a cluster whose database has a backup in `offsite`, and with the further destination `other`.
    fn with_two_buckets() -> Self {
        let mut cluster = Self::with_database().protected();
        cluster.back_up_database();
        let mut other = cluster.state.backup_destinations["offsite"].clone();
        other.is_default = false;
        if let BackupTarget::Bucket { prefix, .. } = &mut other.target {
            "other".clone_into(prefix);
        }
        cluster.state.backup_destinations.insert("other".to_owned(), other);
        cluster
    }

    fn finish_database_restore(&mut self) {
        assert!(self.put(1, "leader", "") && self.put(1, "members/copy-1", PRIMARY));
        self.advance(2_000);
    }
}

fn working(text: &str) -> Progress {
    Progress::Working(text.to_owned())
}

#[test]
fn database_keeps_its_url_and_is_recovered_from_its_newest_repository_with_data() {
    let mut cluster = Cluster::with_database().protected();
    cluster.back_up_database();
    let first_backup = cluster.state.clone();
    let logins = cluster.database().database.valid_logins();
    let source = |c: &Cluster| c.database().database.pending_origin().unwrap().former_repository.unwrap();
    // The second loss hits the recovery itself, and the third comes before the new repository has a backup.
    for losses in [2, 1] {
        (0..losses).for_each(|_| cluster.lose_all_machines());
        assert_eq!(
            cluster.progress(),
            [working("restoring its data"), working("waiting for the database db")]
        );
        assert_eq!(source(&cluster), 0);
        let refusal = cluster.try_write(deploy_command("shop", build_source('b'), web_spec(3)));
        assert!(refusal.unwrap_err().to_string().contains("has not brought back the database db"));
        cluster.finish_database_restore();
        assert_eq!(cluster.progress()[1], RUNNING);
    }
    let database = cluster.database().database.clone();
    assert!(database.valid_logins() == logins && database.repository > 0 && !database.is_strict);
    assert_eq!(database_with_newer_repository(&first_backup, &cluster.state), None);
    cluster.back_up_database();
    assert_eq!(database_with_newer_repository(&first_backup, &cluster.state), Some("db"));
    cluster.lose_all_machines();
    assert_eq!(source(&cluster), database.repository);
}

#[test]
fn recovery_during_a_move_reads_the_bucket_that_the_backups_have_left() {
    for place in ["other", "cluster"] {
        // After a recovery without a new backup, the place that the backups leave is empty too.
        for is_recovered in [false, true] {
            let mut cluster = Cluster::with_two_buckets();
            let before = cluster.state.clone();
            if is_recovered {
                cluster.lose_all_machines();
                cluster.finish_database_restore();
            }
            cluster.move_backups_to(place);
            assert_eq!(database_with_newer_repository(&before, &cluster.state), None);
            cluster.lose_all_machines();
            let source = cluster.restored_repository();
            assert_eq!((source.destination.as_str(), source.id, source.archive.until), ("offsite", 0, 3));
            assert_eq!(cluster.progress()[0], working("restoring its data"));
        }
    }
}

#[test]
fn recovery_reads_the_last_place_that_got_a_backup() {
    let mut cluster = Cluster::with_two_buckets();
    cluster.lose_all_machines();
    cluster.finish_database_restore();
    let repository = cluster.database().database.repository;
    cluster.move_backups_to("other");
    let moving = cluster.state.clone();
    cluster.back_up_database();
    cluster.move_backups_to("offsite");
    assert_eq!(database_with_newer_repository(&moving, &cluster.state), Some("db"));
    assert!(backups::has_data(&cluster.state, "other"));
    cluster.lose_all_machines();
    let source = cluster.restored_repository();
    assert_eq!((source.destination.as_str(), source.id), ("other", repository));
}

#[test]
fn database_that_is_recovered_moved_and_removed_without_a_backup_is_restored_from_before_the_recovery() {
    for place in ["other", "cluster"] {
        let mut cluster = Cluster::with_two_buckets();
        cluster.lose_all_machines();
        cluster.finish_database_restore();
        cluster.move_backups_to(place);
        let (project, environment) = ("shop".to_owned(), "production".to_owned());
        cluster.write(request(DatabaseRequest::Unlink { project, environment }));
        let reference = cluster.remove_and_find().reference();
        let harm = backups::usage::harm_of_abandoning(&cluster.state, "offsite", &[]).unwrap();
        assert!(harm.text.contains(&reference), "{}", harm.text);
        cluster.write(creation(Some((&reference, None))));
        let source = cluster.restored_repository();
        assert_eq!((source.destination.as_str(), source.id), ("offsite", 0));
    }
}

#[test]
fn nothing_starts_on_data_that_was_lost_with_the_machines() {
    for mut cluster in [Cluster::with_database(), Cluster::with_volume()] {
        cluster.lose_all_machines();
        assert!(
            matches!(cluster.progress()[..], [Progress::Blocked(_), Progress::Blocked(_)]),
            "{:?}",
            cluster.progress()
        );
        assert!(cluster.serving_ids().is_empty());
        let (project, environment) = ("shop".to_owned(), "production".to_owned());
        cluster.write(Command::Lifecycle(Lifecycle::StartEmpty { project, environment }));
        cluster.advance(2_000);
        assert_eq!(cluster.progress()[1], RUNNING);
    }
}

#[test]
fn volumes_are_restored_also_for_an_application_that_stays_stopped() {
    let mut cluster = Cluster::with_volume().protected();
    cluster.back_up();
    cluster.lose_all_machines();
    cluster.finish_stage(Some("the bucket does not respond"));
    assert!(matches!(cluster.progress()[..], [Progress::Retriable(_), Progress::Blocked(_)]));
    for outcome in [RUNNING, Progress::Done("left stopped")] {
        cluster.lose_all_machines();
        if outcome != RUNNING {
            let (project, environment) = ("shop".to_owned(), "production".to_owned());
            cluster.write(Command::Lifecycle(Lifecycle::Stop { project, environment }));
        }
        let taken_at = cluster.now;
        cluster.finish_stage(None);
        cluster.advance(2_000);
        assert_eq!(cluster.serving_ids().is_empty(), outcome != RUNNING);
        assert_eq!(cluster.progress(), [Progress::Restored(Some(taken_at)), outcome]);
        assert_eq!(
            cluster.volume_set().backups[0].snapshot.taken_at,
            taken_at,
            "a backup that the state lacked"
        );
    }
}

#[test]
fn volume_that_the_release_does_not_mount_is_named_by_its_deployment_and_by_the_recovery() {
    let mut cluster = Cluster::with_volume().protected();
    cluster.back_up();
    cluster.deploy_with(build_source('b'), web_spec(1));
    assert!(cluster.state.events.values().any(|event| {
        matches!(&event.kind, EventKind::Data { change } if matches!(&**change, DataEvent::VolumeUnmounted { name, .. } if name == "data"))
    }));
    cluster.build_everywhere('b');
    cluster.advance(121_000);
    cluster.lose_all_machines();
    assert_eq!(cluster.progress(), [RUNNING]);
    let losses = report::other_losses(&cluster.state, cluster.state.last_recovery.as_ref().unwrap());
    assert!(losses.concat().contains("temps volumes restore -p shop -e production"), "{losses:?}");
}

#[test]
fn applications_start_after_the_targets_of_their_links_unless_those_link_back() {
    let mut cluster = Cluster::with_containers();
    for (project, target, digest) in [
        ("api", None, 'a'),
        ("auth", Some("api"), 'b'),
        ("api", Some("auth"), 'c'),
        ("site", Some("api"), 'd'),
    ] {
        let mut spec = web_spec(1);
        spec.network.allow = ["api", "auth", "site"].map(str::to_owned).into();
        spec.network.links.extend(target.map(|name| (name.to_owned(), name.to_owned())));
        cluster.write(deploy_command(project, build_source(digest), spec));
        cluster.build_everywhere(digest);
        cluster.advance(121_000);
    }
    cluster.recover_with(DataRecovery::default());
    assert_eq!(
        cluster.progress(),
        [working("starting"), working("starting"), working("waiting for api (production)")]
    );
    cluster.advance(2_000);
    assert_eq!(cluster.progress(), [RUNNING; 3]);
}

#[test]
fn rehearsal_takes_nothing_from_the_real_cluster() {
    let mut cluster = Cluster::with_database().protected();
    let (address, method) = ("192.0.2.10".to_owned(), AddressMethod::Virtual { interface: None });
    cluster.write(Command::Addresses(AddressCommand::Add { address, method, basis: None }));
    cluster.recover_with(DataRecovery { is_rehearsal: true, ..DataRecovery::default() });
    let (state, later) = (&cluster.state, cluster.now + 2 * DAY);
    assert!(state.addresses.is_empty() && state.era.former_nodes.is_empty());
    assert!(backups::due(state, later, later).is_empty() && images::needed(state, "offsite").is_empty());
    assert_eq!(cluster.database().database.settings.destination, None);
}
