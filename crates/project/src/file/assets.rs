//! `[assets] directories`. The section's other keys are [settings](super::settings).

use temps_core::assets;
use temps_core::model::AssetRules;

use super::found::Found;
use super::raw;

/// The directories, with the defaults for everything else.
pub(super) fn rules(raw: &raw::Assets, found: &mut Found) -> AssetRules {
    let mut rules = AssetRules::default();
    let problems = found.0.len();
    for (directory, url) in &raw.directories {
        // With a valid URL path, an error is about the directory.
        if let Err(why) = assets::check_directory(directory.get_ref(), "/") {
            found.at(directory.span(), why);
        } else if let Err(why) = assets::check_directory(directory.get_ref(), url.get_ref()) {
            found.at(url.span(), why);
        }
        rules.directories.insert(directory.get_ref().clone(), url.get_ref().clone());
    }
    if found.0.len() == problems
        && let Err(why) = assets::check(&rules)
        && let Some(last) = raw.directories.keys().max_by_key(|directory| directory.span().start)
    {
        found.at(last.span(), why);
    }
    rules
}
