//! Valkey, with the reports that its copies would make.

use super::{Cluster, copy, request};
use crate::command::{Command, DatabaseChanges, DatabaseRequest, NewDatabase, Reboot, StoreWrite};
use crate::invariants;
use crate::model::CopyStatus::{self, Disconnected, Primary, Starting, Streaming};
use crate::model::{Artifact, CopyId, DatabaseEngine, DatabaseRole, NodeId, ReplicationReport, SwitchStage};
use crate::nodes::drain::may_power_off;
use crate::routing::table_builder::routes;

fn creation() -> Command {
    let (engine, context) = (DatabaseEngine::Valkey, Artifact::bundle("c".repeat(64), 1));
    request(DatabaseRequest::Create(Box::new(NewDatabase { engine, context, ..NewDatabase::default() })))
}

impl Cluster {
    fn with_valkey() -> Self {
        let mut cluster = Self::with_containers();
        cluster.write(creation());
        cluster.build_everywhere('d');
        cluster.advance(1_000);
        assert!(!cluster.report_role(2, Primary, &[]), "only the first copy has data");
        assert!(cluster.report_role(1, Primary, &[2, 3]));
        assert!(cluster.report_role(2, Streaming, &[]) && cluster.report_role(3, Streaming, &[]));
        cluster
    }

    fn report_role(&mut self, number: u64, status: CopyStatus, standbys: &[u64]) -> bool {
        self.store(copy(number), StoreWrite::CreateSession);
        let standbys = standbys.iter().map(|number| (CopyId(*number), 100)).collect();
        let report =
            ReplicationReport { epoch: self.database().database.epoch, status, offset: 100, standbys };
        let is_accepted = self.store(copy(number), StoreWrite::Replication(report));
        invariants::check(&self.state).unwrap();
        is_accepted
    }

    /// Returns the other nodes to which the edge of n3 sends a service's connections.
    fn nodes_of_service(&self, name: &str) -> Vec<NodeId> {
        let table = routes(&self.state, NodeId(3));
        let service = table.services.iter().find(|service| service.process == name).unwrap();
        service.nodes.iter().copied().collect()
    }
}

#[test]
fn only_the_first_promotion_of_an_epoch_counts() {
    let mut cluster = Cluster::with_valkey();
    let revision = cluster.state.revision;
    assert!(cluster.report_role(1, Primary, &[2, 3]) && cluster.state.revision == revision);
    let late = ReplicationReport { epoch: 1, status: Primary, ..ReplicationReport::default() };
    assert!(cluster.report_role(2, Primary, &[1, 3]));
    for number in [1, 3] {
        assert!(!cluster.store(copy(number), StoreWrite::Replication(late.clone())));
    }
    assert_eq!(cluster.nodes_of_service("primary:6379"), [NodeId(2)]);
}

#[test]
fn restarted_and_stale_standbys_lead_only_when_a_person_promotes_them() {
    let mut cluster = Cluster::with_valkey();
    assert!(cluster.report_role(1, Primary, &[2]));
    assert!(cluster.report_role(2, Starting, &[]) && cluster.report_role(1, Starting, &[]));
    assert!(cluster.nodes_of_service("copy-1:6380").is_empty(), "nobody may clone a restarted primary");
    assert!(!cluster.report_role(2, Primary, &[]) && !cluster.report_role(3, Primary, &[]));
    let promotion = request(DatabaseRequest::Promote { copy: CopyId(2) });
    assert!(cluster.try_write(promotion.clone()).is_err() && cluster.report_role(2, Disconnected, &[]));
    cluster.write(promotion);
    assert!(!cluster.report_role(1, Primary, &[]) && cluster.report_role(2, Primary, &[]));
}

#[test]
fn reboot_waits_until_the_target_has_every_write_and_a_standby() {
    let mut cluster = Cluster::with_valkey();
    cluster.write(Command::Reboot(Reboot::Begin { node: NodeId(1), force: false }));
    cluster.advance(2_000);
    assert_eq!(cluster.nodes_of_service("primary:6379"), [NodeId(1)]);
    assert_eq!(cluster.acknowledge_switch(copy(1)), Some(SwitchStage::Switching));
    assert!(cluster.nodes_of_service("primary:6379").is_empty() && cluster.report_role(2, Primary, &[3]));
    cluster.advance(1_000);
    assert!(!may_power_off(&cluster.state, NodeId(1)) && cluster.report_role(3, Streaming, &[]));
    cluster.advance(1_000);
    assert!(may_power_off(&cluster.state, NodeId(1)));
}

#[test]
fn last_primary_leads_again_after_a_power_loss_in_a_switchover() {
    let mut cluster = Cluster::with_valkey();
    cluster.write(Command::Reboot(Reboot::Begin { node: NodeId(1), force: false }));
    cluster.advance(2_000);
    assert_eq!(cluster.acknowledge_switch(copy(1)), Some(SwitchStage::Switching));
    for number in 1..=3 {
        assert!(cluster.report_role(number, Starting, &[]));
    }
    assert!(cluster.report_role(1, Primary, &[]));
    assert_eq!(cluster.nodes_of_service("primary:6379"), [NodeId(1)]);
}

#[test]
fn urls_of_earlier_rotations_are_recognized() {
    let mut database = Cluster::with_valkey().database().database.clone();
    database.access.generation = 1;
    let [old, new] =
        [0, 1].map(|generation| database.url(&database.login(&DatabaseRole::Owner, generation), 6379));
    assert!(old != new && new.starts_with("redis://default:") && new.ends_with("@db:6379"));
    assert_eq!(database.logins_in(&format!("{old}/1 {new} redis://default:guess@db")).count(), 2);
    assert!(database.parse_url(&old).is_some());
}

#[test]
fn password_names_its_generation() {
    let database = Cluster::with_valkey().database().database.clone();
    let url = database.url(&database.login(&DatabaseRole::Owner, u32::MAX), 6379);
    let prefix = format!("redis://default:{}-", u32::MAX);
    assert!(url.starts_with(&prefix) && database.parse_url(&url).is_some());
    for generation in ["", "-", "0-", "04294967295-", "4294967296-"] {
        let altered = url.replace(&prefix, &format!("redis://default:{generation}"));
        assert!(database.parse_url(&altered).is_none(), "{altered}");
    }
    assert!(database.parse_url(&url.replace("default", "other")).is_none());
}

#[test]
fn first_copy_restarts_with_more_memory_only_after_it_has_failed() {
    let mut cluster = Cluster::with_containers();
    cluster.write(creation());
    cluster.build_everywhere('d');
    cluster.advance(1_000);
    assert!(cluster.report_role(1, Starting, &[]));
    let changes = DatabaseChanges { memory: Some(1 << 30), ..DatabaseChanges::default() };
    cluster.write(request(DatabaseRequest::Update { changes, context: None }));
    cluster.advance(5_000);
    assert!(cluster.database().is_outdated(copy(1)), "a copy that is loading its data is not interrupted");

    cluster.report_stall(1);
    cluster.advance(5_000);
    assert!(!cluster.database().is_outdated(copy(1)));
}
