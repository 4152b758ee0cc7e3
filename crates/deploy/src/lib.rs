//! Deploys a directory or an image through the cluster's API, and prints the progress and the outcome.
//!
//! `temps deploy` and the hook behind `git push` both use this crate, so they behave and print alike. A caller
//! describes a [`job::DeployJob`], passes it to [`submit()`], and then calls [`follow`]. The caller also provides the
//! client and the [`screen::Screen`]: this crate knows neither the command line nor the user's settings.

mod address;
pub mod confirmation;
pub mod connection;
mod databases;
pub mod exit;
pub mod failure;
pub mod job;
pub mod json;
pub mod needs;
pub mod outcome;
pub mod port;
pub mod previews;
mod pushed;
pub mod review;
pub mod risks;
pub mod runtimes;
pub mod screen;
pub mod services;
pub mod source;
mod submit;
pub mod summary;
pub mod timeline;
pub mod versions;
pub mod waits;
pub mod warnings;
pub mod watch;

pub use exit::{Code, Failure};
pub use outcome::WaitUntil;
pub use pushed::{Deployer, PastDeployment, PushedCommit, SubmittedDeployment};
pub use screen::escape;
pub use submit::{SubmitOptions, follow, is_done, submit};
