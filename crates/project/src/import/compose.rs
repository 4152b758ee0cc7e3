//! Compose files. Services that run the same image become processes of one project; others get projects of their own, which are
//! reached by the same names.

mod service;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::Deserialize;
use serde_json::{Value, json};

use self::service::Role;
use super::draft::{Draft, plain};
use super::limits::{NAME_MAX, SERVICES_MAX, check_depth};
use super::values::{command, defaults, pairs, text};

/// Images of servers that applications use, and that are seldom the application, with their ports.
const SERVERS: [(&str, u16); 17] = [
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

/// Images of applications that redirect from `/`, with a path at which they answer 200 when they are well.
const HEALTH: [(&str, &str); 5] = [
    ("wordpress", "/wp-admin/install.php"),
    ("nextcloud", "/status.php"),
    ("grafana", "/api/health"),
    ("metabase", "/api/health"),
    ("n8n", "/healthz"),
];

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct File {
    name: Option<String>,
    services: BTreeMap<String, BTreeMap<String, Value>>,
}

type Service = BTreeMap<String, Value>;

/// Services that run the same image, which are processes of one project.
struct Group<'a> {
    made: String,
    services: BTreeMap<String, &'a Service>,
    /// The one that the others are about.
    main: String,
    /// Its project, and the directory of its `temps.toml`, which is empty for that of the application.
    project: String,
    place: String,
}

/// The application first, then the projects that it needs.
pub(super) fn read(written: &str, directory: &Path) -> Result<Vec<Draft>, String> {
    let file: File = super::yaml(written)?;
    if file.services.is_empty() {
        return Err("it has no services".to_owned());
    }
    if file.services.len() > SERVICES_MAX {
        return Err(format!("it has more than {SERVICES_MAX} services"));
    }
    if file.services.keys().any(|name| name.len() > NAME_MAX) {
        return Err(format!("the name of a service is longer than {NAME_MAX} bytes"));
    }
    check_depth(&json!(file.name))?;
    file.services.values().flat_map(Service::values).try_for_each(check_depth)?;
    let mut draft = Draft::default();
    if let Some(name) = &file.name {
        draft.project.insert("name", defaults(name).0);
    }
    let project = draft.name(directory);
    let groups = groups(&file.services, &project);
    let mut drafts = Vec::new();
    for group in &groups {
        let mut draft = Draft { place: group.place.clone(), ..Draft::default() };
        draft.project.insert("name", group.project.clone());
        fill(&mut draft, group, directory);
        let others = || groups.iter().filter(|other| other.project != group.project);
        for other in others() {
            if needs(group, other) {
                draft.network.links.insert(other.main.clone(), other.project.clone());
            }
            if needs(other, group) {
                draft.network.allow.insert(other.project.clone());
            }
        }
        drafts.push(draft);
    }
    // Whoever is needed by others comes before them, as far as that is possible.
    let mut ordered: Vec<Draft> = drafts.drain(..1).collect();
    while !drafts.is_empty() {
        let pending: BTreeSet<_> = drafts.iter().filter_map(|draft| draft.project.get("name")).collect();
        let waits = |draft: &Draft| draft.network.links.values().any(|to| pending.contains(to));
        let next = drafts.iter().position(|draft| !waits(draft)).unwrap_or(0);
        ordered.push(drafts.remove(next));
    }
    Ok(ordered)
}

fn groups<'a>(services: &'a BTreeMap<String, Service>, project: &str) -> Vec<Group<'a>> {
    let all: BTreeMap<String, &Service> = services.iter().map(|(name, told)| (name.clone(), told)).collect();
    let application = main(&all);
    let mut groups: Vec<Group<'a>> = Vec::new();
    let first = services.get_key_value(&application).into_iter();
    for (name, told) in first.chain(services.iter().filter(|(name, _)| **name != application)) {
        let made = made(told);
        match groups.iter_mut().find(|group| group.made == made) {
            Some(group) => drop(group.services.insert(name.clone(), told)),
            None => groups.push(Group {
                made,
                services: [(name.clone(), told)].into(),
                main: String::new(),
                project: String::new(),
                place: String::new(),
            }),
        }
    }
    for (n, group) in groups.iter_mut().enumerate() {
        group.main = if n == 0 { application.clone() } else { main(&group.services) };
        group.project = if n == 0 { project.to_owned() } else { plain(&format!("{project}-{}", group.main)) };
        group.place = if n == 0 { String::new() } else { plain(&group.main) };
    }
    groups
}

fn fill(draft: &mut Draft, group: &Group<'_>, directory: &Path) {
    let is_application = group.place.is_empty();
    build(draft, group.services[&group.main]);
    let before = once(&group.services);
    for (name, told) in &group.services {
        let is_main = *name == group.main;
        if before.contains(name.as_str()) {
            if let Some(line) = told.get("command").and_then(command) {
                draft.release.insert("command", line);
            }
        } else {
            let says_port = ["ports", "expose"].into_iter().any(|key| told.contains_key(key));
            let server = server(told);
            let role = Role {
                name: if is_main { "web".to_owned() } else { plain(name) },
                http: is_main && (is_application || says_port && server.is_none()),
                is_public: is_main && is_application,
                port: server.filter(|_| is_main),
                // Two of them at once would destroy their data.
                keeps_data: server.is_some() && told.contains_key("volumes"),
            };
            if !role.http && is_main && server.is_none() && told.contains_key("build") {
                draft.note(format!("If {name} answers HTTP, write `http = true` to [processes.web] of it."));
            }
            service::process(draft, &role, name, told);
            if role.http && !draft.health.contains_key("path") {
                let image = software(told);
                let known = HEALTH.iter().find(|(known, _)| image.split(':').next() == Some(*known));
                known.map(|(_, path)| draft.health.insert("path", json!(path)));
            }
        }
        service::shared(draft, name, told, directory);
    }
}

/// Whether containers of one project reach those of another: they are told its name, or wait for it.
fn needs(group: &Group<'_>, other: &Group<'_>) -> bool {
    let name = other.main.as_str();
    let is_word = |text: &str| {
        let is_inner = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
        text.match_indices(name)
            .any(|(at, _)| !text[..at].ends_with(is_inner) && !text[at + name.len()..].starts_with(is_inner))
    };
    group.services.values().any(|told| {
        // What is in other files is not looked for.
        told.contains_key("env_file")
            || ["depends_on", "links", "environment", "command", "entrypoint"]
                .into_iter()
                .filter_map(|key| told.get(key))
                .any(|value| is_word(&value.to_string()))
    })
}

/// The port of a server that applications use, where a service runs one.
fn server(told: &Service) -> Option<u16> {
    let image = software(told);
    SERVERS.iter().find(|(server, _)| !told.contains_key("build") && image.starts_with(server)).map(|s| s.1)
}

/// `postgres:17` of an image, wherever it is kept.
fn software(told: &Service) -> String {
    made(told).rsplit('/').next().unwrap_or_default().to_owned()
}

/// From what the image of a service is made: what it builds, or its name.
fn made(service: &Service) -> String {
    match service.get("build") {
        Some(Value::Object(build)) => {
            let keys = ["context", "dockerfile", "dockerfile_inline", "target", "args"];
            keys.map(|key| build.get(key).map(ToString::to_string).unwrap_or_default()).join("|")
        }
        Some(build) => json!(text(build)).to_string() + "||||",
        None => service.get("image").and_then(text).map(|image| defaults(&image).0).unwrap_or_default(),
    }
}

/// The service that answers people.
fn main(services: &BTreeMap<String, &Service>) -> String {
    let score = |(name, service): &(&String, &&Service)| {
        let named = ["backend", "api", "server", "app", "frontend", "web"];
        let named = named.iter().position(|usual| *usual == name.as_str());
        let has = |key: &str| service.contains_key(key);
        (server(service).is_none(), has("ports"), has("build"), named)
    };
    // Of equal ones the first: `max_by_key` takes the last.
    services.iter().rev().max_by_key(score).map(|(name, _)| name.clone()).unwrap_or_default()
}

fn build(draft: &mut Draft, service: &Service) {
    match service.get("build") {
        None => drop(draft.build.insert("image", json!(made(service)))),
        Some(Value::Object(build)) => {
            context(draft, &build.get("context").and_then(text).unwrap_or_default());
            if build.contains_key("dockerfile_inline") {
                draft.note("`dockerfile_inline` is left out: save it as Dockerfile.");
            }
            if let Some(dockerfile) = build.get("dockerfile").and_then(text) {
                draft.build.insert("dockerfile", json!(relative(&dockerfile)));
            }
            if let Some(target) = build.get("target").and_then(text) {
                draft.build.insert("target", json!(target));
            }
            let args = pairs(build.get("args").unwrap_or(&Value::Null));
            let args: BTreeMap<_, _> =
                args.into_iter().filter_map(|(name, value)| Some((name, defaults(&value?).0))).collect();
            if !args.is_empty() {
                draft.build.insert("args", json!(args));
            }
            if build.contains_key("secrets") || build.contains_key("ssh") {
                draft.note("Secrets of the build are left out: set them with `temps secrets set`, and name them in `secrets` of [build].");
            }
        }
        Some(directory) => context(draft, &text(directory).unwrap_or_default()),
    }
}

/// The directory that is sent. Where it is one below, the file of its project is there.
fn context(draft: &mut Draft, directory: &str) {
    let directory = relative(directory);
    if draft.place.is_empty() {
        if directory != "." {
            draft.build.insert("context", json!(directory));
        }
    } else if directory == "." || directory.starts_with("..") {
        draft.build.insert("context", json!(relative(&format!("../{directory}"))));
    } else {
        draft.place = directory;
    }
}

/// `api` of `./api/`.
fn relative(path: &str) -> String {
    let path = defaults(path).0;
    let path = path.trim_start_matches("./").trim_end_matches("/.").trim_end_matches('/');
    if path.is_empty() { ".".to_owned() } else { path.to_owned() }
}

/// Services that others wait for until they have ended, as those do that migrate a database.
fn once<'a>(services: &'a BTreeMap<String, &Service>) -> BTreeSet<&'a str> {
    let waited = |name: &str| {
        services.values().any(|service| {
            service
                .get("depends_on")
                .and_then(|on| on.get(name))
                .is_some_and(|on| on["condition"] == "service_completed_successfully")
        })
    };
    services.keys().map(String::as_str).filter(|name| waited(name)).collect()
}
