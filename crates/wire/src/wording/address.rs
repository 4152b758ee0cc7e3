//! Formats public addresses and parses provider settings, for the CLI and the dashboard.

use std::collections::BTreeMap;

use crate::proto::PublicAddress;

/// Formats the failover method of a public address, such as `virtual` or `dns at cloudflare`.
#[must_use]
pub fn method(address: &PublicAddress) -> String {
    match address.provider.as_str() {
        "" if address.interface.is_empty() => address.method.clone(),
        "" => format!("{} on {}", address.method, address.interface),
        provider => format!("{} at {provider}", address.method),
    }
}

/// Formats the nodes that the address points to: `n1, n2`, or `n1 (moving)`.
#[must_use]
pub fn nodes(address: &PublicAddress) -> String {
    let nodes = if address.nodes.is_empty() { "no node".to_owned() } else { address.nodes.join(", ") };
    if address.moving { format!("{nodes} (moving)") } else { nodes }
}

/// Parses provider settings, one `NAME=VALUE` per line. Skips empty lines and lines that start with `#`.
///
/// # Errors
/// A message with the number of the invalid line. The message omits the line's text, which may be a secret.
pub fn parse_settings(text: &str) -> Result<BTreeMap<String, String>, String> {
    let mut settings = BTreeMap::new();
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim).zip(1..);
    for (line, number) in lines.filter(|(line, _)| !line.is_empty() && !line.starts_with('#')) {
        let Some((name, value)) = line.split_once('=') else {
            return Err(format!("line {number} of the provider's settings is not NAME=VALUE"));
        };
        let name = name.strip_prefix("export ").unwrap_or(name).trim();
        let value = parse_value(name, value.trim()).ok_or_else(|| {
            format!("line {number} of the provider's settings has an unterminated quote, or text after the closing quote")
        })?;
        settings.insert(name.to_owned(), value.to_owned());
    }
    Ok(settings)
}

/// Strips quotes and a trailing comment from a value. An uppercase `name` denotes an environment variable,
/// whose value may contain ` #`. In that case, a comment is recognized only after a closing quote.
fn parse_value<'a>(name: &str, raw: &'a str) -> Option<&'a str> {
    let Some(quote) = raw.chars().next().filter(|first| matches!(first, '"' | '\'')) else {
        let comment_start = raw.find(" #").filter(|_| name.bytes().any(|b| b.is_ascii_lowercase()));
        return Some(raw[..comment_start.unwrap_or(raw.len())].trim_end());
    };
    let after_quote = &raw[1..];
    let is_closing_quote =
        |index: &usize| after_quote[index + 1..].trim_start().chars().next().is_none_or(|next| next == '#');
    after_quote
        .match_indices(quote)
        .map(|(index, _)| index)
        .find(is_closing_quote)
        .map(|index| &after_quote[..index])
}

#[cfg(test)]
mod tests {
    use super::parse_settings;

    #[test]
    fn parses_shell_style_settings() {
        for (line, name, value) in [
            ("\u{feff}token = abc\r\n", "token", "abc"),
            ("token=abc # of the project", "token", "abc"),
            ("run=\"/opt/my script\" # mine", "run", "/opt/my script"),
            ("export KEY='x=y'", "KEY", "x=y"),
            ("KEY=a #b", "KEY", "a #b"),
            ("KEY=\"a\"b\"", "KEY", "a\"b"),
        ] {
            assert_eq!(parse_settings(line), Ok([(name.to_owned(), value.to_owned())].into()), "{line}");
        }
        assert!(parse_settings("# comment\ntoken=\"abc").unwrap_err().starts_with("line 2"));
    }
}
