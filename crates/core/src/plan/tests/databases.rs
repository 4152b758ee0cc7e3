//! Managed databases, with the writes that Patroni would make.

mod access;
mod excuses;
mod names;
pub(super) mod removal;
mod shared_image;
mod standby_loss;
mod unattended;
mod valkey;
mod versions;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{Cluster, new_node, web_spec};
use crate::apply::{Recovery, recover};
use crate::command::{
    Command, DatabaseChanges, DatabaseRequest, NewDatabase, NewLink, NewNode, Observation, Reboot,
    StoreWrite, VolumeCommand,
};
use crate::databases::{self, DatabaseView};
use crate::invariants;
use crate::model::{
    Artifact, CopyId, DatabaseLink, DatabasePart, DatabaseProblem, DiskSpace, EnvironmentId, Exit, Instance,
    NodeFacts, NodeId, PartReport, Redacted, RepositoryStatus, RuntimeKind, SwitchStage,
};
use crate::nodes::drain::may_power_off;
use crate::routing::table_builder::{TableBuilder, routes};

pub(super) const PRIMARY: &str = r#"{"state":"running","role":"primary","xlog_location":100}"#;
const STREAMING: &str =
    r#"{"state":"running","role":"replica","replication_state":"streaming","xlog_location":100}"#;

pub(super) fn request(request: DatabaseRequest) -> Command {
    Command::Database { name: "db".to_owned(), request }
}

pub(super) fn copy(number: u64) -> DatabasePart {
    DatabasePart::Copy(CopyId(number))
}

impl Cluster {
    /// Copy 1 on n1 is the primary, and copy 2 its synchronous standby. The application uses the pool.
    pub(super) fn with_database() -> Self {
        let mut cluster = Self::with_containers();
        let link =
            DatabaseLink { variable: "DATABASE_URL".to_owned(), is_pooled: true, ..DatabaseLink::default() };
        cluster.write(request(DatabaseRequest::Create(Box::new(NewDatabase {
            secret: Redacted("secret".to_owned()),
            context: Artifact::bundle("c".repeat(64), 1),
            link: Some(NewLink {
                project: "shop".to_owned(),
                environment: "production".to_owned(),
                link,
                replace: false,
            }),
            ..NewDatabase::default()
        }))));
        cluster.build_everywhere('d');
        cluster.advance(1_000);
        cluster.lead(1, 2);
        cluster.deploy_runnable('a', web_spec(3));
        cluster.advance(141_000);
        cluster
    }

    pub(super) fn database(&self) -> DatabaseView<'_> {
        databases::find(&self.state, "db").unwrap()
    }

    pub(super) fn store(&mut self, part: DatabasePart, write: StoreWrite) -> bool {
        let Some(instance) = self.database().instance(part).map(|i| i.id) else { return false };
        self.try_write(Command::DatabaseStore { instance, write }).is_ok()
    }

    pub(super) fn put(&mut self, number: u64, key: &str, value: &str) -> bool {
        self.store(copy(number), StoreWrite::CreateSession);
        let session = self.database().database.copies[&CopyId(number)].session.map(|session| session.id);
        let acquire = session.filter(|_| key == "leader" || key.starts_with("members/"));
        self.store(
            copy(number),
            StoreWrite::Put { key: key.to_owned(), value: value.to_owned(), cas: None, acquire },
        )
    }

    fn name_standby(&mut self, primary: u64, standby: u64) -> bool {
        self.put(
            primary,
            "sync",
            &format!(r#"{{"leader":"copy-{primary}","sync_standby":"copy-{standby}"}}"#),
        )
    }

    pub(super) fn lead(&mut self, primary: u64, standby: u64) {
        assert!(self.put(primary, "leader", "") && self.name_standby(primary, standby));
        for number in 1..=3 {
            self.put(
                number,
                &format!("members/copy-{number}"),
                if number == primary { PRIMARY } else { STREAMING },
            );
        }
    }

    fn report_stall(&mut self, number: u64) {
        let report = PartReport { failure: Some("no progress".to_owned()), ..PartReport::default() };
        assert!(self.store(copy(number), StoreWrite::Report(Box::new(report))));
    }

    fn lose_volume(&mut self, part: DatabasePart) -> EnvironmentId {
        let Instance { id, environment, node, release, .. } = *self.database().instance(part).unwrap();
        let names = self.state.releases[&release].spec.volumes.keys();
        for volumes in [names.map(|name| (name.clone(), None)).collect(), [].into()] {
            self.write(Command::Volumes(VolumeCommand::Found { environment, node, generation: 0, volumes }));
        }
        self.report_exit(id.0, Exit::default());
        environment
    }

    fn acknowledge_switch(&mut self, part: DatabasePart) -> Option<SwitchStage> {
        let switch = self.database().database.switch.unwrap().id;
        self.store(part, StoreWrite::Report(Box::new(PartReport { switch, ..PartReport::default() })));
        self.advance(0);
        self.database().database.switch.map(|switch| switch.stage)
    }

    /// Returns where the edge of n3 sends connections to the database's host name.
    fn primary_route(&self) -> Vec<NodeId> {
        let table = routes(&self.state, NodeId(3));
        let service = table.services.iter().find(|service| service.process == "primary:5432").unwrap();
        service.nodes.iter().copied().chain(service.local_targets.iter().map(|_| NodeId(3))).collect()
    }
}

#[test]
fn routine_writes_cause_no_planning_table_or_audit_entry() {
    let (mut cluster, mut builder) = (Cluster::with_database(), TableBuilder::new(NodeId(1)));
    let (table, before) = (builder.build(&cluster.state), cluster.state.clone());
    assert!(
        cluster.put(1, "status", "{}") && cluster.put(1, "members/copy-1", &PRIMARY.replace("100", "200"))
    );
    assert!(cluster.store(copy(2), StoreWrite::Report(Box::default())));
    assert!(builder.build(&cluster.state).is_equivalent(&table) && builder.rebuilt_environments().is_empty());
    assert_eq!((cluster.state.revision, &cluster.state.audit), (before.revision, &before.audit));
}

#[test]
fn only_the_synchronous_standby_replaces_a_lost_primary() {
    let mut cluster = Cluster::with_database();
    assert_eq!(cluster.primary_route(), [NodeId(1)]);
    assert!(!cluster.put(2, "leader", "") && !cluster.name_standby(3, 3));
    cluster.mark_node_lost(1);
    cluster.advance(0);
    assert_eq!(cluster.primary_route(), []);
    cluster.write(Command::Liveness { lost: vec![], returned: vec![NodeId(1)] });
    assert!(!cluster.name_standby(1, 3) && !cluster.put(3, "leader", ""));
    cluster.lead(2, 3);
    assert_eq!(cluster.primary_route(), [NodeId(2)]);
}

#[test]
fn no_order_of_writes_and_faults_gives_the_lock_to_a_copy_without_a_confirmed_write() {
    check_lock_under_random_faults(0..2);
}

#[test]
#[ignore = "slow"]
fn no_order_of_writes_and_faults_gives_the_lock_to_a_copy_without_a_confirmed_write_with_more_seeds() {
    check_lock_under_random_faults(2..20);
}

/// The model confirms a write whenever the lock's holder and the standby that it has named both get it.
fn check_lock_under_random_faults(seeds: std::ops::Range<u64>) {
    let initial = Cluster::with_database();
    for seed in seeds {
        let mut cluster = Cluster { state: initial.state.clone(), ..initial };
        let (mut rng, mut builder, mut up_to_date) =
            (StdRng::seed_from_u64(seed), TableBuilder::new(NodeId(3)), [1, 2]);
        for _ in 0..200 {
            let (number, other) = (rng.random_range(1..=3), rng.random_range(1..=3));
            match rng.random_range(0..8) {
                0 | 1 => {
                    assert!(!cluster.put(number, "leader", "") || up_to_date.contains(&number), "seed {seed}")
                }
                2 if cluster.name_standby(number, other) => {
                    assert!(up_to_date.contains(&number), "seed {seed}");
                    up_to_date = [number, other];
                }
                3 => _ = cluster.put(number, &format!("members/copy-{other}"), PRIMARY),
                4 => {
                    _ = cluster
                        .store(copy(number), StoreWrite::Delete { key: "leader".to_owned(), cas: None })
                }
                5 => cluster.mark_node_lost(number),
                6 => cluster.boot_node(number),
                _ => cluster.advance(1_000),
            }
            invariants::check(&cluster.state).unwrap();
            assert!(
                builder.build(&cluster.state).is_equivalent(&routes(&cluster.state, NodeId(3))),
                "seed {seed}"
            );
        }
    }
}

#[test]
fn reboot_waits_for_the_pools_and_the_switchover() {
    let mut cluster = Cluster::with_database();
    cluster.write(Command::Reboot(Reboot::Begin { node: NodeId(1), force: false }));
    cluster.advance(1_000);
    assert_eq!(cluster.acknowledge_switch(copy(1)), Some(SwitchStage::Pausing));
    cluster.advance(6_000);
    assert!(cluster.database().database.switch.is_none() && !may_power_off(&cluster.state, NodeId(1)));
    cluster.advance(20_000);
    cluster.acknowledge_switch(copy(1));
    assert_eq!(cluster.acknowledge_switch(DatabasePart::Pool(NodeId(2))), Some(SwitchStage::Pausing));
    assert_eq!(cluster.acknowledge_switch(DatabasePart::Pool(NodeId(3))), Some(SwitchStage::Switching));
    cluster.store(copy(1), StoreWrite::Delete { key: "leader".to_owned(), cas: None });
    cluster.lead(2, 1);
    cluster.advance(1_000);
    assert!(
        cluster.database().avoids_synchronous_role(CopyId(1)) && !may_power_off(&cluster.state, NodeId(1))
    );
    cluster.name_standby(2, 3);
    cluster.advance(1_000);
    assert!(may_power_off(&cluster.state, NodeId(1)));
}

#[test]
fn free_space_is_judged_against_the_size_of_the_database() {
    const GIB: u64 = 1 << 30;
    for (data_bytes, free, total, is_filling) in [
        (8 << 20, 16, 250, false),
        (8 << 20, 3, 250, true),
        (8 << 20, 3, 20, false),
        (9 * GIB, 16, 250, true),
        (200 * GIB, 21, 250, false),
    ] {
        let mut cluster = Cluster::with_database();
        let disk = Some(DiskSpace { free: free * GIB, total: total * GIB });
        cluster.store(copy(2), StoreWrite::Report(Box::new(PartReport { disk, ..PartReport::default() })));
        // The primary reports no size after a restart.
        for bytes in [Some(data_bytes), None] {
            cluster
                .store(copy(1), StoreWrite::Report(Box::new(PartReport { bytes, ..PartReport::default() })));
            cluster.advance(0);
            let problem = cluster.database().database.problems.first().map(|open| open.problem);
            let expected = is_filling.then_some(DatabaseProblem::DiskFilling(copy(2)));
            assert_eq!(problem, expected, "{bytes:?} bytes, {free} of {total} GiB free");
        }
    }
}

#[test]
fn filling_disk_is_reported_and_a_full_one_moves_the_primary() {
    let mut cluster = Cluster::with_database();
    for (free, is_switching) in [(3 << 30, false), (0, true)] {
        let report = PartReport { disk: Some(DiskSpace { free, total: 100 << 30 }), ..PartReport::default() };
        cluster.store(copy(1), StoreWrite::Report(Box::new(report)));
        cluster.advance(0);
        let database = cluster.database().database;
        assert_eq!(
            (database.problems[0].problem, database.switch.is_some()),
            (DatabaseProblem::DiskFilling(copy(1)), is_switching)
        );
    }
    let topics = cluster.state.events.values().filter_map(crate::notification::topic);
    assert_eq!(topics.filter(|topic| topic.as_str() == "database_degraded").count(), 1);
}

#[test]
fn recovered_cluster_needs_a_promotion() {
    let mut cluster = Cluster::with_database();
    recover(
        &mut cluster.state,
        &Recovery { abandoned_nodes: vec![NodeId(1), NodeId(3)], ..Recovery::default() },
    );
    cluster.advance(1_000);
    assert!(cluster.put(2, "members/copy-2", r#"{"state":"running"}"#) && !cluster.put(2, "leader", ""));
    cluster.write(request(DatabaseRequest::Promote { copy: CopyId(2) }));
    assert!(cluster.put(2, "leader", ""));
}

#[test]
fn restored_cluster_does_not_create_a_database_again() {
    let mut cluster = Cluster::with_containers();
    let (secret, context) = (Redacted("secret".to_owned()), Artifact::bundle("c".repeat(64), 1));
    cluster.write(request(DatabaseRequest::Create(Box::new(NewDatabase {
        secret,
        context,
        ..NewDatabase::default()
    }))));
    let new_node = NewNode { token_hash: None, ..new_node(4) };
    let abandoned_nodes = cluster.state.nodes.keys().copied().collect();
    recover(
        &mut cluster.state,
        &Recovery { abandoned_nodes, new_node: Some(new_node), ..Recovery::default() },
    );
    let facts = NodeFacts { runtime: Some(RuntimeKind::Docker), ..NodeFacts::default() };
    cluster.observe(NodeId(4), Observation::Facts(facts));
    cluster.plan();
    assert!(cluster.database().database.copies.is_empty());
    assert!(cluster.database().explain(DatabaseProblem::NoPrimary).contains("temps databases restore db"));
}

#[test]
fn stuck_standbys_are_cloned_again_one_at_a_time() {
    let mut cluster = Cluster::with_database();
    cluster.put(1, "sync", "{}");
    for number in [2, 3] {
        cluster.put(number, &format!("members/copy-{number}"), r#"{"state":"running"}"#);
        cluster.report_stall(number);
    }
    (2..=3).for_each(|node| cluster.update_facts(node, |facts| facts.unreachable_peers = [NodeId(1)].into()));
    cluster.advance(6 * 60_000);
    assert_eq!(cluster.database().database.last_copy, CopyId(3), "no clone could reach the primary");
    (2..=3).for_each(|node| cluster.update_facts(node, |facts| facts.unreachable_peers.clear()));
    cluster.advance(10_000);
    assert_eq!(cluster.database().database.last_copy, CopyId(3), "the standbys get time to reconnect");
    cluster.advance(12 * 60_000);
    assert_eq!(cluster.database().copy_ids().collect::<Vec<_>>(), [1, 3, 4].map(CopyId));
}

#[test]
#[ignore = "slow"]
fn failing_attempts_to_stream_do_not_hide_a_stuck_standby() {
    let member = |role: &str, replication: &str, timeline: u64, offset: u64| {
        format!(
            r#"{{"state":"running","role":"{role}","replication_state":"{replication}","timeline":{timeline},"xlog_location":{offset}}}"#
        )
    };
    for (case, timeline, mut offset, step, is_stuck) in [
        ("its WAL is gone", 2, 100, 0, true),
        ("it has diverged", 1, 900, 0, true),
        ("it is catching up", 1, 100, 1, false),
        ("it has caught up", 2, 500, 0, false),
    ] {
        let mut cluster = Cluster::with_database();
        cluster.put(1, "members/copy-1", &member("primary", "", 2, 500));
        for replication in ["", "streaming"].repeat(14) {
            offset += step;
            let value =
                cluster.database().verify_member(CopyId(3), member("replica", replication, timeline, offset));
            assert!(cluster.put(3, "members/copy-3", &value), "{case}");
            cluster.advance(10_000);
        }
        let view = cluster.database();
        assert_eq!(view.database.is_degraded, is_stuck, "{case}");
        assert_eq!(view.awaited_timeline(CopyId(3)), (is_stuck && timeline == 1).then_some(2), "{case}");
        cluster.report_stall(3);
        cluster.advance(30_000);
        assert_eq!(cluster.database().database.last_copy, CopyId(3 + u64::from(is_stuck)), "{case}");
    }
}

#[test]
fn standby_is_kept_while_it_recovers_and_its_loss_lasts_until_a_replacement_streams() {
    let mut cluster = Cluster::with_database();
    for (number, value, is_stalled, last_copy, is_degraded) in [
        (3, r#"{"state":"starting"}"#, false, 3, true),
        (3, r#"{"state":"running"}"#, false, 3, true),
        (3, r#"{"state":"starting"}"#, true, 4, true),
        (4, r#"{"state":"creating replica"}"#, true, 5, true),
        (5, STREAMING, true, 5, false),
    ] {
        assert!(cluster.put(number, &format!("members/copy-{number}"), value));
        if is_stalled {
            cluster.report_stall(number);
        }
        cluster.advance(20 * 60_000);
        let database = cluster.database().database;
        assert_eq!((database.last_copy, database.is_degraded), (CopyId(last_copy), is_degraded), "{value}");
    }
}

#[test]
fn loss_of_a_standby_lasts_through_the_wait_for_a_spare_node() {
    let mut cluster = Cluster::with_database();
    cluster.put(3, "members/copy-3", r#"{"state":"starting"}"#);
    cluster.advance(60_000);
    cluster.write(Command::CordonNode { node: NodeId(3) });
    cluster.lose_volume(copy(3));
    cluster.advance(60_000);
    assert_eq!(cluster.database().copy_ids().count(), 2);
    cluster.write(Command::UncordonNode { node: NodeId(3) });
    cluster.advance(60_000);
    assert!(cluster.database().database.is_degraded, "the clone does not stream yet");
    assert!(cluster.put(4, "members/copy-4", STREAMING));
    cluster.advance(60_000);
    assert!(!cluster.database().database.is_degraded);
}

#[test]
fn new_standby_that_does_not_start_on_a_cordoned_node_is_reported_and_kept() {
    let mut cluster = Cluster::with_database();
    cluster.lose_volume(copy(3));
    cluster.advance(10_000);
    assert!(cluster.put(4, "members/copy-4", r#"{"state":"starting"}"#));
    cluster.write(Command::CordonNode { node: NodeId(3) });
    cluster.report_stall(4);
    cluster.advance(20 * 60_000);
    assert!(cluster.database().is_reported_lost(CopyId(4)) && cluster.database().node(CopyId(4)).is_some());
}

#[test]
fn synchronous_standby_without_its_volume_is_kept_until_the_primary_releases_it() {
    let mut cluster = Cluster::with_database();
    cluster.lose_volume(copy(2));
    cluster.plan();
    assert!(cluster.database().node(CopyId(2)).is_some());
    cluster.name_standby(1, 3);
    cluster.plan();
    assert!(cluster.database().node(CopyId(2)).is_none());
}

#[test]
fn synchronous_standby_is_deleted_only_after_its_primary_has_released_it() {
    let mut cluster = Cluster::with_database();
    let changes = DatabaseChanges { copies: Some(1), ..DatabaseChanges::default() };
    cluster.write(request(DatabaseRequest::Update { changes, context: None }));
    cluster.advance(10_000);
    assert!(
        cluster.database().instance(copy(2)).is_some()
            && cluster.database().avoids_synchronous_role(CopyId(2))
    );
    cluster.put(1, "sync", "{}");
    cluster.advance(0);
    assert_eq!(cluster.database().copy_ids().collect::<Vec<_>>(), [CopyId(1)]);
}

#[test]
fn missing_backups_are_awaited_and_never_deleted() {
    let mut cluster = Cluster::with_database();
    cluster.store(
        DatabasePart::Backups,
        StoreWrite::Backups(RepositoryStatus { oldest: Some(1), ..RepositoryStatus::default() }),
    );
    let environment = cluster.lose_volume(DatabasePart::Backups);
    for (minutes, is_kept) in [(0, true), (59, true), (2, false)] {
        cluster.now += minutes * 60_000;
        cluster.plan();
        assert_eq!(cluster.database().store.backups.oldest.is_some(), is_kept);
    }
    cluster.advance(1_000);
    assert_ne!(cluster.database().instance(DatabasePart::Backups).unwrap().environment, environment);
    assert!(cluster.state.volumes[&environment].deletions.is_empty());
}

#[test]
fn extension_is_dropped_with_its_build() {
    let mut cluster = Cluster::with_database();
    let update = |name: &str| {
        let changes = DatabaseChanges { extensions: [name.to_owned()].into(), ..DatabaseChanges::default() };
        request(DatabaseRequest::Update { changes, context: Some(Artifact::bundle("c".repeat(64), 1)) })
    };
    cluster.write(update("postgis"));
    cluster.plan();
    cluster.write(Command::Cancel { deployment: cluster.state.deployments.last().unwrap().id, basis: None });
    cluster.advance(0);
    cluster.write(update("vector"));
    cluster.build_everywhere('e');
    cluster.advance(0);
    assert_eq!(cluster.database().database.settings.extensions, ["vector".to_owned()].into());
}
