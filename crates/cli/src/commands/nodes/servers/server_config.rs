//! Reads and writes a machine's `server.toml`, preserving the settings that an operator has added.

use std::net::{IpAddr, SocketAddr};

use temps_core::text::frozen::{CREATED_MARK, RECOVERED_MARK};
use temps_project::invisible::describe_toml_error;
use toml::{Table, Value};

use super::{API_PORT, EDGE_PEER_PORT};

const HEADER: &str =
    "# /usr/share/temps/server.toml describes every setting. After a change, run: systemctl restart temps";
/// Settings that a new node copies from an existing node, so that all nodes handle applications and requests
/// in the same way.
const SHARED_KEYS: [&str; 14] = [
    "runtime",
    "cluster.lease",
    "edge.https_public_port",
    "edge.trusted",
    "edge.proxy_protocol",
    "edge.idle_timeout",
    "edge.access_log",
    "docker.capabilities",
    "docker.limit_builds",
    "docker.restic_image",
    "docker.address_range",
    "docker.ipv6",
    "raft.heartbeat",
    "raft.election",
];

/// How a node becomes part of its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Start {
    Create { domain: String },
    Recover,
    Join { endpoint: String },
}

#[derive(Clone, Default)]
pub(super) struct ServerConfig {
    settings: Table,
    /// Whether this node created a new cluster or recovered one from a backup. `None` unless
    /// `temps cluster create` set it up as the first node.
    pub(super) founded: Option<Start>,
}

impl ServerConfig {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let settings = toml::from_str(text).map_err(|error| {
            format!("/etc/temps/server.toml is not valid: {}", describe_toml_error(text, &error))
        })?;
        let mut config = Self { settings, founded: text.contains(RECOVERED_MARK).then_some(Start::Recover) };
        if text.contains(CREATED_MARK) {
            config.founded =
                Some(Start::Create { domain: config.text("domain").unwrap_or_default().to_owned() });
        }
        Ok(config)
    }

    pub(super) fn text(&self, key: &str) -> Option<&str> {
        self.get(key)?.as_str()
    }

    pub(super) fn address(&self, key: &str) -> Option<SocketAddr> {
        self.text(key)?.parse().ok()
    }

    /// Returns the name of the first address setting with a non-default port. Setup over SSH rejects such
    /// ports, because its port checks and firewall rules cover only the default ports.
    pub(super) fn custom_port(&self) -> Option<&'static str> {
        [
            ("advertise", API_PORT),
            ("listen", API_PORT),
            ("edge.peer", EDGE_PEER_PORT),
            ("edge.advertise", EDGE_PEER_PORT),
        ]
        .into_iter()
        .find(|(key, port)| !self.has_port(key, *port))
        .map(|(key, _)| key)
    }

    /// Returns whether the address setting `key` uses `usual_port`. An unset key counts as using it.
    pub(super) fn has_port(&self, key: &str, usual_port: u16) -> bool {
        self.get(key).is_none() || self.address(key).is_some_and(|address| address.port() == usual_port)
    }

    /// Copies the settings in `SHARED_KEYS` from another node's configuration, without overwriting existing
    /// values.
    pub(super) fn inherit(&mut self, other: &Self) {
        for (key, value) in SHARED_KEYS.iter().filter_map(|key| Some((key, other.get(key)?))) {
            self.set_default(key, value.clone());
        }
    }

    pub(super) fn render(mut self, name: &str, address: IpAddr, public: &[IpAddr], start: &Start) -> String {
        self.set("name", name);
        self.set("advertise", SocketAddr::new(address, API_PORT).to_string());
        self.set_default("runtime", "docker");
        if public.iter().chain([&address]).any(IpAddr::is_ipv6) {
            self.set_default("listen", format!("[::]:{API_PORT}"));
        }
        if !public.is_empty() {
            self.set_default("edge.public", public.iter().map(IpAddr::to_string).collect::<Vec<_>>());
        }
        self.settings.remove("domain");
        if let Some(Value::Table(cluster)) = self.settings.get_mut("cluster") {
            cluster.retain(|key, _| !["bootstrap", "join", "token_file"].contains(&key));
        }
        let mark = match start {
            Start::Create { domain } => {
                self.set("domain", domain.as_str());
                self.set("cluster.bootstrap", true);
                CREATED_MARK
            }
            Start::Recover => RECOVERED_MARK,
            Start::Join { endpoint } => {
                self.set("cluster.join", endpoint.as_str());
                self.set("cluster.token_file", "/etc/temps/join-token");
                "# The configuration of this node."
            }
        };
        format!("{mark}\n{HEADER}\n\n{}", self.settings)
    }

    fn get(&self, key: &str) -> Option<&Value> {
        match key.split_once('.') {
            Some((section, name)) => self.settings.get(section)?.get(name),
            None => self.settings.get(key),
        }
    }

    pub(super) fn set_default(&mut self, key: &str, value: impl Into<Value>) {
        if self.get(key).is_none() {
            self.set(key, value);
        }
    }

    fn set(&mut self, key: &str, value: impl Into<Value>) {
        let (table, name) = match key.split_once('.') {
            Some((section, name)) => {
                (self.settings.entry(section).or_insert_with(|| Table::new().into()).as_table_mut(), name)
            }
            None => (Some(&mut self.settings), key),
        };
        // Skip the setting if its section is not a TOML table. The server reports the malformed section when
        // it starts.
        if let Some(table) = table {
            table.insert(name.to_owned(), value.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{ServerConfig, Start};

    #[test]
    fn new_node_keeps_its_own_settings_and_inherits_the_shared_ones() {
        let own = "[labels]\ndisk = 'ssd'\n[edge]\nidle_timeout = '9s'\n[cluster]\nbootstrap = true";
        let other =
            "name = 'a'\n[edge]\nidle_timeout = '5s'\ntrusted = ['192.0.2.0/24']\npublic = ['203.0.113.1']";
        let mut config = ServerConfig::parse(own).unwrap();
        config.inherit(&ServerConfig::parse(other).unwrap());
        let start = Start::Join { endpoint: "[fd00::1]:7400".to_owned() };
        let text = config.render("d", "fd00::4".parse().unwrap(), &[], &start);
        let config = ServerConfig::parse(&text).unwrap();
        let values = ["name", "advertise", "listen", "labels.disk", "edge.idle_timeout"]
            .map(|key| config.text(key).unwrap());
        assert_eq!(values, ["d", "[fd00::4]:7400", "[::]:7400", "ssd", "9s"]);
        assert!(
            text.contains("192.0.2.0/24") && !text.contains("203.0.113.1") && !text.contains("bootstrap"),
            "{text}"
        );
        assert_eq!((config.custom_port(), config.founded), (None, None));
    }
}
