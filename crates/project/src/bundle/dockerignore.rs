//! Parses `.dockerignore`, which excludes files from the build context.
//!
//! The rules follow Docker's: a pattern is relative to the root directory and also covers everything below a
//! matching directory. The last matching pattern wins, so `!` can re-include a path. `*` and `?` do not match
//! `/`, `**` does, `[a-z]` is a character class, and `\` escapes the next character. Bytes that are not
//! valid UTF-8 count as U+FFFD.

use std::path::Path;

pub(super) const FILE_NAME: &str = ".dockerignore";

/// The patterns of a `.dockerignore` file, in order.
#[derive(Clone, Debug, Default)]
pub(crate) struct DockerIgnore(Vec<Pattern>);

#[derive(Clone, Debug)]
struct Pattern {
    /// A `!` pattern, which re-includes paths that an earlier pattern excluded.
    is_exception: bool,
    tokens: Vec<Token>,
}

/// One token of a parsed pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Token {
    Literal(char),
    /// `?`: any single character except `/`.
    Any,
    /// `*`: any sequence of characters except `/`.
    Star,
    /// `**/`: zero or more directories.
    Directories,
    /// A trailing `**`: any sequence of characters.
    Everything,
    /// A character class such as `[a-z]` or `[^a-z]`.
    Class {
        ranges: Vec<(char, char)>,
        negated: bool,
    },
}

impl DockerIgnore {
    /// Parses the file, skipping malformed patterns such as an unclosed `[`.
    pub(crate) fn parse(text: &[u8]) -> Self {
        let text = text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(text);
        Self(text.split(|b| *b == b'\n').filter_map(parse_line).collect())
    }

    pub(super) fn followed_by(mut self, other: Self) -> Self {
        self.0.extend(other.0);
        self
    }

    /// Returns whether `path`, which is relative to the root, is excluded.
    pub(crate) fn matches(&self, path: &Path) -> bool {
        let path = path.as_os_str().as_encoded_bytes();
        let slash_positions = path.iter().enumerate().filter(|(_, b)| **b == b'/').map(|(i, _)| i);
        // The path itself and each of its ancestors.
        let paths: Vec<&[u8]> =
            std::iter::once(path.len()).chain(slash_positions).map(|end| &path[..end]).collect();
        let mut is_excluded = false;
        for pattern in &self.0 {
            // Skip patterns that cannot change the result.
            if is_excluded == pattern.is_exception
                && paths.iter().any(|path| glob_matches(&pattern.tokens, path))
            {
                is_excluded = !pattern.is_exception;
            }
        }
        is_excluded
    }

    /// Returns whether a `!` pattern could re-include a path below an excluded directory.
    pub(super) fn may_include_below(&self, directory: &Path) -> bool {
        let directory = directory.as_os_str().as_encoded_bytes();
        self.0
            .iter()
            .filter(|pattern| pattern.is_exception)
            .any(|pattern| may_match_below(&pattern.tokens, directory))
    }
}

fn parse_line(raw_line: &[u8]) -> Option<Pattern> {
    if raw_line.starts_with(b"#") {
        return None;
    }
    let line = trim(raw_line);
    let (is_exception, pattern) = match line.strip_prefix(b"!") {
        Some(rest) => (true, trim(rest)),
        None => (false, line),
    };
    let normalized_pattern = normalize(pattern);
    if normalized_pattern.is_empty() {
        return None;
    }
    Some(Pattern { is_exception, tokens: tokenize(&String::from_utf8_lossy(&normalized_pattern))? })
}

/// Trims Unicode white space, as Docker does.
fn trim(text: &[u8]) -> &[u8] {
    std::str::from_utf8(text).map_or(text.trim_ascii(), |text| text.trim().as_bytes())
}

/// Normalizes a pattern like a path: removes leading, trailing and repeated slashes, and resolves `.` and
/// `..`.
fn normalize(pattern: &[u8]) -> Vec<u8> {
    let mut segments: Vec<&[u8]> = Vec::new();
    for part in pattern.split(|b| *b == b'/') {
        match part {
            b"" | b"." => {}
            b".." => {
                segments.pop();
            }
            part => segments.push(part),
        }
    }
    segments.join(&b'/')
}

fn tokenize(pattern: &str) -> Option<Vec<Token>> {
    let mut tokens = Vec::new();
    let mut rest = pattern;
    while !rest.is_empty() {
        tokens.push(match next_char(&mut rest)? {
            ('*', false) if rest.starts_with('*') => {
                rest = &rest[1..];
                rest = rest.strip_prefix('/').unwrap_or(rest);
                if rest.is_empty() { Token::Everything } else { Token::Directories }
            }
            ('*', false) => Token::Star,
            ('?', false) => Token::Any,
            ('[', false) => parse_class(&mut rest)?,
            (character, _) => Token::Literal(character),
        });
    }
    Some(tokens)
}

/// Parses a character class, starting after the opening `[`.
fn parse_class(rest: &mut &str) -> Option<Token> {
    let is_negated = rest.starts_with('^');
    let mut remaining = if is_negated { &rest[1..] } else { *rest };
    let mut ranges = Vec::new();
    loop {
        let low = next_char(&mut remaining)?;
        if low == (']', false) {
            *rest = remaining;
            return (!ranges.is_empty()).then_some(Token::Class { ranges, negated: is_negated });
        }
        let mut high = low.0;
        if let Some(tail) = remaining.strip_prefix('-').filter(|tail| !tail.starts_with(']')) {
            remaining = tail;
            high = next_char(&mut remaining)?.0;
        }
        ranges.push((low.0, high));
    }
}

/// Consumes the next character. Returns the character and whether it was escaped.
fn next_char(remaining: &mut &str) -> Option<(char, bool)> {
    let mut characters = remaining.chars();
    let next = match characters.next()? {
        '\\' => (characters.next()?, true),
        character => (character, false),
    };
    *remaining = characters.as_str();
    Some(next)
}

/// An NFA that tracks which pattern positions are reachable after the input so far. Matching takes O(pattern
/// length * path length).
struct Matcher<'a> {
    tokens: &'a [Token],
    active_states: Vec<bool>,
}

impl<'a> Matcher<'a> {
    fn new(tokens: &'a [Token]) -> Self {
        let mut matcher = Self { tokens, active_states: vec![false; tokens.len() + 1] };
        matcher.active_states[0] = true;
        matcher.skip_empty_matches();
        matcher
    }

    /// Advances the matcher past tokens that can match the empty string.
    fn skip_empty_matches(&mut self) {
        for (i, token) in self.tokens.iter().enumerate() {
            if self.active_states[i] && matches!(token, Token::Star | Token::Directories | Token::Everything)
            {
                self.active_states[i + 1] = true;
            }
        }
    }

    fn step(&mut self, character: char, in_globstar: &mut [bool]) {
        let mut next_states = vec![false; self.active_states.len()];
        let mut next_in_globstar = vec![false; in_globstar.len()];
        for (i, token) in self.tokens.iter().enumerate() {
            let is_active = self.active_states[i];
            match token {
                Token::Literal(expected) => next_states[i + 1] |= is_active && *expected == character,
                Token::Any => next_states[i + 1] |= is_active && character != '/',
                Token::Class { ranges, negated } => {
                    let in_class = ranges.iter().any(|(low, high)| (*low..=*high).contains(&character));
                    next_states[i + 1] |= is_active && character != '/' && in_class != *negated;
                }
                Token::Star => next_states[i] |= is_active && character != '/',
                Token::Everything => next_states[i] |= is_active,
                // A `**/` match must end with a slash.
                Token::Directories => {
                    let in_progress = is_active || in_globstar[i];
                    next_in_globstar[i] |= in_progress;
                    next_states[i + 1] |= in_progress && character == '/';
                }
            }
        }
        self.active_states = next_states;
        in_globstar.copy_from_slice(&next_in_globstar);
        self.skip_empty_matches();
    }
}

/// Returns whether the pattern matches the entire text.
fn glob_matches(tokens: &[Token], text: &[u8]) -> bool {
    let (matcher, _) = run_matcher(tokens, text);
    matcher.active_states[tokens.len()]
}

/// Returns whether the pattern could match a path below `directory`.
fn may_match_below(tokens: &[Token], directory: &[u8]) -> bool {
    let mut prefix = directory.to_vec();
    prefix.push(b'/');
    let (matcher, in_globstar) = run_matcher(tokens, &prefix);
    matcher.active_states[..tokens.len()].iter().any(|active| *active)
        || in_globstar.iter().any(|in_globstar| *in_globstar)
}

fn run_matcher<'a>(tokens: &'a [Token], text: &[u8]) -> (Matcher<'a>, Vec<bool>) {
    let mut matcher = Matcher::new(tokens);
    let mut in_globstar = vec![false; tokens.len()];
    for character in String::from_utf8_lossy(text).chars() {
        matcher.step(character, &mut in_globstar);
    }
    (matcher, in_globstar)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::DockerIgnore;

    fn assert_matches_paths(patterns: &str, excluded: &[&str], included: &[&str]) {
        let rules = DockerIgnore::parse(patterns.as_bytes());
        for path in excluded {
            assert!(rules.matches(Path::new(path)), "{patterns:?} should exclude {path}");
        }
        for path in included {
            assert!(!rules.matches(Path::new(path)), "{patterns:?} should include {path}");
        }
    }

    #[test]
    fn trims_unicode_white_space() {
        assert_matches_paths("a\u{a0}\n\u{a0}b\n!\u{a0}b/c", &["a", "b/d"], &["a\u{a0}", "b/c"]);
    }

    #[test]
    fn wildcards_and_classes_match_whole_characters() {
        assert_matches_paths("caf?", &["café", "caf🦀/a"], &["caf", "cafés"]);
        assert_matches_paths("??", &["éé"], &["é"]);
        assert_matches_paths("[äö]x", &["äx", "öx"], &["üx"]);
        assert_matches_paths("[α-γ]", &["β"], &["δ"]);
        assert_matches_paths("[^ä]", &["ö"], &["ä"]);
    }

    #[test]
    fn patterns_are_anchored_and_cover_descendants() {
        assert_matches_paths("foo", &["foo", "foo/a", "foo/a/b"], &["x/foo", "foobar", "fo"]);
        assert_matches_paths("/foo/", &["foo", "foo/a"], &["x/foo"]);
        assert_matches_paths("./a//b/../c", &["a/c", "a/c/d"], &["a/b", "a"]);
        assert_matches_paths("*/temp*", &["x/temp", "x/temporary/y"], &["temp", "x/y/temp"]);
        assert_matches_paths("*/*/temp*", &["x/y/temp"], &["x/temp"]);
        assert_matches_paths("temp?", &["tempa", "tempb/x"], &["temp", "temp/a", "tempab"]);
        assert_matches_paths("*.go", &["main.go"], &["x/main.go"]);
        assert_matches_paths("**/*.go", &["main.go", "x/main.go", "x/y/main.go"], &["main.gox"]);
        assert_matches_paths("**/foo", &["foo", "x/foo", "x/y/foo/z"], &["xfoo", "x/yfoo"]);
        assert_matches_paths("a/**/b", &["a/b", "a/x/b", "a/x/y/b"], &["ab", "a/xb"]);
        assert_matches_paths("a/**", &["a/b", "a/b/c"], &["b"]);
        assert_matches_paths("**", &["a", "a/b"], &[]);
        assert_matches_paths("a**b", &["ab", "ax/b"], &["axb"]);
        assert_matches_paths("[a-c]x", &["ax", "cx/y"], &["dx", "x"]);
        assert_matches_paths("[^a-c]x", &["dx"], &["ax", "/x"]);
        assert_matches_paths("[]", &[], &["[]", "a"]);
        assert_matches_paths("\\*x", &["*x"], &["ax"]);
        assert_matches_paths("\\#x", &["#x"], &[]);
        assert_matches_paths("a.b+(c)|$", &["a.b+(c)|$"], &["aXb"]);
    }

    #[test]
    fn skips_comments_blank_lines_and_malformed_patterns() {
        assert_matches_paths("# comment\n\n  \n!\n/\n.\n", &[], &["# comment", "a", "."]);
        assert_matches_paths("  foo  \r\n", &["foo"], &[]);
        assert_matches_paths("\u{feff}foo\n", &["foo"], &[]);
        assert_matches_paths(" # no comment\n", &["# no comment"], &[]);
        assert_matches_paths("[a\nb\\\nc\n", &["c"], &["a", "b", "[a"]);
    }

    #[test]
    fn last_matching_pattern_wins() {
        assert_matches_paths("*.md\n!README.md", &["a.md"], &["README.md", "x/a.md"]);
        assert_matches_paths(
            "*.md\n!README*.md\nREADME-secret.md",
            &["a.md", "README-secret.md"],
            &["README-x.md"],
        );
        assert_matches_paths("*.md\nREADME-secret.md\n!README*.md", &["a.md"], &["README-secret.md"]);
        assert_matches_paths(
            "*\n!src\nsrc/tmp",
            &["a", "src/tmp", "src/tmp/x"],
            &["src", "src/main.rs", "src/a/b"],
        );
        assert_matches_paths(
            "node_modules\n!node_modules/keep/**",
            &["node_modules/a"],
            &["node_modules/keep/a/b"],
        );
        assert_matches_paths("*\n! server", &["a"], &["server"]);
    }

    #[test]
    fn enters_excluded_directory_only_if_an_exception_can_match() {
        let may_include = |patterns: &str, path: &str| {
            DockerIgnore::parse(patterns.as_bytes()).may_include_below(Path::new(path))
        };
        assert!(!may_include("node_modules", "node_modules"));
        assert!(!may_include("*\n!src", "node_modules"));
        assert!(may_include("*\n!src/main.rs", "src"));
        assert!(!may_include("*\n!src/main.rs", "sr"));
        assert!(may_include("*\n!src/*/main.rs", "src/a"));
        assert!(!may_include("*\n!src/*/main.rs", "src/a/b"));
        assert!(may_include("*\n!**/keep", "node_modules/a"));
        assert!(may_include("*\n!a**", "a"));
    }

    #[test]
    fn many_wildcards_do_not_backtrack_exponentially() {
        let patterns = "*a".repeat(60);
        assert_matches_paths(&patterns, &[], &[&"a".repeat(59)]);
        assert_matches_paths(&"**/a".repeat(40), &[], &[&"a/".repeat(39)]);
    }
}
