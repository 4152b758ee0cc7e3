//! The upstream side of the proxy: connections and requests to applications and peer edges.

pub(crate) mod call;
pub(crate) mod event_stream;
pub(crate) mod forwarded_headers;
pub(crate) mod instance;
pub(crate) mod last_read;
pub(crate) mod lease;
pub(crate) mod limiter;
pub(crate) mod multiplex;
pub(crate) mod observed;
pub(crate) mod peer_client;
pub(crate) mod peer_server;
pub(crate) mod peer_tls;
pub(crate) mod ping;
pub(crate) mod pool;
pub(crate) mod preface;
pub(crate) mod read_ahead;
pub(crate) mod tunnel;
pub(crate) mod upgrade;
pub(crate) mod upload;
pub(crate) mod websocket;
pub(crate) mod write_batch;
