//! Finds domains that an earlier release used and that now belong to another environment.

use std::collections::BTreeSet;

use super::routes::{AddedDomains, claimed_routes};
use crate::model::{ClusterState, Release};

/// Returns the domains of a release that another environment now serves.
pub(crate) fn names(state: &ClusterState, release: &Release) -> BTreeSet<String> {
    let routes = &release.spec.routes;
    // Redirects require a domain, so without domains there is nothing to check.
    if routes.domains.is_empty() {
        return BTreeSet::new();
    }
    let other_environments = state.environments.values().filter(|e| e.id != release.environment);
    let added_domains = AddedDomains::all(state);
    let taken_routes: BTreeSet<_> =
        other_environments.flat_map(|other| claimed_routes(state, other, &added_domains)).collect();
    let is_taken = |name: &&String| taken_routes.contains(&((*name).clone(), routes.path_prefix.clone()));
    routes.domains.iter().chain(&routes.options.redirect_from).filter(is_taken).cloned().collect()
}
