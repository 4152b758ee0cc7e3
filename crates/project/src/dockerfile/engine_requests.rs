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
    let instructions = instructions(text);
    // BuildKit also reads the frontend from a file that is a JSON object.
    let json = instructions.first().map(String::as_str).filter(|first| first.starts_with('{'));
    let argument = arguments.get(FRONTEND_ARGUMENT).map(String::as_str);
    let mut frontends = directives(text, "syntax").chain(argument).chain(json);
    if let Some(frontend) = frontends.find(|frontend| !is_match(DOCKERS_FRONTEND, frontend)) {
        return Err(EngineRequest::Frontend(sanitize(frontend, MAX_QUOTED_CHARS)));
    }
    instructions.iter().try_for_each(|instruction| check_instruction(instruction))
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
mod tests {
    use super::EngineRequest::{Download, Frontend, LocalImage};
    use super::check;

    const URL: &str = "http://example.com/a";

    #[test]
    fn finds_downloads_however_they_are_written() {
        for (text, source) in [
            ("ADD http://example.com/a /a", URL),
            ("add\t--chown=1:1 --link b http://example.com/a /a/", URL),
            (r#"ADD ["b","http://example.com/a","/a/"]"#, URL),
            (r#"ADD ["http\u003a//example.com/a", "/a"]"#, r"http\u003a//example.com/a"),
            ("ADD git@example.com:shop.git#main /a", "git@example.com:shop.git#main"),
            ("ADD --keep-git-dir=true ssh://example.com/shop.git /a", "ssh://example.com/shop.git"),
            ("ARG URL\nADD $URL /a", "$URL"),
            ("ADD ${SCHEME:-http}://example.com/a /a", "${SCHEME:-http}://example.com/a"),
            ("ONBUILD ADD http://example.com/a /a", URL),
            ("AD\\\n# A comment\n\nD ht\\ \r\ntp://example.com/a /a", URL),
            ("\u{feff}# escape=`\nRUN echo \\\nADD `\n  http://example.com/a /a", URL),
            ("RUN <<EOF\necho \\\nEOF\nADD http://example.com/a /a", URL),
            ("ADD <<EOF http://example.com/a /a/\ntext\nEOF", URL),
        ] {
            assert_eq!(check(text, &[].into()), Err(Download(source.to_owned())), "{text}");
        }
    }

    #[test]
    fn finds_other_frontends() {
        for text in [
            "# syntax=example.com/own\nFROM a",
            "\u{feff}#!/bin/build\n# check=skip=all\n #  SYNTAX = example.com/own \nFROM a",
            "// syntax=example.com/own",
        ] {
            assert_eq!(check(text, &[].into()), Err(Frontend("example.com/own".to_owned())), "{text}");
        }
        assert!(matches!(check(r#"{"syntax": "example.com/own"}"#, &[].into()), Err(Frontend(_))));
        let arguments = [("BUILDKIT_SYNTAX".to_owned(), "docker/dockerfile-own".to_owned())].into();
        assert_eq!(check("FROM a", &arguments), Err(Frontend("docker/dockerfile-own".to_owned())));
    }

    #[test]
    fn finds_images_on_the_machine() {
        for (text, image) in [
            ("FROM --platform=linux/amd64 localhost:5000/a AS b", "localhost:5000/a"),
            ("COPY --from=127.0.0.1/a:1 / /", "127.0.0.1/a:1"),
            ("RUN --mount=type=bind,from=[::1]:5000/a,target=/a true", "[::1]:5000/a"),
        ] {
            assert_eq!(check(text, &[].into()), Err(LocalImage(image.to_owned())), "{text}");
        }
    }

    #[test]
    fn accepts_local_files_and_downloads_by_steps() {
        let text = "# syntax=docker/dockerfile:1.7-labs\nFROM registry.example.com:5000/a\n\
                    ADD --chown=app:app . $HOME\nADD target/${NAME}.jar ${HOME}/app.jar\nADD [\"a b\", \"/c\"]\n\
                    # ADD http://example.com/a /a\nCOPY $FILE /a\nRUN curl -O http://example.com/a\n\
                    RUN apk \\\n  add --repository http://example.com/edge $PACKAGES curl\n\
                    COPY <<EOF /a\n# syntax=own\nEOF\n";
        assert_eq!(check(text, &[].into()), Ok(()));
    }
}
