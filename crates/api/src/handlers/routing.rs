//! Handlers for domains, certificates, assets and request counts.

pub(crate) mod assets;
pub(crate) mod domains;
pub(crate) mod traffic;
