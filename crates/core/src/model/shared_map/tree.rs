//! A B+ tree whose copies share their parts. All leaves are equally deep, and only a root may be empty.
//!
//! Parts that become small are not joined: most keys are numbers that leave in the order in which they came.

use std::sync::Arc;

/// The most entries of a leaf, and the most children of a branch. A change copies so many on each level.
const WIDTH: usize = 32;

/// A full leaf gets room for so many more entries at a time. Doubling would leave a quarter of the memory unused.
const GROWTH: usize = 8;

/// Entries in the order of their keys.
#[derive(Clone)]
pub(super) enum Tree<K, V> {
    Leaf(Arc<Vec<(K, V)>>),
    Branch(Arc<Vec<Child<K, V>>>),
}

/// A part of a branch.
#[derive(Clone)]
pub(super) struct Child<K, V> {
    /// Lower keys belong to the children before it. That of a branch's first child means nothing.
    first: K,
    /// How many entries it has together with the children before it.
    end: usize,
    tree: Tree<K, V>,
}

impl<K, V> Default for Tree<K, V> {
    fn default() -> Self {
        Self::Leaf(Arc::default())
    }
}

impl<K, V> Tree<K, V> {
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Leaf(entries) => entries.len(),
            Self::Branch(children) => before(children, children.len()),
        }
    }

    /// The last leaf whose beginning `is_passed`, or the first one; and how many entries come before it.
    pub(super) fn leaf_by(&self, is_passed: impl Fn(&K) -> bool) -> (usize, &[(K, V)]) {
        self.descend(|children, _| child_by(children, &is_passed))
    }

    /// The leaf of the entry that `rank` others come before, and how many entries come before that leaf.
    pub(super) fn leaf_at(&self, rank: usize) -> (usize, &[(K, V)]) {
        self.descend(|children, start| children.partition_point(|child| start + child.end <= rank))
    }

    fn descend(&self, choose: impl Fn(&[Child<K, V>], usize) -> usize) -> (usize, &[(K, V)]) {
        let (mut tree, mut start) = (self, 0);
        loop {
            match tree {
                Self::Leaf(entries) => return (start, entries),
                Self::Branch(children) => {
                    let at = choose(children, start);
                    (tree, start) = (&children[at].tree, start + before(children, at));
                }
            }
        }
    }

    /// The leaves of each of two trees that the other does not have, in their order.
    pub(super) fn unshared<'a>(&'a self, other: &'a Self) -> [Vec<&'a [(K, V)]>; 2] {
        if self.address() == other.address() {
            return [Vec::new(), Vec::new()];
        }
        let heights = [self.height(), other.height()];
        let mut parts = [vec![self], vec![other]];
        for level in (0..heights[0].max(heights[1])).rev() {
            for (parts, _) in parts.iter_mut().zip(heights).filter(|(_, height)| *height > level) {
                *parts = parts.iter().flat_map(|part| part.children()).map(|child| &child.tree).collect();
            }
            drop_shared(&mut parts);
        }
        parts.map(|leaves| leaves.into_iter().map(|leaf| leaf.leaf_at(0).1).collect())
    }

    fn children(&self) -> &[Child<K, V>] {
        match self {
            Self::Leaf(_) => &[],
            Self::Branch(children) => children,
        }
    }

    /// How many levels of branches it has.
    pub(super) fn height(&self) -> usize {
        self.children().first().map_or(0, |child| child.tree.height() + 1)
    }

    fn address(&self) -> *const () {
        match self {
            Self::Leaf(entries) => Arc::as_ptr(entries).cast(),
            Self::Branch(children) => Arc::as_ptr(children).cast(),
        }
    }
}

impl<K: Ord + Clone, V: Clone> Tree<K, V> {
    pub(super) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        match self {
            Self::Leaf(entries) => {
                let at = search(entries, key).ok()?;
                Some(&mut Arc::make_mut(entries)[at].1)
            }
            Self::Branch(children) => {
                let at = child_by(children, |first| first <= key);
                Arc::make_mut(children)[at].tree.get_mut(key)
            }
        }
    }

    /// Answers what was there before.
    pub(super) fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.insert_below(key, value) {
            Inserted::Replaced(before) => Some(before),
            Inserted::Added(place) => {
                if let Some((first, rest)) = self.split(place) {
                    let left = Child { first: first.clone(), end: self.len(), tree: std::mem::take(self) };
                    let right = Child { first, end: left.end + rest.len(), tree: rest };
                    *self = Self::Branch(Arc::new(vec![left, right]));
                }
                None
            }
        }
    }

    /// This part may be too wide afterwards; none below it is.
    fn insert_below(&mut self, key: K, value: V) -> Inserted<V> {
        match self {
            Self::Leaf(entries) => {
                let entries = Arc::make_mut(entries);
                let at = match search(entries, &key) {
                    Ok(at) => return Inserted::Replaced(std::mem::replace(&mut entries[at].1, value)),
                    Err(at) => at,
                };
                if entries.len() == entries.capacity() {
                    entries.reserve_exact(GROWTH);
                }
                entries.insert(at, (key, value));
                Inserted::Added(if at + 1 == entries.len() { Place::Last } else { Place::Within })
            }
            Self::Branch(children) => {
                let at = child_by(children, |first| *first <= key);
                let children = Arc::make_mut(children);
                let place = match children[at].tree.insert_below(key, value) {
                    Inserted::Added(place) if at + 1 == children.len() => place,
                    Inserted::Added(_) => Place::Within,
                    replaced @ Inserted::Replaced(_) => return replaced,
                };
                children[at..].iter_mut().for_each(|child| child.end += 1);
                if let Some((first, tree)) = children[at].tree.split(place) {
                    let end = children[at].end;
                    children[at].end -= tree.len();
                    children.insert(at + 1, Child { first, end, tree });
                }
                Inserted::Added(place)
            }
        }
    }

    /// Where it is too wide, takes its upper part away. Answers that with the key at which it begins.
    fn split(&mut self, added: Place) -> Option<(K, Self)> {
        match self {
            Self::Leaf(entries) => {
                let rest = upper_part(entries, added)?;
                Some((rest[0].0.clone(), Self::Leaf(Arc::new(rest))))
            }
            Self::Branch(children) => {
                let mut rest = upper_part(children, added)?;
                let stayed = self.len();
                rest.iter_mut().for_each(|child| child.end -= stayed);
                Some((rest[0].first.clone(), Self::Branch(Arc::new(rest))))
            }
        }
    }

    pub(super) fn remove(&mut self, key: &K) -> Option<V> {
        let value = self.remove_below(key);
        while let [only] = self.children() {
            *self = only.tree.clone();
        }
        value
    }

    fn remove_below(&mut self, key: &K) -> Option<V> {
        match self {
            Self::Leaf(entries) => {
                let at = search(entries, key).ok()?;
                Some(Arc::make_mut(entries).remove(at).1)
            }
            Self::Branch(children) => {
                let at = child_by(children, |first| first <= key);
                let children = Arc::make_mut(children);
                let value = children[at].tree.remove_below(key)?;
                children[at..].iter_mut().for_each(|child| child.end -= 1);
                if children[at].tree.len() == 0 {
                    children.remove(at);
                }
                Some(value)
            }
        }
    }
}

enum Inserted<V> {
    /// The key had this value before.
    Replaced(V),
    Added(Place),
}

/// Where in a tree an entry was added.
#[derive(Clone, Copy)]
enum Place {
    Within,
    Last,
}

/// Takes the upper part off what is too wide.
fn upper_part<T: Clone>(items: &mut Arc<Vec<T>>, added: Place) -> Option<Vec<T>> {
    if items.len() <= WIDTH {
        return None;
    }
    let items = Arc::make_mut(items);
    // Numbers are given out in ascending order, so a part that is left half full at the end would stay so.
    let rest = items.split_off(match added {
        Place::Within => WIDTH / 2,
        Place::Last => WIDTH,
    });
    items.shrink_to_fit();
    Some(rest)
}

fn search<K: Ord, V>(entries: &[(K, V)], key: &K) -> Result<usize, usize> {
    entries.binary_search_by(|(known, _)| known.cmp(key))
}

fn child_by<K, V>(children: &[Child<K, V>], is_passed: impl Fn(&K) -> bool) -> usize {
    children[1..].partition_point(|child| is_passed(&child.first))
}

/// How many entries the children before this one have.
fn before<K, V>(children: &[Child<K, V>], at: usize) -> usize {
    children[..at].last().map_or(0, |child| child.end)
}

/// Takes out of two lists the parts that are in both.
fn drop_shared<K, V>(lists: &mut [Vec<&Tree<K, V>>; 2]) {
    // Most of them stand at the same place.
    let moved = |one: &[&Tree<K, V>], other: &[&Tree<K, V>]| {
        let is_moved = |at: &usize| other.get(*at).is_none_or(|part| part.address() != one[*at].address());
        (0..one.len()).filter(is_moved).map(|at| one[at].address()).collect::<Vec<_>>()
    };
    let mut all = [moved(&lists[0], &lists[1]), moved(&lists[1], &lists[0])].concat();
    all.sort_unstable();
    let single: Vec<_> =
        all.chunk_by(|a, b| a == b).filter(|same| same.len() == 1).map(|same| same[0]).collect();
    for list in lists {
        list.retain(|part| single.binary_search(&part.address()).is_ok());
    }
}
