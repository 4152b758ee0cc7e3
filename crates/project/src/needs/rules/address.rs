//! Finds the variables for an application's own URL, and for the hosts and origins that it accepts.

use std::collections::BTreeSet;

use super::Findings;
use super::keys::is_project_prefix;
use crate::needs::project::Project;
use crate::needs::variables::Variable;
use crate::pattern::{Pattern, capture, capture_all, find, is_match};

const HOSTS_NAME: Pattern = r"(ALLOWED|TRUSTED)_HOSTS?$|(SITE|APP)_HOSTS$";
const ORIGINS_NAME: Pattern = r"(TRUSTED|ALLOWED|CORS|CSRF)_ORIGINS?$";
/// Matches names such as `SHOP_PUBLIC_URL`. Captures the prefix (`SHOP`), the words that refer to the
/// application itself (`PUBLIC_`), and the kind of address (`URL`).
const ADDRESS_NAME: Pattern = r"^(?:(\w+?)_)??((?:(?:NEXT|NUXT|VITE|REACT|DJANGO|PAYLOAD|PHX|WAGTAILADMIN|BETTER|AUTH|NEXTAUTH|PUBLIC|APP|APPLICATION|BASE|SITE|WEB|WEBSITE|WEBAPP|SERVER|FRONTEND|CLIENT|BACKEND|API|ROOT|HOST|EXTERNAL|CANONICAL|MAIN|DEFAULT|PRIMARY|INSTANCE|DOMAIN|PROD|PRODUCTION|WEBAUTHN|RP)_)*)(URL|ORIGIN|DOMAIN|DOMAIN_NAME|HOST|HOSTNAME|SERVER_NAME|SITE_ROOT|RP_ID)$";
/// Matches placeholder addresses that cannot be meant for production, such as `localhost` or `example.com`.
const PLACEHOLDER_ADDRESS: Pattern = r"(?i)localhost|127\.0\.0\.1|0\.0\.0\.0|example\.|your|my-?(app|domain|site)|domain\.|\.(local|test)\b|[<$]";

pub(super) fn check(project: &Project<'_>, findings: &mut Findings) {
    let host_lines = project.find_all(r"\bALLOWED_HOSTS(?: \+?= \[|\.append\()(.*)");
    let named_hosts: BTreeSet<_> = host_lines
        .flat_map(|(_, found)| capture_all(r"\b([A-Z_]*(?:HOST|DOMAIN)\w*)", found.groups[0]))
        .collect();
    let accepts_any_host = project.has_code(r#"(?m)^ALLOWED_HOSTS = \[["']\*"#);
    for variable in findings.open_variables(project) {
        if variable.is_third_party() || variable.is_behind_switch() || variable.default_value() == Some("*") {
            continue;
        }
        let is_local = variable.default_value().is_some_and(|value| is_match(PLACEHOLDER_ADDRESS, value));
        let (summary, template) = if variable.is_named(HOSTS_NAME)
            || named_hosts.contains(&*variable.name)
            || variable.is_read_like(r"^\s*ALLOWED_HOSTS\b")
        {
            // Skip an optional `TRUSTED` list with no default or example: it may be for outgoing requests.
            let is_optional = variable.is_named(r"TRUSTED")
                && variable.samples().next().is_none()
                && !variable.is_required();
            if is_optional || (accepts_any_host && !variable.is_named(HOSTS_NAME)) {
                continue;
            }
            ("its host names", list(variable, "${TEMPS_HOST}", "${TEMPS_HOSTS}"))
        } else if variable.is_named(ORIGINS_NAME) {
            // Skip optional origin lists, because same-origin requests work without an entry. The exceptions
            // are CSRF lists and lists with a placeholder default such as `localhost`.
            if !(is_local
                || variable.is_required()
                || (variable.is_named(r"CSRF") && !variable.reads.is_empty()))
            {
                continue;
            }
            ("its own origins", list(variable, "${TEMPS_URL}", "${TEMPS_ORIGINS}"))
        } else if let Some(template) = own_address(project, findings, variable) {
            ("its own address", template)
        } else {
            continue;
        };
        findings.add(variable.need(summary, variable.derive_from(&template).waiting_for(None)));
    }
}

/// Returns the template for a variable that lists hosts or origins: `all` if the application expects a
/// comma-separated list, and otherwise just `main`, in a JSON array if needed.
fn list(variable: &Variable<'_>, main: &str, all: &str) -> String {
    let is_json = variable.examples.iter().any(|example| example.value.starts_with('['))
        || variable.is_read_like(
            r"^\s+\w+: (?i:list|set)\[[^(]*($|= \[|Field\()|literal_eval|json\.loads|JSON\.parse|\.json\(",
        );
    if is_json {
        format!("[\"{main}\"]")
    } else if variable.is_read_like(r#"split\(\s*["'],["']|[lL]ist\w*\(|Csv\("#)
        || variable.sample_like(r"\w,\w").is_some()
    {
        all.to_owned()
    } else {
        main.to_owned()
    }
}

fn own_address(project: &Project<'_>, findings: &Findings, variable: &Variable<'_>) -> Option<String> {
    let [prefix, words, kind] = find(ADDRESS_NAME, &variable.name)?.groups;
    let has_placeholder = variable.sample_like(PLACEHOLDER_ADDRESS);
    let is_url = variable.sample_like(r"^https?://").is_some()
        || (is_match(r"URL|ORIGIN", kind) && !variable.is_read_like(r"^\s*SERVER_NAME ="));
    let is_foreign = !prefix.is_empty() && !is_project_prefix(project, prefix);
    // Assume that an API URL belongs to another service if it has no placeholder value, or if this
    // application has no database and so is probably just a frontend.
    let is_other_api =
        is_match(r"API|BACKEND", words) && (findings.store.is_none() || has_placeholder.is_none());
    let is_path = variable.default_value().is_some_and(|value| value.starts_with('/'))
        || !variable.is_required() && variable.is_read_like(r"SCRIPT_NAME|(?i:base_?path)|\b(target|base):");
    // Assume that `HOST` is the address to listen on, unless an example looks like a public address.
    let is_listener =
        !is_url && kind.starts_with("HOST") && variable.sample_like(r"example\.|your|localhost:").is_none();
    let is_optional = variable.samples().next().is_none()
        && variable.examples.is_empty()
        && !variable.is_required()
        && !variable.is_named(r"AUTH_URL");
    let is_unread = variable.reads.is_empty() && !is_url;
    let is_real = has_placeholder.is_none() && variable.samples().next().is_some() && !variable.is_required();
    if is_foreign || is_other_api || is_path || is_listener || is_optional || is_unread || is_real {
        return None;
    }
    let url_with_path = r"^https?://[^/]+(/[\w/-]*\w/?)$";
    let path = match has_placeholder.and_then(|url| capture(url_with_path, url)) {
        // Propose nothing if the URL's path is known only from an env file, whose values may be secret.
        Some(path) => {
            variable.public_sample_like(url_with_path).filter(|url| url.ends_with(path)).and(Some(path))?
        }
        None if has_placeholder.is_some_and(|url| url.ends_with('/')) => "/",
        None => "",
    };
    Some(if is_url { format!("${{TEMPS_URL}}{path}") } else { "${TEMPS_HOST}".to_owned() })
}
