//! The forms of access.

pub(crate) const FORMS: &[&str] = &[];
