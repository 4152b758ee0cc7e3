//! Simulates whole clusters with request latency, and checks how requests spread over nodes and instances.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use temps_core::model::ReleaseId;
use temps_core::routing::table::Backend;

use super::{Fixture, fixture_on_node};
use crate::routing::compile::tests::{TableSpec, choice, target};
use crate::routing::pick::{Exclusions, Freshness, Pick, Selector, pick, pick_for_peer};

/// One fixture per node. Node IDs start at 1.
struct Cluster(Vec<Fixture>);

/// Request counts of one simulation run.
#[derive(Default)]
struct RunStats {
    served_locally: usize,
    by_instance: BTreeMap<u64, usize>,
    by_release: BTreeMap<u64, usize>,
}

impl RunStats {
    fn total(&self) -> usize {
        self.by_instance.values().sum()
    }

    fn min_max(&self) -> (usize, usize) {
        let counts = || self.by_instance.values().copied();
        (counts().min().unwrap_or(0), counts().max().unwrap_or(0))
    }
}

impl Cluster {
    /// `nodes[n][r]` is the instance count of release `r + 1` on node `n + 1`. `weights[r]` is the weight of
    /// each such instance.
    fn new(nodes: &[&[u64]], weights: &[u32]) -> Self {
        let mut backends = Vec::<Backend>::new();
        for release in 1..=weights.len() {
            for (node, counts) in (1..).zip(nodes) {
                let n = u32::try_from(counts.get(release - 1).copied().unwrap_or(0)).unwrap();
                if n > 0 {
                    let instances = n;
                    let weight = n * weights[release - 1];
                    backends.push(Backend { instances, ..choice(release as u64, node, weight) });
                }
            }
        }
        let fixtures = (1..).zip(nodes).map(|(node, counts)| {
            let local_targets = (1..).zip(*counts).flat_map(|(release, n)| {
                (1..=*n).map(move |k| target(node * 100 + release * 10 + k, release))
            });
            let peers = (1..=nodes.len() as u64).filter(|peer| *peer != node).collect();
            fixture_on_node(
                node,
                TableSpec { backends: backends.clone(), local_targets: local_targets.collect(), peers },
            )
        });
        Self(fixtures.collect())
    }

    /// Runs `clients[n]` sequential clients at node `n + 1`. A request takes about 100 time units, and a
    /// client waits `think_time` between requests.
    fn run(&self, clients: &[usize], think_time: u64, requests: usize) -> RunStats {
        let mut stats = RunStats::default();
        let mut events = BinaryHeap::new();
        let mut completions: Vec<Option<Box<dyn Fn() + '_>>> = Vec::new();
        for (node, n) in clients.iter().enumerate() {
            (0..*n).for_each(|client| {
                events.push(Reverse((client as u64 * 7 % (think_time + 100), node, None)))
            });
        }
        let mut rng_state = 1_u64;
        while let Some(Reverse((now, node, request))) = events.pop() {
            if let Some(request) = request {
                let completion: Option<Box<dyn Fn() + '_>> =
                    completions.get_mut(request as usize).and_then(Option::take);
                completion.unwrap()();
                events.push(Reverse((now + think_time, node, None)));
                continue;
            }
            if completions.len() == requests {
                continue;
            }
            completions.push(Some(self.send(node, &mut stats)));
            rng_state =
                rng_state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            events.push(Reverse((
                now + 50 + (rng_state >> 33) % 100,
                node,
                Some(completions.len() as u64 - 1),
            )));
        }
        assert_eq!(stats.total(), requests);
        stats
    }

    fn send<'t>(&'t self, node: usize, stats: &mut RunStats) -> Box<dyn Fn() + 't> {
        let ingress = &self.0[node];
        let exclusions = Exclusions::default();
        let (instance, pending, release) =
            match pick(&ingress.table, ingress.route(), None, &exclusions, Freshness::Fresh, 0) {
                Pick::Local(instance) => {
                    stats.served_locally += 1;
                    (instance, None, instance.id.0 / 10 % 10)
                }
                Pick::Remote(peer, Selector::Release(release), pending) => {
                    let remote_node = &self.0[usize::try_from(peer.node.0).unwrap() - 1];
                    let selector = Selector::Release(ReleaseId(release.0));
                    (
                        pick_for_peer(remote_node.route(), selector, &exclusions, 0).unwrap(),
                        pending,
                        release.0,
                    )
                }
                Pick::Remote(..) | Pick::Unavailable => panic!("every release has a serving instance"),
            };
        *stats.by_instance.entry(instance.id.0).or_default() += 1;
        *stats.by_release.entry(release).or_default() += 1;
        instance.in_flight.add(0, 1);
        if let Some(pending) = pending {
            pending.0.add(0, 1);
        }
        Box::new(move || {
            instance.in_flight.decrement(0);
            if let Some(pending) = pending {
                pending.0.decrement(0);
            }
        })
    }
}

#[test]
fn requests_stay_local_under_light_load() {
    let cluster = Cluster::new(&[&[2], &[2], &[2]], &[1]);
    for (clients, think_time) in [(vec![1, 1, 1], 0), (vec![4, 4, 4], 1_500), (vec![1, 0, 0], 0)] {
        let stats = cluster.run(&clients, think_time, 3_000);
        assert!(stats.served_locally >= 2_800, "{} of 3000 with {clients:?}", stats.served_locally);
    }
}

#[test]
fn balances_load_when_all_clients_use_one_node() {
    for (nodes, clients) in [
        (vec![&[2_u64][..], &[2], &[2]], 60),
        (vec![&[1][..], &[1]], 20),
        (vec![&[1][..], &[3], &[2]], 60),
        (vec![&[4][..], &[1], &[1], &[1]], 80),
        (vec![&[0][..], &[2], &[2]], 40),
    ] {
        let cluster = Cluster::new(&nodes, &[1]);
        let stats = cluster.run(&[clients], 0, 20_000);
        let (min, max) = stats.min_max();
        assert!(max <= 2 * min, "{:?}", stats.by_instance);
        assert_eq!(stats.by_instance.len() as u64, nodes.iter().map(|n| n[0]).sum::<u64>());
    }
}

#[test]
fn balances_load_when_clients_use_all_nodes() {
    let cluster = Cluster::new(&[&[2], &[1], &[3]], &[1]);
    for clients in [[10, 10, 10], [50, 50, 50], [50, 5, 5]] {
        let (min, max) = cluster.run(&clients, 0, 20_000).min_max();
        assert!(max <= 2 * min, "{min} to {max} with {clients:?}");
    }
}

#[test]
fn release_shares_are_exact_regardless_of_placement() {
    // The second release gets 5% of the traffic, and only one node runs it.
    let cluster = Cluster::new(&[&[2], &[2, 1], &[2]], &[95, 30]);
    for (clients, think_time) in [([1, 1, 1], 0), ([40, 0, 0], 0), ([0, 40, 0], 0), ([5, 5, 5], 500)] {
        let stats = cluster.run(&clients, think_time, 6_000);
        assert!(stats.by_release[&2].abs_diff(300) <= 4, "{:?} with {clients:?}", stats.by_release);
    }
}

#[test]
fn slow_instance_on_the_entry_node_is_avoided() {
    let cluster = Cluster::new(&[&[1], &[1], &[1]], &[1]);
    let slow_instance = cluster.0[0].instance(111);
    for _ in 0..8 {
        slow_instance.in_flight.add(0, 1);
        slow_instance.stall_detector.record_request(0);
    }
    assert_eq!(cluster.run(&[2], 0, 300).served_locally, 0);
}
