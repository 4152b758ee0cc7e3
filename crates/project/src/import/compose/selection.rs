//! Chooses the files and services to import, and the service that becomes the application.

use std::collections::BTreeMap;
use std::path::Path;

use super::interpolate::Variables;
use super::layout::APPLICATION_NAMES;
use super::ports::Audience;
use super::process::replicas;
use super::service::Service;
use crate::import::draft::Draft;
use crate::import::limits::Budget;
use crate::import::node::Node;
use crate::import::{ImportOptions, application, parent_of};
use crate::names::slugify;

/// Returns the files to merge. As in Compose, the override file counts only if the user names no file.
pub(super) fn files(draft: &mut Draft, path: &Path, is_found: bool, options: &ImportOptions) -> Vec<String> {
    let stem = path.file_stem().unwrap_or_default().to_string_lossy();
    let mut candidates = ["yaml", "yml"].into_iter().map(|extension| format!("{stem}.override.{extension}"));
    let mut paths = vec![path.file_name().unwrap_or_default().to_string_lossy().into_owned()];
    if let Some(name) = candidates.find(|name| parent_of(path).join(name).is_file()) {
        if is_found && options.overrides.is_empty() {
            draft.add_note(format!(
                "{name} was merged, as by Compose. To leave it out, run `temps import {}`.",
                paths[0]
            ));
            paths.push(name);
        } else if !options.overrides.iter().any(|other| other.ends_with(&name)) {
            draft.add_note(format!("{name} was skipped. To merge it, add `--merge {name}`."));
        }
    }
    let absolute = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    paths.extend(options.overrides.iter().map(|path| absolute(path).to_string_lossy().into_owned()));
    paths
}

/// Returns the services to import, and whether a Traefik among them kept visitors out.
pub(super) fn services<'a>(
    draft: &mut Draft,
    file: &'a Node,
    variables: &Variables,
    root: &Path,
    options: &ImportOptions,
) -> Result<(Vec<Service<'a>>, bool), String> {
    if variables.contains_key("COMPOSE_FILE") {
        draft.add_note(
            "COMPOSE_FILE in .env was skipped: name the first file, and each further one with --merge.",
        );
    }
    let enabled = enabled_services(file, variables, options)?;
    let mut budget = Budget::default();
    let services = enabled.keys().map(|name| Service::new(name, &enabled, root, &mut budget));
    let mut services = services.collect::<Result<Vec<_>, _>>()?;
    let has_routers = services.iter().any(|s| s.image_name != "traefik" && s.labels.has_routers());
    let mut is_restricted = false;
    services.retain(|service| {
        let has_no_command = service.node["command"].or(&service.node["entrypoint"]).all_text().is_empty();
        if service.image_name == "traefik" && has_routers {
            is_restricted |= restricts_all_routers(service);
            service.node.skip("the edges of Temps replace it");
        } else if service.is_job && has_no_command {
            service.node.skip("it runs once, and the release command needs a `command`. Add that of the image, and import again");
        } else {
            return true;
        }
        false
    });
    if services.is_empty() {
        return Err("it has no services".to_owned());
    }
    Ok((services, is_restricted))
}

fn enabled_services<'a>(
    file: &'a Node,
    variables: &Variables,
    options: &ImportOptions,
) -> Result<BTreeMap<&'a str, &'a Node>, String> {
    let services = || file["services"].entries();
    let is_known = |profile: &&String| {
        *profile == "*" || services().any(|(_, s)| s["profiles"].all_text().contains(&profile.as_str()))
    };
    if let Some(unknown) = options.profiles.iter().find(|profile| !is_known(profile)) {
        return Err(format!("no service has the profile {unknown}"));
    }
    let default_profiles = variables.get("COMPOSE_PROFILES").filter(|_| options.profiles.is_empty());
    let default_profiles = default_profiles.into_iter().flat_map(|list| list.split(',')).map(str::trim);
    let profiles: Vec<_> = options.profiles.iter().map(String::as_str).chain(default_profiles).collect();
    let mut enabled = BTreeMap::new();
    for (name, service) in services() {
        let needed = service["profiles"].texts();
        let is_enabled = service["profiles"].items().is_empty()
            || profiles.iter().any(|profile| *profile == "*" || needed.contains(profile))
            || options.main_service.as_deref() == Some(name);
        if !is_enabled {
            service.skip(format!(
                "to import a service with a profile, add `--profile {}`",
                needed.first().unwrap_or(&"'*'")
            ));
        } else if replicas(service).peek() == Some("0") {
            service.skip("a service without replicas is not imported");
        } else {
            enabled.insert(name, service);
        }
    }
    if enabled.is_empty() && services().next().is_some() {
        return Err(
            "all of its services have a profile or no replicas; enable a profile with --profile".to_owned()
        );
    }
    Ok(enabled)
}

fn restricts_all_routers(traefik: &Service<'_>) -> bool {
    let is_for_visitors = |port: u16| matches!(port, 80 | 443);
    let is_dashboard = |port: u16| port == 8080 && traefik.configuration.contains("insecure");
    let is_public = traefik.node["network_mode"].peek() == Some("host")
        || traefik
            .ports
            .iter()
            .any(|port| port.audience == Audience::Everybody && !is_dashboard(port.number));
    !is_public
        || traefik.configuration.contains("entrypoints") && traefik.configuration.contains("middlewares")
        || traefik.configuration.contains("clientauth")
        || traefik
            .ports
            .iter()
            .any(|port| is_for_visitors(port.number) && port.audience == Audience::OneAddress)
}

/// Puts the service that the user chose first, or else states the choice.
pub(super) fn main_first<'a>(
    draft: &mut Draft,
    mut ranked: Vec<&'a Service<'a>>,
    options: &ImportOptions,
) -> Result<Vec<&'a Service<'a>>, String> {
    let candidates: Vec<_> =
        ranked.iter().filter(|service| !service.is_job).map(|service| service.name).collect();
    match (&options.main_service, &candidates[..]) {
        (Some(name), _) => {
            let index = candidates.iter().position(|candidate| candidate == name);
            let index = index.ok_or_else(|| {
                format!("{name} cannot be the main service; choose one of {}", candidates.join(", "))
            })?;
            // Jobs rank last, so both lists have the service at this index.
            ranked[..=index].rotate_right(1);
        }
        (None, [first, _, ..]) => {
            draft.add_note(format!(
                "The service {first} is the application. To choose another, add `--main SERVICE`."
            ));
        }
        (None, _) => {}
    }
    Ok(ranked)
}

/// Adds a note if no service builds the application in `root`.
pub(super) fn note_missing_application(
    draft: &mut Draft,
    ranked: &[&Service<'_>],
    project: &str,
    root: &Path,
) {
    if ranked.iter().any(|service| service.is_own_code() && !service.is_job) {
        return;
    }
    let main = ranked[0].name;
    let has_source = application::is_in(root);
    let is_supporting = |service: &&Service<'_>| {
        service.is_supporting() || service.is_job || has_source && is_unrelated(service, ranked, project)
    };
    if ranked.iter().all(is_supporting) && !ranked[0].is_job {
        draft.lacks_application = has_source;
        draft.add_note(format!(
            "The file has only backing services, so this project runs {main}. For an application that uses them, run `temps init`, and give the two projects different names."
        ));
    } else if has_source {
        draft.add_note(format!(
            "No service is built from the source in this directory, so the project runs the image of {main}. To deploy the source, run `temps init --force`."
        ));
    }
}

/// Returns whether `service`, whose image is not a known one, is clearly not the application. This requires a
/// published database port, which suggests that the application runs outside Compose. `service` must also
/// show no sign of being the application, such as using a database or having a domain or the project's name.
fn is_unrelated(service: &Service<'_>, all: &[&Service<'_>], project: &str) -> bool {
    let databases = || all.iter().filter(|other| other.backing_port().is_some());
    let is_named = |name: String| project.contains(&name) || name.contains(project);
    databases().flat_map(|database| &database.ports).any(|port| port.audience > Audience::OtherServices)
        && !databases()
            .any(|database| service.depends_on(database) || service.configuration.contains(database.name))
        && service.node["env_file"].items().is_empty()
        && !service
            .bind_mounts
            .keys()
            .any(|target| service.node["volumes"][target]["source"].peek() == Some("."))
        && !service.has_domain()
        && !APPLICATION_NAMES.contains(&service.name)
        && ![service.name, service.image_name].map(slugify).into_iter().any(is_named)
}
