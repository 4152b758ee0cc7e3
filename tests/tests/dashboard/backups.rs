//! The forms of backups.

pub(crate) const FORMS: &[&str] = &[];
