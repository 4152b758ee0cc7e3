//! Picks the image tag of a tool, such as Node or Python, that satisfies a version range.

use std::cmp::Reverse;

use nodejs_semver::Range;
use pep440_rs::VersionSpecifier;

use super::version::parse_exact_version;

/// Node's known release lines. A version that is not listed can still be picked if the range mentions it.
pub(super) const NODE_LINES: &[&str] = &["10", "12", "14", "16", "18", "20", "22", "24", "25", "26"];
pub(super) const PNPM_LINES: &[&str] = &["7", "8", "9", "10", "11", "12"];
pub(super) const PYTHON_LINES: &[&str] = &["3.7", "3.8", "3.9", "3.10", "3.11", "3.12", "3.13", "3.14"];
pub(super) const RUBY_LINES: &[&str] = &["2.6", "2.7", "3.0", "3.1", "3.2", "3.3", "3.4", "4.0"];
/// Placeholder for the missing parts of a tag. The tag `20` means the newest release of its line, so it is tested
/// as 20.98.98. That is later than any real release, but below an upper bound such as `<20.99`.
const NEWEST: u64 = 98;
const MAX_RANGE_BYTES: usize = 256;

/// Picks a tag for one of npm's ranges, such as `>=18 <21` or `^20.1`.
pub(super) fn npm_tag(range: &str, default: &str, lines: &[&str]) -> Option<String> {
    pick(range, default, lines, |tag| npm_allows(range, tag))
}

/// Picks a tag for a range such as `>=3.10,!=3.13.*`. Poetry's `^`, `~` and `||` work as in npm.
pub(super) fn pep440_tag(range: &str, default: &str, lines: &[&str]) -> Option<String> {
    pick(range, default, lines, |tag| {
        let allows = |clause: &str| match clause.trim().parse::<VersionSpecifier>() {
            Ok(specifier) => specifier.contains(&pep440_rs::Version::new(newest_release(tag))),
            Err(_) => npm_allows(clause, tag),
        };
        range.split("||").any(|alternative| alternative.split(',').all(allows))
    })
}

/// Returns the image tag for `range`, or `None` if no tag fits. Prefers `default`, then older release lines
/// (newest first), then newer release lines (oldest first).
pub(super) fn pick(
    range: &str,
    default: &str,
    lines: &[&str],
    allows: impl Fn(&str) -> bool,
) -> Option<String> {
    if range.len() > MAX_RANGE_BYTES {
        return None;
    }
    if let Some(version) = parse_exact_version(range) {
        return Some(version.to_owned());
    }
    let default = numbers(default);
    let known = lines.iter().copied().map(numbers).chain([default.clone()]);
    let mut candidates = Vec::from_iter(known.chain(versions_at_bounds(range)));
    candidates.retain(|version| version.len() >= default.len());
    candidates.sort_by_key(|version| {
        let line = version[..default.len()].to_vec();
        let newer_line = (line > default).then(|| line.clone());
        (newer_line, Reverse(line), version.len(), Reverse(version.clone()))
    });
    let to_tag = |version: Vec<u64>| Vec::from_iter(version.iter().map(u64::to_string)).join(".");
    candidates.into_iter().map(to_tag).find(|tag| allows(tag))
}

/// Returns candidate versions near the range's bounds: each bound, its prefixes, and the predecessor of each
/// of these. For `<20.5`, the result is 20, 19, 20.5 and 20.4.
fn versions_at_bounds(range: &str) -> Vec<Vec<u64>> {
    let mut versions = Vec::new();
    for bound in range.split(|c: char| !c.is_ascii_digit() && c != '.').map(numbers) {
        for (index, number) in bound.iter().enumerate() {
            versions.push(bound[..=index].to_vec());
            versions.extend(number.checked_sub(1).map(|previous| [&bound[..index], &[previous]].concat()));
        }
    }
    versions
}

fn npm_allows(range: &str, tag: &str) -> bool {
    let [major, minor, patch] = newest_release(tag);
    Range::parse(range).is_ok_and(|range| range.satisfies(&(major, minor, patch).into()))
}

fn newest_release(tag: &str) -> [u64; 3] {
    let numbers = numbers(tag);
    [0, 1, 2].map(|index| numbers.get(index).copied().unwrap_or(NEWEST))
}

fn numbers(version: &str) -> Vec<u64> {
    version.split('.').map_while(|part| part.parse::<u16>().ok()).map(u64::from).take(3).collect()
}

#[cfg(test)]
mod tests {
    use super::{NODE_LINES, PYTHON_LINES, npm_tag, pep440_tag};

    #[test]
    fn resolves_node_ranges() {
        for (range, tag) in [
            ("20.x", Some("20")),
            ("20", Some("20")),
            ("20.11.1", Some("20.11.1")),
            ("^20.1.0", Some("20")),
            ("~20.11", Some("20.11")),
            (">=18", Some("24")),
            (">= 18.17.0", Some("24")),
            (">=18 <21", Some("20")),
            (">=18.0.0 <=20.x", Some("20")),
            (">=25", Some("25")),
            (">24", Some("25")),
            ("18 - 22", Some("22")),
            ("18 || 20 || 22", Some("22")),
            ("^18 || >=20", Some("24")),
            ("*", Some("24")),
            ("<20.5", Some("20.4")),
            ("<=20.99.99", Some("20")),
            ("22.x || 20.x || 18.x", Some("22")),
            ("^40.1", Some("40")),
            (">=22 <20", None),
            ("lts", None),
            ("; rm -rf /", None),
        ] {
            assert_eq!(npm_tag(range, "24", NODE_LINES).as_deref(), tag, "{range}");
        }
    }

    #[test]
    fn resolves_python_ranges() {
        for (range, tag) in [
            (">=3.11", Some("3.13")),
            (">=3.11,<3.13", Some("3.12")),
            (">=3.9, <4.0", Some("3.13")),
            ("<3.13", Some("3.12")),
            ("<4", Some("3.13")),
            ("==3.11.*", Some("3.11")),
            ("~=3.11.2", Some("3.11")),
            ("~=3.9,>=3.11", Some("3.13")),
            (">=3.10,!=3.13.*", Some("3.12")),
            ("==3.11.4", Some("3.11.4")),
            ("^3.10, !=3.13.*", Some("3.12")),
            ("~3.11 || ~3.10", Some("3.11")),
            (">=3.14", Some("3.14")),
            ("!=3.12.1,>=3.10", Some("3.13")),
        ] {
            assert_eq!(pep440_tag(range, "3.13", PYTHON_LINES).as_deref(), tag, "{range}");
        }
    }
}
