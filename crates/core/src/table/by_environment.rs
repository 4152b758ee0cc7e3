//! The long lists of a table. Copying and comparing them costs only as much as has changed.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Name, Route, Service};
use crate::model::{EnvironmentId, SharedMap};

/// A list in the order of the environments to which its items belong. It is stored as a plain list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ByEnvironment<T: Clone>(SharedMap<EnvironmentId, Arc<[T]>>);

/// An item of such a list.
pub trait OfEnvironment: Clone + PartialEq {
    /// The environment to which it belongs.
    fn environment(&self) -> EnvironmentId;
}

impl OfEnvironment for Route {
    fn environment(&self) -> EnvironmentId {
        self.environment
    }
}

impl OfEnvironment for Name {
    fn environment(&self) -> EnvironmentId {
        self.environment
    }
}

impl OfEnvironment for Service {
    fn environment(&self) -> EnvironmentId {
        self.environment
    }
}

impl<T: OfEnvironment> ByEnvironment<T> {
    /// All items.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.values().flat_map(|items| items.iter())
    }

    /// Whether it has no item.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The items of one environment.
    #[must_use]
    pub fn of(&self, environment: EnvironmentId) -> &[T] {
        self.0.get(&environment).map_or(&[], |items| items)
    }

    /// The same, to change them. They must stay in their environment.
    pub fn of_mut(&mut self, environment: EnvironmentId) -> &mut [T] {
        self.0.get_mut(&environment).map_or(&mut [], Arc::make_mut)
    }

    /// Replaces the items of one environment.
    pub fn set(&mut self, environment: EnvironmentId, items: Vec<T>) {
        if items.is_empty() {
            self.0.remove(&environment);
        } else if self.of(environment) != items {
            self.0.insert(environment, items.into());
        }
    }

    /// The environments whose items are not the same in both lists.
    #[must_use]
    pub fn differences(&self, other: &Self) -> BTreeSet<EnvironmentId> {
        let unlike = self.0.unlike(&other.0, |own, others| Arc::ptr_eq(own, others) || own == others);
        unlike.into_iter().map(|(environment, _)| *environment).collect()
    }
}

impl<T: OfEnvironment> Extend<T> for ByEnvironment<T> {
    fn extend<I: IntoIterator<Item = T>>(&mut self, items: I) {
        for item in items {
            let environment = item.environment();
            self.0.insert(environment, self.of(environment).iter().cloned().chain([item]).collect());
        }
    }
}

impl<T: OfEnvironment> FromIterator<T> for ByEnvironment<T> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        let mut all = Self(SharedMap::default());
        all.extend(items);
        all
    }
}

impl<T: OfEnvironment + Serialize> Serialize for ByEnvironment<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.iter())
    }
}

impl<'de, T: OfEnvironment + Deserialize<'de>> Deserialize<'de> for ByEnvironment<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Vec::deserialize(deserializer).map(Self::from_iter)
    }
}
