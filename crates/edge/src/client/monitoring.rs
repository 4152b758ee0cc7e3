//! The access log and its entries.

pub(crate) mod access_log;
pub(crate) mod log_entry;
