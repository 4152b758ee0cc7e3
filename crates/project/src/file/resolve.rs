//! Turns the raw file into a deployable specification: fills in defaults, applies an environment's overrides,
//! and validates the result.

use std::collections::{BTreeMap, BTreeSet};

use temps_core::model::{NetworkRules, Placement, Redacted, RouteRules, Setting, Spec, Variables};
use temps_core::names::is_secret_name;
use temps_core::routing::links;
use toml::Spanned;
use toml::de::DeTable;

use super::problem::Problem;
use super::validate::Problems;
use super::{
    PRODUCTION, ProjectFile, assets, backup, build, canary, container, jobs, placement, preview, process,
    push, raw, routing, settings, smoke_test, versions,
};
use crate::names;

/// Resolves the file for one environment. Overrides for other environments are validated too.
pub(super) fn resolve(
    document: &DeTable<'_>,
    raw: &raw::RawFile,
    environment: &str,
) -> Result<ProjectFile, Vec<Problem>> {
    let mut problems = Problems::default();
    let project = raw.project.name.as_ref().map(|name| {
        problems.check_name("project", name);
        name.get_ref().clone()
    });
    let mut base_spec = Spec {
        processes: process::parse_processes(raw, &mut problems),
        routes: routing::merge_routes(RouteRules::default(), &raw.routes, &mut problems),
        variables: parse_variables(&raw.env, &mut problems),
        derived_variables: parse_derived_variables(&raw.derived_env, &mut problems),
        secrets: parse_secrets(raw, &mut problems),
        release: build::parse_release_command(raw.release.as_ref(), &mut problems),
        schema: raw.schema.as_ref().and_then(|value| versions::parse_schema(value, &mut problems)),
        volumes: placement::parse_volumes(&raw.volumes, &mut problems),
        disposable: placement::parse_disposable(&raw.storage, &mut problems),
        backup: raw.backup.as_ref().map(|section| backup::parse_rules(section, &mut problems)),
        placement: placement::merge(&Placement::default(), &raw.placement, &mut problems),
        network: parse_network(&raw.network),
        assets: assets::parse_rules(&raw.assets, &mut problems),
        ..Spec::default()
    };
    base_spec.smoke_test = smoke_test::parse(raw, &base_spec, &mut problems);
    base_spec.jobs = jobs::parse_jobs(raw, &base_spec, &mut problems);
    if let Err(reason) = links::check(&base_spec) {
        let first_network_entry = raw.network.links.keys().chain(&raw.network.allow).next();
        problems.0.push(Problem::new(first_network_entry.map(Spanned::span), reason));
    }
    settings::apply_settings(document, &mut base_spec, &mut problems);
    canary::parse_canary(raw.deploy.canary.as_ref(), &mut base_spec.deploy, &mut problems);
    let build = build::parse_build_rules(&raw.build, &mut problems);
    let push = push::parse_rules(&raw.push, &mut problems);
    let preview = preview::parse_settings(&raw.preview, &mut problems);
    let files = container::parse_files(&raw.files, &mut problems);
    let mut spec = base_spec.clone();
    let mut production_domains =
        if environment == PRODUCTION { Vec::new() } else { routing::take_domains(&mut spec.routes) };
    let mut sets_affinity = raw.routes.affinity.is_some();
    for (name, overrides) in &raw.environments {
        problems.check_name("environment", name);
        if name.get_ref() == environment {
            spec = apply_overrides(spec, overrides, &mut problems);
            if overrides.routes.domains.is_some() {
                production_domains.clear();
            }
            sets_affinity |= overrides.routes.affinity.is_some();
        } else {
            let processes = base_spec.processes.clone();
            apply_overrides(Spec { processes, ..Spec::default() }, overrides, &mut problems);
        }
    }
    // Do not require the cluster to have a build secret that `temps.toml` defines as a variable, unless
    // `[secrets] required` lists it.
    let required: BTreeSet<_> = raw.secrets.required.iter().flatten().map(Spanned::get_ref).collect();
    spec.secrets.retain(|name| {
        required.contains(name)
            || !spec.variables.contains_key(name) && !spec.derived_variables.contains_key(name)
    });
    if problems.0.is_empty()
        && let Err(reason) = temps_core::limits::check_spec(&spec)
    {
        problems.0.push(Problem::new(None, reason));
    }
    if problems.0.is_empty() {
        let sets = |setting| settings::find_setting(document, setting).is_some();
        let sections = raw.environments.keys().map(Spanned::get_ref);
        let branches = push.branches.values().filter(|_| !push.uses_default_branches);
        Ok(ProjectFile {
            project,
            environments: sections.chain(branches).chain(push.tags.values()).cloned().collect(),
            build,
            spec,
            push,
            preview,
            files,
            production_domains,
            ignored_needs: raw.needs.ignore.iter().cloned().collect(),
            sets_affinity,
            sets_health_path: sets(Setting::HealthPath),
            sets_overlap_drains: sets(Setting::OverlapDrains),
        })
    } else {
        Err(problems.0)
    }
}

/// Reads `[network]`: the projects that this project may connect to, and the projects that may connect to it.
fn parse_network(raw: &raw::Network) -> NetworkRules {
    let to_link = |(host, project): (&Spanned<String>, &Spanned<String>)| {
        (host.get_ref().clone(), project.get_ref().clone())
    };
    NetworkRules {
        links: raw.links.iter().map(to_link).collect(),
        allow: raw.allow.iter().map(|project| project.get_ref().clone()).collect(),
    }
}

fn parse_variables(raw: &raw::Variables, problems: &mut Problems) -> Variables {
    let mut variables = Variables::new();
    for (name, value) in raw {
        if let Err(reason) = names::check_variable_name(name.get_ref()) {
            problems.report(name.span(), reason);
        }
        if value.get_ref().0.contains('\0') {
            let message = format!(
                "the value of {} contains a NUL character, which is not allowed in a variable",
                name.get_ref()
            );
            problems.report(value.span(), message);
        }
        variables.insert(name.get_ref().clone(), Redacted(value.get_ref().0.clone()));
    }
    variables
}

fn parse_derived_variables(raw: &raw::StringMap, problems: &mut Problems) -> BTreeMap<String, String> {
    let all =
        raw.iter().map(|(name, template)| (name.get_ref().clone(), template.get_ref().clone())).collect();
    for (name, template) in raw {
        if let Err(reason) = temps_core::derived::check_template(name.get_ref(), template.get_ref(), &all) {
            problems.report(template.span(), reason);
        }
    }
    all
}

/// Reads the names of the required secrets. Each must be a name that `temps secrets set` accepts, either for
/// a variable or for a file.
fn parse_secrets(raw: &raw::RawFile, problems: &mut Problems) -> BTreeSet<String> {
    let mut secret_names = BTreeSet::new();
    for name in [&raw.secrets.required, &raw.build.secrets].into_iter().flatten().flatten() {
        if !is_secret_name(name.get_ref()) {
            problems.report(
                name.span(),
                format!(
                    "\"{}\" cannot be the name of a secret: use only letters, digits, dots, dashes and underscores, and do not start with a dot",
                    name.get_ref()
                ),
            );
        }
        secret_names.insert(name.get_ref().clone());
    }
    for name in raw.secrets.required.iter().flatten() {
        if let Some((variable, _)) = raw.env.get_key_value(name) {
            problems.report(
                variable.span(),
                format!(
                    "{} is a secret, so it cannot also have a value in [env]; remove it from [env]",
                    name.get_ref()
                ),
            );
        }
    }
    secret_names
}

fn apply_overrides(mut spec: Spec, overrides: &raw::Environment, problems: &mut Problems) -> Spec {
    for (name, process_overrides) in &overrides.processes {
        process::merge(&mut spec.processes, name, process_overrides, problems);
    }
    spec.placement = placement::merge(&spec.placement, &overrides.placement, problems);
    spec.routes = routing::merge_routes(spec.routes, &overrides.routes, problems);
    spec.variables.extend(parse_variables(&overrides.env, problems));
    spec
}
