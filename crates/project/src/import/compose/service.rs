//! What the import needs to know about a service before it decides which project the service joins.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use temps_core::containers::MAX_FILES_BYTES;

use super::images;
use super::ports::{self, Audience, Port};
use crate::import::files::read_small_file;
use crate::import::limits::Budget;
use crate::import::node::Node;
use crate::import::traefik::Labels;

/// Directories of a container that hold configuration or programs, never data.
const SYSTEM_DIRECTORIES: [&str; 9] =
    ["/etc/", "/dev", "/proc", "/sys", "/run", "/var/run", "/lib", "/usr/share/nginx", "/docker-entrypoint"];

pub(super) struct Service<'a> {
    pub(super) name: &'a str,
    pub(super) node: &'a Node,
    /// How the image is built, maybe by another service. Null for a prebuilt image.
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
            configuration: configuration(node, root, budget)?,
        };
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

    /// Returns whether a bind mount may be a directory with the data of a prebuilt image.
    pub(super) fn may_store_data(&self, target: &str, mount: &Node) -> bool {
        let is_system =
            target == "/" || SYSTEM_DIRECTORIES.iter().any(|directory| target.starts_with(directory));
        let is_file = Path::new(target).extension().is_some() || !mount["content"].is_null();
        !self.is_built() && mount["read_only"].peek() != Some("true") && !is_system && !is_file
    }

    /// Returns the target and source of each mount that may hold data.
    pub(super) fn storage(&self) -> BTreeSet<(&'a str, &'a str)> {
        let is_storage = |target: &str, mount: &Node| match mount["type"].peek() {
            Some("bind") => self.may_store_data(target, mount),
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

fn configuration(node: &Node, root: &Path, budget: &mut Budget) -> Result<String, String> {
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
    let mounts = node["volumes"].entries().filter(|(_, mount)| mount["type"].peek() == Some("bind"));
    let env_files = node["env_file"].items().iter().map(|file| &file["path"]);
    for path in mounts.map(|(_, mount)| &mount["source"]).chain(env_files).filter_map(Node::peek) {
        // The files of this machine are not those of the server.
        if !path.starts_with('/') {
            texts.extend(read_small_file(&root.join(path), MAX_FILES_BYTES / 4, budget));
        }
    }
    budget.check()?;
    Ok(texts.join("\n").to_ascii_lowercase())
}
