//! The access log, and what the edge reports to its server about single requests.

pub(crate) mod access_log;
pub(crate) mod log_entry;
pub(crate) mod request_reporter;
pub(crate) mod request_tally;
