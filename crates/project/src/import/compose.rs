//! Imports Compose files. Services that run the same image become processes of one project. Every other
//! service becomes a separate project and keeps its host name.

mod service;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::Deserialize;
use serde_json::{Value, json};

use self::service::ServiceRole;
use super::draft::Draft;
use super::limits::{MAX_NAME_BYTES, MAX_SERVICES, check_depth};
use super::values::{expand_defaults, to_command_line, to_pairs, to_text};
use crate::names::slugify;

/// Images of common backing services, such as databases, with their default ports.
const BACKING_SERVICES: [(&str, u16); 17] = [
    ("postgres", 5432),
    ("postgis", 5432),
    ("mysql", 3306),
    ("mariadb", 3306),
    ("mongo", 27017),
    ("redis", 6379),
    ("valkey", 6379),
    ("memcached", 11211),
    ("rabbitmq", 5672),
    ("elasticsearch", 9200),
    ("opensearch", 9200),
    ("minio", 9000),
    ("nats", 4222),
    ("kafka", 9092),
    ("zookeeper", 2181),
    ("mailhog", 1025),
    ("mailpit", 1025),
];

/// Health check paths for images that redirect requests for `/`.
const HEALTH_PATHS: [(&str, &str); 5] = [
    ("wordpress", "/wp-admin/install.php"),
    ("nextcloud", "/status.php"),
    ("grafana", "/api/health"),
    ("metabase", "/api/health"),
    ("n8n", "/healthz"),
];

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ComposeFile {
    name: Option<String>,
    services: BTreeMap<String, BTreeMap<String, Value>>,
}

type Service = BTreeMap<String, Value>;

/// Services that run the same image and become processes of one project.
struct ServiceGroup<'a> {
    image_key: String,
    services: BTreeMap<String, &'a Service>,
    primary_service: String,
    /// The name of the project that the group becomes.
    project: String,
    directory: String,
}

/// Parses a Compose file into draft `temps.toml` files: the application's first, then one per dependency.
pub(super) fn parse(contents: &str, directory: &Path) -> Result<Vec<Draft>, String> {
    let file: ComposeFile = super::parse_yaml(contents)?;
    if file.services.is_empty() {
        return Err("it has no services".to_owned());
    }
    if file.services.len() > MAX_SERVICES {
        return Err(format!("it has more than {MAX_SERVICES} services"));
    }
    if file.services.keys().any(|name| name.len() > MAX_NAME_BYTES) {
        return Err(format!("a service name is longer than {MAX_NAME_BYTES} bytes"));
    }
    check_depth(&json!(file.name))?;
    file.services.values().flat_map(Service::values).try_for_each(check_depth)?;
    let mut draft = Draft::default();
    if let Some(name) = &file.name {
        draft.project.insert("name", expand_defaults(name).0);
    }
    let project = draft.resolve_project_name(directory);
    let groups = group_by_image(&file.services, &project);
    let mut drafts = Vec::new();
    for group in &groups {
        let mut draft = Draft { directory: group.directory.clone(), ..Draft::default() };
        draft.project.insert("name", group.project.clone());
        fill_draft(&mut draft, group, directory);
        let other_groups = || groups.iter().filter(|other| other.project != group.project);
        for other in other_groups() {
            if depends_on(group, other) {
                draft.network.links.insert(other.primary_service.clone(), other.project.clone());
            }
            if depends_on(other, group) {
                draft.network.allow.insert(other.project.clone());
            }
        }
        drafts.push(draft);
    }
    // Order dependencies before their dependents where possible.
    let mut ordered_drafts: Vec<Draft> = drafts.drain(..1).collect();
    while !drafts.is_empty() {
        let pending_projects: BTreeSet<_> =
            drafts.iter().filter_map(|draft| draft.project.get("name")).collect();
        let has_pending_dependency =
            |draft: &Draft| draft.network.links.values().any(|target| pending_projects.contains(target));
        let next_index = drafts.iter().position(|draft| !has_pending_dependency(draft)).unwrap_or(0);
        ordered_drafts.push(drafts.remove(next_index));
    }
    Ok(ordered_drafts)
}

fn group_by_image<'a>(services: &'a BTreeMap<String, Service>, project: &str) -> Vec<ServiceGroup<'a>> {
    let services_by_name: BTreeMap<String, &Service> =
        services.iter().map(|(name, definition)| (name.clone(), definition)).collect();
    let app_service = pick_primary_service(&services_by_name);
    let mut groups: Vec<ServiceGroup<'a>> = Vec::new();
    let app_entry = services.get_key_value(&app_service).into_iter();
    for (name, definition) in app_entry.chain(services.iter().filter(|(name, _)| **name != app_service)) {
        let image_key = image_key_of(definition);
        match groups.iter_mut().find(|group| group.image_key == image_key) {
            Some(group) => drop(group.services.insert(name.clone(), definition)),
            None => groups.push(ServiceGroup {
                image_key,
                services: [(name.clone(), definition)].into(),
                primary_service: String::new(),
                project: String::new(),
                directory: String::new(),
            }),
        }
    }
    for (n, group) in groups.iter_mut().enumerate() {
        group.primary_service =
            if n == 0 { app_service.clone() } else { pick_primary_service(&group.services) };
        group.project = if n == 0 {
            project.to_owned()
        } else {
            slugify(&format!("{project}-{}", group.primary_service))
        };
        group.directory = if n == 0 { String::new() } else { slugify(&group.primary_service) };
    }
    groups
}

fn fill_draft(draft: &mut Draft, group: &ServiceGroup<'_>, directory: &Path) {
    let is_application = group.directory.is_empty();
    import_build(draft, group.services[&group.primary_service]);
    let one_shot_names = one_shot_services(&group.services);
    for (name, definition) in &group.services {
        let is_primary = *name == group.primary_service;
        if one_shot_names.contains(name.as_str()) {
            if let Some(command_line) = definition.get("command").and_then(to_command_line) {
                draft.release.insert("command", command_line);
            }
        } else {
            let declares_port = ["ports", "expose"].into_iter().any(|key| definition.contains_key(key));
            let backing_port = backing_service_port(definition);
            let role = ServiceRole {
                name: if is_primary { "web".to_owned() } else { slugify(name) },
                serves_http: is_primary && (is_application || declares_port && backing_port.is_none()),
                is_public: is_primary && is_application,
                port: backing_port.filter(|_| is_primary),
                // Two instances running at once would corrupt the volume's data.
                is_stateful: backing_port.is_some() && definition.contains_key("volumes"),
            };
            if !role.serves_http && is_primary && backing_port.is_none() && definition.contains_key("build") {
                draft.add_note(format!("If {name} serves HTTP, set `http = true` in the [processes.web] section of its temps.toml."));
            }
            service::import_process(draft, &role, name, definition);
            if role.serves_http && !draft.health.contains_key("path") {
                let image = image_name(definition);
                let health_path_entry = HEALTH_PATHS
                    .iter()
                    .find(|(known_image, _)| image.split(':').next() == Some(*known_image));
                health_path_entry.map(|(_, path)| draft.health.insert("path", json!(path)));
            }
        }
        service::import_shared_settings(draft, name, definition, directory);
    }
}

/// Returns whether `group` connects to `other`. This is assumed if the settings of `group` mention the name
/// of `other`'s primary service.
fn depends_on(group: &ServiceGroup<'_>, other: &ServiceGroup<'_>) -> bool {
    let name = other.primary_service.as_str();
    let mentions_name = |text: &str| {
        let is_name_char = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
        text.match_indices(name).any(|(start, _)| {
            !text[..start].ends_with(is_name_char) && !text[start + name.len()..].starts_with(is_name_char)
        })
    };
    group.services.values().any(|definition| {
        // Files listed in `env_file` are not read, so assume that they mention the service.
        definition.contains_key("env_file")
            || ["depends_on", "links", "environment", "command", "entrypoint"]
                .into_iter()
                .filter_map(|key| definition.get(key))
                .any(|value| mentions_name(&value.to_string()))
    })
}

/// Returns the default port if the service's image is listed in `BACKING_SERVICES`.
fn backing_service_port(definition: &Service) -> Option<u16> {
    let image = image_name(definition);
    BACKING_SERVICES
        .iter()
        .find(|(server, _)| !definition.contains_key("build") && image.starts_with(server))
        .map(|s| s.1)
}

/// Returns the image name without its registry or namespace, such as `postgres:17`.
fn image_name(definition: &Service) -> String {
    image_key_of(definition).rsplit('/').next().unwrap_or_default().to_owned()
}

/// Returns a key that identifies the service's image: its build settings, or the image name.
fn image_key_of(service: &Service) -> String {
    match service.get("build") {
        Some(Value::Object(build)) => {
            let keys = ["context", "dockerfile", "dockerfile_inline", "target", "args"];
            keys.map(|key| build.get(key).map(ToString::to_string).unwrap_or_default()).join("|")
        }
        Some(build) => json!(to_text(build)).to_string() + "||||",
        None => {
            service.get("image").and_then(to_text).map(|image| expand_defaults(&image).0).unwrap_or_default()
        }
    }
}

/// Picks the service most likely to be the user-facing application.
fn pick_primary_service(services: &BTreeMap<String, &Service>) -> String {
    let score = |(name, service): &(&String, &&Service)| {
        let common_names = ["backend", "api", "server", "app", "frontend", "web"];
        let name_rank = common_names.iter().position(|candidate| *candidate == name.as_str());
        let has_key = |key: &str| service.contains_key(key);
        (backing_service_port(service).is_none(), has_key("ports"), has_key("build"), name_rank)
    };
    // Reverse so that the first service wins ties; `max_by_key` returns the last.
    services.iter().rev().max_by_key(score).map(|(name, _)| name.clone()).unwrap_or_default()
}

fn import_build(draft: &mut Draft, service: &Service) {
    match service.get("build") {
        None => drop(draft.build.insert("image", json!(image_key_of(service)))),
        Some(Value::Object(build)) => {
            set_context(draft, &build.get("context").and_then(to_text).unwrap_or_default());
            if build.contains_key("dockerfile_inline") {
                draft.add_note("`dockerfile_inline` was skipped: save its contents as a Dockerfile.");
            }
            if let Some(dockerfile) = build.get("dockerfile").and_then(to_text) {
                draft.build.insert("dockerfile", json!(normalize_path(&dockerfile)));
            }
            if let Some(target) = build.get("target").and_then(to_text) {
                draft.build.insert("target", json!(target));
            }
            let args = to_pairs(build.get("args").unwrap_or(&Value::Null));
            let args: BTreeMap<_, _> = args
                .into_iter()
                .filter_map(|(name, value)| Some((name, expand_defaults(&value?).0)))
                .collect();
            if !args.is_empty() {
                draft.build.insert("args", json!(args));
            }
            if build.contains_key("secrets") || build.contains_key("ssh") {
                draft.add_note("Build secrets were skipped: set them with `temps secrets set`, and list them under `secrets` in [build].");
            }
        }
        Some(directory) => set_context(draft, &to_text(directory).unwrap_or_default()),
    }
}

/// Sets the build context. For a dependency that is built from a subdirectory, places the dependency's
/// `temps.toml` in that subdirectory instead of setting a context.
fn set_context(draft: &mut Draft, directory: &str) {
    let directory = normalize_path(directory);
    if draft.directory.is_empty() {
        if directory != "." {
            draft.build.insert("context", json!(directory));
        }
    } else if directory == "." || directory.starts_with("..") {
        draft.build.insert("context", json!(normalize_path(&format!("../{directory}"))));
    } else {
        draft.directory = directory;
    }
}

/// Normalizes a relative path: `./api/` becomes `api`.
fn normalize_path(path: &str) -> String {
    let path = expand_defaults(path).0;
    let path = path.trim_start_matches("./").trim_end_matches("/.").trim_end_matches('/');
    if path.is_empty() { ".".to_owned() } else { path.to_owned() }
}

/// Returns the services that must run to completion before others start, such as database migrations.
fn one_shot_services<'a>(services: &'a BTreeMap<String, &Service>) -> BTreeSet<&'a str> {
    let is_completion_awaited = |name: &str| {
        services.values().any(|service| {
            service
                .get("depends_on")
                .and_then(|dependency| dependency.get(name))
                .is_some_and(|dependency| dependency["condition"] == "service_completed_successfully")
        })
    };
    services.keys().map(String::as_str).filter(|name| is_completion_awaited(name)).collect()
}
