//! Tests that move images between a real engine and the artifact store.

mod build;
mod context;
mod find;
mod nextjs;
mod patch;
mod power_loss;
mod previews;
mod registry;
#[path = "../common/shared_engine.rs"]
mod shared_engine;
mod support;
mod transfer;
