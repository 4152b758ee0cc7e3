//! What a rollback keeps. It goes back in code and settings only: who may enter, where the data is, the domains
//! and rotated secrets stay as they are. A rollback therefore often runs a copy of its target.
//!
//! A release that is still being watched may be the mistake that the rollback undoes. So what it has added
//! stays, and what it has removed returns.

use std::sync::Arc;

use super::values;
use crate::model::{
    ClusterState, Environment, KeptSetting, Release, RotatedSecrets, RouteRules, RuntimeKind, Spec, Variables,
};
use crate::routing::{domains, routes, shared_hosts};

/// The releases whose access rules, volumes and domains are in effect.
#[derive(Clone, Copy)]
struct Live<'a> {
    current: &'a Release,
    /// The release that is being watched, or else the current one.
    newest: &'a Release,
}

impl<'a> Live<'a> {
    /// Returns the newest of the releases that has something, or the newest of all if neither has it.
    fn with(self, has_it: impl Fn(&Spec) -> bool) -> &'a Release {
        [self.newest, self.current].into_iter().find(|release| has_it(&release.spec)).unwrap_or(self.newest)
    }
}

/// Returns the copy of `to` that replaces the release `failed`, or `None` if `to` can run unchanged.
pub(crate) fn after_failure(
    state: &ClusterState,
    environment: &Environment,
    failed: &Release,
    to: &Release,
) -> Option<Release> {
    let values = values::to_keep(state, environment, failed, to);
    if to.id == failed.id {
        return (!values.is_empty()).then(|| values::copy_with(to, &values));
    }
    copy(state, environment, to, &values, RotatedSecrets::Keep)
}

/// Returns the copy of `to` that a requested rollback runs, or `None` if `to` can run unchanged.
pub(crate) fn after_request(
    state: &ClusterState,
    environment: &Environment,
    to: &Release,
    secrets: Option<RotatedSecrets>,
) -> Option<Release> {
    let choice = secrets.unwrap_or(state.rotated_secrets(environment));
    let mut values = match choice {
        RotatedSecrets::Keep if secrets.is_some() => values::newest_secrets(state, environment, to),
        RotatedSecrets::Keep => values::rotated_secrets(state, environment, to, None),
        RotatedSecrets::Restore => Variables::new(),
    };
    if let Some(live) = live(state, environment) {
        values.extend(values::links_to_keep(state, environment, live.newest, to));
    }
    copy(state, environment, to, &values, choice)
}

/// Returns what `copy` does not take from `original`, apart from values.
pub(crate) fn settings(original: &Release, copy: &Release) -> Vec<KeptSetting> {
    let (old, new) = (&*original.spec, &*copy.spec);
    let (old_options, options) = (&old.routes.options, &new.routes.options);
    let has_password = options.basic_auth.is_some() || new.is_protected_preview();
    let rows = [
        (
            login(original) != login(copy) || old.is_protected_preview() != new.is_protected_preview(),
            if has_password { KeptSetting::Password } else { KeptSetting::NoPassword },
        ),
        (
            old_options.allow != options.allow,
            if options.allow.is_empty() { KeptSetting::NoAllowlist } else { KeptSetting::Allowlist },
        ),
        (
            old.routes.public != new.routes.public,
            if new.routes.is_private() { KeptSetting::Private } else { KeptSetting::Public },
        ),
        (old.network.allow != new.network.allow, KeptSetting::LinkingProjects),
        (
            (&old.routes.domains, &old_options.redirect_from)
                != (&new.routes.domains, &options.redirect_from),
            KeptSetting::Domains,
        ),
        (old.routes.path_prefix != new.routes.path_prefix, KeptSetting::Path),
        (old.backup != new.backup, KeptSetting::Backups),
    ];
    let settings = rows.into_iter().filter(|(differs, _)| *differs).map(|(_, setting)| setting);
    let volumes = new.volumes.keys().filter(|name| !old.volumes.contains_key(*name));
    settings.chain(volumes.cloned().map(KeptSetting::Volume)).collect()
}

fn login(release: &Release) -> Option<(&String, Option<&crate::model::Redacted>)> {
    release.spec.routes.options.basic_auth.as_ref().map(|name| (name, release.variables.get(name)))
}

fn live<'a>(state: &'a ClusterState, environment: &Environment) -> Option<Live<'a>> {
    let current = state.release(environment.current).filter(|_| state.format().rolls_back_only_code())?;
    let watched = state.release(state.watched_deployment(environment.id).map(|d| d.to));
    Some(Live { current, newest: watched.unwrap_or(current) })
}

/// Returns `to` with `values` and with the live access rules, volumes and domains, unless that changes nothing.
pub(crate) fn copy(
    state: &ClusterState,
    environment: &Environment,
    to: &Release,
    values: &Variables,
    secrets: RotatedSecrets,
) -> Option<Release> {
    let mut copy = values::copy_with(to, values);
    if let Some(live) = live(state, environment) {
        keep_password(&mut copy, live, secrets);
        let spec = Arc::make_mut(&mut copy.spec);
        let allowlist = &live.with(|spec| !spec.routes.options.allow.is_empty()).spec.routes.options.allow;
        spec.routes.options.allow.clone_from(allowlist);
        spec.routes.public = live.with(|spec| spec.routes.is_private()).spec.routes.public;
        spec.network.allow.clone_from(&live.with(|spec| !spec.network.allow.is_empty()).spec.network.allow);
        if let Some(rules) = &mut spec.preview {
            rules.public = !live.with(Spec::is_protected_preview).spec.is_protected_preview();
        }
        if to.source.runtime() == RuntimeKind::Docker {
            keep_volumes(spec, live);
        }
        keep_domains(state, environment, spec, live);
        if !copy.is_equivalent(live.newest) {
            keep_health_host(state, environment, Arc::make_mut(&mut copy.spec), &to.spec);
        }
    }
    (!values.is_empty() || !copy.is_equivalent(to)).then_some(copy)
}

fn keep_password(copy: &mut Release, live: Live<'_>, secrets: RotatedSecrets) {
    let source = live.with(|spec| spec.routes.options.basic_auth.is_some());
    let (spec, kept) = (Arc::make_mut(&mut copy.spec), &source.spec.routes.options);
    let options = &mut spec.routes.options;
    let restores_value = secrets == RotatedSecrets::Restore && options.basic_auth == kept.basic_auth;
    // Whether the application needs the `Authorization` header depends on its code.
    if options.basic_auth.is_some() != kept.basic_auth.is_some() {
        options.pass_authorization = kept.pass_authorization;
    }
    options.basic_auth.clone_from(&kept.basic_auth);
    options.allow_preflight = kept.allow_preflight;
    let Some(name) = kept.basic_auth.as_ref().filter(|_| !restores_value) else { return };
    // A restart reads the value from `[env]` again, so that needs it too.
    for (values, from) in
        [(&mut copy.variables, &source.variables), (&mut spec.variables, &source.spec.variables)]
    {
        match from.get(name) {
            Some(value) => _ = values.insert(name.clone(), value.clone()),
            None => _ = values.remove(name),
        }
    }
}

/// Adds the live volumes. One that the old code knows stays at the path where that code expects it.
fn keep_volumes(spec: &mut Spec, live: Live<'_>) {
    for release in [live.current, live.newest] {
        for (name, path) in &release.spec.volumes {
            let is_renamed =
                |other: &String, at: &String| at == path && !release.spec.volumes.contains_key(other);
            if !spec.volumes.contains_key(name) {
                spec.volumes.retain(|other, at| !is_renamed(other, at));
                if spec.volumes.values().all(|at| at != path) {
                    spec.volumes.insert(name.clone(), path.clone());
                }
            }
        }
    }
    let source = live.with(|spec| !spec.volumes.is_empty());
    if !source.spec.volumes.is_empty() {
        spec.backup.clone_from(&source.spec.backup);
    }
}

fn keep_domains(state: &ClusterState, environment: &Environment, spec: &mut Spec, live: Live<'_>) {
    let (current, newest) = (&live.current.spec.routes, &live.newest.spec.routes);
    let is_dropped =
        |name: &&String| !newest.domains.contains(name) && !newest.options.redirect_from.contains(name);
    let merge =
        |new: &[String], old: &[String]| new.iter().chain(old.iter().filter(is_dropped)).cloned().collect();
    spec.routes.domains = merge(&newest.domains, &current.domains);
    spec.routes.options.redirect_from = merge(&newest.options.redirect_from, &current.options.redirect_from);
    if spec.routes.is_private() {
        spec.routes.domains.clear();
        spec.routes.options.redirect_from.clear();
    }
    // The path goes back with the code, unless it could then take the requests of another environment.
    let moves = [current, newest].iter().any(|routes| routes.path_prefix != spec.routes.path_prefix);
    if moves && shares_a_host(state, environment, spec) {
        let RouteRules { domains, path_prefix, options, .. } = current.clone();
        (spec.routes.domains, spec.routes.path_prefix) = (domains, path_prefix);
        let kept = &mut spec.routes.options;
        (kept.redirect_from, kept.strip_prefix) = (options.redirect_from, options.strip_prefix);
        kept.rewrite_redirects = options.rewrite_redirects;
    }
}

fn shares_a_host(state: &ClusterState, environment: &Environment, spec: &Spec) -> bool {
    let project = state.project_of_environment(environment.id).unwrap_or_default();
    !shared_hosts::can_move_hosts(state, project, environment.id, spec)
        || domains::names(state)
            .values()
            .any(|owners| owners.len() > 1 && owners.contains_key(&environment.id))
        || shared_hosts::overlapping_hosts(state, project, spec).next().is_some()
}

/// Lets the health checks ask for the host that the old code has passed them with. It may reject a newer domain.
fn keep_health_host(state: &ClusterState, environment: &Environment, spec: &mut Spec, original: &Spec) {
    let Some(project) = state.projects.get(&environment.project) else { return };
    let [old, new] = [original, spec].map(|spec| routes::health_host(state, project, environment, spec));
    if old != new && routes::own_hosts(state, environment, &spec.routes).contains(&old) {
        spec.health.host = Some(old);
    }
}
