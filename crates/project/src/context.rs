//! Resolves `[build] context`, which selects an upload directory other than the one containing `temps.toml`.

use crate::directory::with_forward_slashes;
use crate::file::{BuildRules, DOCKERFILE};
use crate::{Directory, ProjectError};

/// Number of parent directories to search if the Dockerfile is not at its configured path.
const MAX_PARENT_LEVELS: usize = 8;

/// Returns the directory to upload. `config_dir` is the directory containing `temps.toml`. A Dockerfile in
/// `config_dir` is used unless `temps.toml` specifies another.
///
/// # Errors
/// [`ProjectError`] if the configured context is not a directory.
pub fn resolve(config_dir: &Directory, build: &mut BuildRules) -> Result<Directory, ProjectError> {
    let Some(context) = &build.context else { return Ok(config_dir.clone()) };
    let to_error = |error: std::io::Error| {
        let display_path = config_dir.path().display();
        ProjectError::new(format!("the build context \"{context}\" cannot be used: {error}")).help(format!(
            "set `context` to the directory to upload, relative to {display_path}, such as \"../..\""
        ))
    };
    let context_dir = config_dir.join(context).canonical().map_err(to_error)?;
    let config_dir = config_dir.canonical().map_err(to_error)?;
    if build.dockerfile.is_none()
        && let Ok(relative_path) = config_dir.path().strip_prefix(context_dir.path())
        && config_dir.has_file(DOCKERFILE)
    {
        build.dockerfile = with_forward_slashes(relative_path.join(DOCKERFILE)).to_str().map(str::to_owned);
    }
    Ok(context_dir)
}

/// Searches the parent directories for the Dockerfile. If it is found, returns the matching `context` value.
pub(crate) fn find_in_parents(directory: &Directory, dockerfile: &str) -> Option<String> {
    let mut contexts = (1..=MAX_PARENT_LEVELS).map(|levels| vec![".."; levels].join("/"));
    contexts.find(|context| directory.join(context).has_file(dockerfile))
}
