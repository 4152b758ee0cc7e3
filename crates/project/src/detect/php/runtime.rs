//! Chooses the version of PHP that satisfies the project and its locked packages.

use super::composer::Composer;
use crate::detect::range::pick;
use crate::detect::sign::Manifest;
use crate::detect::version::{self, numbers, parse_exact_version, truncate};
use crate::detect::{DetectInput, ProjectError, Report};

const DEFAULT_VERSION: &str = "8.4";
/// The release lines that have an image in which Composer 2 runs, oldest first.
const RELEASE_LINES: [&str; 9] = ["7.2", "7.3", "7.4", "8.0", "8.1", "8.2", "8.3", "8.4", "8.5"];

type Version = [u32; 3];

/// Returns the image tag of PHP.
pub(super) fn choose_version(
    composer: &Composer<'_>,
    input: DetectInput<'_>,
    report: &mut Report,
) -> Result<String, ProjectError> {
    let constraints: Vec<(&str, &str)> = composer
        .entries("require")
        .filter(|(_, name, _)| *name == "php")
        .map(|(owner, _, constraint)| (owner, constraint))
        .collect();
    let objector = |tag: &str| constraints.iter().find(|(_, constraint)| !allows(constraint, tag));
    let preferred = preferred_version(composer);
    let tag = preferred.as_ref().map_or(DEFAULT_VERSION, |(tag, _)| tag);
    let keep_preferred = |report| {
        Ok(version::choose(
            "PHP",
            preferred.clone().map(|(tag, source)| (Some(tag), source)),
            DEFAULT_VERSION,
            report,
        ))
    };
    let Some((owner, constraint)) = objector(tag) else { return keep_preferred(report) };
    let (older, newer): (Vec<&str>, Vec<&str>) = RELEASE_LINES.iter().partition(|line| !is_older(tag, line));
    if let Some(line) = older.into_iter().rev().chain(newer).find(|line| objector(line).is_none()) {
        let reason = format!("{owner} requires {constraint}");
        return Ok(version::choose("PHP", Some((Some(line.to_owned()), &reason)), DEFAULT_VERSION, report));
    }
    // In these cases Composer does not compare the constraints with the real version.
    if composer.platform("php").is_some() || input.steps().install.is_some() {
        return keep_preferred(report);
    }
    Err(ProjectError::new(format!(
        "no version of PHP from {} on satisfies all packages: {owner} requires {constraint}",
        RELEASE_LINES[0]
    ))
    .help("update `require.php` in composer.json and run  composer update,  or add a Dockerfile"))
}

/// Returns the version that the project asks for, and where.
fn preferred_version<'a>(composer: &'a Composer<'_>) -> Option<(String, &'a str)> {
    let to_line = |text: &str| {
        parse_exact_version(text).map(|version| truncate(version, 2)).filter(|line| line.contains('.'))
    };
    let in_file = version::declared(composer.tree(), &[".php-version"], &["php"])
        .and_then(|(text, file)| Some((to_line(&text)?, file)));
    // An old `config.platform` usually names the oldest version that the project supports.
    let platform = || composer.platform("php").and_then(to_line).filter(|line| !is_older(line, "8.1"));
    let required = || {
        let constraint = composer.json["require"]["php"].as_str()?;
        pick(constraint, DEFAULT_VERSION, &RELEASE_LINES, |tag| allows(constraint, tag))
    };
    in_file
        .or_else(|| Some((platform()?, "config.platform in composer.json")))
        .or_else(|| Some((required()?, "require in composer.json")))
        .filter(|(tag, _)| !is_older(tag, RELEASE_LINES[0]))
}

/// Returns whether the image with this tag has an older PHP than any release of `line`.
pub(super) fn is_older(tag: &str, line: &str) -> bool {
    pad(&numbers(tag), u32::MAX) < pad(&numbers(line), 0)
}

/// Returns whether a Composer constraint allows the newest release with this image tag. What cannot be
/// parsed allows everything.
pub(super) fn allows(constraint: &str, tag: &str) -> bool {
    let version = pad(&numbers(tag), 99);
    constraint.split('|').filter(|alternative| !alternative.is_empty()).any(|alternative| {
        if let Some((min, max)) = alternative.split_once(" - ") {
            return (pad(&numbers(min.trim()), 0)..=pad(&numbers(max.trim()), u32::MAX)).contains(&version);
        }
        let terms = alternative.replace(',', " ").replace("> ", ">").replace("< ", "<").replace("= ", "=");
        terms.split_whitespace().all(|term| term_allows(term, version))
    })
}

fn term_allows(term: &str, version: Version) -> bool {
    let (operator, operand) = term.split_at(term.find(|c: char| c.is_ascii_digit()).unwrap_or(term.len()));
    let given = numbers(operand);
    let bound = pad(&given, 0);
    let shares = |count: usize| version.iter().zip(&given).take(count).all(|(a, b)| a == b);
    match operator.trim_end_matches('v') {
        _ if given.is_empty() => true,
        ">=" => version >= bound,
        ">" => version > bound,
        "<=" => version <= bound,
        "<" => version < bound,
        "^" => version >= bound && shares(1),
        "~" => version >= bound && shares((given.len() - 1).max(1)),
        "" | "=" | "==" => shares(3),
        _ => true,
    }
}

fn pad(numbers: &[u32], filler: u32) -> Version {
    [0, 1, 2].map(|index| numbers.get(index).copied().unwrap_or(filler))
}
