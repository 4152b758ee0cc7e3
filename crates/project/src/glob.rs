//! Matches patterns whose only wildcard is `*`.

/// Matches a branch or a tag. `*` matches any characters.
pub(crate) fn matches_name(pattern: &str, name: &str) -> bool {
    let Some((prefix, rest)) = pattern.split_once('*') else { return pattern == name };
    let (middle, suffix) = rest.rsplit_once('*').unwrap_or(("", rest));
    let Some(text) = name.strip_prefix(prefix).and_then(|text| text.strip_suffix(suffix)) else {
        return false;
    };
    // The first occurrence of each part leaves the most text for the following parts.
    middle.split('*').try_fold(text, |text, part| Some(text.split_once(part)?.1)).is_some()
}
