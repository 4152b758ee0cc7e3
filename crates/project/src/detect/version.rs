//! Reads the tool versions that a project declares, for example in `.nvmrc` or `.tool-versions`.

use super::{Report, Tree};

/// Returns a tool's declared version and the name of the file that declares it. Checks the tool's own version
/// `files` first, then the asdf and mise files, which list the tool under one of `names`.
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

/// Returns up to three leading numbers of a version such as `8.2.*` or `8.3.0-dev`.
pub(super) fn numbers(version: &str) -> Vec<u32> {
    version.split(['.', '-', '@', ' ', ')']).map_while(|part| part.parse().ok()).take(3).collect()
}

/// Returns the first `n` components of a version.
pub(super) fn truncate(version: &str, n: usize) -> String {
    version.split('.').take(n).collect::<Vec<_>>().join(".")
}

#[cfg(test)]
mod tests {
    use super::{Tree, declared, parse_exact_version};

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
}
