//! Requests for files that the chosen release does not have. See `docs/design/assets.md`.

pub(crate) mod archive;
pub(crate) mod body;
pub(crate) mod miss;
pub(crate) mod recent;
pub(crate) mod response;
