//! The network between simulated machines: a bridge acts as the switch, and a veth pair acts as each
//! machine's cable.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::process::{Command, id};
use std::sync::atomic::{AtomicU8, AtomicU32, Ordering};

use nix::sched::{CloneFlags, setns};

use super::{capture_stdout, find_program, run};
use crate::error::{Result, TestError};

/// Prefix length of a switch's subnet.
const PREFIX_LEN: u8 = 24;

/// Prefix of the harness's interface and namespace names. It is followed by the process ID, a letter and a
/// number.
const NAME_PREFIX: &str = "tt";

/// The iptables chain through which counted packets pass.
const COUNTER_CHAIN: &str = "COUNTED";

/// A bridge with a subnet that is unused on this host. The host has the first address. The bridge is removed
/// on drop.
#[derive(Debug)]
pub struct Switch {
    bridge: String,
    subnet: [u8; 3],
    machine_count: AtomicU8,
}

/// A network namespace connected to a switch by a veth pair. Both are removed on drop.
#[derive(Debug)]
pub struct NetNamespace {
    namespace: String,
    address: Ipv4Addr,
    host_veth: String,
}

/// Returns a unique name that fits the 15-character limit for interfaces.
pub(super) fn unique_name(letter: char) -> String {
    static COUNTER: AtomicU32 = AtomicU32::new(0);
    format!("{NAME_PREFIX}{}{letter}{}", id(), COUNTER.fetch_add(1, Ordering::SeqCst))
}

/// Returns the PID embedded in an interface or namespace name, or `None` if the harness did not create the
/// name.
pub(super) fn owner_pid(name: &str) -> Option<u32> {
    let rest = name.strip_prefix(NAME_PREFIX)?;
    let digit_count = rest.bytes().take_while(u8::is_ascii_digit).count();
    let (pid, rest) = rest.split_at(digit_count);
    let number = rest.strip_prefix(['b', 'n', 'v'])?;
    (!number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit())).then(|| pid.parse().ok())?
}

/// Returns a command that runs in a network namespace and shares all other namespaces with this process.
#[must_use]
pub fn command_in_namespace(namespace: &str, program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(find_program("nsenter").unwrap_or_else(|| "nsenter".into()));
    command.arg(format!("--net=/var/run/netns/{namespace}")).arg("--").arg(program);
    command
}

/// Returns a function that moves the calling thread into a network namespace. Sockets that the thread opens
/// afterwards belong to that namespace.
pub(super) fn enter_namespace_fn(
    namespace: &str,
) -> Result<impl Fn() -> io::Result<()> + Send + Sync + use<>> {
    let namespace = File::open(format!("/var/run/netns/{namespace}"))?;
    Ok(move || Ok(setns(&namespace, CloneFlags::CLONE_NEWNET)?))
}

impl Switch {
    /// Creates a switch. Fails if no subnet is free or permissions are missing.
    pub fn new() -> Result<Self> {
        let subnet = find_free_subnet()?;
        let switch = Self { bridge: unique_name('b'), subnet, machine_count: AtomicU8::new(0) };
        let address = format!("{}/{PREFIX_LEN}", switch.address());
        let bridge = switch.bridge.as_str();
        run("ip", &["link", "add", "name", bridge, "type", "bridge"])?;
        run("ip", &["addr", "add", &address, "dev", bridge])?;
        run("ip", &["link", "set", bridge, "up"])?;
        // Bridged packets may pass through the host's firewall, which could drop them.
        switch.firewall_rules().iter().try_for_each(|rule| host_iptables("-I", rule))?;
        Ok(switch)
    }

    /// Returns the host's address on this switch.
    #[must_use]
    pub fn address(&self) -> Ipv4Addr {
        let [a, b, c] = self.subnet;
        Ipv4Addr::new(a, b, c, 1)
    }

    /// Returns an address in the subnet that no machine uses.
    #[must_use]
    pub fn spare_address(&self) -> Ipv4Addr {
        let [a, b, c] = self.subnet;
        Ipv4Addr::new(a, b, c, 200)
    }

    /// Assigns addresses in a private IPv6 subnet to the host and to `namespaces`, and returns an unused
    /// address in that subnet. Fails if the kernel has no IPv6.
    pub fn enable_ipv6<'a>(
        &self,
        namespaces: impl IntoIterator<Item = &'a NetNamespace>,
    ) -> Result<Ipv6Addr> {
        let to_ipv6 = |address: Ipv4Addr| {
            let [a, b, c, d] = address.octets().map(u16::from);
            Ipv6Addr::new(0xfd00, a, b, c, 0, 0, 0, d)
        };
        let to_cidr = |address| format!("{}/64", to_ipv6(address));
        let add_result = run("ip", &["addr", "add", &to_cidr(self.address()), "dev", &self.bridge, "nodad"]);
        add_result.map_err(|error| TestError::new(format!("the kernel has no IPv6: {error}")))?;
        for netns in namespaces {
            run(
                "ip",
                &["-n", &netns.namespace, "addr", "add", &to_cidr(netns.address), "dev", "eth0", "nodad"],
            )?;
        }
        Ok(to_ipv6(self.spare_address()))
    }

    fn firewall_rules(&self) -> [String; 2] {
        let bridge = &self.bridge;
        [format!("FORWARD -i {bridge} -o {bridge} -j ACCEPT"), format!("INPUT -i {bridge} -j ACCEPT")]
    }

    /// Creates a namespace connected to this switch. It has no route to the outside, so external lookups fail
    /// immediately.
    pub fn attach_namespace(&self) -> Result<NetNamespace> {
        let number = self.machine_count.fetch_add(1, Ordering::SeqCst);
        let [a, b, c] = self.subnet;
        let netns = NetNamespace {
            namespace: unique_name('n'),
            address: Ipv4Addr::new(a, b, c, 11 + number),
            host_veth: unique_name('v'),
        };
        netns.create(&self.bridge)?;
        Ok(netns)
    }
}

impl Drop for Switch {
    fn drop(&mut self) {
        for rule in self.firewall_rules() {
            // Ignore rules that were never added.
            let _ = host_iptables("-D", &rule);
        }
        // If this fails, the next run removes the bridge.
        let _ = remove_link(&self.bridge);
    }
}

impl Drop for NetNamespace {
    fn drop(&mut self) {
        // If this fails, the next run removes the namespace.
        let _ = self.remove();
    }
}

impl NetNamespace {
    /// Returns the namespace's address on the switch.
    #[must_use]
    pub fn address(&self) -> Ipv4Addr {
        self.address
    }

    #[must_use]
    pub fn name(&self) -> &str {
        &self.namespace
    }

    /// Returns a command that runs in this namespace.
    #[must_use]
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        command_in_namespace(&self.namespace, program)
    }

    /// Runs a shell script in this namespace, and returns its output.
    pub fn shell(&self, script: &str) -> Result<String> {
        let mut command = self.command("sh");
        command.args(["-ec", script]);
        capture_stdout(command, "sh")
    }

    /// Opens a TCP connection from inside this namespace, for example to one of its containers.
    pub fn connect(&self, address: SocketAddr) -> Result<TcpStream> {
        let enter_namespace = enter_namespace_fn(&self.namespace)?;
        let connect_thread =
            std::thread::spawn(move || enter_namespace().and_then(|()| TcpStream::connect(address)));
        Ok(connect_thread.join().map_err(|_| TestError::new("the connect thread panicked"))??)
    }

    /// Listens on a free port of all addresses inside this namespace.
    pub fn listen(&self) -> Result<TcpListener> {
        let enter_namespace = enter_namespace_fn(&self.namespace)?;
        let bind = move || enter_namespace().and_then(|()| TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0)));
        Ok(std::thread::spawn(bind).join().map_err(|_| TestError::new("the bind thread panicked"))??)
    }

    /// Silently drops all packets to and from these addresses.
    pub fn partition_from(&self, peers: &[Ipv4Addr]) -> Result {
        self.update_peer_rules("-I", peers)
    }

    /// Undoes [`NetNamespace::partition_from`].
    pub fn rejoin(&self, peers: &[Ipv4Addr]) -> Result {
        self.update_peer_rules("-D", peers)
    }

    fn update_peer_rules(&self, action: &str, peers: &[Ipv4Addr]) -> Result {
        let rules = peers.iter().flat_map(|peer| [format!("INPUT -s {peer}"), format!("OUTPUT -d {peer}")]);
        rules.into_iter().try_for_each(|rule| self.update_drop_rule(action, &rule))
    }

    /// Silently drops packets that match an iptables rule, such as `INPUT -p tcp --dport 80`.
    pub fn block(&self, rule: &str) -> Result {
        self.update_drop_rule("-I", rule)
    }

    /// Undoes [`NetNamespace::block`].
    pub fn unblock(&self, rule: &str) -> Result {
        self.update_drop_rule("-D", rule)
    }

    /// Starts counting the incoming packets that match an iptables rule, such as `-p tcp --dport 80`.
    pub fn count_incoming(&self, rule: &str) -> Result {
        self.iptables(&format!("-N {COUNTER_CHAIN}"))?;
        self.iptables(&format!("-A {COUNTER_CHAIN} -j RETURN"))?;
        self.iptables(&format!("-I INPUT {rule} -j {COUNTER_CHAIN}")).map(drop)
    }

    /// Returns the size of all packets counted since [`NetNamespace::count_incoming`], with their IP headers.
    pub fn counted_bytes(&self) -> Result<u64> {
        let table = self.iptables(&format!("-nvxL {COUNTER_CHAIN} 1"))?;
        let bytes = table.split_whitespace().nth(1).and_then(|bytes| bytes.parse().ok());
        bytes.ok_or_else(|| TestError::new(format!("iptables printed no byte count: {table}")))
    }

    fn update_drop_rule(&self, action: &str, rule: &str) -> Result {
        self.iptables(&format!("{action} {rule} -j DROP")).map(drop)
    }

    fn iptables(&self, arguments: &str) -> Result<String> {
        let iptables = find_program("iptables").ok_or_else(|| TestError::new("iptables is not installed"))?;
        let mut command = self.command(iptables);
        command.arg("-w").args(arguments.split(' '));
        capture_stdout(command, "iptables")
    }

    /// Removes the addresses that the address helper added, as a reboot would.
    pub(crate) fn remove_temporary_addresses(&self) -> Result {
        run("ip", &["-n", &self.namespace, "addr", "flush", "dev", "eth0", "deprecated"]).map(drop)
    }

    /// Returns whether an interface of the namespace has the address.
    pub fn has_address(&self, ip: IpAddr) -> Result<bool> {
        Ok(!self.shell(&format!("ip -brief address show to {ip}"))?.trim().is_empty())
    }

    fn create(&self, bridge: &str) -> Result {
        let Self { namespace, address, host_veth } = self;
        run("ip", &["netns", "add", namespace])?;
        run("ip", &["link", "add", host_veth, "type", "veth", "peer", "name", "eth0", "netns", namespace])?;
        run("ip", &["link", "set", host_veth, "master", bridge, "up"])?;
        let address = format!("{address}/{PREFIX_LEN}");
        for arguments in [
            &["link", "set", "lo", "up"][..],
            &["addr", "add", &address, "dev", "eth0"],
            &["link", "set", "eth0", "up"],
        ] {
            let mut full_args = vec!["-n", namespace];
            full_args.extend(arguments);
            run("ip", &full_args)?;
        }
        Ok(())
    }

    /// Takes the link down. Processes in the namespace keep running without a network.
    pub fn set_link_down(&self) -> Result {
        run("ip", &["link", "set", &self.host_veth, "down"]).map(drop)
    }

    /// Brings the link up again.
    pub fn set_link_up(&self) -> Result {
        run("ip", &["link", "set", &self.host_veth, "up"]).map(drop)
    }

    pub(super) fn remove(&self) -> Result {
        remove_link(&self.host_veth)?;
        remove_namespace(&self.namespace)
    }
}

/// Removes an interface if it exists.
pub(super) fn remove_link(name: &str) -> Result {
    if std::path::Path::new("/sys/class/net").join(name).exists() {
        run("ip", &["link", "del", name])?;
    }
    Ok(())
}

/// Removes a namespace if it exists.
pub(super) fn remove_namespace(name: &str) -> Result {
    if std::path::Path::new("/var/run/netns").join(name).exists() {
        run("ip", &["netns", "del", name])?;
    }
    Ok(())
}

/// Inserts or deletes a rule in the host's firewall.
pub(super) fn host_iptables(action: &str, rule: &str) -> Result {
    let mut arguments = vec!["-w", action];
    arguments.extend(rule.split(' '));
    run("iptables", &arguments).map(drop)
}

/// Returns a /24 in 10.0.0.0/8 that overlaps no address or route of this host, and is below the range for containers.
fn find_free_subnet() -> Result<[u8; 3]> {
    let mut listing = run("ip", &["-4", "-o", "addr"])?;
    listing.push_str(&run("ip", &["-4", "-o", "route"])?);
    let used_networks: Vec<_> = listing.split_whitespace().filter_map(parse_network).collect();
    for _ in 0..200 {
        let subnet = [10, rand::random_range(64..=212), rand::random_range(0..=255)];
        let subnet_start = u32::from_be_bytes([subnet[0], subnet[1], subnet[2], 0]);
        let overlaps = |(network, prefix_len): &(u32, u8)| {
            let prefix_len = (*prefix_len).min(PREFIX_LEN);
            // The default route does not count as an overlap.
            prefix_len > 0 && (network ^ subnet_start) >> (32 - u32::from(prefix_len)) == 0
        };
        if !used_networks.iter().any(overlaps) {
            return Ok(subnet);
        }
    }
    Err(TestError::new("no free subnet between 10.64.0.0 and 10.212.255.0"))
}

/// Parses an address or a network as `ip` prints it.
fn parse_network(text: &str) -> Option<(u32, u8)> {
    let (address, prefix_len) = text.split_once('/').unwrap_or((text, "32"));
    let prefix_len = prefix_len.parse().ok().filter(|prefix_len| *prefix_len <= 32)?;
    Some((u32::from(address.parse::<Ipv4Addr>().ok()?), prefix_len))
}

#[cfg(test)]
mod tests {
    use super::owner_pid;

    #[test]
    fn parses_owner_pid_from_name() {
        for (name, pid) in [
            ("tt1234b0", Some(1234)),
            ("tt4194304v12", Some(4_194_304)),
            ("tt1n3", Some(1)),
            ("tt1x3", None),
            ("tt1n", None),
            ("ttn1", None),
            ("docker0", None),
            ("tt12", None),
        ] {
            assert_eq!(owner_pid(name), pid, "{name}");
        }
    }
}
