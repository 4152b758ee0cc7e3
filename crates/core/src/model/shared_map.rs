//! A sorted map that is cheap to copy: a copy and its original share all that is alike in them.
//!
//! The state is copied whenever it changes while somebody still reads the one before. A map of the standard library
//! would be copied whole. This one is a B+ tree, of which a change copies only the way to one leaf.

mod entries;
#[cfg(test)]
mod tests;
mod tree;

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::fmt;
use std::marker::PhantomData;

use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub use self::entries::Entries;
use self::tree::Tree;

/// A sorted map that is cheap to copy. It is stored as any other map is.
#[derive(Clone)]
pub struct SharedMap<K, V> {
    root: Tree<K, V>,
}

impl<K, V> SharedMap<K, V> {
    /// How many entries it has.
    #[must_use]
    pub fn len(&self) -> usize {
        self.root.len()
    }

    /// Whether it has none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The value of a key.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let (_, leaf) = self.root.leaf_by(|first| first.borrow() <= key);
        let at = leaf.binary_search_by(|(known, _)| known.borrow().cmp(key)).ok()?;
        Some(&leaf[at].1)
    }

    /// All values in the order of their keys.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> + Clone {
        self.iter().map(|(_, value)| value)
    }

    /// All entries in the order of their keys.
    #[must_use]
    pub fn iter(&self) -> Entries<'_, K, V> {
        Entries::new(&self.root, &[], 0..self.len())
    }

    /// The entries from the first that does not come before the range to the last that does not come after it.
    pub(crate) fn range(
        &self,
        comes_before: impl Fn(&K) -> bool,
        comes_after: impl Fn(&K) -> bool,
    ) -> Entries<'_, K, V> {
        let (start, leaf) = self.root.leaf_by(&comes_before);
        let rest = &leaf[leaf.partition_point(|(key, _)| comes_before(key))..];
        let within = |entries: &[(K, V)]| entries.partition_point(|(key, _)| !comes_after(key));
        // Most ranges are short, and end in the leaf in which they begin.
        if rest.last().is_some_and(|(key, _)| comes_after(key)) {
            return Entries::new(&self.root, &rest[..within(rest)], 0..0);
        }
        let (start_of_last, last) = self.root.leaf_by(|key| !comes_after(key));
        Entries::new(&self.root, rest, start + leaf.len()..start_of_last + within(last))
    }
}

impl<K: Ord + Clone, V: Clone> SharedMap<K, V> {
    /// The value of a key, to change it in this copy only.
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.root.get_mut(key)
    }

    /// Answers what was there before.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        self.root.insert(key, value)
    }

    /// Answers what was there.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        // Nothing is copied for a key that is not there.
        self.get(key)?;
        self.root.remove(key)
    }

    /// Takes away the value of the lowest key.
    pub(crate) fn pop_first(&mut self) -> Option<V> {
        let first = self.iter().next()?.0.clone();
        self.root.remove(&first)
    }

    /// The keys whose values are not the same in both maps, or that only one has.
    #[must_use]
    pub fn differences(&self, other: &Self) -> BTreeSet<K>
    where
        V: PartialEq,
    {
        self.unlike(other, V::eq).into_iter().map(|(key, _)| key.clone()).collect()
    }

    /// The entries that are not the same in both maps, as they are in each. What the two share is not looked at.
    pub(crate) fn unlike<'a>(&'a self, other: &'a Self, is_same: impl Fn(&V, &V) -> bool) -> Vec<&'a (K, V)> {
        let leaves = self.root.unshared(&other.root);
        let [mut own, mut others] = leaves.map(|leaves| leaves.into_iter().flatten().peekable());
        let mut unlike = Vec::new();
        while let (Some(&one), Some(&another)) = (own.peek(), others.peek()) {
            match one.0.cmp(&another.0) {
                Ordering::Less => unlike.extend(own.next()),
                Ordering::Greater => unlike.extend(others.next()),
                Ordering::Equal => {
                    own.next();
                    others.next();
                    if !is_same(&one.1, &another.1) {
                        unlike.extend([one, another]);
                    }
                }
            }
        }
        unlike.extend(own.chain(others));
        unlike
    }
}

impl<'a, K, V> IntoIterator for &'a SharedMap<K, V> {
    type Item = &'a (K, V);
    type IntoIter = Entries<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<K: Ord + Clone, V: Clone, const N: usize> From<[(K, V); N]> for SharedMap<K, V> {
    fn from(entries: [(K, V); N]) -> Self {
        entries.into_iter().collect()
    }
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        Self { root: Tree::default() }
    }
}

impl<K: Ord + Clone, V: Clone + PartialEq> PartialEq for SharedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.unlike(other, V::eq).is_empty()
    }
}

impl<K: Ord + Clone, V: Clone + Eq> Eq for SharedMap<K, V> {}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SharedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter().map(|(key, value)| (key, value))).finish()
    }
}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for SharedMap<K, V> {
    /// Of entries with the same key the last one counts.
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut all = Self::default();
        for (key, value) in entries {
            all.insert(key, value);
        }
        all
    }
}

impl<K: Serialize, V: Serialize> Serialize for SharedMap<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter().map(|(key, value)| (key, value)))
    }
}

impl<'de, K: Ord + Clone + Deserialize<'de>, V: Clone + Deserialize<'de>> Deserialize<'de>
    for SharedMap<K, V>
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Stored(PhantomData))
    }
}

struct Stored<K, V>(PhantomData<(K, V)>);

impl<'de, K: Ord + Clone + Deserialize<'de>, V: Clone + Deserialize<'de>> Visitor<'de> for Stored<K, V> {
    type Value = SharedMap<K, V>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        std::iter::from_fn(|| map.next_entry().transpose()).collect()
    }
}
