//! Detects problems with the engine and its networks that only an operator can fix.

use std::net::Ipv4Addr;

use bollard::models::Network;
use ipnet::Ipv4Net;

use super::{Engine, EngineError, QUICK_TIMEOUT};
use crate::host::routes;
use crate::runtime::docker::network::{daemon_settings, ipv6, mtu};
use crate::runtime::docker::{DockerRuntime, Limitation, network};

/// Warn if the hard limit on open files is below this value.
const MIN_OPEN_FILES: u64 = 16_384;
const AWS_DEFAULT_VPC: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(172, 31, 0, 0), 16);
/// Common ending of advice to edit `daemon.json`. It asks for a reboot, because with `live-restore`,
/// restarting the engine does not update the default bridge while containers run.
const IN_DAEMON_FILE: &str = "in /etc/docker/daemon.json, then reboot the machine with `temps nodes reboot`";

/// A warning for `temps doctor`.
#[derive(Clone, Debug)]
pub struct Advice {
    pub text: String,
    /// What the operator should do. Empty if `text` already says so.
    pub fix: String,
}

impl Advice {
    pub(in crate::runtime::docker) fn new(text: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { text: text.into(), fix: fix.into() }
    }

    /// Returns a warning if the engine's network settings may break downloads during builds.
    pub(crate) async fn for_builds(engine: &Engine) -> Option<Self> {
        check_default_bridge(&network::list_all(engine).await.ok()?)
    }
}

impl DockerRuntime {
    /// # Errors
    /// Fails if the engine is unavailable.
    pub async fn advice(&self) -> Result<Vec<Advice>, EngineError> {
        let engine = &self.engine;
        let (limitation, networks, info) = tokio::try_join!(
            Limitation::detect(engine),
            network::list_all(engine),
            // Bypass the cached engine info, because a reload can change `live-restore`.
            engine.call(QUICK_TIMEOUT, |docker| async move { docker.info().await }),
        )?;
        let mut advice = Vec::from_iter(limitation.map(|limitation| Advice::new(limitation.to_string(), "")));
        if info.live_restore_enabled == Some(false) {
            advice.push(Advice::new(
                "all containers stop whenever Docker restarts or is upgraded",
                "set `\"live-restore\": true` in /etc/docker/daemon.json, then run `systemctl reload docker`",
            ));
        }
        advice.extend(self.check_ipv6(&networks).await);
        advice.extend(self.check_open_files());
        advice.extend(check_default_bridge(&networks));
        let path_mtu = mtu::of_paths(&networks, &[routes::INTERNET_V4]);
        advice.extend(networks.iter().filter_map(|network| self.check_network(network, path_mtu)));
        Ok(advice)
    }

    async fn check_ipv6(&self, networks: &[Network]) -> Option<Advice> {
        let is_own = |network: &&Network| {
            network.name.as_ref().is_some_and(|name| name.starts_with(&self.owner.network_prefix()))
        };
        if networks.iter().filter(is_own).any(|network| network.enable_ipv6 == Some(true))
            && !ipv6::has_route()
        {
            return Some(Advice::new(
                "containers have IPv6, but the machine has no route for it",
                "if its router advertises that route, set `net.ipv6.conf.INTERFACE.accept_ra = 2` in /etc/sysctl.d, and run `sysctl --system`",
            ));
        }
        if self.network_options.ipv6 == Some(false) || !ipv6::has_route() {
            return None;
        }
        let settings = daemon_settings::read(&self.engine).await;
        let Advice { text, fix } = ipv6::obstacle(&self.engine, &settings).await.or_else(|| {
            let reason = self.ipv6_refusal.lock().clone()?;
            Some(Advice::new(format!("Docker refused it: {reason}"), "see `journalctl -u docker`"))
        })?;
        Some(Advice::new(
            format!("the machine has IPv6, but new networks of containers get none, because {text}"),
            format!("{fix}; if no application needs IPv6, set `ipv6 = false` under [docker] in server.toml"),
        ))
    }

    fn check_open_files(&self) -> Option<Advice> {
        let text = match self.file_limits.last_result()? {
            Ok(limits) if limits.hard >= MIN_OPEN_FILES => return None,
            Ok(limits) => format!("Docker lets a container open only {} files and connections", limits.hard),
            Err(error) => format!(
                "containers may get only 1024 open files, because Docker's limit cannot be measured: {error}"
            ),
        };
        Some(Advice::new(text, format!("raise `nofile` under `default-ulimits` {IN_DAEMON_FILE}")))
    }

    /// Returns a warning if an environment's network has outdated settings. Temps cannot fix the settings
    /// itself: the engine cannot modify a network, and replacing the network would stop the application.
    fn check_network(&self, network: &Network, path_mtu: u32) -> Option<Advice> {
        let (project, environment) =
            network.name.as_ref()?.strip_prefix(&self.owner.network_prefix())?.split_once('.')?;
        let subnet = network::subnets_of(network).next()?;
        let mtu = mtu::of_network(network);
        let problem = match self.network_options.address_range {
            _ if mtu > path_mtu && path_mtu < mtu::ENGINE_DEFAULT => {
                format!("has an MTU of {mtu} instead of {path_mtu}, so its downloads may hang")
            }
            Some(range) if !range.0.contains(&subnet) => {
                format!("has {subnet}, which is outside `address_range`")
            }
            None if subnet == AWS_DEFAULT_VPC => {
                format!("cuts the machine off from {subnet}, the default VPC of AWS")
            }
            _ => return None,
        };
        let flags = format!("-p {project} -e {environment}");
        Some(Advice::new(
            format!("the network of {project} ({environment}) {problem}"),
            format!(
                "it is replaced once it has no containers: drain and uncordon the node, or run `temps stop {flags}`, wait until `docker network ls` no longer lists it, and run `temps start {flags}`"
            ),
        ))
    }
}

/// Checks the engine's default bridge, which is the only network on which BuildKit can run build steps.
fn check_default_bridge(networks: &[Network]) -> Option<Advice> {
    let bridge = network::default_bridge(networks)?;
    let mtu = mtu::of_network(bridge);
    match routes::mtu_to(routes::INTERNET_V4) {
        Some(route_mtu) if route_mtu < mtu => Some(Advice::new(
            format!(
                "the downloads of builds may hang, because Docker's MTU is {mtu} and the machine's is {route_mtu}"
            ),
            format!("set `\"mtu\": {route_mtu}` {IN_DAEMON_FILE}"),
        )),
        None if ipv6::has_route() && bridge.enable_ipv6 != Some(true) => Some(Advice::new(
            "builds cannot reach the internet, because the machine has only IPv6 and Docker's default bridge has none",
            format!("fix any other warning about IPv6 first, and set `\"ipv6\": true` {IN_DAEMON_FILE}"),
        )),
        _ => None,
    }
}
