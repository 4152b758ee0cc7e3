//! Host names, routes and routing tables for the edge proxies. Also tracks which routing table each edge has
//! applied.

pub mod acknowledged;
pub mod address;
pub mod certificates;
pub mod clients;
pub mod domains;
pub mod host;
pub mod links;
pub(crate) mod moved_domains;
pub(crate) mod network;
pub mod routes;
pub(crate) mod shared_hosts;
pub mod table;
pub mod table_builder;
pub(crate) mod websockets;
