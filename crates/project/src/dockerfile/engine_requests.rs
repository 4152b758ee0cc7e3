//! Finds what a Dockerfile would make the container engine itself request. The firewall for containers covers only
//! the steps of a build, so a preview must not make such requests.

use std::collections::BTreeMap;

use temps_core::text::sanitize;

use super::{base_images, directives, readings};
use crate::pattern::{Pattern, capture, is_match};

/// The build argument that overrides `# syntax=`.
const FRONTEND_ARGUMENT: &str = "BUILDKIT_SYNTAX";
const DOCKERS_FRONTEND: Pattern = r"^(docker\.io/)?docker/dockerfile(:[\w.-]+)?(@sha256:[0-9a-f]{64})?$";
/// An `ADD` instruction. The group has its arguments without the flags.
pub(super) const ADD: Pattern = r"(?is)^(?:ONBUILD\s+)?ADD(?:\s+--[a-z-]+(?:=[!-~]*)?)*\s+(.*)";
/// An engine skips invisible characters, such as a no-break space, before the instruction after `ONBUILD`.
const HIDDEN_TRIGGER: Pattern = r"(?i)^ONBUILD\s+[^a-z\s]";
/// An image from a registry on the machine itself or at a link-local address, in `FROM` or in a flag.
const LOCAL_IMAGE: Pattern = r#"(?i)(?:^FROM\s+(?:--\S+\s+)*|[-=,]from=)["']?((?:localhost|(?:0|127|169\.254)\.[\d.]+|\[[\w:.]+\])(?::\d+)?/[^\s,"']*)"#;
pub(super) const MAX_QUOTED_CHARS: usize = 200;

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
    #[error(
        "a preview cannot use `{0}`, because Temps cannot tell which image that names, and must check the image for \
         downloads; write the instruction on one line with the image's plain name"
    )]
    UnclearImage(String),
    #[error(
        "a preview cannot use `{0}`, because container engines differ in how they read it, which could hide a \
         download; remove any invisible characters, give a here-document a plain name such as `<<EOF`, or move its \
         text to a file"
    )]
    UnclearInstruction(String),
    #[error(
        "a preview cannot use `--platform={0}`, because Temps checks base images for downloads only on the node's \
         own platform; remove the flag"
    )]
    Platform(String),
    #[error(
        "a preview cannot use `ONBUILD {0}`, because Temps cannot check the image that it names for downloads; use \
         a base image without that instruction"
    )]
    IndirectImage(String),
}

/// Checks a whole Dockerfile with its build arguments. Its base images need [`check_trigger`].
///
/// # Errors
/// The first request that the engine would make.
pub fn check(text: &str, arguments: &BTreeMap<String, String>) -> Result<(), EngineRequest> {
    let instructions: Vec<_> =
        readings::all(text)?.into_iter().flatten().map(|instruction| instruction.text).collect();
    // BuildKit also reads the frontend from a file that is a JSON object.
    let json = instructions.first().map(String::as_str).filter(|first| first.starts_with('{'));
    let argument = arguments.get(FRONTEND_ARGUMENT).map(String::as_str);
    directives(text, "syntax").chain(argument).chain(json).try_for_each(check_frontend)?;
    instructions.iter().try_for_each(|instruction| check_instruction(instruction))
}

/// Checks an `ONBUILD` instruction as an image stores it, without that keyword.
///
/// # Errors
/// The first request that the engine would make.
pub fn check_trigger(trigger: &str) -> Result<(), EngineRequest> {
    check(trigger, &BTreeMap::new())?;
    if readings::all(trigger)?.iter().flatten().any(base_images::has_source) {
        return Err(EngineRequest::IndirectImage(sanitize(trigger, MAX_QUOTED_CHARS)));
    }
    Ok(())
}

fn check_frontend(image: &str) -> Result<(), EngineRequest> {
    if is_match(DOCKERS_FRONTEND, image) {
        return Ok(());
    }
    Err(EngineRequest::Frontend(sanitize(image, MAX_QUOTED_CHARS)))
}

pub(super) fn check_instruction(instruction: &str) -> Result<(), EngineRequest> {
    if is_match(HIDDEN_TRIGGER, instruction) {
        return Err(readings::unclear(instruction));
    }
    if let Some(image) = capture(LOCAL_IMAGE, instruction) {
        return Err(EngineRequest::LocalImage(sanitize(image, MAX_QUOTED_CHARS)));
    }
    let arguments = capture(ADD, instruction).unwrap_or_default();
    let words: Vec<_> = arguments.split_whitespace().flat_map(|word| word.split(',')).collect();
    let is_remote = |(index, word): &(usize, &&str)| {
        let start = word.split('/').next().unwrap_or_default();
        let is_source = index + 1 < words.len();
        // The last word is the target, unless the engine has already expanded the target to nothing.
        is_source && may_be_remote(word) || word.contains("://") || is_match("@.*:", start)
    };
    words.iter().enumerate().find(is_remote).map_or(Ok(()), |(_, source)| {
        Err(EngineRequest::Download(sanitize(source.trim_matches(['[', ']', '"']), MAX_QUOTED_CHARS)))
    })
}

/// Every URL and Git remote has a colon before its first slash. A variable or an escape sequence can hide that colon,
/// and a base image can set any variable.
pub(super) fn may_be_remote(source: &str) -> bool {
    source.split('/').next().unwrap_or_default().contains([':', '$', '\\'])
}

#[cfg(test)]
mod tests;
