//! The variables and secrets that a rollback changes, and the database links that it keeps.

use std::collections::BTreeSet;

use crate::databases::routing::{find_unlinked, linked};
use crate::model::{ClusterState, Environment, Redacted, Release, ReleaseVerdict, Variables};

/// Returns the names of the variables and secrets whose values differ between two releases.
#[must_use]
pub fn changed_names(from: &Release, to: &Release) -> Vec<String> {
    let pairs = [(&from.variables, &to.variables), (&from.files, &to.files)];
    let names =
        pairs.into_iter().flat_map(|(a, b)| a.keys().chain(b.keys()).filter(|n| a.get(*n) != b.get(*n)));
    names.cloned().collect::<BTreeSet<_>>().into_iter().collect()
}

/// Returns the values that `to` must take over when it replaces `failed`, so that the database stays the same.
pub(crate) fn links_to_keep(
    state: &ClusterState,
    environment: &Environment,
    failed: &Release,
    to: &Release,
) -> Variables {
    // A person who cancels a change of database wants the old one, if it can still be reached.
    let is_cut_off = || find_unlinked(state, environment, &to.variables).is_some();
    let has_moved = |r: &&Release| {
        r.verdict != ReleaseVerdict::Rejected && (r.copy_of.is_some() || state.has_served(r)) || is_cut_off()
    };
    let newer =
        environment.alternatives().chain(environment.current).chain([failed.id]).filter(|id| *id > to.id);
    let Some(from) = newer.filter_map(|id| state.releases.get(&id)).filter(has_moved).max_by_key(|r| r.id)
    else {
        return Variables::new();
    };
    let database_of = |url: &Redacted| state.databases.values().find(|d| d.has_url(url)).map(|d| d.id);
    let is_linked = |id| linked(state, environment).any(|database| database.id == id);
    let must_keep = |(name, new): &(&String, &Redacted)| {
        let Some(old) = to.variables.get(*name).filter(|old| old != new) else { return false };
        let (new, old) = (database_of(new), database_of(old));
        new != old && (new.is_some_and(is_linked) || old.is_some_and(|id| !is_linked(id)))
    };
    from.variables.iter().filter(must_keep).map(|(name, value)| (name.clone(), value.clone())).collect()
}
