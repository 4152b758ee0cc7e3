//! Runtime, Docker and label settings of the node configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use anyhow::{Result, anyhow, bail, ensure};
use serde::Deserialize;
use temps_agent::runtime::docker::{AddressRange, NetworkOptions};
use temps_core::containers;

const DEFAULT_SOCKET: &str = "/var/run/docker.sock";
/// The image in which volumes are backed up, restored and moved.
pub(super) const DEFAULT_RESTIC_IMAGE: &str = "restic/restic:0.18.1";
const MAX_LABELS: usize = 64;
const MAX_LABEL_BYTES: usize = 64;
/// Reserved label name. `placement.spread` uses it to spread instances across individual nodes.
const NODE_LABEL: &str = "node";

/// The configured runtime for a node's instances.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RuntimeChoice {
    /// Use Docker if the Docker engine responds when the node first starts. Otherwise, use local processes.
    Auto,
    Docker,
    Process,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RawDocker {
    pub(crate) socket: Option<PathBuf>,
    #[serde(default)]
    pub(crate) capabilities: Vec<String>,
    pub(crate) restic_image: Option<String>,
    pub(crate) limit_builds: Option<bool>,
    pub(crate) address_range: Option<String>,
    pub(crate) ipv6: Option<bool>,
}

pub(super) fn resolve_networks(raw: &RawDocker) -> Result<NetworkOptions> {
    let range = raw.address_range.as_deref().map(str::parse::<AddressRange>).transpose();
    Ok(NetworkOptions {
        address_range: range.map_err(|error| anyhow!("docker.address_range {error}"))?,
        ipv6: raw.ipv6,
    })
}

/// Parses the Linux capabilities that applications may request on this node.
pub(super) fn parse_capabilities(names: &[String]) -> Result<BTreeSet<String>> {
    let parse = |name: &String| {
        containers::parse_capability(name).map_err(|error| anyhow!("docker.capabilities: {error}"))
    };
    names.iter().map(parse).collect()
}

pub(super) fn parse_runtime_choice(value: Option<&str>) -> Result<RuntimeChoice> {
    match value {
        None | Some("auto") => Ok(RuntimeChoice::Auto),
        Some("docker") => Ok(RuntimeChoice::Docker),
        Some("process") => Ok(RuntimeChoice::Process),
        Some(other) => bail!("runtime must be \"auto\", \"docker\" or \"process\", not {other:?}"),
    }
}

pub(super) fn resolve_socket_path(path: Option<PathBuf>) -> Result<PathBuf> {
    let socket = path.unwrap_or_else(|| PathBuf::from(DEFAULT_SOCKET));
    ensure!(
        socket.is_absolute(),
        "docker.socket must be the absolute path of a Unix socket (such as \"{DEFAULT_SOCKET}\"), not {:?}; remote engines are not supported",
        socket.display().to_string()
    );
    Ok(socket)
}

pub(super) fn validate_labels(labels: BTreeMap<String, String>) -> Result<BTreeMap<String, String>> {
    ensure!(labels.len() <= MAX_LABELS, "too many labels: {}; the limit is {MAX_LABELS}", labels.len());
    for (name, value) in &labels {
        ensure!(
            name != NODE_LABEL,
            "the label name \"{NODE_LABEL}\" is reserved, because placement.spread uses it to spread instances across nodes; choose another name"
        );
        ensure!(
            name != temps_core::nodes::builds::BUILDER_LABEL || matches!(value.as_str(), "true" | "false"),
            "the label `{name}` chooses the nodes that build, so it must be \"true\" or \"false\", not {value:?}"
        );
        let is_name_char = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'-' | b'.');
        ensure!(
            name.starts_with(|c: char| c.is_ascii_alphabetic())
                && name.len() <= MAX_LABEL_BYTES
                && name.bytes().all(is_name_char),
            "invalid label name {name:?}: a name must start with a letter and have at most {MAX_LABEL_BYTES} characters (letters, digits, `_`, `-` or `.`); for example, \"zone\""
        );
        ensure!(
            (1..=MAX_LABEL_BYTES).contains(&value.len()) && value.bytes().all(|b| b.is_ascii_graphic()),
            "the label `{name}` has the invalid value {value:?}; use 1 to {MAX_LABEL_BYTES} printable characters without spaces, such as \"ssd\""
        );
    }
    Ok(labels)
}
