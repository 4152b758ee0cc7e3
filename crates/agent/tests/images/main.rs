//! Tests that move images between a real engine and the artifact store. If no engine is available, each test
//! reports that it was skipped.

mod build;
mod context;
mod find;
mod nextjs;
mod patch;
mod power_loss;
mod support;
mod transfer;
