use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use temps_core::model::{Endpoint, EnvironmentId, InstanceId, NodeId, ReleaseId};
use temps_core::routing::table::{Backend, Peer, Route, Table, Target};
use tokio::sync::Notify;

use super::Compiler;
use crate::routing::table::{TableUpdate, Uptime, Withdrawal};

/// Describes a routing table with one environment, as seen by node 1.
#[derive(Clone, Default)]
pub(crate) struct TableSpec {
    pub(crate) backends: Vec<Backend>,
    pub(crate) local_targets: Vec<Target>,
    pub(crate) peers: Vec<u64>,
}

impl TableSpec {
    pub(crate) fn table(self) -> Table {
        let peers = self
            .peers
            .iter()
            .map(|n| (NodeId(*n), Peer { address: format!("127.0.0.1:{n}"), ..Peer::default() }))
            .collect();
        let route = Route {
            environment: EnvironmentId(1),
            hosts: vec!["a.test".to_owned()],
            path_prefix: "/".to_owned(),
            backends: self.backends,
            local_targets: self.local_targets,
            ..Route::default()
        };
        Table {
            index: 1,
            version: 1,
            node: NodeId(1),
            routes: [route].into_iter().collect(),
            peers,
            ..Table::default()
        }
    }
}

pub(crate) fn choice(release: u64, node: u64, weight: u32) -> Backend {
    Backend { release: ReleaseId(release), node: NodeId(node), weight, instances: weight }
}

pub(crate) fn target(instance: u64, release: u64) -> Target {
    Target {
        instance: InstanceId(instance),
        release: ReleaseId(release),
        endpoint: Endpoint { address: format!("127.0.0.1:{}", 1000 + instance), incarnation: "1".to_owned() },
        ..Target::default()
    }
}

pub(crate) fn compiler() -> Compiler {
    Compiler::new(2, Uptime::start(), Arc::new(Notify::new()))
}

pub(super) fn route(environment: u64, hosts: &[&str], prefix: &str) -> Route {
    Route {
        environment: EnvironmentId(environment),
        hosts: hosts.iter().map(|h| (*h).to_owned()).collect(),
        path_prefix: prefix.to_owned(),
        ..Route::default()
    }
}

#[test]
fn wildcard_matches_direct_subdomains_without_exact_route() {
    let routes = [route(1, &["*.wild.test"], "/"), route(2, &["own.wild.test"], "/")].into_iter().collect();
    let compiled_table = compiler().compile(&Table { routes, ..Table::default() }).table;
    let lookup = |host: &str| compiled_table.find(host, "/").map(|r| r.environment.0);
    let hosts = ["a.wild.test", "own.wild.test", "wild.test", "a.b.wild.test"];
    assert_eq!(hosts.map(lookup), [Some(1), Some(2), None, None]);
}

#[test]
fn longest_prefix_wins_at_segment_boundaries() {
    let table = Table {
        routes: [
            route(1, &["a.test", "B.test."], "/"),
            route(2, &["a.test"], "/api"),
            route(3, &["a.test"], "/api/v2/"),
            route(4, &["a.test"], "/api"),
        ]
        .into_iter()
        .collect(),
        ..Table::default()
    };
    let compiled_table = compiler().compile(&table).table;
    let lookup = |host: &str, path: &str| compiled_table.find(host, path).map(|r| r.environment.0);
    for (path, environment) in [
        ("/", 1),
        ("/x", 1),
        ("/apis", 1),
        ("*", 1),
        ("/api", 2),
        ("/api/", 2),
        ("/api/v20", 2),
        ("/api/v2", 3),
        ("/api/v2/x", 3),
    ] {
        assert_eq!(lookup("a.test", path), Some(environment), "{path}");
    }
    assert_eq!(lookup("b.test", "/api"), Some(1));
    assert_eq!(lookup("c.test", "/"), None);
}

fn first_route(update: &TableUpdate) -> &crate::routing::table::Route {
    &update.table.routes(EnvironmentId(1))[0]
}

#[test]
fn reuses_unchanged_objects() {
    let mut compiler = compiler();
    let spec = TableSpec {
        backends: vec![choice(1, 1, 1), choice(1, 2, 1)],
        local_targets: vec![target(1, 1)],
        peers: vec![2],
    };
    let first = compiler.compile(&spec.clone().table());
    let second_update = compiler.compile(&spec.clone().table());
    assert!(std::ptr::eq(first_route(&first), first_route(&second_update)));
    assert!(Arc::ptr_eq(&first.table.peers[&NodeId(2)], &second_update.table.peers[&NodeId(2)]));
    assert!(second_update.removed_backends.is_empty() && second_update.withdrawals.is_empty());

    // After a weight change, the local instance and the backend on node 2 keep their counters.
    let reweighted_spec = TableSpec { backends: vec![choice(1, 1, 1), choice(1, 2, 3)], ..spec.clone() };
    let reweighted_update = compiler.compile(&reweighted_spec.table());
    assert!(reweighted_update.removed_backends.is_empty());
    assert!(Arc::ptr_eq(&first.table.hosts, &reweighted_update.table.hosts));
    assert!(Arc::ptr_eq(
        &first_route(&first).local_instances[0].instance,
        &first_route(&reweighted_update).local_instances[0].instance
    ));
    assert!(Arc::ptr_eq(
        &first_route(&first).backends[1].pending_forwards,
        &first_route(&reweighted_update).backends[1].pending_forwards
    ));
    assert!(Arc::ptr_eq(&first_route(&first).meter, &first_route(&reweighted_update).meter));

    // A backend with zero weight counts as removed, like a missing one.
    let zero_weight_spec = TableSpec { backends: vec![choice(1, 1, 1), choice(1, 2, 0)], ..spec.clone() };
    let removed_backends = compiler.compile(&zero_weight_spec.table()).removed_backends;
    assert_eq!(removed_backends.len(), 1);
    assert!(Arc::ptr_eq(&removed_backends[0], &first_route(&first).backends[1].pending_forwards));
}

#[test]
fn tracks_removed_instance_until_it_is_idle() {
    let mut compiler = compiler();
    let spec =
        TableSpec { backends: vec![choice(1, 1, 1)], local_targets: vec![target(1, 1)], peers: vec![] };
    let first = compiler.compile(&spec.clone().table());
    let instance = Arc::clone(&first.table.routes(EnvironmentId(1))[0].local_instances[0].instance);
    assert!(!instance.withdrawn.load(Ordering::Relaxed));
    instance.in_flight.add(1, 2);

    let mut draining_spec = spec.clone();
    draining_spec.local_targets[0].draining = true;
    let update = compiler.compile(&draining_spec.table());
    assert_eq!(update.withdrawals, [(instance.uid, Withdrawal::Draining)]);
    assert!(instance.withdrawn.load(Ordering::Relaxed));

    let update = compiler.compile(&TableSpec::default().table());
    assert_eq!(update.withdrawals, [(instance.uid, Withdrawal::Drained)]);
    assert_eq!(
        compiler.in_flight(update.table.seq),
        BTreeMap::from([(InstanceId(1), 2)]),
        "requests to a removed instance are still counted"
    );
    let expected_counts = |n: u64| BTreeMap::from([(EnvironmentId(1), BTreeMap::from([(ReleaseId(1), n)]))]);
    assert_eq!(compiler.in_flight_by_release(), expected_counts(2));

    // Adding the unchanged instance back to routing reuses the same object.
    let update = compiler.compile(&spec.clone().table());
    assert!(Arc::ptr_eq(&update.table.routes(EnvironmentId(1))[0].local_instances[0].instance, &instance));
    assert!(!instance.withdrawn.load(Ordering::Relaxed));

    // A new incarnation or address makes it a different target.
    let mut restarted_spec = spec;
    restarted_spec.local_targets[0].endpoint.incarnation = "2".to_owned();
    let update = compiler.compile(&restarted_spec.table());
    assert!(!Arc::ptr_eq(&update.table.routes(EnvironmentId(1))[0].local_instances[0].instance, &instance));
    instance.in_flight.decrement(1);
    instance.in_flight.decrement(1);
    assert!(compiler.in_flight(update.table.seq - 1).is_empty());
    assert_eq!(compiler.instances.len(), 2, "a worker may still serve the previous table");
    assert!(compiler.in_flight(update.table.seq).is_empty());
    assert_eq!(compiler.instances.len(), 1);
    assert_eq!(compiler.in_flight_by_release(), expected_counts(0), "an idle instance is still reported");
    let update = compiler.compile(&TableSpec::default().table());
    compiler.in_flight(update.table.seq);
    assert_eq!(compiler.in_flight_by_release(), BTreeMap::new());
}

#[test]
fn instance_joining_its_release_gets_slow_start() {
    let mut compiler = compiler();
    let mut spec = TableSpec {
        backends: vec![choice(1, 1, 1)],
        local_targets: vec![target(1, 1), target(2, 1)],
        peers: vec![],
    };
    let mut slow_start_ids = |spec: &TableSpec| {
        let table = compiler.compile(&spec.clone().table()).table;
        let local_instances = table.routes(EnvironmentId(1))[0].local_instances.iter();
        let ramping_instances = local_instances.filter(|local| !local.instance.outlier.is_healthy());
        ramping_instances.map(|local| local.instance.id.0).collect::<Vec<_>>()
    };
    assert_eq!(slow_start_ids(&spec), [0; 0], "instances found at startup get full weight");
    spec.local_targets.extend([target(3, 1), target(4, 2), target(5, 2)]);
    assert_eq!(slow_start_ids(&spec), [3], "the first instances of a release get no slow start");
    spec.local_targets.iter_mut().filter(|t| t.release == ReleaseId(2)).for_each(|t| t.draining = true);
    spec.local_targets.push(target(6, 2));
    assert_eq!(slow_start_ids(&spec), [3, 6]);
    spec.local_targets.push(target(7, 2));
    spec.local_targets.retain(|target| !target.draining && target.instance != InstanceId(6));
    assert_eq!(slow_start_ids(&spec), [3, 7]);
}

#[test]
fn missing_instance_counts_as_exited_unless_it_was_draining() {
    let mut compiler = compiler();
    let mut spec = TableSpec {
        backends: vec![choice(1, 1, 1)],
        local_targets: vec![target(1, 1), target(2, 1), target(3, 1)],
        peers: vec![],
    };
    let uids: Vec<_> = compiler.compile(&spec.clone().table()).table.routes(EnvironmentId(1))[0]
        .local_instances
        .iter()
        .map(|local| local.instance.uid)
        .collect();
    spec.local_targets[1].draining = true;
    assert_eq!(compiler.compile(&spec.clone().table()).withdrawals, [(uids[1], Withdrawal::Draining)]);

    // Instance 1 disappears, instance 2 disappears after draining, and instance 3 restarts at the same
    // address.
    spec.local_targets.drain(..2);
    spec.local_targets[0].endpoint.incarnation = "2".to_owned();
    let mut withdrawals = compiler.compile(&spec.clone().table()).withdrawals;
    withdrawals.sort_by_key(|(uid, _)| *uid);
    assert_eq!(
        withdrawals,
        [(uids[0], Withdrawal::Exited), (uids[1], Withdrawal::Drained), (uids[2], Withdrawal::Exited)]
    );
    let later_withdrawals = compiler.compile(&spec.table()).withdrawals;
    assert!(
        later_withdrawals.iter().all(|(_, withdrawal)| *withdrawal == Withdrawal::Drained),
        "an exit is reported only once: {later_withdrawals:?}"
    );

    // If the whole environment is missing, its instances do not count as exited.
    let final_withdrawals = compiler.compile(&Table { node: NodeId(1), ..Table::default() }).withdrawals;
    assert!(
        final_withdrawals.iter().all(|(_, withdrawal)| *withdrawal == Withdrawal::Drained),
        "{final_withdrawals:?}"
    );
}
