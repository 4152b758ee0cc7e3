//! Texts that the command line and the dashboard share.

pub mod address;
pub mod answers;
pub mod commit;
pub mod failure;
pub mod machine;
pub mod usage;
