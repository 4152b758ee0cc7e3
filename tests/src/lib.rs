//! Harness for the black-box tests, the demo and the chaos runs. It provides a cluster of the real binary in
//! a temporary directory (running local processes or Docker containers), an application to deploy, a load
//! generator that records every request, and fault injection.
//!
//! The harness observes the product only from outside: through the CLI, the edges and the operating system.
//! It does not depend on the product's code.

pub mod app;
pub mod clients;
pub mod cluster;
pub mod console;
pub mod databases;
pub mod error;
pub mod faults;
pub mod load;
pub mod machine;
pub mod parallel;
pub mod paths;
pub mod services;
pub mod stack;
pub mod stateful;
pub mod wait;

// See `Cargo.toml`.
use regex_syntax as _;
