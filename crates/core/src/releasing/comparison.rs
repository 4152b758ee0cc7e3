//! The difference between two releases. Every interface shows this one value, before a deployment and after it.

use std::collections::BTreeSet;

use super::Harm;
use crate::model::{ClusterState, Deployment, DeploymentId, DeploymentKind, Release, Source, Spec};
use crate::rollout::{kept, values};

#[derive(Clone, Debug)]
pub struct Comparison {
    /// `None` for an environment's first release.
    pub from: Option<Release>,
    pub to: Release,
    /// The deployment that a rollback returns to.
    pub target: Option<DeploymentId>,
    /// The deployment whose image or bundle is taken, and the name of its environment if it is still stored.
    pub build_of: Option<(DeploymentId, Option<String>)>,
    /// The changed variables, secrets and files. Their values are never shown.
    pub values: Vec<(String, ValueChange)>,
    /// What goes away, such as "the process worker".
    pub removed: Vec<String>,
    /// What a rollback does not take from its target, such as "the password".
    pub kept: Vec<String>,
    pub harms: Vec<Harm>,
    /// Whether the request would start no deployment.
    pub no_change: bool,
    /// The value for [`super::Request::seen`].
    pub newest_deployment: u64,
}

crate::named_enum! {
    pub enum ValueChange {
        Added = "added",
        Changed = "changed",
        Removed = "removed",
    }
}

impl Comparison {
    /// Compares an accepted deployment's release with the one that it replaces.
    #[must_use]
    pub fn of_deployment(state: &ClusterState, deployment: &Deployment) -> Option<Self> {
        let environment = state.environments.get(&deployment.environment)?;
        let from = match deployment.started_at {
            Some(_) => deployment.from,
            // A deployment that was skipped has replaced nothing.
            None if deployment.phase.is_terminal() => return None,
            None => {
                let active = state.active_deployment(environment.id).filter(|d| !d.is_being_undone());
                active.map(|d| d.to).or(environment.current)
            }
        };
        let target = match deployment.kind {
            DeploymentKind::Rollback { target } => Some(target),
            DeploymentKind::Deploy => None,
        };
        let mut comparison =
            Self::new(state, state.release(from), state.releases.get(&deployment.to)?, target);
        comparison.take_build(state, deployment.build_of);
        Some(comparison)
    }

    pub(super) fn take_build(&mut self, state: &ClusterState, build_of: Option<DeploymentId>) {
        let environment =
            |id| Some(state.environments.get(&state.deployments.get(&id)?.environment)?.name.clone());
        self.build_of = build_of.map(|id| (id, environment(id)));
    }

    pub(super) fn new(
        state: &ClusterState,
        from: Option<&Release>,
        to: &Release,
        target: Option<DeploymentId>,
    ) -> Self {
        let original = state.release(target.and_then(|id| state.deployments.get(&id)).map(|d| d.to));
        let kept = original.map_or_else(Vec::new, |original| {
            let login = to.spec.routes.options.basic_auth.as_ref();
            let names = values::changed_names(original, to).into_iter().filter(|name| Some(name) != login);
            let values = names.map(|name| format!("the new value of {name}"));
            kept::settings(original, to)
                .iter()
                .map(crate::model::KeptSetting::describe)
                .chain(values)
                .collect()
        });
        Self {
            from: from.cloned(),
            to: to.clone(),
            target,
            build_of: None,
            values: changed_values(from, to),
            removed: from.map_or_else(Vec::new, |from| removed(&from.spec, &to.spec)),
            kept,
            harms: Vec::new(),
            no_change: false,
            newest_deployment: 0,
        }
    }

    /// Says why the request is refused, if it is.
    #[must_use]
    pub fn refusal(&self) -> Option<String> {
        Harm::refusal(&self.harms)
    }
}

fn changed_values(from: Option<&Release>, to: &Release) -> Vec<(String, ValueChange)> {
    let (old, new) = (from.map(named_values).unwrap_or_default(), named_values(to));
    let names = |values: &BTreeSet<(&String, &str)>| values.iter().map(|(name, _)| (*name).clone()).collect();
    let (old_names, new_names): (BTreeSet<String>, BTreeSet<String>) = (names(&old), names(&new));
    let changed: BTreeSet<_> = old.symmetric_difference(&new).map(|(name, _)| *name).collect();
    let describe = |name: &String| match (old_names.contains(name), new_names.contains(name)) {
        (true, true) => ValueChange::Changed,
        (true, false) => ValueChange::Removed,
        (false, _) => ValueChange::Added,
    };
    changed.into_iter().map(|name| (name.clone(), describe(name))).collect()
}

/// Returns everything of a release whose value may be secret.
fn named_values(release: &Release) -> BTreeSet<(&String, &str)> {
    let arguments =
        if let Source::Build { options, .. } = &release.source { Some(&options.args) } else { None };
    let stored = [&release.variables, &release.files, &release.spec.files].into_iter().flatten();
    let plain = arguments.into_iter().flatten().chain(&release.spec.derived_variables);
    stored
        .map(|(name, value)| (name, value.0.as_str()))
        .chain(plain.map(|(name, text)| (name, text.as_str())))
        .collect()
}

fn removed(from: &Spec, to: &Spec) -> Vec<String> {
    let parts = |spec: &Spec| {
        let options = &spec.routes.options;
        let single = [
            (options.basic_auth.is_some(), "the password"),
            (!options.allow.is_empty(), "the allowlist"),
            (!spec.routes.is_private(), "the public address"),
            (spec.release.is_some(), "the release command"),
            (spec.smoke_test.is_some(), "the smoke test"),
        ];
        let mut parts: Vec<_> =
            single.iter().filter(|(has_it, _)| *has_it).map(|(_, name)| (*name).to_owned()).collect();
        parts.extend(spec.volumes.keys().map(|name| format!("the volume {name}")));
        parts.extend(
            spec.routes.domains.iter().chain(&options.redirect_from).map(|name| format!("the domain {name}")),
        );
        parts.extend(spec.processes.keys().map(|name| format!("the process {name}")));
        parts.extend(spec.jobs.keys().map(|name| format!("the job {name}")));
        parts.extend(spec.network.links.keys().map(|name| format!("the link {name}")));
        parts
    };
    let remaining = BTreeSet::from_iter(parts(to));
    parts(from).into_iter().filter(|part| !remaining.contains(part)).collect()
}
