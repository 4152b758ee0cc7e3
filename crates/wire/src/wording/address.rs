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
        let value = value.trim().trim_matches('"').to_owned();
        settings.insert(name.trim().to_owned(), value);
    }
    Ok(settings)
}
