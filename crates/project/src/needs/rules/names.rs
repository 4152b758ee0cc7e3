//! Finds unknown names in `temps.toml`, and commented-out settings that `--provision` can now enable.

use temps_core::derived::{advice_for_unavailable, referenced_names};
use temps_core::names::closest_match;

use super::Findings;
use crate::file::NAME;
use crate::needs::project::Project;
use crate::needs::{Need, waiting};

/// Names that `[needs] ignore` accepts in every project, in addition to the project's variable names.
/// Some have no rule, and are accepted because existing files list them.
const FIXED_NAMES: &str = "build-files build-migration build-packages build-variables build-version command \
    compressed-files cookies data database disposable ignore image instances mail migrations port provision redis \
    schedules seeds sign-up sqlite static-files uploads volumes workers \
    ALLOWED_HOSTS DEBUG DJANGO_SETTINGS_MODULE FLASK_APP FORWARDED_ALLOW_IPS SECRET_KEY";

pub(super) fn check(project: &Project<'_>, findings: &mut Findings) {
    for (name, template) in &project.spec.derived_variables {
        let mut unset = referenced_names(template).filter(|other| !project.is_set(other));
        if let Some(advice) = unset.find_map(advice_for_unavailable) {
            findings.add(Need::new(name, "a different template", "[derived_env]").advise(advice));
        }
    }
    if let Some(name) = waiting::awaited_variables(project.tree.text(NAME)).find(|name| project.is_set(name))
    {
        let need = Need::new(Need::PROVISION, format!("the settings that have waited for {name}"), NAME);
        findings.add(need.advise("run `temps init --provision` to turn those lines on, or delete them"));
    }
    let variables = project.variables.keys().chain(project.spec.derived_variables.keys());
    let known = Vec::from_iter(FIXED_NAMES.split(' ').chain(variables.map(String::as_str)));
    let unknown = project.input.file.ignored_needs.iter().filter(|name| !known.contains(&name.as_str()));
    for name in unknown.take(super::MAX_NEEDS) {
        let advice = closest_match(name, known.iter().copied())
            .map_or("remove it".to_owned(), |other| format!("did you mean `{other}`?"));
        findings.add(
            Need::new("ignore", format!("the name of a need in place of `{name}`"), "[needs]").advise(advice),
        );
    }
}
