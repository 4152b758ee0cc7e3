//! Checks the variables that no other rule handles: production flags and required values.

use super::Findings;
use crate::needs::project::{PRODUCTION_SETTINGS, Project};
use crate::needs::variables::Variable;
use crate::needs::{Need, Remedy, Setting};
use crate::pattern::{Pattern, capture, is_match};

const MODE_NAME: Pattern =
    r"(^|_)(ENV|ENVIRONMENT|STAGE|MODE|CONFIG|CONFIGURATION|SETTINGS)(_NAME|_TYPE|_STATE)?$";
const DEBUG_NAME: Pattern = r"^([A-Z]+_)?(DEBUG|DEBUG_MODE|DEV_MODE|DEVELOPMENT(_MODE)?)$";

pub(super) fn check(project: &Project<'_>, findings: &mut Findings) {
    check_django_module(project, findings);
    check_flask_app(project, findings);
    for variable in findings.open_variables(project) {
        if let Some(remedy) = production_mode(project, variable) {
            findings.add(for_build_too(project, variable.need("production mode", remedy)));
        } else if let Some(need) = missing_value(variable) {
            findings.add(need);
        }
    }
}

fn check_django_module(project: &Project<'_>, findings: &mut Findings) {
    const NAME: &str = "DJANGO_SETTINGS_MODULE";
    findings.claimed.insert(NAME.to_owned());
    let Some(path) = project.django.and(project.file(PRODUCTION_SETTINGS)) else { return };
    let module = project.python_module(path);
    let defaults: Vec<_> = project.find_all(r#"DJANGO_SETTINGS_MODULE["'],\s*["']([\w.]+)"#).collect();
    let is_chosen = project.is_set(NAME)
        || project.dockerfile.image.variables.contains_key(NAME)
        || (!defaults.is_empty() && defaults.iter().all(|(_, found)| found.groups[0] == module));
    // Propose the production settings module only if it imports or defines the base settings. Django cannot
    // load a module that holds only overrides.
    if !is_chosen && is_match(r"import \*|INSTALLED_APPS =", project.tree.text(path)) {
        let need =
            Need::new(NAME, "its settings for production", path).with([Remedy::set("env", NAME, module)]);
        findings.add(for_build_too(project, need));
    }
}

/// Checks that the `flask` program loads the same application as the web server. If it loads a different
/// application, it may migrate the wrong database.
fn check_flask_app(project: &Project<'_>, findings: &mut Findings) {
    const NAME: &str = "FLASK_APP";
    let Some(path) = project.own_dockerfile() else { return };
    let variable = project.variables.get(NAME);
    let settings = || findings.report.needs.iter().flat_map(Need::settings);
    let is_run = is_match(r"\bflask \w", &project.startup)
        || settings().any(|line| line.section == "release" && line.line().contains("flask"));
    let is_chosen = project.is_set(NAME)
        || project.startup.contains(NAME)
        || project.dockerfile.image.variables.contains_key(NAME)
        || (project.tree.is_uploaded(".flaskenv") && project.tree.text(".flaskenv").contains(NAME));
    let served = capture(
        r#"gunicorn\b.*? ["']?([a-z_][\w.]*:(?:app|application|create_app\(\)))(?:["'\s]|$)"#,
        &project.startup,
    );
    let module = variable.and_then(|variable| variable.public_sample_like(r"^[\w./:]+$")).or(served);
    if let Some(module) =
        module.filter(|module| is_run && !is_chosen && !is_match(r"^(app|wsgi)(\.py|:app)?$", module))
    {
        findings.add(
            Need::new(NAME, "the application for the `flask` program", path)
                .with([Remedy::set("env", NAME, module)]),
        );
    }
}

/// For Django, also passes the settings of `need` as build arguments, because static files must be collected
/// with the same settings that later serve them.
fn for_build_too(project: &Project<'_>, need: Need) -> Need {
    let applies = project.has_generated_dockerfile() && project.django.is_some();
    let arguments = need
        .settings()
        .filter(|_| applies)
        .map(|line| Remedy::Setting(Setting { section: "build.args".to_owned(), ..line.clone() }));
    let arguments: Vec<_> = arguments.collect();
    need.with(arguments)
}

fn production_mode(project: &Project<'_>, variable: &Variable<'_>) -> Option<Remedy> {
    if variable.reads.is_empty() || variable.is_third_party() {
        return None;
    }
    if variable.is_named(DEBUG_NAME) {
        return (variable.is_on_by_default() || variable.is_required()).then(|| variable.switch_off());
    }
    if variable.is_named(r"^(IS_|DJANGO_)?PRODUCTION$") && !variable.is_on_by_default() {
        return Some(variable.switch_on());
    }
    // Use the project's own value for production mode, such as `prod`, from another platform's file.
    let is_production = |value: &str| is_match(r"(?i)^([\w.]+\.)?prod(uction)?(Config)?$", value);
    if variable.is_named(MODE_NAME)
        && !variable.default_value().is_some_and(is_production)
        && !project.startup.contains(&format!("{}=", variable.name))
        && let Some(stated) = variable.stated().find(|stated| is_production(&stated.value))
    {
        return Some(variable.set_to(&stated.value));
    }
    None
}

fn missing_value(variable: &Variable<'_>) -> Option<Need> {
    let hint = variable.examples.first().map(|example| format!("; see {}", example.path)).unwrap_or_default();
    variable
        .is_required()
        .then(|| variable.need(&format!("a value, without which it fails{hint}"), variable.ask()))
}
