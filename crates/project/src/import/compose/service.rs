//! What the import needs to know about a service before it decides which project the service joins.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use temps_core::containers::MAX_FILES_BYTES;

use super::images;
use super::ports::{self, Audience, Port};
use crate::import::bind_mount::{Content, Image};
use crate::import::files::{list_files, read_small_file};
use crate::import::limits::Budget;
use crate::import::node::Node;
use crate::import::traefik::Labels;
use crate::import::values::{has_word, is_inside, join_path};

/// Words that identify a file as a reverse proxy's configuration when they appear in its name.
const PROXY_FILE_WORDS: &str = "conf cfg template caddyfile traefik";

pub(super) struct Service<'a> {
    pub(super) name: &'a str,
    pub(super) node: &'a Node,
    /// The `build` section of this service, or of another service that builds its image. Null for a prebuilt
    /// image.
    pub(super) build: &'a Node,
    /// The short name of a prebuilt image.
    pub(super) image_name: &'a str,
    pub(super) labels: Labels<'a>,
    pub(super) ports: Vec<Port>,
    /// The narrowest audience of the published TCP ports whose numbers are unknown.
    pub(super) unknown_port: Option<Audience>,
    /// Whether the service runs once and exits.
    pub(super) is_job: bool,
    /// The variables, commands and files that may contain the addresses of other services, in lower case.
    /// This is only searched and never written, so the files may be outside the repository.
    pub(super) configuration: String,
    /// The kind of content in each bind mount, keyed by its path in the container.
    pub(super) bind_mounts: BTreeMap<&'a str, Content>,
}

impl<'a> Service<'a> {
    pub(super) fn new(
        name: &'a str,
        all: &BTreeMap<&'a str, &'a Node>,
        root: &Path,
        budget: &mut Budget,
    ) -> Result<Self, String> {
        let node = all[name];
        let image = node["image"].peek();
        let builder = all
            .values()
            .find(|other| image.is_some() && other["image"].peek() == image && !other["build"].is_null());
        let build = node["build"].or(builder.map_or(&node["build"], |builder| &builder["build"]));
        if build.is_null() && image.is_none() {
            return Err(format!(
                "the service {name} has neither `image` nor `build`; if the file overrides another, import that one with --merge"
            ));
        }
        let is_awaited = |other: &&Node| {
            other["depends_on"][name]["condition"].peek() == Some("service_completed_successfully")
        };
        let is_never_restarted = matches!(node["restart"].peek(), Some("no" | "false"));
        let mut service = Self {
            name,
            node,
            build,
            image_name: image.filter(|_| build.is_null()).map_or("", images::short_name),
            labels: Labels::new([&node["labels"], &node["deploy"]["labels"]]),
            ports: ports::read(node),
            unknown_port: ports::unknown_audience(node),
            is_job: all.values().any(is_awaited),
            configuration: String::new(),
            bind_mounts: BTreeMap::new(),
        };
        service.configuration = configuration(&service, root, budget)?;
        service.bind_mounts = bind_mounts(node)
            .map(|(target, mount)| (target, service.content_of(root, target, mount)))
            .collect();
        let is_server = !service.ports.is_empty() || service.has_domain() || service.backing_port().is_some();
        let is_dependency =
            all.values().any(|other| other["depends_on"].map().is_some_and(|names| names.contains_key(name)));
        service.is_job |= is_never_restarted
            && !is_server
            && !is_dependency
            && node["healthcheck"].is_null()
            && !node["depends_on"].is_null()
            && !node["command"].or(&node["entrypoint"]).is_null()
            && all.values().any(|other| !matches!(other["restart"].peek(), Some("no" | "false")));
        Ok(service)
    }

    pub(super) fn is_built(&self) -> bool {
        !self.build.is_null()
    }

    /// Returns whether the service is a database or a tool, as opposed to an application.
    pub(super) fn is_supporting(&self) -> bool {
        let is_main_build = self.is_built() && self.dockerfile() == "Dockerfile";
        !is_main_build && (images::is_supporting(self.image_name) || images::is_supporting(self.name))
    }

    pub(super) fn is_own_code(&self) -> bool {
        self.is_built() && !self.is_supporting()
    }

    /// Returns the path of the Dockerfile, relative to the application's directory.
    fn dockerfile(&self) -> String {
        join_path(
            self.build["context"].peek().unwrap_or("."),
            self.build["dockerfile"].peek().unwrap_or("Dockerfile"),
        )
    }

    /// Returns a proxy's configuration files: those beside its Dockerfile, and those in mounted directories.
    fn proxy_files(&self, root: &Path) -> Vec<PathBuf> {
        // Skip a prebuilt Traefik, whose routes are imported from labels.
        if self.image_name == "traefik" || !images::is_proxy(self.name) && !images::is_proxy(self.image_name)
        {
            return Vec::new();
        }
        let build_directory = join_path(&self.dockerfile(), "..");
        let sources = bind_mounts(self.node).filter_map(|(_, mount)| mount["source"].peek());
        let directories = sources.chain([build_directory.as_str()]).filter(|path| is_inside(path));
        let files = directories.flat_map(|path| list_files(&root.join(path)));
        files
            .filter(|path| {
                has_word(&path.file_name().unwrap_or_default().to_string_lossy(), PROXY_FILE_WORDS)
            })
            .collect()
    }

    /// Returns a value that is equal for services with the same image.
    pub(super) fn image_key(&self) -> Vec<Vec<&str>> {
        if !self.is_built() {
            return vec![self.node["image"].all_text()];
        }
        let setting = |key, default| vec![self.build[key].peek().unwrap_or(default)];
        let others = ["dockerfile_inline", "target", "args"].map(|key| self.build[key].all_text());
        [setting("context", "."), setting("dockerfile", "Dockerfile")].into_iter().chain(others).collect()
    }

    pub(super) fn backing_port(&self) -> Option<u16> {
        images::backing_port(self.image_name)
    }

    /// Returns the variables with which Coolify asks for a domain, such as `SERVICE_URL_SHOP_3000`.
    pub(super) fn domain_variables(&self) -> impl Iterator<Item = &'a str> {
        let variables = self.node["environment"].entries();
        let is_request = |(name, value): &(&str, &Node)| {
            (name.starts_with("SERVICE_URL_") || name.starts_with("SERVICE_FQDN_"))
                && value.peek().is_none_or(|path| path.is_empty() || path.starts_with('/'))
        };
        variables.filter(is_request).map(|(name, _)| name)
    }

    /// Returns whether a proxy outside the service routes a domain to it.
    pub(super) fn has_domain(&self) -> bool {
        self.labels.has_routers() || self.domain_variables().next().is_some()
    }

    /// Returns the ports outside clients could use for HTTP.
    pub(super) fn published_http_ports(&self) -> impl Iterator<Item = Port> {
        let is_http =
            |port: &Port| port.audience > Audience::OtherServices && images::may_be_http(port.number);
        self.ports.iter().copied().filter(is_http).filter(|_| self.backing_port().is_none())
    }

    /// Returns whether visitors could reach the service.
    pub(super) fn is_published(&self) -> bool {
        self.has_domain() || self.published_http_ports().next().is_some()
    }

    pub(super) fn depends_on(&self, other: &Service<'_>) -> bool {
        self.node["depends_on"].map().is_some_and(|names| names.contains_key(other.name))
            || self.node["links"].all_text().iter().any(|link| link.split(':').next() == Some(other.name))
    }

    fn content_of(&self, root: &Path, target: &str, mount: &Node) -> Content {
        let source = mount["source"].peek().unwrap_or_default();
        let is_context = self.build["context"].peek() == Some(source);
        if is_context || mount["read_only"].peek() == Some("true") || !mount["content"].is_null() {
            return Content::NoData;
        }
        let image = match self.backing_port() {
            Some(_) => Image::BackingService,
            None if self.is_built() => Image::Built,
            None => Image::Prebuilt,
        };
        Content::of(root, source, target, image)
    }

    /// Returns the target and source of each mount that may hold data.
    pub(super) fn storage(&self) -> BTreeSet<(&'a str, &'a str)> {
        let is_storage = |target: &str, mount: &Node| match mount["type"].peek() {
            Some("bind") => self.bind_mounts[target] == Content::Data,
            kind => kind == Some("volume"),
        };
        let mounts = self.node["volumes"]
            .entries()
            .filter(|(target, mount)| is_storage(target, mount) && !is_dependency_cache(target));
        // An unnamed volume belongs to this service alone.
        mounts.map(|(target, mount)| (target, mount["source"].peek().unwrap_or(self.name))).collect()
    }

    pub(super) fn networks(&self) -> BTreeSet<&'a str> {
        let networks: BTreeSet<_> = self.node["networks"].entries().map(|(name, _)| name).collect();
        let has_none = self.node["network_mode"].peek() == Some("none");
        if networks.is_empty() && !has_none { ["default"].into() } else { networks }
    }
}

/// Returns whether a directory holds packages that the image brings along.
pub(super) fn is_dependency_cache(path: &str) -> bool {
    path.ends_with("/node_modules")
}

fn bind_mounts(service: &Node) -> impl Iterator<Item = (&str, &Node)> {
    service["volumes"].entries().filter(|(_, mount)| mount["type"].peek() == Some("bind"))
}

fn configuration(service: &Service<'_>, root: &Path, budget: &mut Budget) -> Result<String, String> {
    let node = service.node;
    let variables = node["environment"]
        .entries()
        .map(|(name, value)| format!("{name}={}", value.peek().unwrap_or_default()));
    let mut texts: Vec<_> = variables.collect();
    // `DB_HOST` and `DB_PORT` are one address.
    texts.extend(node["environment"].entries().filter_map(|(name, host)| {
        let prefix = name.strip_suffix("HOST").or(name.strip_suffix("HOSTNAME"))?;
        let port = node["environment"][&format!("{prefix}PORT")].peek().filter(|_| !prefix.is_empty())?;
        Some(format!("{}:{port}", host.peek()?))
    }));
    texts.extend(["command", "entrypoint"].map(|key| node[key].all_text().join(" ")));
    let env_files = node["env_file"].items().iter().map(|file| &file["path"]);
    let paths = bind_mounts(node).map(|(_, mount)| &mount["source"]).chain(env_files).filter_map(Node::peek);
    // Read only relative paths. An absolute path refers to the Docker host, not to this machine.
    let paths = paths.filter(|path| !path.starts_with('/')).map(|path| root.join(path));
    for path in paths.chain(service.proxy_files(root)) {
        texts.extend(read_small_file(&path, MAX_FILES_BYTES / 4, budget));
    }
    budget.check()?;
    Ok(texts.join("\n").to_ascii_lowercase())
}
