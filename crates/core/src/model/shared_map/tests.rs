use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::SharedMap;

/// The map under test, and a `BTreeMap` that receives the same operations.
#[derive(Clone, Default)]
struct MapPair {
    actual: SharedMap<u32, u32>,
    expected: BTreeMap<u32, u32>,
}

impl MapPair {
    fn mutate_randomly(&mut self, rng: &mut StdRng, key_count: u32, insert_probability: f64) {
        let (key, value) = (rng.random_range(0..key_count), rng.random_range(0..3));
        if rng.random_bool(insert_probability) {
            let next_key = self.expected.last_key_value().map_or(key, |(last, _)| last + 1);
            let key = if rng.random_bool(0.2) { next_key } else { key };
            assert_eq!(self.actual.insert(key, value), self.expected.insert(key, value));
            return;
        }
        let replace = |old: &mut u32| std::mem::replace(old, value);
        match rng.random_range(0..4) {
            0 => assert_eq!(self.actual.get_mut(&key).map(replace), self.expected.get_mut(&key).map(replace)),
            1 => assert_eq!(self.actual.remove(&key), self.expected.remove(&key)),
            _ => assert_eq!(self.actual.pop_first(), self.expected.pop_first().map(|(_, value)| value)),
        }
    }

    fn entries(&self) -> BTreeSet<(u32, u32)> {
        self.expected.clone().into_iter().collect()
    }

    fn check(&self, rng: &mut StdRng, key_count: u32) {
        let entries = self.entries();
        assert_eq!(self.actual.len(), entries.len());
        assert!(self.actual.iter().eq(&entries));
        for width in [2, 50, key_count] {
            let from = rng.random_range(0..key_count);
            // Some ranges deliberately end before they start.
            let range_end = (from + rng.random_range(0..width)).saturating_sub(width / 4);
            assert_eq!(self.actual.get(&from), self.expected.get(&from));
            let mut actual = self.actual.range(|key| *key < from, |key| *key > range_end);
            let mut expected = entries.iter().filter(|(key, _)| (from..=range_end).contains(key));
            assert_eq!(actual.len(), expected.clone().count());
            for _ in 0..=actual.len() {
                if rng.random() {
                    assert_eq!(actual.next(), expected.next());
                } else {
                    assert_eq!(actual.next_back(), expected.next_back());
                }
            }
        }
    }
}

#[test]
fn matches_btree_map_and_leaves_clones_unchanged() {
    let mut heights = BTreeSet::new();
    for seed in 0..12 {
        let mut rng = StdRng::seed_from_u64(seed);
        let key_count = [40, 600, 5_000][seed as usize % 3];
        let mut maps = MapPair::default();
        // Grow the map, empty it, and grow it again.
        for insert_probability in
            [0.9, 0.0, 0.0, 0.6].into_iter().flat_map(|insert_probability| [insert_probability; 20])
        {
            let copy = maps.clone();
            for _ in 0..rng.random_range(0..key_count / 10) {
                maps.mutate_randomly(&mut rng, key_count, insert_probability);
            }
            maps.check(&mut rng, key_count);
            copy.check(&mut rng, key_count);
            let mut differences = maps.actual.diff(&copy.actual, u32::eq);
            differences.sort_unstable();
            assert!(differences.into_iter().eq(maps.entries().symmetric_difference(&copy.entries())));
            assert_eq!(maps.actual == copy.actual, maps.expected == copy.expected);
            heights.insert(maps.actual.root.height());
        }
    }
    assert_eq!(heights, [0, 1, 2].into());
}

#[test]
fn diff_skips_shared_subtrees() {
    let before: SharedMap<u32, u32> = (0..32 * 32 * 32).map(|n| (n, n)).collect();
    assert_eq!(before.root.height(), 2, "sequential inserts fill every leaf");
    let mut after = before.clone();
    after.insert(7_000, 0);
    after.insert(40_000, 1);
    let comparisons = Cell::new(0);
    let differences = before.diff(&after, |a, b| {
        comparisons.set(comparisons.get() + 1);
        a == b
    });
    assert_eq!(differences, [&(7_000, 7_000), &(7_000, 0), &(40_000, 1)]);
    assert!(comparisons.get() <= 64, "{comparisons:?}");
}

#[test]
fn serializes_like_btree_map() {
    let expected: BTreeMap<String, u32> = (0..100).map(|n| (n.to_string(), n)).collect();
    let bytes = rmp_serde::to_vec_named(&expected).unwrap();
    let actual: SharedMap<String, u32> = rmp_serde::from_slice(&bytes).unwrap();
    assert_eq!(actual.get("42"), Some(&42));
    assert_eq!(rmp_serde::to_vec_named(&actual).unwrap(), bytes);
}
