//! The forms of deployments.

pub(crate) const FORMS: &[&str] = &[];
