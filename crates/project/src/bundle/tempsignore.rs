//! Parses `.tempsignore`, which excludes files from a bundle.
//!
//! The syntax is that of `.gitignore`, and `!` also includes a path that Git ignores. Unlike Git, this accepts
//! `./name` and stray white space, and rejects malformed patterns, because skipping one would deploy files that
//! the user meant to exclude. `.git` is always excluded.

use std::path::Path;

use super::BundleError;
use super::patterns::{Case, PathKind, PatternMatch, Patterns, split_lines, syntax_error};
use crate::Directory;
use crate::invisible::is_invisible;

pub const FILE_NAME: &str = ".tempsignore";

#[derive(Debug, thiserror::Error)]
#[error("{FILE_NAME}:{line}: \"{pattern}\" is not a valid pattern: {reason}")]
pub struct IgnoreError {
    /// 1-based line number.
    line: usize,
    pattern: String,
    reason: String,
}

/// The patterns of a `.tempsignore` file.
#[derive(Debug)]
pub(super) struct TempsIgnore(Patterns);

/// Returns a pattern that excludes `path`, which is relative to the root.
pub(super) fn pattern_for(path: &Path) -> String {
    // Replace each run of characters that have a meaning in patterns with a single `*`.
    let is_literal =
        |c: char| !c.is_control() && !matches!(c, '*' | '?' | '[' | '!' | '\\' | char::REPLACEMENT_CHARACTER);
    let mut pattern = "/".to_owned();
    for c in path.to_string_lossy().chars() {
        if is_literal(c) {
            pattern.push(c);
        } else if !pattern.ends_with('*') {
            pattern.push('*');
        }
    }
    // The parser trims trailing whitespace, so use `*` to match that whitespace.
    let end = pattern.trim_end().len();
    if end < pattern.len() {
        pattern.truncate(end);
        if !pattern.ends_with('*') {
            pattern.push('*');
        }
    }
    pattern
}

impl TempsIgnore {
    pub(super) fn parse(root: &Directory, text: &[u8]) -> Result<Self, BundleError> {
        let mut patterns = Vec::new();
        for (line, number) in split_lines(text).iter().zip(1..) {
            for pattern in readings(line).filter(|line| !line.is_empty() && !line.starts_with('#')) {
                if let Some(reason) = find_error(pattern) {
                    return Err(IgnoreError { line: number, pattern: pattern.to_owned(), reason }.into());
                }
                let (mark, path) = pattern.split_at(usize::from(pattern.starts_with('!')));
                let path = if path.starts_with("./") { &path[1..] } else { path };
                patterns.push(format!("{mark}{path}"));
            }
        }
        let patterns = Patterns::new(patterns, Case::Sensitive);
        patterns.map(Self).map_err(|error| BundleError::invalid_file(root, FILE_NAME, error))
    }

    /// Returns whether `path`, which is relative to the root, is excluded.
    pub(super) fn matches(&self, path: &Path, kind: PathKind) -> bool {
        path.ends_with(".git")
            || self.0.find_match(&path.to_string_lossy(), kind) == Some(PatternMatch::Excluded)
    }

    /// Returns whether a `!` pattern includes `path`.
    pub(super) fn has_exception_for(&self, path: &Path, kind: PathKind) -> bool {
        self.0.find_match(&path.to_string_lossy(), kind) == Some(PatternMatch::Included)
    }

    /// Returns the `!` patterns that give a path from the root, rather than a name at any depth.
    pub(super) fn anchored_exceptions(&self) -> impl Iterator<Item = &str> {
        self.0
            .exceptions()
            .filter(|path| path.trim_end_matches('/').contains('/') && !path.starts_with("**/"))
    }
}

fn find_error(pattern: &str) -> Option<String> {
    // A Windows path would be read as a name with escaped letters, and match nothing.
    let mut escaped = pattern.split('\\').skip(1);
    if escaped.any(|rest| {
        !rest.starts_with(['*', '?', '[', ']', '!', '#', ' ']) || rest.starts_with("*.") || rest == "*"
    }) {
        return Some("separate directories with `/`, not `\\`".to_owned());
    }
    syntax_error(pattern)
}

/// Returns the line, and the line without surrounding spaces and invisible characters if that differs. They are
/// usually an accident, but can be part of a file's name. Neither file may be uploaded.
fn readings(line: &str) -> impl Iterator<Item = &str> {
    let line = line.trim_ascii_end();
    let trimmed = line.trim_matches(|c: char| c.is_whitespace() || is_invisible(c));
    std::iter::once(line).chain((trimmed != line).then_some(trimmed))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::{BundleError, Directory, PathKind, TempsIgnore, pattern_for};

    fn parse(text: &[u8]) -> Result<TempsIgnore, BundleError> {
        TempsIgnore::parse(&Directory::local("."), text)
    }

    #[test]
    fn matches_supported_patterns() {
        let text = b"# build output\r\n\n*.log\ntarget/\n/config/local.toml\n/top\nsrc/*/tmp*\n.env\n";
        let rules = parse(text).unwrap();
        for (path, kind, excluded) in [
            ("a.log", PathKind::Other, true),
            ("deep/er/b.log", PathKind::Other, true),
            ("a.log.txt", PathKind::Other, false),
            ("target", PathKind::Directory, true),
            ("crates/target", PathKind::Directory, true),
            ("target", PathKind::Other, false),
            ("config/local.toml", PathKind::Other, true),
            ("x/config/local.toml", PathKind::Other, false),
            ("top", PathKind::Other, true),
            ("x/top", PathKind::Other, false),
            ("src/a/tmp1", PathKind::Other, true),
            ("src/a/b/tmp1", PathKind::Other, false),
            (".env", PathKind::Other, true),
            (".envrc", PathKind::Other, false),
            (".git", PathKind::Directory, true),
            ("sub/.git", PathKind::Other, true),
            (".gitignore", PathKind::Other, false),
        ] {
            assert_eq!(rules.matches(Path::new(path), kind), excluded, "{path}");
        }
    }

    #[test]
    fn invisible_characters_around_a_pattern_do_not_disable_it() {
        let text = "a\u{a0}\r\n\u{a0}b\n  c\nd/\u{200b}\n\u{a0}\n";
        let rules = parse(text.as_bytes()).unwrap();
        for path in ["a", "a\u{a0}", "b", "c", "x/d"] {
            assert!(rules.matches(Path::new(path), PathKind::Directory), "{path:?}");
        }
        assert!(!rules.matches(Path::new("e"), PathKind::Directory));
    }

    #[test]
    fn matches_the_syntax_of_git_and_of_earlier_versions() {
        for (text, excluded, kept) in [
            ("*.log\n!keep.log", "a.log", "keep.log"),
            ("*.log\n!./keep.log", "a/keep.log", "keep.log"),
            ("docs/**/old", "docs/a/b/old", "old"),
            ("a?", "ab", "abc"),
            ("*.py[co]", "a.pyc", "a.py"),
            ("\\[id].js", "[id].js", "i.js"),
            ("./top", "top", "a/top"),
            ("{a,b}", "{a,b}", "a"),
            ("{{name}", "{{name}", "name"),
            ("a]\t", "a]", "a"),
            ("end.", "a/end.", "end"),
            ("*.", "a/end.", "end"),
            ("a\rb\r", "b", "c"),
            ("/\n./\n.\nb", "b", "a"),
            ("!.git", ".git", "a"),
        ] {
            let rules = parse(text.as_bytes()).unwrap();
            let matches = [excluded, kept].map(|path| rules.matches(Path::new(path), PathKind::Other));
            assert_eq!(matches, [true, false], "{text:?}");
        }
        let latin1 = <std::ffi::OsStr as std::os::unix::ffi::OsStrExt>::from_bytes(b"caf\xe9");
        assert!(parse(b"caf\xe9\n").unwrap().matches(Path::new(latin1), PathKind::Other));
    }

    #[test]
    fn rejects_malformed_patterns_with_line_number() {
        for (text, message) in [
            (
                "a\n[b\n",
                ".tempsignore:2: \"[b\" is not a valid pattern: unclosed character class; missing ']'",
            ),
            (
                "a\\key",
                ".tempsignore:1: \"a\\key\" is not a valid pattern: separate directories with `/`, not `\\`",
            ),
            (
                "a\\*.sql",
                ".tempsignore:1: \"a\\*.sql\" is not a valid pattern: separate directories with `/`, not `\\`",
            ),
            (&"a*\n".repeat(5_001), "cannot read ./.tempsignore: it has too many patterns with wildcards"),
        ] {
            assert_eq!(parse(text.as_bytes()).unwrap_err().to_string(), message);
        }
    }

    #[test]
    fn generated_pattern_excludes_its_path() {
        for (path, pattern) in [
            ("pgdata", "/pgdata"),
            ("a/id_rsa", "/a/id_rsa"),
            ("a/wh[at]?!/x ", "/a/wh*at]*/x*"),
            ("#a\n", "/#a*"),
        ] {
            assert_eq!(pattern_for(Path::new(path)), pattern);
            let rules = parse(pattern.as_bytes()).unwrap();
            assert!(rules.matches(Path::new(path), PathKind::Other), "{path:?}");
            assert!(!rules.matches(Path::new("b").join(path).as_path(), PathKind::Other), "{path:?}");
        }
    }

    #[test]
    fn many_wildcards_do_not_backtrack_exponentially() {
        let rules = parse("*a".repeat(50).as_bytes()).unwrap();
        assert!(!rules.matches(Path::new(&"a".repeat(49)), PathKind::Other));
    }
}
