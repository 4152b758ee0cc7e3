//! Reads `[assets] directories`. The section's other keys are [settings](super::settings).

use temps_core::assets;
use temps_core::model::AssetRules;

use super::entry::Entry;

/// Reads the asset directories. The other fields of `AssetRules` keep their defaults.
pub(super) fn parse_rules(directories: Entry<'_>) -> AssetRules {
    let rules = AssetRules { directories: directories.to_map(), ..AssetRules::default() };
    let mut are_valid = true;
    for (directory, url) in directories.entries() {
        // Validate with a known-good URL path first, so that any error must be caused by the directory.
        let (entry, reason) = match assets::check_directory(directory.text(), "/") {
            Err(reason) => (directory, reason),
            Ok(()) => match assets::check_directory(directory.text(), url.text()) {
                Err(reason) => (url, reason),
                Ok(()) => continue,
            },
        };
        entry.report(reason);
        are_valid = false;
    }
    if are_valid
        && let Err(reason) = assets::check(&rules)
        && let Some(last) =
            directories.names().max_by_key(|directory| directory.span().map(|span| span.start))
    {
        last.report(reason);
    }
    rules
}
