//! Finds the network interface for an address, and changes its addresses with `ip` of iproute2.

use std::net::IpAddr;
use std::process::{Command, Stdio};

use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::sys::socket::{LinkAddr, SockaddrStorage};

/// Seconds after which the kernel removes an address that was not renewed, so that none outlives the helper.
const LIFETIME: &str = "10";
/// Where `ip` is looked for. The caller's `PATH` is not used, as the program runs with capabilities.
const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";

/// An Ethernet interface.
#[derive(Clone, Debug)]
pub(super) struct Interface {
    pub(super) name: String,
    pub(super) link: LinkAddr,
}

/// The interface of that name, or else the one whose subnet contains `ip`.
pub(super) fn find(ip: IpAddr, name: Option<&str>) -> Result<Interface, String> {
    let all: Vec<_> =
        getifaddrs().map_err(|why| format!("cannot list the network interfaces: {why}"))?.collect();
    let subnets = || all.iter().filter_map(|entry| Some((entry.interface_name.as_str(), subnet(entry)?)));
    if let Some((name, _)) = subnets().find(|(_, (own, _))| *own == ip) {
        return Err(format!("{ip} is a permanent address of its interface {name}"));
    }
    let contains =
        |(own, mask): &(IpAddr, u128)| own.is_ipv4() == ip.is_ipv4() && (bits(*own) ^ bits(ip)) & mask == 0;
    // A /31 has neither, and `subnet` leaves out a /32.
    let is_reserved = |subnet: &(IpAddr, u128)| {
        let hosts = !subnet.1 & u128::from(u32::MAX);
        ip.is_ipv4() && contains(subnet) && hosts > 1 && [0, hosts].contains(&(bits(ip) & hosts))
    };
    if subnets().any(|(_, subnet)| is_reserved(&subnet)) {
        return Err(format!("{ip} is the network or broadcast address of its subnet"));
    }
    let name = name.or_else(|| subnets().find(|(_, subnet)| contains(subnet)).map(|(name, _)| name));
    let name = name
        .ok_or_else(|| format!("none of its interfaces has a subnet with {ip}; name one with --interface"))?;
    let mut links = all.iter().filter(|entry| entry.interface_name == name);
    let link = links.find_map(|entry| entry.address?.as_link_addr().copied());
    let link = link
        .filter(|link| link.halen() == 6)
        .ok_or_else(|| format!("it has no Ethernet interface {name}"))?;
    Ok(Interface { name: name.to_owned(), link })
}

/// Whether an interface other than loopback has `ip`.
pub(super) fn is_configured(ip: IpAddr) -> bool {
    let mut all = getifaddrs().into_iter().flatten();
    all.any(|entry| entry.interface_name != "lo" && entry.address.as_ref().and_then(ip_of) == Some(ip))
}

/// The address and the mask of an entry, unless it is a single address, as those that the helper adds are.
fn subnet(entry: &InterfaceAddress) -> Option<(IpAddr, u128)> {
    let (own, mask) = (ip_of(entry.address.as_ref()?)?, bits(ip_of(entry.netmask.as_ref()?)?));
    (mask.count_ones() < prefix(own)).then_some((own, mask))
}

fn ip_of(address: &SockaddrStorage) -> Option<IpAddr> {
    let v4 = address.as_sockaddr_in().map(|address| address.ip().into());
    v4.or_else(|| address.as_sockaddr_in6().map(|address| address.ip().into()))
}

fn bits(ip: IpAddr) -> u128 {
    match ip {
        IpAddr::V4(ip) => ip.to_bits().into(),
        IpAddr::V6(ip) => ip.to_bits(),
    }
}

fn prefix(ip: IpAddr) -> u32 {
    if ip.is_ipv4() { 32 } else { 128 }
}

/// Adds an address or renews its lifetime. It is deprecated, so that the machine's own connections do not use it.
pub(super) fn renew(ip: IpAddr, interface: &str) -> Result<(), String> {
    let address = format!("{ip}/{}", prefix(ip));
    let mut arguments =
        vec!["address", "replace", &address, "dev", interface, "valid_lft", LIFETIME, "preferred_lft", "0"];
    // The previous holder may still have it, which duplicate address detection would not allow.
    arguments.extend(ip.is_ipv6().then_some("nodad"));
    run(&arguments)
}

pub(super) fn remove(ip: IpAddr, interface: &str) -> Result<(), String> {
    run(&["address", "del", &format!("{ip}/{}", prefix(ip)), "dev", interface])
}

/// Checks that `ip` is installed.
pub(super) fn check() -> Result<(), String> {
    run(&["-V"])
}

fn run(arguments: &[&str]) -> Result<(), String> {
    let output =
        Command::new("ip").env_clear().env("PATH", PATH).args(arguments).stdin(Stdio::null()).output();
    let output = output.map_err(|why| format!("cannot run `ip`: {why}; install iproute2"))?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!(
        "`ip {}` failed: {}",
        arguments.join(" "),
        String::from_utf8_lossy(&output.stderr).lines().next().unwrap_or_default()
    ))
}
