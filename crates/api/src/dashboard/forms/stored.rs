//! The stored settings that a form showed, as the value of a hidden field.

use std::fmt::Debug;

use sha2::{Digest, Sha256};

/// Returns a digest of settings, by which an action notices that somebody has changed them since the page was
/// loaded.
pub(in crate::dashboard) fn digest(settings: impl Debug) -> String {
    hex::encode(&Sha256::digest(format!("{settings:?}"))[..16])
}
