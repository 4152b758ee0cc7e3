use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::SharedMap;

/// The map under test, and one of the standard library that had the same changes.
#[derive(Clone, Default)]
struct Both {
    ours: SharedMap<u32, u32>,
    known: BTreeMap<u32, u32>,
}

impl Both {
    fn change(&mut self, rng: &mut StdRng, keys: u32, growth: f64) {
        let (key, value) = (rng.random_range(0..keys), rng.random_range(0..3));
        if rng.random_bool(growth) {
            let next = self.known.last_key_value().map_or(key, |(last, _)| last + 1);
            let key = if rng.random_bool(0.2) { next } else { key };
            assert_eq!(self.ours.insert(key, value), self.known.insert(key, value));
            return;
        }
        let replace = |before: &mut u32| std::mem::replace(before, value);
        match rng.random_range(0..4) {
            0 => assert_eq!(self.ours.get_mut(&key).map(replace), self.known.get_mut(&key).map(replace)),
            1 => assert_eq!(self.ours.remove(&key), self.known.remove(&key)),
            _ => assert_eq!(self.ours.pop_first(), self.known.pop_first().map(|(_, value)| value)),
        }
    }

    fn entries(&self) -> BTreeSet<(u32, u32)> {
        self.known.clone().into_iter().collect()
    }

    fn check(&self, rng: &mut StdRng, keys: u32) {
        let all = self.entries();
        assert_eq!(self.ours.len(), all.len());
        assert!(self.ours.iter().eq(&all));
        for width in [2, 50, keys] {
            let from = rng.random_range(0..keys);
            // Some ranges end before they begin.
            let to = (from + rng.random_range(0..width)).saturating_sub(width / 4);
            assert_eq!(self.ours.get(&from), self.known.get(&from));
            let mut ours = self.ours.range(|key| *key < from, |key| *key > to);
            let mut known = all.iter().filter(|(key, _)| (from..=to).contains(key));
            assert_eq!(ours.len(), known.clone().count());
            for _ in 0..=ours.len() {
                if rng.random() {
                    assert_eq!(ours.next(), known.next());
                } else {
                    assert_eq!(ours.next_back(), known.next_back());
                }
            }
        }
    }
}

#[test]
fn it_answers_as_any_sorted_map_and_copies_stay_as_they_were() {
    let mut heights = BTreeSet::new();
    for seed in 0..12 {
        let mut rng = StdRng::seed_from_u64(seed);
        let keys = [40, 600, 5_000][seed as usize % 3];
        let mut both = Both::default();
        // It grows, is emptied, and grows again.
        for growth in [0.9, 0.0, 0.0, 0.6].into_iter().flat_map(|growth| [growth; 20]) {
            let copy = both.clone();
            for _ in 0..rng.random_range(0..keys / 10) {
                both.change(&mut rng, keys, growth);
            }
            both.check(&mut rng, keys);
            copy.check(&mut rng, keys);
            let mut unlike = both.ours.unlike(&copy.ours, u32::eq);
            unlike.sort_unstable();
            assert!(unlike.into_iter().eq(both.entries().symmetric_difference(&copy.entries())));
            assert_eq!(both.ours == copy.ours, both.known == copy.known);
            heights.insert(both.ours.root.height());
        }
    }
    assert_eq!(heights, [0, 1, 2].into());
}

#[test]
fn a_change_is_found_without_looking_at_the_rest() {
    let before: SharedMap<u32, u32> = (0..32 * 32 * 32).map(|n| (n, n)).collect();
    assert_eq!(before.root.height(), 2, "what comes in order fills its leaves");
    let mut after = before.clone();
    after.insert(7_000, 0);
    after.insert(40_000, 1);
    let compared = Cell::new(0);
    let unlike = before.unlike(&after, |one, other| {
        compared.set(compared.get() + 1);
        one == other
    });
    assert_eq!(unlike, [&(7_000, 7_000), &(7_000, 0), &(40_000, 1)]);
    assert!(compared.get() <= 64, "{compared:?}");
}

#[test]
fn it_is_stored_as_any_other_map() {
    let known: BTreeMap<String, u32> = (0..100).map(|n| (n.to_string(), n)).collect();
    let bytes = rmp_serde::to_vec_named(&known).unwrap();
    let ours: SharedMap<String, u32> = rmp_serde::from_slice(&bytes).unwrap();
    assert_eq!(ours.get("42"), Some(&42));
    assert_eq!(rmp_serde::to_vec_named(&ours).unwrap(), bytes);
}
