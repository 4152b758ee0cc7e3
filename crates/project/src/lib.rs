//! Reads a user's directory: its `temps.toml`, the kind of project in it, and what is packed.
//!
//! Nothing here asks a cluster. The caller says what its nodes can run, and learns whether the directory
//! becomes an image or a bundle.

pub mod bundle;
pub mod context;
mod detect;
mod directory;
pub mod file;
pub mod frameworks;
pub mod git;
pub mod import;
pub mod making;
pub mod names;
pub mod push;
pub mod text_file;
mod unclear;

pub use detect::Detected;
pub use directory::Directory;
pub use unclear::Unclear;
