//! The reverse proxy of one node. It forwards client requests to local instances and to the edges of other
//! nodes.
//!
//! An edge serves one [`temps_core::routing::table::Table`] and reports traffic statistics. It knows nothing
//! about projects, deployments or Raft. If the node's server stops, the edge keeps serving its last routing
//! table, which it also stores on disk.
//!
//! Routing picks *a release on a node*; only that node's edge picks the instance. One process therefore knows
//! the exact number of requests in flight at an instance.
//!
//! Each worker is a thread with its own runtime, listeners, connections and routing table. There is no await
//! point between picking an instance and counting the request. So once a worker has acknowledged a routing
//! table, it routes no request by an older one.

mod assets;
mod client;
pub(crate) mod counters;
mod http1;
mod names;
mod outcome;
mod process;
mod routing;
mod slow_paths;
mod suspect;
mod upstream;
pub(crate) mod worker;
mod write_errors;

pub use client::network::{Network, NetworkError};
pub use names::holder::run_name_container;
pub use process::config::{EdgeConfig, EdgeError, Limits, Listen};
pub use process::run::{MAX_WORKERS, run};
pub use process::server_link::{Link, LinkOptions};
