//! Finds the secret keys that can be generated at random, as opposed to those that a service issues.

use super::Findings;
use crate::needs::project::Project;
use crate::needs::variables::Variable;
use crate::needs::{KeyFormat, Need, Remedy};
use crate::pattern::{Pattern, capture, is_match, look_up};

/// Matches names that state the key's purpose, such as `JWT_SECRET`.
const PURPOSE_NAME: Pattern = r"(^|_)(JWT|SESSION|COOKIE|CSRF|ENCRYPTION|ENCRYPT|CRYPTO|SIGNING|FERNET|HMAC|HASH|(NEXT)?AUTH|TOKEN|REFRESH|ACCESS|HONEYPOT|CRON)_(\w+_)?SECRETS?(_KEY)?$|(^|_)(JWT|SESSION|COOKIE|CSRF|ENCRYPTION|ENCRYPT|SIGNING|FERNET|HMAC)_((PRIMARY|DETERMINISTIC|MASTER)_)?(KEY|PASSWORD)$|(^|_)(SALT|PEPPER)$|^APP_KEYS?$|^SECRET_(JWT|SESSION|TOKEN|COOKIE)|(^|_)(PASETO|AUTH)_SECRET_?KEY$|^(JWT|SESSION|COOKIE)SECRET$";
/// Matches generic key names such as `SHOP_SECRET`. The variable is the application's own key only if the
/// captured prefix is the application's name or matches [`OWN_PREFIX`].
const GENERAL_NAME: Pattern = r"^(?:(\w+?)_)?SECRET(?:_?KEY)?(?:_BASE)?$";
const OWN_PREFIX: Pattern =
    r"^(|APP|APPLICATION|SERVER|DJANGO|FLASK|FASTAPI|EXPRESS|PAYLOAD|NUXT|RAILS|SECURITY|PROD)$";
const ADMINISTRATOR_PASSWORD: Pattern = r"(ADMIN|SUPERUSER|ROOT)_PASS(WORD)?$";
/// Maps hints in the comments and code around a key to the format that the key must have.
const FORMATS: [(Pattern, KeyFormat); 4] = [
    (r"(?i)fernet|FIELD_ENCRYPTION_KEY", KeyFormat::Fernet),
    (r"(?i)hex 16\b|exactly 32 char|must be 32 char|length\(32\b", KeyFormat::ShortHex),
    (r"(?i)hex|\b(64|50)\b", KeyFormat::Hex),
    (r"(?i)base64", KeyFormat::Base64),
];
/// Maps a pattern for code that decodes an encryption key to the format that gives that code 32 bytes.
const DECODINGS: [(Pattern, KeyFormat); 3] = [
    (r"(?i)from\([\w.]*(key|raw|secret)\w*!?, .hex|fromhex\(", KeyFormat::Hex),
    (r"(?i)from\([\w.]*(key|raw|secret)\w*!?, .base64", KeyFormat::Base64),
    (r"Cipheriv\([^,]+,\s*Buffer\.from\([\w.]+!?\)|ENCRYPTION_KEY\.length !== 32", KeyFormat::ShortHex),
];
/// Pairs of interchangeable variables. A framework needs only one variable of each pair.
const ALTERNATIVES: [(&str, &str); 4] = [
    ("SECRET_KEY_BASE", "RAILS_MASTER_KEY"),
    ("NEXTAUTH_SECRET", "AUTH_SECRET"),
    ("BETTER_AUTH_SECRET", "AUTH_SECRET"),
    ("NEXTAUTH_URL", "AUTH_URL"),
];

pub(super) fn check(project: &Project<'_>, findings: &mut Findings) {
    let replaced = ALTERNATIVES.iter().filter(|(_, other)| project.is_set(other));
    findings.claimed.extend(replaced.map(|(name, _)| (*name).to_owned()));
    for variable in findings.open_variables(project) {
        let random = |format| Remedy::RandomKey { variable: variable.name.clone(), format };
        if findings.claimed.contains(&variable.name) || variable.is_behind_switch() {
            continue;
        }
        let is_password = variable.is_named(ADMINISTRATOR_PASSWORD)
            && !variable.is_named(r"DEV_|DB_|SQL|POSTGRES|MONGO|PGADMIN")
            && !variable.is_third_party();
        if is_password && (variable.is_required() || variable.default_value().is_some()) {
            findings.add(variable.need("a password for its administrator", random(KeyFormat::ShortHex)));
            findings.note(format!(
                "after the deployment, `temps run -- printenv {}` shows that password",
                variable.name
            ));
        } else if is_own_key(project, variable) {
            findings.add(variable.need("a random key", random(key_format(project, variable))));
            let replaced = ALTERNATIVES
                .iter()
                .filter(|(name, other)| *other == variable.name && !is_read_directly(project, name));
            findings.claimed.extend(replaced.map(|(name, _)| (*name).to_owned()));
        }
    }
    if !project.variables.values().any(|variable| is_own_key(project, variable))
        && let Some((source, _)) = project
            .find(r#"(?m)^\s*(\S*\bSECRET_KEY["'\]]*|app\.secret_key) = [rb]?["'][^"'\n]+["'] *(#.*)?$"#)
            .or_else(|| project.find(r#"\bsession\(\{[^}]*\bsecret: ["'][^"'\n]+["']\s*[,}]"#))
        && project.find_all(r#"\bSECRET_KEY["'\]]*(: str)? = "#).count() <= 1
    {
        let need = Need::new("SECRET_KEY", "a key that is not in its source code", source.path);
        findings.add(
            need.advise("whoever reads the source can forge a login; make the application read SECRET_KEY"),
        );
    }
}

fn is_read_directly(project: &Project<'_>, name: &str) -> bool {
    project.variables.get(name).is_some_and(|variable| variable.is_read_like(r"."))
}

fn is_own_key(project: &Project<'_>, variable: &Variable<'_>) -> bool {
    if variable.is_read_like(r#"^\s*(\S*\bSECRET_KEY["'\]]*|app\.secret_key) ="#)
        && !variable.is_named(r"FILE|PATH")
    {
        return !variable.is_third_party();
    }
    let is_own_prefix = |prefix| is_match(OWN_PREFIX, prefix) || is_project_prefix(project, prefix);
    let has_weak_default = variable.is_named(r"SECRET(_KEY)?$")
        && variable
            .default_value()
            .is_some_and(|value| is_match(r"(?i)dev|secret|change|insecure|default", value));
    let is_generated = is_match(r"openssl rand|token_hex|token_urlsafe|randomBytes", &variable.comments)
        && variable.is_named(r"SECRET|KEY");
    !variable.is_third_party()
        && !variable.is_named(r"PUBLIC|PRIVATE_KEY|^VITE_|(^|_)(OLD|PREVIOUS|LEGACY|DEV|DB|DATABASE|SETUP|SIGNUP|REGISTRATION|INVITE)_")
        && variable.sample_like(r"^\d{1,2}$").is_none()
        && (variable.is_named(PURPOSE_NAME) || is_generated || has_weak_default || capture(GENERAL_NAME, &variable.name).is_some_and(is_own_prefix))
}

/// Returns whether `prefix`, as in `SHOP_SECRET`, is the application's own name.
pub(super) fn is_project_prefix(project: &Project<'_>, prefix: &str) -> bool {
    let word = prefix.to_lowercase();
    let settings = ["DEBUG", "LOG_LEVEL", "DATABASE_URL", "DB_PATH", "DB_HOST", "DATA_DIR", "ALLOWED_HOSTS"];
    project.manifest["name"].as_str().is_some_and(|name| name.replace('-', "_").contains(&word))
        || project.tree.has_file(&format!("{word}/__init__.py"))
        || is_main_prefix(project, prefix)
        || settings.iter().any(|name| project.variables.contains_key(&format!("{prefix}_{name}")))
}

/// Returns whether most of the application's variables have this prefix. Third-party prefixes do not count.
fn is_main_prefix(project: &Project<'_>, prefix: &str) -> bool {
    let start = format!("{prefix}_");
    let count = project
        .variables
        .values()
        .filter(|variable| variable.name.starts_with(&start) && !variable.is_third_party())
        .count();
    count >= 4
        && 2 * count > project.variables.len()
        && !is_match(r"DB|DATABASE|PG|POSTGRES|SQL|RDS|MONGO|REDIS|MAIL|VITE", prefix)
}

fn key_format(project: &Project<'_>, variable: &Variable<'_>) -> KeyFormat {
    if variable.name == "APP_KEY" && project.has_package(r"^laravel/framework$") {
        return KeyFormat::Laravel;
    }
    if variable.is_named(r"ENCRYPT")
        && let Some(format) =
            variable.reads.iter().find_map(|read| look_up(&DECODINGS, project.tree.text(&read.place)))
    {
        return format;
    }
    let statements = variable.reads.iter().map(|read| read.statement.as_str());
    let description = Vec::from_iter(statements.chain([&*variable.name, &variable.comments])).join("\n");
    let is_fernet = variable.is_named(r"^(\w+_)?ENCRYPTION_KEY$") && project.has_package(r"^cryptography$");
    look_up(&FORMATS, &description).unwrap_or(if is_fernet { KeyFormat::Fernet } else { KeyFormat::Hex })
}
