//! Deployments, their artifacts and instances, and the evidence for and against a release.

pub(super) mod artifact;
pub(super) mod broken_path;
pub(super) mod cause;
pub(super) mod commit;
pub(super) mod deployment;
pub(super) mod deployment_traffic;
pub(super) mod evidence;
pub(super) mod excuse;
pub(super) mod finding;
pub(super) mod incidents;
pub(super) mod instance;
pub(super) mod order;
pub(super) mod origin;
pub(super) mod reason;
pub(super) mod smoke_test;
pub(super) mod timings;
pub(super) mod verdict;
pub(super) mod worker_errors;
