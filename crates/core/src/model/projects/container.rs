//! Options for running containers and building their images.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::model::id::ReleaseId;
use crate::model::redacted::Redacted;

/// Capabilities that every container gets: Docker's default set without `MKNOD`, `NET_RAW` and `AUDIT_WRITE`.
pub const DEFAULT_CAPABILITIES: [&str; 11] = [
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];

/// Capabilities that any application may request because they cannot harm the node. Any other extra
/// capability is equivalent to root on the node, and must be allowed in the node's configuration.
pub const SAFE_CAPABILITIES: [&str; 4] = ["AUDIT_WRITE", "MKNOD", "NET_RAW", "SYS_NICE"];

/// Overrides of the default container configuration for one process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerOptions {
    /// Overrides the image's entry point. An empty list clears it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub entrypoint: Option<Vec<String>>,
    /// Whether the command is always appended to the entry point, as in `docker run`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keep_entrypoint: bool,
    /// User to run as: `1000`, `1000:1000` or `www-data`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Capabilities to add to [`DEFAULT_CAPABILITIES`], without the `CAP_` prefix.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub cap_add: BTreeSet<String>,
    /// Default capabilities to drop. `ALL` drops all of them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub cap_drop: BTreeSet<String>,
    /// Whether to run an init process that reaps zombies. If `None`, an init process is added unless the
    /// image has its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub init: Option<bool>,
    /// Size of `/dev/shm` in bytes. `None` uses the engine's default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shm: Option<u64>,
    /// Size limit in bytes of each tmpfs mount, by path. `None` means half of the available memory.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tmpfs: BTreeMap<String, Option<u64>>,
    /// Resource limits such as `nofile`. Each value sets both the soft and the hard limit.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub ulimits: BTreeMap<String, u64>,
    /// Additional `/etc/hosts` entries, mapping host names to addresses.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub extra_hosts: BTreeMap<String, String>,
}

impl ContainerOptions {
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// Files injected into containers, keyed by absolute path. Their contents may be secret.
pub type InjectedFiles = BTreeMap<String, Redacted>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BuildOptions {
    /// Values for the Dockerfile's `ARG` instructions, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub args: BTreeMap<String, String>,
    /// Build stage to stop at. `None` builds the last stage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// Names of the environment's secrets that `RUN --mount=type=secret` can read.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub secrets: BTreeSet<String>,
    /// Whether to check for newer base images.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub pull: bool,
    /// Requests a build with current base images and no cache. A stored release does not have this flag; it
    /// records the request in `last_rebuild`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub rebuild: bool,
    /// The release that was created by the environment's last `--rebuild`, which may be this release. The
    /// cluster sets this field. It is part of the build cache keys, so that no node uses layers from before
    /// that rebuild.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_rebuild: Option<ReleaseId>,
    /// The [public variables](crate::containers::public_variables) that the build gets. The cluster sets this field.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub public_variables: BTreeMap<String, String>,
}

impl BuildOptions {
    /// Returns whether no option is set.
    #[must_use]
    pub fn is_none(&self) -> bool {
        *self == Self::default()
    }
}
