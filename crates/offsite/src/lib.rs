//! Stores encrypted copies of images, and the Debian package of Temps, in the backup destinations. A recovery
//! then needs no source code, registry or build.
//!
//! The cluster state says which images a destination must have. See docs/design/recovery.md.

mod files;
mod package;
mod pass;
mod saver;
#[cfg(test)]
mod tests;
pub mod tool_image;

pub use files::{EncryptedFiles, is_lost};
pub use package::PackageSaver;
pub use saver::{ImageSaver, ImageSources};
