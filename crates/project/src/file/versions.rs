//! Reads `[schema]`: the database schema versions that a release supports.

use temps_core::model::Schema;

use super::entry::Entry;

pub(super) fn parse_schema(section: Entry<'_>) -> Option<Schema> {
    let Some(version) = section.at("provides").read() else {
        let help =
            "specify the schema version that this release's migrations produce, such as `provides = 12`";
        section.report_with_help("[schema] needs `provides`", help);
        return None;
    };
    let Some(requires) = section.get("requires") else {
        return Some(Schema { provides: version, min: version, max: version });
    };
    let Some((min, max)) = parse_range(requires.text()) else {
        let message = format!("\"{}\" is not a range of versions", requires.text());
        requires.report_with_help(
            message,
            "use a range such as `requires = \"11..12\"`, which supports versions 11 and 12",
        );
        return None;
    };
    if !(min..=max).contains(&version) {
        let message =
            format!("`requires` does not include schema version {version}, which this release provides");
        requires.report_with_help(message, format!("`requires` must include {version}"));
    }
    Some(Schema { provides: version, min, max })
}

/// Parses an inclusive range such as `11..12`, or a single version such as `12`.
fn parse_range(text: &str) -> Option<(u64, u64)> {
    let (min, max) = text.split_once("..").unwrap_or((text, text));
    let (min, max) = (min.trim().parse().ok()?, max.trim().parse().ok()?);
    (min <= max).then_some((min, max))
}

#[cfg(test)]
mod tests {
    use super::parse_range;

    #[test]
    fn ranges_include_both_ends() {
        for (text, expected) in [
            ("11..12", Some((11, 12))),
            ("7", Some((7, 7))),
            ("12..11", None),
            ("..", None),
            ("1..x", None),
            ("", None),
        ] {
            assert_eq!(parse_range(text), expected, "{text}");
        }
    }
}
