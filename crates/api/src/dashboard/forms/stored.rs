//! The stored settings that a form showed, as the value of a hidden field.

use std::fmt::Debug;

use sha2::{Digest, Sha256};

use super::value::Text;

/// A digest of settings, by which an action notices that somebody has changed them since the page was loaded.
#[derive(PartialEq, Eq)]
pub(in crate::dashboard) struct Stored(String);

impl Stored {
    pub(in crate::dashboard) fn of(settings: impl Debug) -> Self {
        Self(hex::encode(&Sha256::digest(format!("{settings:?}"))[..16]))
    }
}

impl Text for Stored {
    fn parse(text: &str) -> Result<Self, String> {
        Ok(Self(text.to_owned()))
    }

    fn format(&self) -> String {
        self.0.clone()
    }
}
