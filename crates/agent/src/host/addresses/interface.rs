//! Finds the network interface for an address, and adds or removes addresses with iproute2's `ip` command.

use std::net::IpAddr;
use std::process::{Command, Stdio};

use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::{LinkAddr, SockaddrStorage};

/// Address lifetime in seconds. The kernel removes an address that is not renewed, so addresses do not
/// outlive the helper.
const ADDRESS_LIFETIME_SECS: &str = "10";
/// Search path for programs. The caller's `PATH` is ignored because the helper runs with capabilities.
const SEARCH_PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";

/// An Ethernet interface.
#[derive(Clone, Debug)]
pub(super) struct Interface {
    pub(super) name: String,
    pub(super) link: LinkAddr,
}

/// Returns the interface called `name` or, if no name is given, the interface whose subnet contains `ip`.
pub(super) fn find_interface(ip: IpAddr, name: Option<&str>) -> Result<Interface, String> {
    let entries: Vec<_> =
        getifaddrs().map_err(|error| format!("cannot list the network interfaces: {error}"))?.collect();
    let subnets = || entries.iter().filter_map(|entry| Some((entry.interface_name.as_str(), subnet(entry)?)));
    if let Some((name, _)) = subnets().find(|(_, (local_ip, _))| *local_ip == ip) {
        return Err(format!("{ip} is already a permanent address of interface {name}"));
    }
    let contains_ip = |(local_ip, mask): &(IpAddr, u128)| {
        local_ip.is_ipv4() == ip.is_ipv4() && (to_bits(*local_ip) ^ to_bits(ip)) & mask == 0
    };
    // A /31 has no network or broadcast address, and `subnet` skips a /32.
    let is_reserved = |subnet: &(IpAddr, u128)| {
        let host_mask = !subnet.1 & u128::from(u32::MAX);
        ip.is_ipv4()
            && contains_ip(subnet)
            && host_mask > 1
            && [0, host_mask].contains(&(to_bits(ip) & host_mask))
    };
    if subnets().any(|(_, subnet)| is_reserved(&subnet)) {
        return Err(format!("{ip} is the network or broadcast address of its subnet"));
    }
    let name = name.or_else(|| subnets().find(|(_, subnet)| contains_ip(subnet)).map(|(name, _)| name));
    let name = name.ok_or_else(|| {
        format!("no interface has a subnet that contains {ip}; specify an interface with --interface")
    })?;
    let mut links = entries.iter().filter(|entry| entry.interface_name == name);
    let link = links.find_map(|entry| entry.address?.as_link_addr().copied());
    let link = link
        .filter(|link| link.halen() == 6)
        .ok_or_else(|| format!("the node has no Ethernet interface named `{name}`"))?;
    Ok(Interface { name: name.to_owned(), link })
}

/// Whether the address is configured on an interface other than loopback.
pub(super) fn is_configured(ip: IpAddr) -> bool {
    let mut entries = getifaddrs().into_iter().flatten();
    entries.any(|entry| entry.interface_name != "lo" && entry.address.as_ref().and_then(to_ip) == Some(ip))
}

/// Whether any interface has the address.
pub(super) fn is_local(ip: IpAddr) -> bool {
    getifaddrs().into_iter().flatten().any(|entry| entry.address.as_ref().and_then(to_ip) == Some(ip))
}

/// Whether an interface is down or has no carrier.
pub(super) fn is_link_down(name: &str) -> bool {
    let mut entries = getifaddrs().into_iter().flatten();
    entries.any(|entry| entry.interface_name == name && !entry.flags.contains(InterfaceFlags::IFF_RUNNING))
}

/// Returns the address and netmask of an interface entry. Returns `None` for a /32 or /128, because the
/// helper adds its own addresses with those prefix lengths.
fn subnet(entry: &InterfaceAddress) -> Option<(IpAddr, u128)> {
    let local_ip = to_ip(entry.address.as_ref()?)?;
    let mask = to_bits(to_ip(entry.netmask.as_ref()?)?);
    (mask.count_ones() < max_prefix_len(local_ip)).then_some((local_ip, mask))
}

fn to_ip(address: &SockaddrStorage) -> Option<IpAddr> {
    let v4 = address.as_sockaddr_in().map(|address| address.ip().into());
    v4.or_else(|| address.as_sockaddr_in6().map(|address| address.ip().into()))
}

pub(super) fn to_bits(ip: IpAddr) -> u128 {
    match ip {
        IpAddr::V4(ip) => ip.to_bits().into(),
        IpAddr::V6(ip) => ip.to_bits(),
    }
}

fn max_prefix_len(ip: IpAddr) -> u32 {
    if ip.is_ipv4() { 32 } else { 128 }
}

/// Adds an address or renews its lifetime. The address is marked deprecated so that outgoing connections do
/// not use it as their source.
pub(super) fn renew_address(ip: IpAddr, interface: &str) -> Result<(), String> {
    let address = format!("{ip}/{}", max_prefix_len(ip));
    let mut arguments = vec![
        "address",
        "replace",
        &address,
        "dev",
        interface,
        "valid_lft",
        ADDRESS_LIFETIME_SECS,
        "preferred_lft",
        "0",
    ];
    // Skip duplicate address detection, because the previous owner may still have the address configured.
    arguments.extend(ip.is_ipv6().then_some("nodad"));
    run_ip_command(&arguments)
}

pub(super) fn remove(ip: IpAddr, interface: &str) -> Result<(), String> {
    run_ip_command(&["address", "del", &format!("{ip}/{}", max_prefix_len(ip)), "dev", interface])
}

/// Resets the TCP connections of a local address. Listening sockets are not affected.
pub(super) fn reset_connections(ip: IpAddr) -> Result<(), String> {
    let address = if ip.is_ipv4() { ip.to_string() } else { format!("[{ip}]") };
    run_program("ss", "iproute2", &["--kill", "--tcp", "--numeric", "src", &address])
}

/// Checks that iproute2's `ip` command is installed.
pub(super) fn check_ip_command() -> Result<(), String> {
    run_ip_command(&["-V"])
}

pub(super) fn run_ip_command(arguments: &[&str]) -> Result<(), String> {
    run_program("ip", "iproute2", arguments)
}

/// Runs a program from the system's `package`.
pub(super) fn run_program(program: &str, package: &str, arguments: &[&str]) -> Result<(), String> {
    let mut command = Command::new(program);
    command.env_clear().env("PATH", SEARCH_PATH).args(arguments).stdin(Stdio::null());
    let output =
        command.output().map_err(|error| format!("cannot run `{program}`: {error}; install {package}"))?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!(
        "`{program} {}` failed: {}",
        arguments.join(" "),
        String::from_utf8_lossy(&output.stderr).lines().next().unwrap_or_default()
    ))
}
