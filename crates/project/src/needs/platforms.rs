//! Collects evidence from the configuration files of other platforms: Heroku, Compose, Fly, Kamal and Render.
//!
//! Unlike the importer, this module ignores unknown settings and skips files that it cannot parse.

use std::collections::BTreeMap;

use crate::detect::{Tree, procfile};
use crate::dockerfile::join_command;
use crate::import::limits::Budget;
use crate::import::node::Node;
use crate::import::yaml;
use crate::pattern::{Pattern, capture, capture_all, is_match};

const COMPOSE_FILE: Pattern =
    r"^((docker|deploy\w*)/)?[\w.-]*compose[\w.-]*\.ya?ml(\.(template|example|sample))?$";
const MAX_COMPOSE_FILES: usize = 8;
/// Matches the name or image of a supporting service, such as a database or a proxy.
const OTHER_SERVICE: Pattern = r"(?i)postg|pgvector|pgadmin|pgbouncer|timescale|mysql|maria|mongo|redis|valkey|rabbit|memcache|nginx|caddy|traefik|certbot|proxy|mail|smtp|minio|s3|search|adminer|flower|grafana|prometheus|ollama|backup|\bdocs\b|\btest|playwright|^db$";
/// The names and commands of Compose services that work in the background.
const BACKGROUND_WORK: Pattern = r"worker|beat|sidekiq|qcluster|huey|dramatiq|queue:work|horizon";

/// A value, and the file that it comes from.
#[derive(Clone, Debug)]
pub(super) struct Stated<'a> {
    pub(super) path: &'a str,
    pub(super) value: String,
}

#[derive(Debug, Default)]
pub(super) struct Platforms<'a> {
    /// Commands, keyed by process name. As in a Procfile, the names include `web` and `release`.
    pub(super) commands: BTreeMap<String, Stated<'a>>,
    /// The mount points in the container.
    pub(super) mounts: Vec<Stated<'a>>,
    pub(super) variables: Vec<(String, Stated<'a>)>,
    /// The files that could not be parsed, with the reasons.
    pub(super) unread_files: BTreeMap<String, String>,
    /// The images and add-ons of the application's supporting services, such as its database.
    services: Vec<Stated<'a>>,
}

impl<'a> Platforms<'a> {
    pub(super) fn read(tree: &'a Tree) -> Self {
        let mut platforms = Self::default();
        for (name, command) in procfile::entries(tree) {
            platforms.add_command("Procfile", name, Some(command));
        }
        let mut unread_files = BTreeMap::new();
        let mut load = |path: &str| {
            let documents = yaml::parse(tree.text(path), &mut Budget::default());
            let documents = documents.map_err(|reason| unread_files.insert(path.to_owned(), reason));
            documents.unwrap_or_default().into_iter().next().unwrap_or_default()
        };
        platforms.read_heroku("app.json", &load("app.json"));
        match toml::from_str(tree.text("fly.toml")) {
            Ok(file) => platforms.read_fly("fly.toml", &file),
            Err(error) => {
                drop(platforms.unread_files.insert("fly.toml".to_owned(), error.message().to_owned()))
            }
        }
        platforms.read_kamal("config/deploy.yml", &load("config/deploy.yml"));
        for service in load("render.yaml")["services"].items() {
            platforms.add_command("render.yaml", "release", service["preDeployCommand"].peek());
            for variable in service["envVars"].items() {
                if let (Some(name), Some(value)) = (variable["key"].peek(), variable["value"].peek())
                    && !value.contains(['/', '.'])
                {
                    platforms.add_variable("render.yaml", name, Some(value));
                }
            }
        }
        let mut compose_files: Vec<_> = tree
            .paths()
            .filter(|path| is_match(COMPOSE_FILE, path) && !is_match(r"test|e2e|\bci\b", path))
            .collect();
        compose_files.sort_by_key(|path| (!path.contains("prod"), path.len()));
        for path in compose_files.into_iter().take(MAX_COMPOSE_FILES) {
            platforms.read_compose(path, &load(path));
        }
        platforms.unread_files.extend(unread_files);
        let readme = tree.text("README.md").replace("\\\n", " ");
        let command = capture(r"(docker run .* (?:-v|--volume) .*)", &readme).unwrap_or_default();
        if platforms.mounts.is_empty() && !is_match(r"postgres|mysql|redis", command) {
            platforms.add_mounts("README.md", capture_all(r" (?:-v|--volume) +(\S+)", command));
        }
        platforms
    }

    /// Returns the path of the first file that defines a supporting service that matches `kind`.
    pub(super) fn service(&self, kind: Pattern) -> Option<&'a str> {
        self.services.iter().find(|service| is_match(kind, &service.value)).map(|service| service.path)
    }

    fn read_heroku(&mut self, path: &'a str, file: &Node) {
        self.add_services(path, file["addons"].all_text());
        for (name, variable) in file["env"].entries() {
            self.add_variable(path, name, variable.peek().or(variable["value"].peek()));
        }
    }

    fn read_fly(&mut self, path: &'a str, file: &serde_json::Value) {
        self.add_command(path, "release", file["deploy"]["release_command"].as_str());
        for (name, command) in file["processes"].as_object().into_iter().flatten() {
            self.add_command(path, if name == "app" { "web" } else { name }, command.as_str());
        }
        for (name, value) in file["env"].as_object().into_iter().flatten() {
            self.add_variable(path, name, value.as_str());
        }
        let mounts = [&file["mounts"], &file["mounts"][0]].map(|mount| mount["destination"].as_str());
        self.mounts
            .extend(mounts.into_iter().flatten().map(|target| Stated { path, value: target.to_owned() }));
    }

    fn read_kamal(&mut self, path: &'a str, file: &Node) {
        for (name, role) in file["servers"].entries() {
            self.add_command(path, name, role["cmd"].peek());
        }
        self.add_variables(path, &file["env"]["clear"]);
        self.add_variables(path, &file["env"]["secret"]);
        self.add_mounts(path, file["volumes"].all_text());
        self.add_services(
            path,
            file["accessories"].entries().filter_map(|(_, service)| service["image"].peek()),
        );
    }

    fn read_compose(&mut self, path: &'a str, file: &Node) {
        let services = file["services"].entries().filter(|(_, service)| service["profiles"].is_null());
        let (others, mut own): (Vec<_>, Vec<_>) = services.partition(|(name, service)| {
            is_match(OTHER_SERVICE, name)
                || is_match(OTHER_SERVICE, service["image"].peek().unwrap_or_default())
        });
        self.add_services(path, others.iter().map(|(name, service)| service["image"].peek().unwrap_or(name)));
        if is_match(r"dev|local|override", path) {
            return;
        }
        own.sort_by_key(|(name, service)| {
            let is_main = is_match(r"web|app|server|backend|django", name);
            (
                is_match(BACKGROUND_WORK, name),
                service["build"].is_null(),
                !is_main,
                service["ports"].is_null(),
            )
        });
        let Some(((_, main), rest)) = own.split_first() else { return };
        let command = |service: &Node| {
            let node = &service["command"];
            node.peek().map_or_else(|| join_command(&node.all_text()), str::to_owned).replace("$$", "$")
        };
        self.add_command(path, "web", Some(&command(main)));
        self.add_variables(path, &main["environment"]);
        // Take workers and volumes from one file only, because other files may repeat them under other names.
        let is_main_file = is_match(r"prod|compose\.y", path);
        if is_main_file && self.commands.keys().all(|name| name == "web" || name == "release") {
            for (name, service) in rest {
                self.add_command(
                    path,
                    name,
                    Some(&*command(service)).filter(|line| is_match(BACKGROUND_WORK, line)),
                );
            }
        }
        if self.mounts.is_empty() {
            for mount in main["volumes"].items() {
                let long_form =
                    [&mount["source"], &mount["target"]].map(|part| part.peek().unwrap_or_default());
                self.add_mounts(path, [mount.peek().unwrap_or(&long_form.join(":"))]);
            }
        }
    }

    fn add_command(&mut self, path: &'a str, name: &str, command: Option<&str>) {
        if let Some(command) = command.map(str::trim).filter(|command| !command.is_empty()) {
            self.commands.entry(name.to_owned()).or_insert(Stated { path, value: command.to_owned() });
        }
    }

    /// Adds a map of variables, or a list of `NAME=value`.
    fn add_variables(&mut self, path: &'a str, variables: &Node) {
        for (name, value) in variables.entries() {
            self.add_variable(path, name, value.peek());
        }
        for line in variables.items().iter().filter_map(Node::peek) {
            let (name, value) = line.split_once('=').unwrap_or((line, ""));
            self.add_variable(path, name, Some(value));
        }
    }

    fn add_variable(&mut self, path: &'a str, name: &str, value: Option<&str>) {
        let value = value.unwrap_or_default();
        let value = capture(r"^\$\{?\w+(?::?-([^}]*)|:?\?[^}]*)?\}?$", value).unwrap_or(value);
        self.variables.push((name.to_owned(), Stated { path, value: value.to_owned() }));
    }

    /// Adds the writable mounts among `mounts`, which have the form `data:/srv/data`.
    fn add_mounts<'m>(&mut self, path: &'a str, mounts: impl IntoIterator<Item = &'m str>) {
        let mounts = mounts.into_iter().filter(|mount| !is_match(r"^\.\.?/?:", mount));
        let targets = mounts.filter_map(|mount| capture(r#":(/[\w./-]*\w)/?(?::(?:rw|z|Z))?["']?$"#, mount));
        self.mounts.extend(targets.map(|target| Stated { path, value: target.to_owned() }));
    }

    fn add_services<'s>(&mut self, path: &'a str, names: impl IntoIterator<Item = &'s str>) {
        self.services.extend(names.into_iter().map(|name| Stated { path, value: name.to_owned() }));
    }
}
