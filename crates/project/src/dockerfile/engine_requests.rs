//! Finds what a Dockerfile would make the container engine itself request. The firewall for containers covers only
//! the steps of a build, so a preview must not make such requests.

use std::collections::BTreeMap;

use temps_core::text::sanitize;

use super::{directives, instructions};
use crate::pattern::{Pattern, capture, is_match};

/// The build argument that overrides `# syntax=`.
const FRONTEND_ARGUMENT: &str = "BUILDKIT_SYNTAX";
const DOCKERS_FRONTEND: Pattern = r"^(docker\.io/)?docker/dockerfile(:[\w.-]+)?(@sha256:[0-9a-f]{64})?$";
/// An `ADD` instruction. The group has its arguments without the flags.
const ADD: Pattern = r"(?is)^(?:ONBUILD\s+)?ADD(?:\s+--[a-z-]+(?:=\S*)?)*\s+(.*)";
/// An image from a registry on the machine itself or at a link-local address, in `FROM` or in a flag.
const LOCAL_IMAGE: Pattern = r#"(?i)(?:^FROM\s+(?:--\S+\s+)*|[-=,]from=)["']?((?:localhost|(?:0|127|169\.254)\.[\d.]+|\[[\w:.]+\])(?::\d+)?/[^\s,"']*)"#;
const MAX_QUOTED_CHARS: usize = 200;

/// A request that a preview may not make.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum EngineRequest {
    #[error(
        "a preview cannot `ADD {0}`, because the container engine would download a URL from outside the firewall; \
         download it with `RUN`, or use `COPY` for a file of the project"
    )]
    Download(String),
    #[error(
        "a preview cannot use the Dockerfile frontend `{0}`, because it could make the container engine download \
         from outside the firewall; use `# syntax=docker/dockerfile:1`, and download with `RUN`"
    )]
    Frontend(String),
    #[error(
        "a preview cannot use the image `{0}`, because the container engine would pull it from an address that the \
         firewall closes; use a registry that has a public or private network address"
    )]
    LocalImage(String),
}

/// Checks a whole Dockerfile with its build arguments. The `ONBUILD` instructions of its base images are not known
/// here.
///
/// # Errors
/// The first request that the engine would make.
pub fn check(text: &str, arguments: &BTreeMap<String, String>) -> Result<(), EngineRequest> {
    // Check both readings of `# escape=`. Whether the engine honours it depends on the lines before it, on the
    // frontend's version, and on whether a retry has blanked `# syntax=`.
    let backtick = directives(text, "escape").any(|value| value == "`").then_some('`');
    let escapes = backtick.into_iter().chain(['\\']);
    let instructions: Vec<_> = escapes.flat_map(|escape| instructions(text, escape)).collect();
    // BuildKit also reads the frontend from a file that is a JSON object.
    let json = instructions.first().map(String::as_str).filter(|first| first.starts_with('{'));
    let argument = arguments.get(FRONTEND_ARGUMENT).map(String::as_str);
    directives(text, "syntax").chain(argument).chain(json).try_for_each(check_frontend)?;
    instructions.iter().try_for_each(|instruction| check_instruction(instruction))
}

/// Checks the image of a frontend.
///
/// # Errors
/// Fails for any frontend but Docker's.
pub fn check_frontend(image: &str) -> Result<(), EngineRequest> {
    if is_match(DOCKERS_FRONTEND, image) {
        return Ok(());
    }
    Err(EngineRequest::Frontend(sanitize(image, MAX_QUOTED_CHARS)))
}

/// Checks one instruction.
///
/// # Errors
/// The request that the engine would make.
pub fn check_instruction(instruction: &str) -> Result<(), EngineRequest> {
    if let Some(image) = capture(LOCAL_IMAGE, instruction) {
        return Err(EngineRequest::LocalImage(sanitize(image, MAX_QUOTED_CHARS)));
    }
    let arguments = capture(ADD, instruction).unwrap_or_default();
    let words: Vec<_> = arguments.split_whitespace().flat_map(|word| word.split(',')).collect();
    let is_remote = |(index, word): &(usize, &&str)| {
        // Every URL and Git remote has a colon before its first slash. A variable or an escape sequence can hide
        // that colon, and a base image can set any variable.
        let start = word.split('/').next().unwrap_or_default();
        let is_source = index + 1 < words.len();
        // The last word is the target, unless the engine has already expanded the target to nothing.
        is_source && start.contains([':', '$', '\\']) || word.contains("://") || is_match("@.*:", start)
    };
    words.iter().enumerate().find(is_remote).map_or(Ok(()), |(_, source)| {
        Err(EngineRequest::Download(sanitize(source.trim_matches(['[', ']', '"']), MAX_QUOTED_CHARS)))
    })
}

#[cfg(test)]
mod tests;
