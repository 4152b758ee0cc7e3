//! Access to the host machine: its processes, sockets, resource usage, network addresses and reboots.

pub mod addresses;
pub(crate) mod blocked_ports;
pub mod build_limits;
pub(crate) mod confine;
pub mod landlock;
pub mod open_files;
pub(crate) mod priority;
pub(crate) mod proc;
pub mod reboot;
pub(crate) mod routes;
pub(crate) mod sockets;
pub mod usage;
