//! The `temps` CLI: its commands, the files they read and their output.
//!
//! Deployments run in the cluster. A command only requests them and watches their progress.

mod client_only;
mod commands;
mod connection;
mod dotenv;
mod help;
mod json;
mod output_file;
mod program;
mod screen;
mod settings;

use temps_deploy::{exit, summary, timeline, waits, watch};

pub use client_only::client_main;
#[doc(hidden)]
pub use commands::testing;
pub use commands::{
    BackupSearch, Commands, Destination, FoundBackup, RecoverArgs, RecoveryRequest, recover, run,
};
pub use exit::Failure;
pub use help::COMMAND_GROUPS;
pub use program::{block_on, command_line, parse_args};
pub use screen::ColourChoice;
pub use settings::GlobalArgs;
