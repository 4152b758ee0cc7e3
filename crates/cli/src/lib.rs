//! The command line: its commands, the files that they read, and what they print.
//!
//! The cluster runs deployments; a command only asks for them and watches.

mod commands;
mod dotenv;
mod exit;
mod json;
mod reach;
mod screen;
mod settings;
mod summary;
mod timeline;
mod watch;

pub use commands::{Commands, Deployer, Pushed, Submitted, run};
pub use exit::{Code, Failure};
pub use screen::{ColourChoice, escape, escape_bytes};
pub use settings::Globals;
