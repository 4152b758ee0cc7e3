//! A table as its difference from the one before: a rollout changes a few of thousands of routes.

use std::ops::Range;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use temps_core::table::{Route, Table};

/// What makes a table of the one that was sent before it on the same connection.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Patch {
    /// Everything but the routes.
    rest: Table,
    routes: Vec<Part>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Part {
    /// The routes at these places of the table before.
    Kept(Range<usize>),
    New(Arc<Route>),
}

impl Patch {
    /// It is right for any routes, and short for those in the order of their environments.
    pub(crate) fn between(before: &[Arc<Route>], mut table: Table) -> Self {
        let (mut routes, mut at) = (Vec::new(), 0);
        for route in std::mem::take(&mut table.routes) {
            while before.get(at).is_some_and(|old| old.environment < route.environment) {
                at += 1;
            }
            if before.get(at) != Some(&route) {
                routes.push(Part::New(route));
                continue;
            }
            match routes.last_mut() {
                Some(Part::Kept(kept)) if kept.end == at => kept.end += 1,
                Some(_) | None => routes.push(Part::Kept(at..at + 1)),
            }
            at += 1;
        }
        Self { rest: table, routes }
    }

    /// `None`: it keeps routes that were not there.
    pub(crate) fn apply(self, before: &[Arc<Route>]) -> Option<Table> {
        let mut routes = Vec::with_capacity(before.len());
        for part in self.routes {
            match part {
                Part::Kept(kept) => routes.extend_from_slice(before.get(kept)?),
                Part::New(route) => routes.push(route),
            }
        }
        Some(Table { routes, ..self.rest })
    }
}

#[cfg(test)]
mod tests {
    use temps_core::model::EnvironmentId;

    use super::{Arc, Patch, Route, Table};

    /// Two numbers in a row are routes of one environment.
    fn table(numbers: impl Iterator<Item = u64>) -> Table {
        let route =
            |n| Route { environment: EnvironmentId(n / 2), path_prefix: format!("/{n}"), ..Route::default() };
        Table { index: 7, routes: numbers.map(route).map(Arc::new).collect(), ..Table::default() }
    }

    #[test]
    fn any_table_is_made_of_any_other() {
        let some = |set: u64| (0..6).filter(move |n| set >> n & 1 == 1);
        let all: Vec<_> = (0..64).flat_map(|set| [table(some(set)), table(some(set).rev())]).collect();
        for (before, after) in all.iter().flat_map(|before| all.iter().map(move |after| (before, after))) {
            assert_eq!(
                Patch::between(&before.routes, after.clone()).apply(&before.routes).as_ref(),
                Some(after)
            );
        }
    }

    #[test]
    fn a_few_changes_among_thousands_of_routes_are_short() {
        let before = table((0..6_000).filter(|n| *n != 11));
        let patch = Patch::between(&before.routes, table((0..6_000).filter(|n| *n != 5_000)));
        assert!(serde_json::to_vec(&patch).unwrap().len() < 2_000);
        assert_eq!(patch.apply(&[]), None);
    }
}
