//! Validates names and explains why a name is invalid. The cluster repeats these checks later.

use std::path::Path;

use temps_core::names::{MAX_NAME_LEN, is_valid_name, is_variable_name};

use crate::invisible;

/// Validates a project, environment or process name.
///
/// # Errors
/// A user-facing explanation of the problem.
pub fn check(kind: &str, name: &str) -> Result<(), String> {
    if is_valid_name(name) {
        return Ok(());
    }
    if name.is_empty() {
        return Err(format!("the {kind} name is empty"));
    }
    if name.len() > MAX_NAME_LEN {
        return Err(format!("the {kind} name \"{name}\" is longer than {MAX_NAME_LEN} characters"));
    }
    let message = format!(
        "the {kind} name \"{name}\" must be lower-case letters, digits and dashes, with no leading or trailing dash"
    );
    let suggested_name = slugify(name);
    Err(if suggested_name.is_empty() {
        message
    } else {
        format!("{message}, for example \"{suggested_name}\"")
    })
}

/// Validates an environment variable name.
///
/// # Errors
/// A user-facing explanation of the problem.
pub fn check_variable_name(name: &str) -> Result<(), String> {
    if is_variable_name(name) {
        return Ok(());
    }
    Err(if name.is_empty() {
        "the variable name is empty".to_owned()
    } else if let Some(description) = invisible::describe_first(name) {
        format!("in the variable name \"{name}\", {description}")
    } else {
        format!(
            "the variable name \"{name}\" may contain only letters, digits and `_`, and must not start with a digit"
        )
    })
}

/// Returns a project name that resembles the directory's name.
pub(crate) fn for_directory(directory: &Path) -> String {
    let absolute_path = directory.canonicalize().unwrap_or_else(|_| directory.to_owned());
    let name = slugify(&absolute_path.file_name().unwrap_or_default().to_string_lossy());
    if is_valid_name(&name) { name } else { "my-app".to_owned() }
}

/// Converts text to a valid name: `My_App` becomes `my-app`.
pub(crate) fn slugify(text: &str) -> String {
    let mut name = String::new();
    for c in text.chars().map(|c| c.to_ascii_lowercase()) {
        if c.is_ascii_alphanumeric() {
            name.push(c);
        } else if !name.ends_with('-') && !name.is_empty() {
            name.push('-');
        }
    }
    name.chars().take(40).collect::<String>().trim_matches('-').to_owned()
}

#[cfg(test)]
mod tests {
    use super::{check, check_variable_name};

    #[test]
    fn explains_invalid_names_and_suggests_fix() {
        assert_eq!(check("project", "my-app"), Ok(()));
        for (name, expected) in [
            ("", "the project name is empty"),
            (
                "My_App",
                "the project name \"My_App\" must be lower-case letters, digits and dashes, with no leading or trailing dash, for example \"my-app\"",
            ),
            (
                "-",
                "the project name \"-\" must be lower-case letters, digits and dashes, with no leading or trailing dash",
            ),
        ] {
            assert_eq!(check("project", name).unwrap_err(), expected);
        }
        assert!(check("project", &"a".repeat(41)).unwrap_err().ends_with("is longer than 40 characters"));
        assert!(check_variable_name("9A").unwrap_err().contains("not start with a digit"));
        assert_eq!(check_variable_name("LOG_LEVEL"), Ok(()));
    }
}
