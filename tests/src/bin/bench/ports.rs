//! Ports for the programs that are measured.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::atomic::{AtomicU16, Ordering};

use temps_tests::trouble::{Result, Trouble};

/// Between the ports of test clusters, and below those that the system gives to outgoing connections.
const FIRST: u16 = 14_000;
const COUNT: u16 = 4_096;

/// An address on loopback where nobody listens. Ports are taken in turns: the system would offer one again while the program that
/// got it is still starting.
pub(crate) fn free() -> Result<SocketAddr> {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let next =
        |_| SocketAddr::from((Ipv4Addr::LOCALHOST, FIRST + NEXT.fetch_add(1, Ordering::Relaxed) % COUNT));
    let found = (0..COUNT).map(next).find(|address| TcpListener::bind(address).is_ok());
    found.ok_or_else(|| Trouble::new(format!("all {COUNT} ports from {FIRST} on are taken")))
}
