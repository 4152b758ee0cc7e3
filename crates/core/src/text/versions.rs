//! Orders tag names by the precedence of semantic versions. Tags are looser than that standard: they have a
//! prefix, any count of numbers, and pre-releases such as `1.2rc1`.

use std::cmp::Ordering;

/// Words that mark a pre-release even after a single number, where other letters may be part of a hash.
const PRE_RELEASE_WORDS: [&str; 5] = ["alpha", "beta", "dev", "pre", "rc"];
const SEPARATORS: [char; 3] = ['.', '-', '_'];

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Version<'a> {
    /// Has no trailing zeros, so that `1.2` equals `1.2.0`.
    numbers: Vec<u64>,
    is_release: bool,
    pre_release: Vec<Identifier<'a>>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Identifier<'a> {
    Number(u64),
    Word(&'a str),
}

/// Compares names such as `v1.9` and `v1.10-rc.1`. Returns `None` unless both are versions with the same prefix.
#[must_use]
pub fn compare_versions(a: &str, b: &str) -> Option<Ordering> {
    let ((prefix_a, a), (prefix_b, b)) = (split_prefix(a)?, split_prefix(b)?);
    (prefix_a == prefix_b).then(|| a.cmp(&b))
}

/// Whether a branch or tag names a lower version than another. A single number, as in `fix-12`, is usually that of
/// a ticket, so it counts only after a `v`.
pub(crate) fn is_lower_version(a: &str, b: &str) -> bool {
    let is_release = |name: &str| {
        split_prefix(name).is_some_and(|(prefix, _)| {
            prefix.ends_with('v') || name.trim_start_matches(prefix).contains(SEPARATORS)
        })
    };
    compare_versions(a, b) == Some(Ordering::Less) && (is_release(a) || is_release(b))
}

/// Splits off the shortest prefix that leaves a version. Build metadata, as in `1.0+7`, is ignored.
fn split_prefix(name: &str) -> Option<(&str, Version<'_>)> {
    name.match_indices(|c: char| c.is_ascii_digit()).find_map(|(start, _)| {
        let (prefix, rest) = name.split_at(start);
        Some((prefix, parse(rest.split('+').next()?)?))
    })
}

fn parse(text: &str) -> Option<Version<'_>> {
    let end = text.find(|c: char| !c.is_ascii_digit() && !SEPARATORS.contains(&c)).unwrap_or(text.len());
    let (release, suffix) = text.split_at(end);
    let release = release.trim_end_matches(SEPARATORS);
    let mut numbers: Vec<u64> = release.split(SEPARATORS).map(|n| n.parse().ok()).collect::<Option<_>>()?;
    while numbers.last() == Some(&0) {
        numbers.pop();
    }
    let pre_release = identifiers(suffix);
    let is_version = match pre_release.first() {
        None => true,
        // `1.2.post1` follows its release.
        Some(Identifier::Word("post") | Identifier::Number(_)) => false,
        Some(Identifier::Word(word)) => release.contains('.') || PRE_RELEASE_WORDS.contains(word),
    };
    is_version.then_some(Version { numbers, is_release: pre_release.is_empty(), pre_release })
}

/// Also splits between letters and digits, so that `rc10` is above `rc9`.
fn identifiers(suffix: &str) -> Vec<Identifier<'_>> {
    let mut identifiers = Vec::new();
    for mut part in suffix.split(SEPARATORS) {
        while let Some(first) = part.chars().next() {
            let end = part.find(|c: char| c.is_ascii_digit() != first.is_ascii_digit()).unwrap_or(part.len());
            let (run, rest) = part.split_at(end);
            identifiers.push(run.parse().map_or(Identifier::Word(run), Identifier::Number));
            part = rest;
        }
    }
    identifiers
}

#[cfg(test)]
mod tests {
    use std::cmp::Ordering::Equal;

    use super::compare_versions;

    #[test]
    fn orders_versions_and_pre_releases() {
        for ascending in [
            "v1.0.0-alpha v1.0.0-alpha.1 v1.0.0-alpha.beta v1.0.0-beta.2 v1.0.0-beta.11 v1.0.0-rc.1 v1.0.0",
            "v1.2 v1.2.1 v1.9 v1.10 v2-rc1 v2 v8.0.1 v9.0.0-rc.9 v9.0.0-rc.10 v9.0.0+build.1",
            "1.2.3a1 1.2.3b1 1.2.3rc9 1.2.3rc10 1.2.3 1.2.3-1",
            "release-2025-12-01 release-2026-01-31",
            "k8s-v1.2-rc1 k8s-v1.2 k8s-v1.10",
        ] {
            let names: Vec<_> = ascending.split(' ').collect();
            for (i, a) in names.iter().enumerate() {
                for (j, b) in names.iter().enumerate() {
                    assert_eq!(compare_versions(a, b), Some(i.cmp(&j)), "{a} {b}");
                }
            }
        }
        assert_eq!(compare_versions("v1.2", "v1.2.0+7"), Some(Equal));
    }

    #[test]
    fn compares_only_versions_of_one_scheme() {
        for (a, b) in
            [("shop-1", "blog-2"), ("v1", "main"), ("build-3fa9c", "build-9bc1d"), ("1.2.post1", "1.2")]
        {
            assert_eq!(compare_versions(a, b), None, "{a} {b}");
        }
    }
}
