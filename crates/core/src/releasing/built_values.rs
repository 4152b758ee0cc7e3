//! Finds the values that went into the image of another environment, and that differ in the target.

use std::collections::BTreeSet;

use super::{Harm, Intent, Request};
use crate::containers::ACTION_KEY_SECRET;
use crate::derived;
use crate::model::{ClusterState, Release, Source};

pub(super) fn harms(state: &ClusterState, request: &Request, to: &Release) -> Vec<Harm> {
    let Intent::Deploy(deploy) = &request.intent else { return Vec::new() };
    let taken = state.release(deploy.build_of.and_then(|id| state.deployments.get(&id)).map(|d| d.to));
    let Some(taken) = taken else { return Vec::new() };
    let from = state.environments.get(&taken.environment).map(|e| e.name.as_str()).unwrap_or_default();
    // After a rollback, a release can have newer secrets than its image was built with.
    let users = state.releases.in_group(taken.environment).filter(|other| other.artifact == taken.artifact);
    let names: BTreeSet<_> = users.flat_map(|built| differing_names(built, to)).collect();
    let harm = |name: &String| {
        let text = format!(
            "This would run an image that was built with the {name} of {from}, which differs in {}. Read it when the application starts, or deploy the commit from a checkout, with --rebuild if you have accepted this before.",
            request.environment
        );
        Harm::new((format!("built-with:{name}"), text), &request.accepted)
    };
    let new_key = changes_action_key(state, taken, to).then(|| {
        let text = format!(
            "This would give {} the key of {from} for the Server Actions of Next.js, so those on pages that are open now fail until a reload. It happens only once.",
            request.environment
        );
        Harm::new((format!("built-with:{ACTION_KEY_SECRET}"), text), &request.accepted)
    });
    names.into_iter().map(harm).chain(new_key).collect()
}

/// Whether the target serves pages that were made with another derived key than the taken image has.
fn changes_action_key(state: &ClusterState, taken: &Release, to: &Release) -> bool {
    let Source::Build { options, .. } = &taken.source else { return false };
    let is_derived = taken.spec.origin.as_ref().is_some_and(|origin| origin.reads_action_key)
        && !options.args.contains_key(ACTION_KEY_SECRET)
        && !options.secrets.iter().any(|name| name == ACTION_KEY_SECRET && taken.value(name).is_some());
    let environments =
        state.environments.get(&taken.environment).zip(state.environments.get(&to.environment));
    is_derived
        && environments.is_some_and(|(from, to)| to.current.is_some() && from.key_owner() != to.key_owner())
}

fn differing_names<'a>(built: &'a Release, to: &'a Release) -> Vec<&'a String> {
    let (Source::Build { options: old, .. }, Source::Build { options: new, .. }) =
        (&built.source, &to.source)
    else {
        return Vec::new();
    };
    let public = old.public_variables.keys().chain(new.public_variables.keys());
    let public = public.filter(|name| old.public_variables.get(*name) != new.public_variables.get(*name));
    let differs = |name: &str| built.value(name) != to.value(name);
    // No two environments have the same addresses.
    let derives_other_value = |template: &String| {
        derived::has_address(template) && built.environment != to.environment
            || derived::referenced_names(template).any(differs)
    };
    let arguments = built.spec.origin.iter().flat_map(|origin| &origin.derived_arguments);
    let others =
        old.secrets.iter().chain(arguments.filter(|name| !old.args.contains_key(*name))).filter(|name| {
            differs(name)
                || to.value(name).is_none()
                    && to.spec.derived_variables.get(*name).is_some_and(derives_other_value)
        });
    public.chain(others).collect()
}
