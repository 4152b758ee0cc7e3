//! Chooses the ports of a development cluster, so that several can run on one machine.
//!
//! The first cluster gets the usual ports. A port is only bound later, by a node, so it is also reserved
//! against other `temps dev` processes. A reservation is an abstract Unix socket: like a port, it belongs to
//! the network namespace, and is released when its process exits.

use std::net::TcpListener;
use std::ops::RangeInclusive;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};

use anyhow::{Context, Result, ensure};

const FIRST_HTTP_PORT: u16 = 8081;
const FIRST_CONTROL_PORT: u16 = 7410;
/// Distance between the control ports of two nodes. The peer port follows the control port.
const CONTROL_PORT_STEP: usize = 10;
const INSTANCE_PORTS_PER_NODE: u16 = 1_000;
/// How far above the usual port to search for a free one.
const SEARCH_RANGE: u16 = 600;

#[derive(Clone, Debug)]
pub(super) struct NodePorts {
    pub(super) http: u16,
    pub(super) control: u16,
    pub(super) peer: u16,
    pub(super) instances: RangeInclusive<u16>,
}

/// The ports of one cluster. They stay reserved until this is dropped.
#[derive(Default)]
pub(super) struct Reservations(Vec<UnixListener>);

impl Reservations {
    /// Returns ports for each node. `control_ports` has an entry per node: the port that the node must keep
    /// because it is a cluster member already.
    pub(super) fn choose(
        &mut self,
        control_ports: &[Option<u16>],
        first_http: Option<u16>,
    ) -> Result<Vec<NodePorts>> {
        let count = u16::try_from(control_ports.len())?;
        for port in control_ports.iter().flatten() {
            ensure!(
                self.reserve_ports(*port, 2),
                "port {port} or the one after it is in use, and the cluster in this data directory needs both; is it running already?"
            );
        }
        let first_http = match first_http {
            Some(port) => self.reserve_ports(port, count).then_some(port).with_context(|| {
                format!("--port needs {count} free ports from {port} on; choose another, or omit --port to pick free ports")
            })?,
            None => self.find_ports(FIRST_HTTP_PORT, count, 10)?,
        };
        let mut nodes = Vec::new();
        for (offset, control_port) in (0..).zip(control_ports) {
            let control = match control_port {
                Some(port) => *port,
                None => self.find_ports(FIRST_CONTROL_PORT, 2, CONTROL_PORT_STEP)?,
            };
            nodes.push(NodePorts {
                http: first_http + offset,
                control,
                peer: control + 1,
                instances: self.find_range()?,
            });
        }
        Ok(nodes)
    }

    /// Reserves `count` consecutive ports, and returns the first.
    fn find_ports(&mut self, start: u16, count: u16, step: usize) -> Result<u16> {
        let end = start + SEARCH_RANGE;
        let port = (start..end).step_by(step).find(|port| self.reserve_ports(*port, count));
        port.with_context(|| format!("there are no free ports between {start} and {end}"))
    }

    /// Reserves a range for instances, below the ephemeral ports. The node skips ports that are in use.
    fn find_range(&mut self) -> Result<RangeInclusive<u16>> {
        let mut starts = (20_000..32_000).chain(10_000..20_000).step_by(INSTANCE_PORTS_PER_NODE.into());
        let (start, reservation) = starts
            .find_map(|start| Some((start, reserve(&format!("instances-{start}"))?)))
            .context("too many nodes of `temps dev` are running on this machine; stop one of its clusters")?;
        self.0.push(reservation);
        Ok(start..=start + INSTANCE_PORTS_PER_NODE - 1)
    }

    /// Reserves `count` consecutive ports if all of them are free.
    fn reserve_ports(&mut self, first: u16, count: u16) -> bool {
        let reserve_port = |offset| {
            let port = first.checked_add(offset)?;
            reserve(&format!("port-{port}")).filter(|_| TcpListener::bind(("127.0.0.1", port)).is_ok())
        };
        (0..count).map(reserve_port).collect::<Option<Vec<_>>>().map(|all| self.0.extend(all)).is_some()
    }
}

fn reserve(name: &str) -> Option<UnixListener> {
    UnixListener::bind_addr(&SocketAddr::from_abstract_name(format!("temps-dev/{name}")).ok()?).ok()
}
