//! Reads a user's project directory: parses `temps.toml`, detects the project type, and packs the files.
//!
//! This crate never contacts a cluster. The caller passes in the runtimes that the cluster's nodes support,
//! and the crate decides whether to deploy the directory as an image or as a bundle.

pub mod build_plan;
pub mod bundle;
pub mod context;
mod detect;
mod directory;
pub mod dockerfile;
mod dotenv;
mod error;
pub mod file;
pub mod frameworks;
pub mod git;
mod glob;
pub mod import;
pub mod init;
pub mod invisible;
pub mod names;
pub mod needs;
mod parse_cost;
mod pattern;
pub mod push;
pub mod text_file;
pub mod url_login;

pub use detect::{Decision, DetectedProject};
pub use directory::Directory;
pub use error::ProjectError;
