//! Resolves `[build] context`, which selects an upload directory other than the one containing `temps.toml`.

use std::cmp::Reverse;
use std::path::Path;

use crate::directory::with_forward_slashes;
use crate::dockerfile::{self, Dockerfile};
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

/// Returns the path in the repository of the directory to upload. `directory` is that of `temps.toml`.
#[must_use]
pub fn path_in_repository(directory: &str, build: &BuildRules) -> Option<String> {
    let context = build.context.as_deref().unwrap_or_default();
    let mut parts = Vec::new();
    for part in
        directory.split('/').chain(context.split(['/', '\\'])).filter(|part| !matches!(*part, "" | "."))
    {
        match part {
            ".." => _ = parts.pop()?,
            name => parts.push(name),
        }
    }
    Path::new(context).is_relative().then(|| parts.join("/"))
}

/// Returns the `context` that the directory's Dockerfile needs, if a parent in the same repository has more of the
/// paths that it copies.
pub(crate) fn needed_by_dockerfile(directory: &Directory) -> Option<String> {
    let inputs = Dockerfile::parse(&dockerfile::read(directory, DOCKERFILE), None).inputs;
    let count_in = |context: &str| {
        let base = directory.join(context);
        let paths = inputs.iter().map(|input| input.trim_start_matches('/')).filter(|path| !path.is_empty());
        paths.filter(|path| base.has_file(path) || base.join(path).is_dir()).count()
    };
    let is_top = |context: &str| {
        directory.join(context).has_file(".git") || directory.join(context).join(".git").is_dir()
    };
    let contexts: Vec<_> = (0..=MAX_PARENT_LEVELS).map(|levels| vec![".."; levels].join("/")).collect();
    let in_repository = contexts.get(..=contexts.iter().position(|context| is_top(context))?)?;
    let best = in_repository.iter().min_by_key(|context| Reverse(count_in(context)))?;
    (!best.is_empty()).then(|| best.clone())
}

/// Searches the parent directories for the Dockerfile. If it is found, returns the matching `context` value.
pub(crate) fn find_in_parents(directory: &Directory, dockerfile: &str) -> Option<String> {
    let mut contexts = (1..=MAX_PARENT_LEVELS).map(|levels| vec![".."; levels].join("/"));
    contexts.find(|context| directory.join(context).has_file(dockerfile))
}
