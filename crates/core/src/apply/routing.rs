//! Applies changes to what the edges serve: domains, certificates and archived assets.

pub(super) mod archives;
mod certificate_use;
mod claims;
pub(super) mod cluster_domain;
pub(super) mod domains;
