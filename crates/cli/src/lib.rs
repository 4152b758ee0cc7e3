//! The `temps` CLI: its commands, the files they read and their output.
//!
//! Deployments run in the cluster. A command only requests them and watches their progress.

mod client_only;
mod commands;
mod connection;
mod dotenv;
mod exit;
mod help;
mod json;
mod program;
mod screen;
mod settings;
mod summary;
mod timeline;
mod waits;
mod watch;

pub use client_only::client_main;
pub use commands::{
    Commands, Deployer, PastDeployment, PushedCommit, RecoverArgs, RecoveryRequest, SubmittedDeployment,
    WaitUntil, recover, run,
};
pub use exit::{Code, Failure};
pub use help::COMMAND_GROUPS;
pub use program::{block_on, command_line, parse_args};
pub use screen::{ColourChoice, escape, escape_bytes};
pub use settings::GlobalArgs;
