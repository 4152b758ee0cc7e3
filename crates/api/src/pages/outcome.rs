//! What came of a form, as the address of the page after it says it.
//!
//! Anybody can write such an address, so each sentence is ours, and names only what is on the page.

use axum::response::{IntoResponse, Redirect};
use serde::Deserialize;
use tonic::Status;

use super::Page;

/// There was nothing to change.
pub(super) const UNCHANGED: &str = "unchanged";
/// Archived assets were purged.
pub(super) const PURGED: &str = "purged";

/// What the address says.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Outcome {
    /// A word that the page knows.
    pub(super) came: String,
    /// What it came of.
    pub(super) of: String,
}

impl Outcome {
    /// What is said where it does not matter of what.
    pub(super) fn text(&self) -> &'static str {
        match self.came.as_str() {
            UNCHANGED => "Nothing was changed, because it was already so.",
            PURGED => {
                "Purged. Remaining archives may hold the same files, and a live release still serves its own."
            }
            _ => "",
        }
    }
}

/// Leads back to a page, which says what came of a form.
pub(super) fn back(at: &str, came: &str, of: &str) -> Page {
    let pairs = [("came", came), ("of", of)];
    let query =
        serde_urlencoded::to_string(pairs.iter().filter(|(_, value)| !value.is_empty()).collect::<Vec<_>>());
    let query = query.map_err(|why| Status::internal(why.to_string()))?;
    let at = if query.is_empty() { at.to_owned() } else { format!("{at}?{query}") };
    Ok(Redirect::to(&at).into_response())
}
