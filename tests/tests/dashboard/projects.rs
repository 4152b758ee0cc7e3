//! The forms of projects.

pub(crate) const FORMS: &[&str] = &[];
