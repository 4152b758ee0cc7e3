//! Records by their number, such as all instances, which are found by what they belong to, too.
//!
//! With a history of years there are far more records than anybody asks for at once. So each kind of record names its
//! groups, such as the instances of one environment, and a question about a group looks at nothing else. The groups
//! follow from the records: they are neither stored nor compared, and whatever changes a record through
//! [`Records::get_mut`] is taken into account by itself.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::{Bound, Index, RangeBounds, RangeInclusive};
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::shared_map::SharedMap;

/// A record is in so many groups at most.
pub(super) const GROUPS: usize = 6;

/// What has a number, and groups under which it is found.
pub trait Record: Clone {
    /// Its number.
    type Id: Copy + Ord;
    /// What it can belong to.
    type Group: Copy + Ord;

    /// The groups that it is in now, each once.
    fn groups(&self) -> [Option<Self::Group>; GROUPS];
}

/// The groups that a record is in.
type Groups<R> = [Option<<R as Record>::Group>; GROUPS];

/// Records by number. A copy is cheap: it shares with the original what neither has changed since.
#[derive(Clone)]
pub struct Records<R: Record> {
    all: SharedMap<R::Id, Arc<R>>,
    /// The members of each group. Of the record in `open` it may be out of date.
    groups: SharedMap<(R::Group, R::Id), ()>,
    /// The record that was changed last, and may be changing still, with the groups under which it is noted.
    open: Option<(R::Id, Groups<R>)>,
    /// Records that may have changed since [`Records::settle`].
    changed: BTreeSet<R::Id>,
}

impl<R: Record> Records<R> {
    /// How many there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.all.len()
    }

    /// Whether there is none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The record with this number.
    #[must_use]
    pub fn get(&self, id: &R::Id) -> Option<&R> {
        self.all.get(id).map(|record| &**record)
    }

    /// Whether there is one with this number.
    #[must_use]
    pub fn contains_key(&self, id: &R::Id) -> bool {
        self.get(id).is_some()
    }

    /// The record with this number, to be changed. Its number has to stay.
    pub fn get_mut(&mut self, id: &R::Id) -> Option<&mut R> {
        let noted = self.get(id)?.groups();
        self.begin(*id, noted);
        self.all.get_mut(id).map(Arc::make_mut)
    }

    /// Counts a record as changed.
    pub(crate) fn touch(&mut self, id: &R::Id) {
        self.changed.insert(*id);
    }

    /// Puts a record under its number, and answers the one that was there.
    pub fn insert(&mut self, id: R::Id, record: R) -> Option<Arc<R>> {
        let before = self.all.insert(id, Arc::new(record));
        self.begin(id, before.as_ref().map_or([None; GROUPS], |record| record.groups()));
        before
    }

    /// Takes a record away.
    pub fn remove(&mut self, id: &R::Id) -> Option<Arc<R>> {
        let record = self.all.remove(id)?;
        self.begin(*id, record.groups());
        Some(record)
    }

    /// A record changes that is noted under these groups. Nobody changes the one before it any more.
    fn begin(&mut self, id: R::Id, noted: Groups<R>) {
        if self.open.is_some_and(|(open, _)| open == id) {
            return;
        }
        self.note_groups();
        self.open = Some((id, noted));
        self.changed.insert(id);
    }

    /// Notes the groups in which the record is by now that was changed last.
    fn note_groups(&mut self) {
        let Some((id, noted)) = self.open.take() else { return };
        let now = self.get(&id).map_or([None; GROUPS], |record| record.groups());
        for group in noted.into_iter().flatten().filter(|group| !now.contains(&Some(*group))) {
            self.groups.remove(&(group, id));
        }
        for group in now.into_iter().flatten().filter(|group| !noted.contains(&Some(*group))) {
            self.groups.insert((group, id), ());
        }
    }

    /// Changes all those for which `which` is true.
    pub fn change_where(&mut self, which: impl Fn(&R) -> bool, mut change: impl FnMut(&mut R)) {
        let found: Vec<R::Id> = self.iter().filter(|(_, record)| which(record)).map(|(id, _)| *id).collect();
        for id in found {
            if let Some(record) = self.get_mut(&id) {
                change(record);
            }
        }
    }

    /// Keeps only those for which `keep` is true.
    pub fn retain(&mut self, mut keep: impl FnMut(&R::Id, &R) -> bool) {
        let gone: Vec<R::Id> =
            self.iter().filter(|(id, record)| !keep(id, record)).map(|(id, _)| *id).collect();
        for id in gone {
            self.remove(&id);
        }
    }

    /// All records with their numbers, in their order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&R::Id, &R)> + Clone {
        self.all.iter().map(|(id, record)| (id, &**record))
    }

    /// All numbers in their order.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &R::Id> + Clone {
        self.all.iter().map(|(id, _)| id)
    }

    /// All records in the order of their numbers.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &R> + Clone {
        self.all.iter().map(|(_, record)| &**record)
    }

    /// The record with the highest number.
    #[must_use]
    pub fn last(&self) -> Option<&R> {
        self.values().next_back()
    }

    /// The records whose numbers are in a range, in their order.
    pub fn range(
        &self,
        range: impl RangeBounds<R::Id>,
    ) -> impl DoubleEndedIterator<Item = (&R::Id, &R)> + Clone {
        let (start, end) = (range.start_bound().cloned(), range.end_bound().cloned());
        let comes_before = move |id: &R::Id| match start {
            Bound::Included(first) => *id < first,
            Bound::Excluded(before) => *id <= before,
            Bound::Unbounded => false,
        };
        let comes_after = move |id: &R::Id| match end {
            Bound::Included(last) => *id > last,
            Bound::Excluded(after) => *id >= after,
            Bound::Unbounded => false,
        };
        self.all.range(comes_before, comes_after).map(|(id, record)| (id, &**record))
    }

    /// The records of one group, in the order of their numbers.
    pub fn of(&self, group: R::Group) -> impl DoubleEndedIterator<Item = &R> + Clone {
        self.numbers_of(group).filter_map(|id| self.get(&id))
    }

    /// How many records are in a group.
    #[must_use]
    pub fn count(&self, group: R::Group) -> usize {
        let noted = self.groups.range(|(other, _)| *other < group, |(other, _)| *other > group).len();
        // What was changed last may have come or gone.
        let Some((open, before)) = self.open else { return noted };
        let is_in = self.get(&open).is_some_and(|record| record.groups().contains(&Some(group)));
        noted + usize::from(is_in) - usize::from(before.contains(&Some(group)))
    }

    /// The numbers of the records of one group, in their order.
    pub(crate) fn numbers_of(&self, group: R::Group) -> impl DoubleEndedIterator<Item = R::Id> + Clone {
        let noted = self.groups.range(move |(other, _)| *other < group, move |(other, _)| *other > group);
        let noted = noted.map(|((_, id), ())| *id);
        // What was changed last may have come or gone.
        let open = self.open.map(|(id, _)| id);
        let is_in = |id: &R::Id| self.get(id).is_some_and(|record| record.groups().contains(&Some(group)));
        let added = open.filter(is_in);
        let after = added.map(|added| noted.clone().filter(move |id| *id > added));
        let before = noted.filter(move |id| Some(*id) != open && added.is_none_or(|added| *id < added));
        before.chain(added).chain(after.into_iter().flatten())
    }

    /// The records that are not the same in both, as they are in each. What the two share is not looked at.
    pub(crate) fn unlike<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a R> {
        self.all.unlike(&other.all, Arc::ptr_eq).into_iter().map(|(_, record)| &**record)
    }

    /// The last group of a range, of those that have a record.
    pub(crate) fn last_group(&self, range: &RangeInclusive<R::Group>) -> Option<R::Group> {
        let noted = self.groups.range(|(group, _)| group < range.start(), |(group, _)| group > range.end());
        // What was changed last may have come or gone.
        let open = self.open.map(|(id, _)| id);
        let noted = noted.rev().find(|((_, id), ())| Some(*id) != open).map(|((group, _), ())| *group);
        let opened = open.and_then(|id| self.get(&id)).map(Record::groups).into_iter().flatten().flatten();
        opened.filter(|group| range.contains(group)).chain(noted).max()
    }

    /// The numbers of those that were added, changed or removed since [`Records::settle`].
    pub(crate) fn changed(&self) -> impl Iterator<Item = &R::Id> {
        self.changed.iter()
    }

    fn grouped(all: SharedMap<R::Id, Arc<R>>) -> Self {
        let mut groups: Vec<(R::Group, R::Id)> = all
            .iter()
            .flat_map(|(id, record)| record.groups().into_iter().flatten().map(|group| (group, *id)))
            .collect();
        groups.sort_unstable();
        let groups = groups.into_iter().map(|member| (member, ())).collect();
        Self { all, groups, open: None, changed: BTreeSet::new() }
    }

    /// From here on nothing counts as changed.
    pub(crate) fn settle(&mut self) {
        self.note_groups();
        self.changed.clear();
    }
}

impl<R: Record> Default for Records<R> {
    fn default() -> Self {
        Self { all: SharedMap::default(), groups: SharedMap::default(), open: None, changed: BTreeSet::new() }
    }
}

impl<R: Record + PartialEq> PartialEq for Records<R> {
    fn eq(&self, other: &Self) -> bool {
        // What two copies share is alike.
        self.all.unlike(&other.all, |a, b| Arc::ptr_eq(a, b) || a == b).is_empty()
    }
}

impl<R: Record + Eq> Eq for Records<R> {}

impl<R: Record + fmt::Debug> fmt::Debug for Records<R>
where
    R::Id: fmt::Debug,
{
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<R: Record> Index<&R::Id> for Records<R> {
    type Output = R;

    fn index(&self, id: &R::Id) -> &R {
        self.get(id).expect("there is no record with this number")
    }
}

impl<R: Record> FromIterator<(R::Id, R)> for Records<R> {
    fn from_iter<I: IntoIterator<Item = (R::Id, R)>>(records: I) -> Self {
        Self::grouped(records.into_iter().map(|(id, record)| (id, Arc::new(record))).collect())
    }
}

impl<R: Record, const N: usize> From<[(R::Id, R); N]> for Records<R> {
    fn from(records: [(R::Id, R); N]) -> Self {
        records.into_iter().collect()
    }
}

impl<R: Record + Serialize> Serialize for Records<R>
where
    R::Id: Serialize,
{
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.all.serialize(serializer)
    }
}

impl<'de, R: Record + Deserialize<'de>> Deserialize<'de> for Records<R>
where
    R::Id: Deserialize<'de>,
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        SharedMap::deserialize(deserializer).map(Self::grouped)
    }
}

#[cfg(test)]
mod tests {
    use super::{GROUPS, Record, Records};

    #[derive(Clone, Debug, PartialEq, Eq)]
    struct Sheep {
        meadow: u32,
        shorn: bool,
    }

    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    enum Flock {
        On(u32),
        Shorn,
    }

    impl Record for Sheep {
        type Id = u32;
        type Group = Flock;

        fn groups(&self) -> [Option<Flock>; GROUPS] {
            [Some(Flock::On(self.meadow)), self.shorn.then_some(Flock::Shorn), None, None, None, None]
        }
    }

    fn numbers(records: &Records<Sheep>, flock: Flock) -> Vec<u32> {
        let known = records.iter().map(|(id, sheep)| (*id, sheep));
        let slowly: Vec<u32> =
            known.filter(|(_, sheep)| sheep.groups().contains(&Some(flock))).map(|(id, _)| id).collect();
        let found: Vec<&Sheep> = records.of(flock).collect();
        assert_eq!(found, slowly.iter().map(|id| &records[id]).collect::<Vec<_>>());
        assert!(records.of(flock).rev().eq(found.iter().rev().copied()));
        slowly
    }

    #[test]
    fn a_group_has_what_belongs_to_it_now() {
        let sheep = |n: u32| (n, Sheep { meadow: n % 3, shorn: n.is_multiple_of(2) });
        let mut all: Records<Sheep> = (0..9).map(sheep).collect();
        assert_eq!(numbers(&all, Flock::On(1)), [1, 4, 7]);
        all.get_mut(&4).unwrap().meadow = 2;
        all.get_mut(&1).unwrap().shorn = true;
        all.remove(&2);
        all.insert(10, Sheep { meadow: 1, shorn: true });
        for _ in 0..2 {
            assert_eq!(numbers(&all, Flock::On(1)), [1, 7, 10]);
            assert_eq!(numbers(&all, Flock::On(2)), [4, 5, 8]);
            assert_eq!(numbers(&all, Flock::Shorn), [0, 1, 4, 6, 8, 10]);
            assert!(numbers(&all, Flock::On(9)).is_empty());
            let last = |from, to| all.last_group(&(Flock::On(from)..=Flock::On(to)));
            assert_eq!([last(0, 9), last(0, 1), last(3, 9)], [Some(Flock::On(2)), Some(Flock::On(1)), None]);
            all.settle();
        }
    }

    #[test]
    fn the_last_group_is_one_that_still_has_a_record() {
        let one = |meadow| Sheep { meadow, shorn: false };
        let mut all: Records<Sheep> = [(1, one(3)), (2, one(5))].into();
        let last = |all: &Records<Sheep>| all.last_group(&(Flock::On(0)..=Flock::On(9)));
        all.get_mut(&2).unwrap().meadow = 4;
        assert_eq!(last(&all), Some(Flock::On(4)), "it has moved");
        all.get_mut(&2).unwrap().meadow = 1;
        assert_eq!(last(&all), Some(Flock::On(3)), "the other is last now");
        all.remove(&1);
        assert_eq!(last(&all), Some(Flock::On(1)));
        all.remove(&2);
        assert_eq!(last(&all), None);
    }

    #[test]
    fn what_differs_is_told_as_it_is_in_each() {
        let sheep = |n: u32| (n, Sheep { meadow: 0, shorn: false });
        let before: Records<Sheep> = (0..2_000).map(sheep).collect();
        let mut after = before.clone();
        assert_eq!(before.unlike(&after).count(), 0);
        after.get_mut(&700).unwrap().meadow = 1;
        after.remove(&3);
        after.insert(2_000, sheep(2).1);
        let meadows = |records: Vec<&Sheep>| records.iter().map(|sheep| sheep.meadow).collect::<Vec<_>>();
        assert_eq!(meadows(before.unlike(&after).collect()), [0, 0, 1, 0], "3, 700 twice, and 2000");
        assert_eq!(meadows(after.unlike(&before).collect()), [0, 1, 0, 0]);
    }

    #[test]
    fn records_are_stored_as_a_map() {
        let all: Records<u8> = [(1, 7), (2, 8)].into();
        let stored = rmp_serde::to_vec_named(&all).unwrap();
        assert_eq!(
            stored,
            rmp_serde::to_vec_named(&std::collections::BTreeMap::from([(1, 7), (2, 8)])).unwrap()
        );
        assert_eq!(rmp_serde::from_slice::<Records<u8>>(&stored).unwrap(), all);
    }

    impl Record for u8 {
        type Id = u32;
        type Group = ();

        fn groups(&self) -> [Option<()>; GROUPS] {
            [None; GROUPS]
        }
    }
}
