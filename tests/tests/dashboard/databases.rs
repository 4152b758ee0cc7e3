//! The forms of databases.

pub(crate) const FORMS: &[&str] = &[];
