//! Turns the checked file into a deployable specification: fills in defaults, applies an environment's overrides,
//! and validates the result.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use temps_core::model::{NetworkRules, Placement, Redacted, RouteRules, Setting, Spec, Variables};
use temps_core::names::is_secret_name;
use temps_core::routing::links;
use toml::Spanned;
use toml::de::DeValue;

use super::entry::Entry;
use super::problem::Problem;
use super::{
    PRODUCTION, ProjectFile, assets, backup, build, canary, container, jobs, placement, preview, process,
    push, routing, settings, smoke_test, versions,
};
use crate::names;

/// Resolves the file for one environment. Overrides for other environments are validated too.
pub(super) fn resolve(
    document: &Spanned<DeValue<'_>>,
    environment: &str,
) -> Result<ProjectFile, Vec<Problem>> {
    let problems = RefCell::default();
    let file = parse_file(Entry::root(document, &problems), environment);
    let problems = problems.into_inner();
    if !problems.is_empty() {
        return Err(problems);
    }
    temps_core::limits::check_spec(&file.spec).map_err(|reason| vec![Problem::new(None, reason)])?;
    Ok(file)
}

fn parse_file(root: Entry<'_>, environment: &str) -> ProjectFile {
    let mut spec = parse_spec(root);
    let base_processes = spec.processes.clone();
    let mut production_domains =
        if environment == PRODUCTION { Vec::new() } else { routing::take_domains(&mut spec.routes) };
    let mut sets_affinity = root.at("routes").get("affinity").is_some();
    let mut environments = BTreeSet::new();
    for (name, overrides) in root.at("environments").entries() {
        environments.insert(name.name("environment"));
        if name.text() == environment {
            spec = apply_overrides(spec, overrides);
            if overrides.at("routes").get("domains").is_some() {
                production_domains.clear();
            }
            sets_affinity |= overrides.at("routes").get("affinity").is_some();
        } else {
            apply_overrides(Spec { processes: base_processes.clone(), ..Spec::default() }, overrides);
        }
    }
    // Do not require the cluster to have a build secret that `temps.toml` defines as a variable, unless
    // `[secrets] required` lists it.
    let required: BTreeSet<_> = root.at("secrets").at("required").items().map(Entry::text).collect();
    spec.secrets.retain(|name| {
        required.contains(name.as_str())
            || !spec.variables.contains_key(name) && !spec.derived_variables.contains_key(name)
    });
    let push = push::parse_rules(root.at("push"));
    let branches = push.branches.values().filter(|_| !push.uses_default_branches);
    environments.extend(branches.chain(push.tags.values()).cloned());
    ProjectFile {
        project: root.at("project").get("name").map(|name| name.name("project")),
        environments,
        build: build::parse_build_rules(root.at("build")),
        spec,
        push,
        preview: preview::parse_settings(root.at("preview")),
        files: container::parse_files(root.at("files")),
        production_domains,
        ignored_needs: root.at("needs").at("ignore").read().unwrap_or_default(),
        sets_affinity,
        sets_health_path: settings::find(root, Setting::HealthPath).is_some(),
        sets_overlap_drains: settings::find(root, Setting::OverlapDrains).is_some(),
    }
}

/// Reads the specification that all environments share.
fn parse_spec(root: Entry<'_>) -> Spec {
    let (links, allow) = (root.at("network").at("links"), root.at("network").at("allow"));
    let mut spec = Spec {
        processes: process::parse_processes(root.at("processes")),
        routes: routing::merge_routes(RouteRules::default(), root.at("routes")),
        variables: parse_variables(root.at("env")),
        derived_variables: parse_derived_variables(root.at("derived_env")),
        secrets: parse_secrets(root),
        release: root.get("release").and_then(build::parse_release_command),
        schema: root.get("schema").and_then(versions::parse_schema),
        volumes: placement::parse_volumes(root.at("volumes")),
        disposable: root.at("storage").at("disposable").items().map(placement::parse_disposable).collect(),
        backup: root.get("backup").map(backup::parse_rules),
        placement: placement::merge(Placement::default(), root.at("placement")),
        network: NetworkRules { links: links.to_map(), allow: allow.read().unwrap_or_default() },
        assets: assets::parse_rules(root.at("assets").at("directories")),
        ..Spec::default()
    };
    spec.smoke_test = root.get("smoke_test").and_then(|section| smoke_test::parse(section, &spec));
    spec.jobs = jobs::parse_jobs(root.at("jobs"), &spec);
    if let Err(reason) = links::check(&spec) {
        links.names().chain(allow.items()).next().unwrap_or(links).report(reason);
    }
    settings::apply_settings(root, &mut spec);
    canary::parse_canary(root.at("deploy").at("canary"), &mut spec.deploy);
    spec
}

fn parse_variables(section: Entry<'_>) -> Variables {
    let mut variables = Variables::new();
    for (name, value) in section.entries() {
        if let Err(reason) = names::check_variable_name(name.text()) {
            name.report(reason);
        }
        if value.text().contains('\0') {
            let name = name.text();
            value.report(format!(
                "the value of {name} contains a NUL character, which is not allowed in a variable"
            ));
        }
        variables.insert(name.text().to_owned(), Redacted(value.text().to_owned()));
    }
    variables
}

fn parse_derived_variables(section: Entry<'_>) -> BTreeMap<String, String> {
    let all = section.to_map();
    for (name, template) in section.entries() {
        if let Err(reason) = temps_core::derived::check_template(name.text(), template.text(), &all) {
            template.report(reason);
        }
    }
    all
}

/// Reads the names of the required secrets. Each must be a name that `temps secrets set` accepts, either for
/// a variable or for a file.
fn parse_secrets(root: Entry<'_>) -> BTreeSet<String> {
    let required = root.at("secrets").at("required");
    let all = || required.items().chain(root.at("build").at("secrets").items());
    for name in all().filter(|name| !is_secret_name(name.text())) {
        name.report(format!(
            "\"{}\" cannot be the name of a secret: use only letters, digits, dots, dashes and underscores, and do not start with a dot",
            name.text()
        ));
    }
    let required: BTreeSet<_> = required.items().map(Entry::text).collect();
    for variable in root.at("env").names().filter(|variable| required.contains(variable.text())) {
        let name = variable.text();
        variable.report(format!(
            "{name} is a secret, so it cannot also have a value in [env]; remove it from [env]"
        ));
    }
    all().map(|name| name.text().to_owned()).collect()
}

fn apply_overrides(mut spec: Spec, overrides: Entry<'_>) -> Spec {
    for (name, section) in overrides.at("processes").entries() {
        match spec.processes.get_mut(name.text()) {
            Some(process) => process::merge(process, section),
            None => name.report(format!("there is no [processes.{}] to override", name.text())),
        }
    }
    spec.placement = placement::merge(spec.placement, overrides.at("placement"));
    spec.routes = routing::merge_routes(spec.routes, overrides.at("routes"));
    spec.variables.extend(parse_variables(overrides.at("env")));
    spec
}
