//! The facts that an inspection has collected about a machine.

use std::net::IpAddr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use temps_core::nodes::public_addresses::is_public;
use temps_project::text_file;

use super::Problems;
use super::server_config::ServerConfig;
use super::signer::Signer;
use super::ssh::{Reply, Ssh, Target};
use crate::commands::Console;
use crate::exit::{Code, Failure};

pub(super) struct Machine {
    pub(super) ssh: Ssh,
    /// The host name or IP address at which the user reaches the machine.
    pub(super) host: String,
    pub(super) host_name: String,
    pub(super) boot_id: String,
    pub(super) system: System,
    pub(super) network: Network,
    pub(super) temps: Installation,
}

pub(super) struct System {
    pub(super) name: String,
    pub(super) glibc: String,
    /// The architecture's Debian name, such as `amd64`.
    pub(super) architecture: String,
    pub(super) missing_programs: Vec<String>,
    pub(super) memory_bytes: u64,
    pub(super) free_bytes: u64,
    /// The difference between the machine's clock and this computer's clock.
    pub(super) clock_error_seconds: u64,
    /// The container engine: a Docker version, or the word `snap` or `podman`.
    pub(super) docker: Option<String>,
}

pub(super) struct Network {
    /// The IP addresses of the machine's network interfaces.
    pub(super) addresses: Vec<IpAddr>,
    /// The addresses at which visitors reach the machine: at most one per IP family. They may be NAT addresses.
    pub(super) public: Vec<IpAddr>,
    /// The client's IP address in the SSH connection, as the machine sees it. `ssh_address` is the machine's
    /// own address in that connection.
    pub(super) ssh_client: Option<IpAddr>,
    pub(super) ssh_address: Option<IpAddr>,
    pub(super) ssh_port: u16,
    /// The ports in use, each with the name of the program that listens on it.
    pub(super) listeners: Vec<(u16, String)>,
    pub(super) has_ufw: bool,
    /// The smallest MTU among the machine's default routes.
    pub(super) mtu: Option<u32>,
}

pub(super) struct Installation {
    /// The version of the installed Temps package. `None` if Temps is not installed.
    pub(super) version: Option<String>,
    /// The checksum of the cluster's CA certificate, which identifies the machine's cluster. `None` if the
    /// machine belongs to no cluster.
    pub(super) cluster: Option<String>,
    pub(super) config: ServerConfig,
    pub(super) is_running: bool,
    pub(super) is_upgrade_pending: bool,
    /// The checksum of the Temps package that was last uploaded to the machine. Empty if there is none.
    pub(super) uploaded: String,
    /// The public key, saved on the machine, with which future Temps packages must be signed.
    pub(super) signer: Option<Signer>,
    /// The state of the container firewall's systemd unit, such as `enabled` or `masked`. It is `unset` if the
    /// firewall has never been on.
    pub(super) firewall_state: String,
    pub(super) firewall_config: String,
}

/// Inspects the machines, and returns those whose inspection succeeded. Inspects one machine at a time,
/// because `ssh` and sudo may prompt the user.
pub(super) async fn inspect_all(
    console: &mut Console,
    targets: Vec<Target>,
    problems: &mut Problems,
) -> Result<Vec<Machine>, Failure> {
    let mut machines: Vec<Machine> = Vec::new();
    for target in targets {
        let machine = match Machine::inspect(console, target).await {
            Err(failure) if failure.code == Code::Interrupted => return Err(failure),
            result => problems.check(result),
        };
        let Some(machine) = machine else { continue };
        let is_same = |other: &&Machine| {
            other.boot_id == machine.boot_id && other.network.addresses == machine.network.addresses
        };
        match machines.iter().find(is_same) {
            Some(same) => problems.add(
                machine.ssh.describe(&format!("this is the same machine as {}; name it once", same.label())),
            ),
            None => machines.push(machine),
        }
    }
    Ok(machines)
}

impl Machine {
    pub(super) async fn inspect(console: &mut Console, target: Target) -> Result<Self, Failure> {
        let (ssh, login) = Ssh::connect(console, target).await?;
        Self::inspect_connected(ssh, &login).await
    }

    pub(super) async fn inspect_connected(ssh: Ssh, login: &Reply) -> Result<Self, Failure> {
        ssh.report("inspecting");
        let facts = ssh.run(&["inspect"]).await?;
        let text = |key| facts.get(key).unwrap_or_default().to_owned();
        let number = |key| text(key).parse::<u64>().unwrap_or_default();
        let file = |key| {
            let bytes = STANDARD.decode(text(key)).map_err(|error| error.to_string());
            let content = bytes.and_then(|bytes| text_file::decode(bytes).map_err(|error| error.to_string()));
            content.map_err(|error| ssh.failure(&format!("cannot read the files in /etc/temps: {error}")))
        };
        let system = System {
            name: text("system"),
            glibc: text("glibc"),
            architecture: text("architecture"),
            missing_programs: facts.all("missing").map(str::to_owned).collect(),
            memory_bytes: number("memory_kb").saturating_mul(1024),
            free_bytes: number("free_kb").saturating_mul(1024),
            clock_error_seconds: jiff::Timestamp::now().as_second().unsigned_abs().abs_diff(number("time")),
            docker: facts.get("docker").map(str::to_owned),
        };
        let temps = Installation {
            version: facts.get("version").map(str::to_owned),
            cluster: facts.get("cluster").map(str::to_owned),
            config: ServerConfig::parse(&file("config")?).map_err(|error| ssh.failure(&error))?,
            is_running: facts.get("service") == Some("active"),
            is_upgrade_pending: facts.get("upgrade").is_some(),
            uploaded: text("uploaded"),
            signer: facts.get("signer").map(Signer::new),
            firewall_state: text("firewall"),
            firewall_config: file("firewall_config")?,
        };
        let host = ssh.host().await?;
        let network = Network::new(&host, login, &facts).await;
        Ok(Self { host_name: text("host_name"), boot_id: text("boot"), ssh, host, system, network, temps })
    }

    pub(super) fn label(&self) -> &str {
        &self.ssh.target.destination
    }

    pub(super) fn is_member(&self) -> bool {
        self.temps.cluster.is_some()
    }

    /// Returns `host:port` for a connection from this computer.
    pub(super) fn endpoint(&self, port: u16) -> String {
        if self.host.contains(':') {
            format!("[{}]:{port}", self.host)
        } else {
            format!("{}:{port}", self.host)
        }
    }
}

impl Installation {
    /// Copies the shared settings and the package signing key from another node.
    pub(super) fn inherit(&mut self, model: &Self) {
        self.config.inherit(&model.config);
        self.signer = model.signer.clone().or(self.signer.take());
    }
}

impl Network {
    async fn new(host: &str, login: &Reply, facts: &Reply) -> Self {
        let connection: Vec<_> = login.get("connection").unwrap_or_default().split(' ').collect();
        let ssh_address = connection.get(2).and_then(|text| text.parse().ok());
        let addresses: Vec<IpAddr> = facts.all("address").filter_map(|text| text.parse().ok()).collect();
        let resolved =
            tokio::net::lookup_host((host, 0)).await.into_iter().flatten().map(|address| address.ip());
        let public: Vec<_> = addresses
            .iter()
            .copied()
            .chain(resolved.filter(IpAddr::is_ipv4))
            .filter(|ip| is_public(*ip))
            .collect();
        let parse_listener = |line: &str| {
            let (port, program) = line.split_once(' ').unwrap_or((line, "another program"));
            Some((port.parse().ok()?, program.to_owned()))
        };
        Self {
            public: [IpAddr::is_ipv4, IpAddr::is_ipv6]
                .iter()
                .filter_map(|is_family| public.iter().copied().find(is_family))
                .collect(),
            addresses,
            ssh_client: connection.first().and_then(|text| text.parse().ok()),
            ssh_address,
            ssh_port: connection.get(3).and_then(|text| text.parse().ok()).unwrap_or(22),
            listeners: facts.all("listener").filter_map(parse_listener).collect(),
            mtu: facts.all("mtu").filter_map(|text| text.parse().ok()).min(),
            has_ufw: facts.get("ufw").is_some(),
        }
    }
}
