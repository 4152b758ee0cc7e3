//! `[build] context`: the directory that is sent, if it is not the one with `temps.toml`.

use crate::file::{BuildRules, DOCKERFILE};
use crate::{Directory, Unclear};

/// In how many parent directories to look for a Dockerfile that is not where temps.toml says.
const LEVELS: usize = 8;

/// The directory that is sent; `beside` is the one with `temps.toml`. The Dockerfile beside that file is
/// used, unless the file names another one.
///
/// # Errors
/// [`Unclear`] if the context that the file names is not a directory.
pub fn of(beside: &Directory, build: &mut BuildRules) -> Result<Directory, Unclear> {
    let Some(context) = &build.context else { return Ok(beside.clone()) };
    let refused = |why: std::io::Error| {
        let shown = beside.path().display();
        Unclear::new(format!("the build context \"{context}\" cannot be used: {why}"))
            .help(format!("it is the path from {shown} to the directory that is sent, such as \"../..\""))
    };
    let top = beside.join(context).canonical().map_err(refused)?;
    let beside = beside.canonical().map_err(refused)?;
    if build.dockerfile.is_none()
        && let Ok(below) = beside.path().strip_prefix(top.path())
        && beside.has_file(DOCKERFILE)
    {
        build.dockerfile = below.join(DOCKERFILE).to_str().map(str::to_owned);
    }
    Ok(top)
}

/// The context with which a Dockerfile in a parent directory would be found.
pub(crate) fn found_above(directory: &Directory, dockerfile: &str) -> Option<String> {
    let mut contexts = (1..=LEVELS).map(|levels| vec![".."; levels].join("/"));
    contexts.find(|context| directory.join(context).has_file(dockerfile))
}
