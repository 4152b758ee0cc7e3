//! Tests of the Docker runtime against a real engine.

mod check;
#[path = "../common/mod.rs"]
mod common;
mod config;
mod engine;
mod exec;
mod exits;
mod kept;
mod logs;

mod foreign;
#[path = "../common/shared_engine.rs"]
mod shared_engine;
mod stop;
mod support;
mod volumes;
