//! The image of managed databases, and what a node serves to its containers: Patroni's store, and their instructions.
//!
//! This crate decides nothing. See docs/design/databases.md.

mod consul;
mod contract;
mod image;
mod instructions;
mod mask;
mod migrations;
mod roots;
mod server;
mod sessions;
mod settings;
mod valkey;

pub use image::build_context;
pub use server::DatabaseServer;
