//! Texts about public addresses and providers, which the command line and the dashboard share.

use std::collections::BTreeMap;

use crate::proto::PublicAddress;

/// `virtual`, or `dns at cloudflare`.
#[must_use]
pub fn method(address: &PublicAddress) -> String {
    match address.provider.as_str() {
        "" => address.method.clone(),
        provider => format!("{} at {provider}", address.method),
    }
}

/// `n1, n2`, or `n1 (moving)`.
#[must_use]
pub fn nodes(address: &PublicAddress) -> String {
    let nodes = if address.nodes.is_empty() { "no node".to_owned() } else { address.nodes.join(", ") };
    if address.moving { format!("{nodes} (moving)") } else { nodes }
}

/// The settings of a provider, from a line `NAME=VALUE` for each. Empty lines and lines that begin with `#` are skipped.
///
/// # Errors
/// The number of a line that is no setting. Its text may be a secret.
pub fn settings(text: &str) -> Result<BTreeMap<String, String>, String> {
    let mut settings = BTreeMap::new();
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim).zip(1..);
    for (line, number) in lines.filter(|(line, _)| !line.is_empty() && !line.starts_with('#')) {
        let Some((name, value)) = line.split_once('=') else {
            return Err(format!("line {number} of the provider's settings is not NAME=VALUE"));
        };
        let name = name.strip_prefix("export ").unwrap_or(name).trim();
        let value = value_of(name, value.trim()).ok_or_else(|| {
            format!("line {number} of the provider's settings has a quote that does not end its value")
        })?;
        settings.insert(name.to_owned(), value.to_owned());
    }
    Ok(settings)
}

/// A value without its quotes and its comment. A variable for a program may contain ` #`, so it has a comment only after quotes.
fn value_of<'a>(name: &str, written: &'a str) -> Option<&'a str> {
    let Some(quote) = written.chars().next().filter(|first| matches!(first, '"' | '\'')) else {
        let comment = written.find(" #").filter(|_| name.bytes().any(|b| b.is_ascii_lowercase()));
        return Some(written[..comment.unwrap_or(written.len())].trim_end());
    };
    let inside = &written[1..];
    let is_end = |at: &usize| inside[at + 1..].trim_start().chars().next().is_none_or(|next| next == '#');
    inside.match_indices(quote).map(|(at, _)| at).find(is_end).map(|at| &inside[..at])
}

#[cfg(test)]
mod tests {
    use super::settings;

    #[test]
    fn settings_are_read_as_a_shell_user_writes_them() {
        for (line, name, value) in [
            ("\u{feff}token = abc\r\n", "token", "abc"),
            ("token=abc # of the project", "token", "abc"),
            ("run=\"/opt/my script\" # mine", "run", "/opt/my script"),
            ("export KEY='x=y'", "KEY", "x=y"),
            ("KEY=a #b", "KEY", "a #b"),
            ("KEY=\"a\"b\"", "KEY", "a\"b"),
        ] {
            assert_eq!(settings(line), Ok([(name.to_owned(), value.to_owned())].into()), "{line}");
        }
        assert!(settings("# comment\ntoken=\"abc").unwrap_err().starts_with("line 2"));
    }
}
