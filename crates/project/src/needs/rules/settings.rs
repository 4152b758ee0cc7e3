//! Checks the variables that no other rule handles: production flags, mail settings, and required values.

use super::Findings;
use crate::needs::project::{PRODUCTION_SETTINGS, Project};
use crate::needs::variables::Variable;
use crate::needs::{Need, Remedy, Setting};
use crate::pattern::{Pattern, capture, is_match};

const MODE_NAME: Pattern =
    r"(^|_)(ENV|ENVIRONMENT|STAGE|MODE|CONFIG|CONFIGURATION|SETTINGS)(_NAME|_TYPE|_STATE)?$";
const DEBUG_NAME: Pattern = r"^([A-Z]+_)?(DEBUG|DEBUG_MODE|DEV_MODE|DEVELOPMENT(_MODE)?)$";
const PROXY_NAME: Pattern = r"(^|_)(TRUST_PROXY|BEHIND_(REVERSE_|HTTPS_)?PROXY|REVERSE_PROXY|PROXY_FIX|USE_PROXY_HEADERS|TRUST_HOST)$";
const CONFIDENTIAL_NAME: Pattern =
    r"(?i)SECRET|PASS|PWD|CREDENTIAL|PRIVATE|DSN|(KEY|TOKEN|AUTH|SID|PW)S?(_(PROD\w*|LIVE|\d+))?$";
/// Code that requires new users to confirm their email address.
const CONFIRMS_BY_MAIL: Pattern = r#"EMAIL_VERIFICATION\b.*mandatory|requireEmailVerification: true|SECURITY_CONFIRMABLE = True|:confirmable|implements MustVerifyEmail|ACCOUNT_ACTIVATION_DAYS|current_user\.confirmed|is_active = False\n.*save\(\)\n(.*\n){0,12}.*(?i:activation|confirm|verif)"#;
const MAIL_SERVER_NAME: Pattern = r"(SMTP|MAIL|MAILER)_(HOST|SERVER|URL|DSN)$|SMTP_ADDRESS$|(RESEND|SENDGRID|MAILGUN|POSTMARK)\w*_(KEY|TOKEN)$";
const MAIL_DETAIL_NAME: Pattern =
    r"(SMTP|MAIL)_(HOST_)?(PORT|USER|USERNAME|PASS|PASSWORD|PWD|BACKEND|USE_TLS|FROM|FROM_ADDRESS|SENDER)$";

pub(super) fn check(project: &Project<'_>, findings: &mut Findings) {
    check_django_module(project, findings);
    check_flask_app(project, findings);
    check_mail(project, findings);
    for variable in findings.open_variables(project) {
        if let Some(remedy) = production_mode(project, variable) {
            findings.add(for_build_too(project, variable.need("production mode", remedy)));
        } else if let Some(need) = network_setting(variable).or_else(|| missing_value(variable)) {
            findings.add(need);
        } else if closes_sign_up(variable) {
            findings.add(closed_sign_up(variable.evidence()));
        }
    }
    let closed = project.find(r"(?m)^\s*((?:ENABLE|ALLOW)_(?:REGISTRATION|SIGN_?UP)S?|(?:REGISTRATION|SIGN_?UP)S?_(?:ENABLED|OPEN))(?:: bool)? = False");
    if let Some((source, found)) = closed
        && !project.variables.values().any(closes_sign_up)
        // Compare the suffix, because the variable for a nested setting has a prefix, as in
        // `CORE__ENABLE_REGISTRATION`.
        && !project.spec.variables.keys().chain(project.input.cluster_variables).any(|name| name.ends_with(found.groups[0]))
    {
        findings.add(closed_sign_up(format!("{} in {}", found.groups[0], source.path)));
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

fn check_mail(project: &Project<'_>, findings: &mut Findings) {
    let servers = || project.variables.values().filter(|variable| variable.is_named(MAIL_SERVER_NAME));
    if servers().any(|variable| project.is_set(&variable.name)) {
        return;
    }
    let sends_by_default = || {
        project
            .find(r#"["']allauth\.account["']"#)
            .filter(|_| !project.has_code(r"EMAIL_VERIFICATION\b.*none|console\.EmailBackend"))
    };
    let switch = project
        .variables
        .values()
        .find(|variable| variable.is_named(r"(CONFIRM|VERIF)\w*MAIL|MAIL_(CONFIRM|VERIF|ENABLED)"));
    let confirms = match switch {
        Some(switch) if switch.is_on_by_default() => Some(switch.evidence()),
        Some(switch) if is_match(r"(?i)^(|false|0|none)$", switch.default_value().unwrap_or_default()) => {
            None
        }
        _ => {
            project.find(CONFIRMS_BY_MAIL).or_else(sends_by_default).map(|(source, _)| source.path.to_owned())
        }
    };
    if confirms.is_none()
        && let Some(server) = servers().next()
    {
        findings.note(format!(
            "it sends no mail, such as confirmations, until a server is set ({})",
            server.evidence()
        ));
    }
    let Some(evidence) = confirms else { return };
    let need = Need::new("mail", "a mail server, to confirm addresses", evidence);
    let details =
        findings.open_variables(project).into_iter().filter(|variable| variable.is_named(MAIL_DETAIL_NAME));
    findings.add(match servers().min_by_key(|variable| variable.is_named(CONFIDENTIAL_NAME)) {
        Some(server) => need.with([server.ask()]).with(details.map(Variable::ask)),
        None => need.advise("no variable for one was found; configure it in the application"),
    });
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
    // Leave `NODE_ENV` alone, because tools and start scripts set it themselves.
    let is_automatic =
        variable.name == "NODE_ENV" && (!variable.is_required() || project.startup.contains("NODE_ENV"));
    if !variable.is_named(MODE_NAME) || is_automatic {
        return None;
    }
    let is_compared = variable.is_read_like(r#"= *["']production["']"#);
    let example = || {
        variable
            .public_sample_like(r".")
            .filter(|_| variable.reads.iter().any(|read| read.fallback.is_none()))
    };
    let current = variable.default_value().or_else(example).or(is_compared.then_some("development"))?;
    let current = if current == "default" && project.has_code(r#"["']default["']: *Dev"#) {
        "development"
    } else {
        current
    };
    let word = capture(r"(?:^|\.)((?i:development|develop|dev|local))(?:Config)?$", current)?;
    let spellings = if word.starts_with(['D', 'L']) {
        ["Production", "Prod", "PRODUCTION", "PROD"].as_slice()
    } else {
        &["production", "prod"]
    };
    let known: Vec<_> = project
        .find_all(r#"(?:["']|class )((?i:prod(?:uction)?))(?:["'(]|Config)"#)
        .map(|(_, found)| found.groups[0])
        .collect();
    let spelling = spellings
        .iter()
        .filter(|spelling| known.contains(spelling))
        .min_by_key(|spelling| (spelling.len() > 4) == (word.len() == 3));
    Some(variable.set_to(&current.replace(word, spelling.unwrap_or(&spellings[0]))).guessed())
}

fn network_setting(variable: &Variable<'_>) -> Option<Need> {
    let default = variable.default_value().unwrap_or_default();
    if variable.is_named(r"^((APP|SERVER|BIND|LISTEN|HTTP)_)?HOST$")
        && (variable.is_required() || is_match(r"^(localhost|127\.0\.0\.1)$", default))
    {
        Some(variable.need("an address that other containers reach", variable.set_to("0.0.0.0").guessed()))
    } else if variable.is_named(PROXY_NAME)
        && is_match(r"(?i)^(|false|0|no)$", default)
        && (!default.is_empty() || variable.is_required() || variable.is_read_like(r"=="))
    {
        Some(variable.need("trust in the proxy's headers", variable.switch_on().guessed()))
    } else {
        None
    }
}

fn missing_value(variable: &Variable<'_>) -> Option<Need> {
    let hint = variable.examples.first().map(|example| format!("; see {}", example.path)).unwrap_or_default();
    variable
        .is_required()
        .then(|| variable.need(&format!("a value, without which it fails{hint}"), variable.ask()))
}

fn closed_sign_up(evidence: String) -> Need {
    Need::new("sign-up", "a first account, because visitors cannot sign up by default", evidence)
        .advise("change that setting, or create accounts with `temps run` and dismiss this need")
}

fn closes_sign_up(variable: &Variable<'_>) -> bool {
    variable.is_named(r"SIGN_?UP|REGISTRATION")
        && variable.default_value().is_some()
        && variable.is_named(r"ALLOW|ABLE|OPEN")
        && variable.is_on_by_default() == variable.is_named(r"DISA")
}
