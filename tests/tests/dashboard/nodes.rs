//! The forms of nodes.

pub(crate) const FORMS: &[&str] = &[];
