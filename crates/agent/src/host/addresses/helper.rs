//! The privileged helper process, which configures a node's public addresses.
//!
//! If the helper loses contact with its server or the quorum, it keeps its addresses, because a duplicate
//! address is better than an unreachable one. Until contact is restored, it hands an address over only if
//! another machine announces that address, and suspends it while its link is down.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Write};
use std::net::IpAddr;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};

use tracing::{info, warn};

use super::held::HeldAddress;
use super::{
    DesiredAddress, HelperConfig, RENEW_INTERVAL, VirtualIpStatus, forwarding, interface, socket_path,
};
use crate::files;

/// Name of the file in the data directory that stores the helper's most recent configuration.
const CONFIG_FILE: &str = "addresses.json";
/// Maximum interval between reconciliation passes.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(100);
/// How long a configuration counts as confirmed after a quorum has confirmed it.
const CONFIRMATION_TTL: Duration = Duration::from_millis(1_500);
/// After this machine fails to configure an address, it reports itself as ineligible for that address for
/// this long.
const FAILURE_BACKOFF: Duration = Duration::from_secs(10);
/// The bits of `CAP_NET_ADMIN` and `CAP_NET_RAW`.
const REQUIRED_CAPS: u64 = 1 << 12 | 1 << 13;

/// Applies the address configuration from the server that owns `data_dir`. Runs until the process is killed.
///
/// # Errors
/// Fails if the process lacks the required capabilities or `ip` is not installed.
pub fn run_helper(data_dir: &Path) -> Result<(), String> {
    check_capabilities()?;
    interface::check_ip_command()?;
    let config_file = data_dir.join(CONFIG_FILE);
    let mut helper = AddressHelper::adopt(&config_file, Instant::now());
    let mut server = None::<ServerConnection>;
    loop {
        server = server.or_else(|| ServerConnection::connect(data_dir).ok());
        let receive_result = server
            .as_mut()
            .map_or_else(|| Err(io::ErrorKind::NotConnected.into()), ServerConnection::receive);
        let should_reply = matches!(receive_result, Ok(Some(_)));
        match receive_result {
            Ok(Some(config)) => {
                if config.addresses != helper.desired_addresses
                    && let Err(error) = files::write_json(&config_file, &config.addresses)
                {
                    warn!(%error, "cannot save the addresses for the next start");
                }
                helper.set_config(config);
            }
            Ok(None) => {}
            Err(_) => {
                server = None;
                std::thread::sleep(RECONCILE_INTERVAL);
            }
        }
        helper.reconcile(Instant::now());
        if should_reply {
            server = server.filter(|server| server.send(&helper.status()).is_ok());
        }
    }
}

fn check_capabilities() -> Result<(), String> {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let effective_caps =
        status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("CapEff:")?.trim(), 16).ok());
    if effective_caps.is_some_and(|effective_caps| effective_caps & REQUIRED_CAPS != REQUIRED_CAPS) {
        return Err("changing IP addresses requires CAP_NET_ADMIN and CAP_NET_RAW; run `systemctl enable --now temps-address`".to_owned());
    }
    Ok(())
}

struct ServerConnection {
    stream: BufReader<UnixStream>,
    line: Vec<u8>,
}

impl ServerConnection {
    fn connect(data_dir: &Path) -> io::Result<Self> {
        let stream = UnixStream::connect(socket_path(data_dir))?;
        stream.set_read_timeout(Some(RECONCILE_INTERVAL))?;
        stream.set_write_timeout(Some(RECONCILE_INTERVAL))?;
        Ok(Self { stream: BufReader::new(stream), line: Vec::new() })
    }

    /// Returns the next configuration, or `None` if none arrives within [`RECONCILE_INTERVAL`].
    fn receive(&mut self) -> io::Result<Option<HelperConfig>> {
        match self.stream.read_until(b'\n', &mut self.line) {
            Ok(_) => Ok(Some(serde_json::from_slice(&std::mem::take(&mut self.line))?)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn send(&self, status: &VirtualIpStatus) -> io::Result<()> {
        self.stream.get_ref().write_all(format!("{}\n", serde_json::to_string(status)?).as_bytes())
    }
}

#[derive(Default)]
struct AddressHelper {
    desired_addresses: BTreeMap<IpAddr, DesiredAddress>,
    confirmed_until: Option<Instant>,
    held_addresses: BTreeMap<IpAddr, HeldAddress>,
    /// For each address, the reason and time of the last failure to configure it.
    failures: BTreeMap<IpAddr, (String, Instant)>,
    floating_renewed_at: Option<Instant>,
}

impl AddressHelper {
    /// Takes over the IP addresses that the previous helper process left on the interfaces. Uses the saved
    /// configuration instead of waiting for the server, which may be restarting too. The saved configuration
    /// cannot be stale: an address expires within seconds unless it is renewed, so the previous helper was
    /// running recently if the address is still there.
    fn adopt(config_file: &Path, now: Instant) -> Self {
        let saved = files::read_json(config_file).ok().and_then(|file| file.value());
        let mut helper = Self { desired_addresses: saved.unwrap_or_default(), ..Self::default() };
        helper.desired_addresses.keys().copied().for_each(forwarding::remove_rules);
        helper.desired_addresses.retain(|ip, _| interface::is_local(*ip));
        for (ip, desired) in &helper.desired_addresses {
            if let DesiredAddress::Virtual { interface, hold: true } = desired
                && let Ok(address) = HeldAddress::acquire(*ip, interface.as_deref(), now)
            {
                helper.held_addresses.insert(*ip, address);
            }
        }
        helper
    }

    fn set_config(&mut self, config: HelperConfig) {
        self.confirmed_until = config.confirmed.then(|| Instant::now() + CONFIRMATION_TTL);
        self.desired_addresses = config.addresses;
    }

    fn reconcile(&mut self, now: Instant) {
        let is_confirmed = self.confirmed_until.is_some_and(|until| now < until);
        self.failures.retain(|_, (_, failed_at)| now < *failed_at + FAILURE_BACKOFF);
        for (ip, desired) in &self.desired_addresses {
            if let DesiredAddress::Virtual { interface, hold: true } = desired
                && is_confirmed
                && !self.held_addresses.contains_key(ip)
                && !self.failures.contains_key(ip)
            {
                match HeldAddress::acquire(*ip, interface.as_deref(), now) {
                    Ok(held_address) => drop(self.held_addresses.insert(*ip, held_address)),
                    Err(reason) => drop(self.failures.insert(*ip, (reason, now))),
                }
            }
        }
        self.held_addresses.retain(|ip, held_address| {
            let should_keep = held_address.update_phase(self.desired_addresses.get(ip), is_confirmed, now)
                && held_address
                    .renew_and_announce(is_confirmed, now)
                    .map_err(|reason| self.failures.insert(*ip, (reason, now)))
                    .is_ok();
            if !should_keep {
                info!(%ip, error = self.failures.get(ip).map(|(reason, _)| reason), "releasing address");
                held_address.release(!self.desired_addresses.contains_key(ip));
            }
            should_keep
        });
        if self.floating_renewed_at.is_none_or(|at| now >= at + RENEW_INTERVAL) {
            self.floating_renewed_at = Some(now);
            let floating_ips = self
                .desired_addresses
                .iter()
                .filter(|(_, desired)| **desired == DesiredAddress::Floating)
                .map(|(ip, _)| *ip);
            for ip in floating_ips.filter(|ip| !interface::is_configured(*ip)) {
                if let Err(reason) = interface::renew_address(ip, "lo") {
                    warn!(%ip, reason, "failed to add the floating IP to the loopback interface");
                }
            }
        }
    }

    fn status(&self) -> VirtualIpStatus {
        let eligibility_of = |ip: &IpAddr, interface: &Option<String>| match self.failures.get(ip) {
            Some((reason, _)) => Err(reason.clone()),
            None => interface::find_interface(*ip, interface.as_deref()).map(drop),
        };
        let eligibility_by_ip = self.desired_addresses.iter().filter_map(|(ip, desired)| match desired {
            DesiredAddress::Virtual { interface, .. } => Some((*ip, eligibility_of(ip, interface))),
            DesiredAddress::Floating => None,
        });
        let shared_addresses = self.held_addresses.iter().filter(|(_, address)| address.is_taking_over());
        VirtualIpStatus {
            eligibility: eligibility_by_ip.collect(),
            assigned_ips: self.held_addresses.keys().copied().collect(),
            shared_ips: shared_addresses.map(|(ip, _)| *ip).collect(),
        }
    }
}
