//! Parses the versions and version ranges that projects declare, and picks a matching image tag.

use super::{Report, Tree};

/// Returns the first version that a version file declares for a tool, and the file's name. `files` hold only
/// that version. asdf's and mise's files follow them, where the tool has one of `names`.
pub(super) fn declared<'a>(tree: &'a Tree, files: &[&'a str], names: &[&str]) -> Option<(String, &'a str)> {
    let in_own_file =
        |file: &&'a str| Some((tree.first_line(file)?.split(" #").next()?.trim().to_owned(), *file));
    let in_tool_versions = || {
        tree.text(".tool-versions").lines().find_map(|line| {
            let mut words = line.split_whitespace();
            words.next().filter(|name| names.contains(name))?;
            Some((words.next()?.to_owned(), ".tool-versions"))
        })
    };
    let in_mise = |file| {
        let config: toml::Table = tree.text(file).parse().ok()?;
        let entry = names.iter().find_map(|name| config.get("tools")?.get(name))?;
        let entry = entry.get(0).unwrap_or(entry);
        Some((entry.get("version").unwrap_or(entry).as_str()?.to_owned(), file))
    };
    let mise_files = ["mise.toml", ".mise.toml", ".config/mise.toml"];
    // These values name no version, so they must not override the range in the project's manifest.
    let is_version = |(text, _): &(String, &str)| {
        !["system", "latest", "lts"].contains(&text.as_str()) && !text.contains([':', '{'])
    };
    let in_shared_file = || mise_files.into_iter().find_map(in_mise).or_else(in_tool_versions);
    files.iter().find_map(in_own_file).or_else(|| in_shared_file().filter(is_version))
}

/// Records and returns the version of a runtime. `found` is the image tag that the project's declaration
/// gives, if it could be parsed, and where it is declared.
pub(super) fn choose(
    runtime: &str,
    found: Option<(Option<String>, &str)>,
    default: &str,
    report: &mut Report,
) -> String {
    let (version, reason) = match found {
        Some((Some(version), source)) => (version, source),
        Some((None, source)) => {
            report.warn(format!("cannot read a version number from {source}; using {runtime} {default}"));
            (default.to_owned(), "the default")
        }
        None => (default.to_owned(), "the default, because the project names no version"),
    };
    report.decide("runtime", format!("{runtime} {version}"), reason);
    version
}

/// Parses an exact version such as `20`, `20.11` or `20.11.1`, with an optional `v` prefix.
pub(super) fn parse_exact_version(text: &str) -> Option<&str> {
    let text = text.trim().trim_start_matches(['v', 'V', '=']).trim();
    let parts: Vec<&str> = text.split('.').collect();
    let is_number =
        |part: &&str| !part.is_empty() && part.len() <= 5 && part.bytes().all(|b| b.is_ascii_digit());
    ((1..=3).contains(&parts.len()) && parts.iter().all(is_number)).then_some(text)
}

/// Returns the first `n` components of a version.
pub(super) fn truncate(version: &str, n: usize) -> String {
    version.split('.').take(n).collect::<Vec<_>>().join(".")
}

/// Returns the leading numeric components of a version.
fn components(version: &str) -> Vec<u32> {
    version.split('.').map_while(|part| part.parse().ok()).collect()
}

/// Picks an image tag for a range such as `>=18 <21`, `^20.1`, `~=3.11` or `3.11.*`. Prefers `default` if the
/// range allows it. `depth` is the number of version components that identify a release line: 1 for Node, 2
/// for Python.
pub(super) fn image_tag_for_range(range: &str, default: &str, depth: usize) -> Option<String> {
    // Of the alternatives separated by `||`, use the last, which is usually the newest.
    let range = range.rsplit("||").next().unwrap_or(range);
    let range = range.split_once(" - ").map_or(range.to_owned(), |(min, max)| format!(">={min} <={max}"));
    let range = range.replace(',', " ").replace("< ", "<").replace("> ", ">").replace("= ", "=");
    let mut lower_bound: Option<Vec<u32>> = None;
    let mut upper_bound: Option<Vec<u32>> = None;
    for word in range.split_whitespace() {
        let index = word.find(|c: char| c.is_ascii_digit() || c == 'v').unwrap_or(word.len());
        let (operator, operand) = word.split_at(index);
        let operand = operand.trim_start_matches('v');
        let wildcard_index = operand.split('.').position(|part| matches!(part, "x" | "X" | "*"));
        let version = wildcard_index.map_or(operand.to_owned(), |index| truncate(operand, index));
        let Some(version) = parse_exact_version(&version).map(str::to_owned) else {
            if matches!(word, "*" | "x" | "latest") {
                return Some(default.to_owned());
            }
            return None;
        };
        match operator {
            // `>24` excludes all of 24, but `>24.1` does not.
            ">" if depth == 1 && !version.contains('.') => {
                lower_bound = Some(next_release_line(&components(&version), depth));
            }
            ">=" | ">" => lower_bound = Some(components(&version)),
            "<=" => upper_bound = Some(next_release_line(&components(&version), depth)),
            "<" => upper_bound = Some(components(&version)),
            "^" => return Some(truncate(&version, depth)),
            "~" | "~=" | "~>" => {
                return Some(truncate(&version, depth.max(2).min(components(&version).len())));
            }
            "" | "=" | "==" | "===" => return Some(version),
            "!=" => {}
            _ => return None,
        }
    }
    let default_version = components(default);
    let meets_lower_bound = lower_bound.as_ref().is_none_or(|min| is_at_least(&default_version, min, depth));
    let meets_upper_bound = upper_bound.as_ref().is_none_or(|upper_bound| default_version < *upper_bound);
    match (meets_lower_bound, meets_upper_bound, lower_bound, upper_bound) {
        (true, true, ..) => Some(default.to_owned()),
        // Pick the newest release line below the upper bound.
        (true, false, _, Some(upper_bound)) => newest_version_below(&upper_bound, depth),
        (false, _, Some(min), _) => Some(format_version(&min[..depth.min(min.len())])),
        _ => None,
    }
}

fn is_at_least(version: &[u32], min: &[u32], depth: usize) -> bool {
    version >= &min[..depth.min(min.len())]
}

/// Returns the first version of the next release line.
fn next_release_line(version: &[u32], depth: usize) -> Vec<u32> {
    let mut next: Vec<u32> = version.iter().copied().take(depth).collect();
    if let Some(last) = next.last_mut() {
        *last += 1;
    }
    next
}

fn newest_version_below(upper_bound: &[u32], depth: usize) -> Option<String> {
    let mut release_line: Vec<u32> = upper_bound.iter().copied().take(depth).collect();
    // `<20.5` still allows some 20.x versions.
    if upper_bound.len() > depth && upper_bound[depth..].iter().any(|part| *part > 0) {
        return Some(format_version(&release_line));
    }
    let last = release_line.last_mut()?;
    *last = last.checked_sub(1)?;
    Some(format_version(&release_line))
}

fn format_version(parts: &[u32]) -> String {
    parts.iter().map(u32::to_string).collect::<Vec<_>>().join(".")
}

#[cfg(test)]
mod tests {
    use super::{Tree, declared, image_tag_for_range, parse_exact_version};

    #[test]
    fn ignores_tool_entries_without_a_version() {
        for (text, version) in [("3.12", Some("3.12")), ("system", None), ("latest", None), ("ref:v3", None)]
        {
            let tree = Tree::from_files(&[(".tool-versions", &format!("python {text}"))]);
            assert_eq!(declared(&tree, &[], &["python"]).map(|(text, _)| text).as_deref(), version);
        }
    }

    #[test]
    fn parses_exact_versions() {
        for (text, version) in [
            ("v20.11.1", Some("20.11.1")),
            (" 3.12 ", Some("3.12")),
            ("22", Some("22")),
            ("lts/iron", None),
            ("", None),
            ("3..1", None),
            ("1.2.3.4", None),
            ("20; rm", None),
        ] {
            assert_eq!(parse_exact_version(text), version, "{text}");
        }
    }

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
            ("<20.5", Some("20")),
            ("lts", None),
            ("; rm -rf /", None),
        ] {
            assert_eq!(image_tag_for_range(range, "24", 1).as_deref(), tag, "{range}");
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
            ("~=3.11", Some("3.11")),
            ("^3.10", Some("3.10")),
            (">=3.14", Some("3.14")),
            ("!=3.12.1,>=3.10", Some("3.13")),
        ] {
            assert_eq!(image_tag_for_range(range, "3.13", 2).as_deref(), tag, "{range}");
        }
    }
}
