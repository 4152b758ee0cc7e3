//! Naming rules for projects, environments, processes, volumes, nodes, tokens, variables and secrets.

mod existence;
mod similar;

pub(crate) use existence::check_existing;
pub use existence::{BUILT_IN_ENVIRONMENTS, Declared, check_new, check_request};
pub use similar::{closest_match, is_near_miss};

pub const MAX_NAME_LEN: usize = 40;

/// Whether `name` consists of 1 to [`MAX_NAME_LEN`] lower-case letters, digits and inner dashes.
#[must_use]
pub fn is_valid_name(name: &str) -> bool {
    let is_allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
    (1..=MAX_NAME_LEN).contains(&name.len())
        && name.bytes().all(is_allowed)
        && !name.starts_with('-')
        && !name.ends_with('-')
}

/// Whether `name` is a valid environment variable name: letters, digits and `_`, not starting with a digit.
#[must_use]
pub fn is_variable_name(name: &str) -> bool {
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b == b'_';
    name.bytes().next().is_some_and(|first| !first.is_ascii_digit()) && name.bytes().all(is_allowed)
}

pub const MAX_SECRET_NAME_LEN: usize = 128;

/// Whether `name` is a valid secret name: letters, digits, dots, dashes and underscores, not starting with a
/// dot. Secret names are also used as file names.
#[must_use]
pub fn is_secret_name(name: &str) -> bool {
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b"._-".contains(&b);
    (1..=MAX_SECRET_NAME_LEN).contains(&name.len()) && name.bytes().all(is_allowed) && !name.starts_with('.')
}

#[cfg(test)]
mod tests {
    use super::{is_secret_name, is_valid_name, is_variable_name};

    #[test]
    fn validates_secret_names() {
        for name in ["DB_PASSWORD", "tls.key", "a-b"] {
            assert!(is_secret_name(name), "{name}");
        }
        for name in ["", ".env", "a/b", "a b", "ä", &"a".repeat(129)] {
            assert!(!is_secret_name(name), "{name}");
        }
    }

    #[test]
    fn validates_names() {
        for name in ["a", "my-app", "9", "web2", &"a".repeat(40)] {
            assert!(is_valid_name(name), "{name}");
        }
        for name in ["", "-a", "a-", "-", "ä", "a b", "a.b", "A", &"a".repeat(41)] {
            assert!(!is_valid_name(name), "{name}");
        }
    }

    #[test]
    fn validates_variable_names() {
        for name in ["A", "_x", "LOG_LEVEL", "a9"] {
            assert!(is_variable_name(name), "{name}");
        }
        for name in ["", "9A", "A-B", "A B", "Ä", "A\0", "A="] {
            assert!(!is_variable_name(name), "{name:?}");
        }
    }
}
