//! A fast path for common HTTP/1.1 traffic, which runs in one task from the client to the application and
//! back.
//!
//! Unusual or ambiguous requests are handed to hyper, along with the bytes already read: upgrades, `Expect`,
//! HTTP/1.0, transfer codings, and anything invalid.

pub(crate) mod body;
pub(crate) mod buffered;
mod encode;
pub(crate) mod exchange;
mod framing;
pub(crate) mod head;
mod output;
pub(crate) mod server;
mod target;
