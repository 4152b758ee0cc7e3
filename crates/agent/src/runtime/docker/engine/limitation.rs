//! Detects engines that lack a feature that Temps needs. The engine must have BuildKit, give containers IP
//! addresses that the node can reach, and let containers use files that are mounted from the node.

use std::io;
use std::net::{IpAddr, UdpSocket};

use super::{Engine, EngineError, QUICK_TIMEOUT};

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Limitation {
    #[error(
        "the container engine is Podman, which has no BuildKit, so it cannot build images; use Docker Engine instead"
    )]
    Podman,
    #[error(
        "the container engine is rootless, so health checks and requests cannot reach its containers; use a Docker Engine that runs as root instead"
    )]
    Rootless,
    /// The engine's default bridge is not in this process's network namespace.
    #[error(
        "the container engine is in another network namespace, so health checks and requests may not reach its containers, and builds may fail; run the server in the engine's network namespace"
    )]
    OtherNetwork,
    /// The engine confines containers with SELinux. Relabeling the mounts would not help, because the policy
    /// also forbids connections to the server's sockets.
    #[error(
        "the container engine confines containers with SELinux, which in enforcing mode denies them secret files, links, managed databases and backups of volumes; remove `selinux-enabled` from Docker's flags or /etc/docker/daemon.json, and restart Docker"
    )]
    Selinux,
}

impl Limitation {
    /// Returns the engine's limitation, if it has one.
    ///
    /// # Errors
    /// Fails if the engine is unavailable or does not describe itself.
    pub async fn detect(engine: &Engine) -> Result<Option<Self>, EngineError> {
        let version = engine.call(QUICK_TIMEOUT, |docker| async move { docker.version().await }).await?;
        if version.components.iter().flatten().any(|component| component.name.starts_with("Podman")) {
            return Ok(Some(Self::Podman));
        }
        let info = engine.info().await?;
        let has_option = |name: &str| info.security_options.iter().flatten().any(|option| option == name);
        if has_option("name=rootless") {
            return Ok(Some(Self::Rootless));
        }
        let is_foreign = bridge_address(engine).await.is_some_and(|address| {
            UdpSocket::bind((address, 0)).is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable)
        });
        Ok(is_foreign.then_some(Self::OtherNetwork).or(has_option("name=selinux").then_some(Self::Selinux)))
    }

    /// Whether this limitation keeps a node from adopting the engine as its runtime. A node that already uses
    /// Docker is not affected. Limitations for which this is `false` only cause a warning, because an
    /// operator can work around them with routes or SELinux rules.
    #[must_use]
    pub fn is_unsupported(self) -> bool {
        match self {
            Self::Podman | Self::Rootless => true,
            Self::OtherNetwork | Self::Selinux => false,
        }
    }
}

/// Returns the IPv4 address of the engine's default bridge, if the engine has one and reports it.
async fn bridge_address(engine: &Engine) -> Option<IpAddr> {
    let request =
        engine.call(QUICK_TIMEOUT, |docker| async move { docker.inspect_network("bridge", None).await });
    let subnets = request.await.ok()?.ipam?.config?;
    subnets.into_iter().filter_map(|subnet| subnet.gateway?.parse::<IpAddr>().ok()).find(IpAddr::is_ipv4)
}
