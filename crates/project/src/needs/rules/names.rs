//! Finds names in `temps.toml` that refer to nothing.

use temps_core::derived::{advice_for_unavailable, referenced_names};

use super::Findings;
use crate::file::closest_match;
use crate::needs::Need;
use crate::needs::project::Project;

/// The names of needs that are valid in every project. Other needs are named after the project's variables.
const FIXED_NAMES: &str = "build-files build-migration build-packages build-variables build-version command \
    compressed-files cookies data database disposable ignore image instances mail migrations port redis schedules seeds \
    sign-up sqlite static-files uploads volumes workers \
    ALLOWED_HOSTS DEBUG DJANGO_SETTINGS_MODULE FLASK_APP FORWARDED_ALLOW_IPS SECRET_KEY";

pub(super) fn check(project: &Project<'_>, findings: &mut Findings) {
    for (name, template) in &project.spec.derived_variables {
        let mut unset = referenced_names(template).filter(|other| !project.is_set(other));
        if let Some(advice) = unset.find_map(advice_for_unavailable) {
            findings.add(Need::new(name, "a different template", "[derived_env]").advise(advice));
        }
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
