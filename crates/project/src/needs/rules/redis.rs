//! Decides whether an application needs Redis, or only supports it.

use temps_core::model::DatabaseEngine;

use super::Findings;
use super::connection::{Connection, Naming, still_needed};
use crate::needs::project::Project;
use crate::needs::variables::Variable;
use crate::needs::{Need, Remedy};
use crate::pattern::{Pattern, capture, is_match};

const CLIENTS: Pattern = r"redis|valkey|^(bull|bullmq|bee-queue|sidekiq|resque|celery|rq|django-rq|arq|(litestar-)?saq|laravel/horizon)$";
const NAMING: Naming = Naming {
    url_name: r"(^|_)(REDIS|VALKEY)\w*_(URL|URI|DSN)$|(^|_)BROKER(_URL)?$",
    url_value: r"^(rediss?|valkey|rediscache)://",
    part_name: r"(?:^|_)(?:REDIS|VALKEY)_?(?:\w+_)?(HOST|HOSTNAME|PORT|PASS|PASSWORD)$",
    part_statement: None,
    excluded_name: r"UPSTASH|MQTT|KAFKA",
};
const SWITCH: Pattern = r"(^|_)((USE|ENABLE)_(REDIS|CELERY)\w*|(REDIS|CELERY)_ENABLED?)$";
const SOURCE: &str = "REDIS_URL";

pub(super) fn check(project: &Project<'_>, findings: &mut Findings) {
    let connection = Connection::find(project, &NAMING);
    connection.claim(findings);
    let Some(client) = project.package(CLIENTS) else { return };
    let need = |evidence: &str| Need::new("redis", "Redis or Valkey", format!("{client}, {evidence}"));
    if connection.is_configured(project) || !project.spec.network.links.is_empty() {
        findings.has_queue = true;
        return;
    }
    let is_switched_off = |variable: &Variable<'_>| {
        variable.is_named(SWITCH) && !variable.is_on_by_default() && !project.is_set(&variable.name)
    };
    // Assume that Laravel uses Redis only with Horizon, because the stock configuration always mentions
    // Redis.
    let is_unused = project.has_package(r"^laravel/framework$") && !project.has_package(r"^laravel/horizon$");
    if is_unused || project.variables.values().any(is_switched_off) {
        return;
    }
    let Some(address) = connection.addresses().find(|variable| is_needed(project, variable)) else {
        if connection.addresses().next().is_none()
            && let Some((source, _)) = project
                .find(r#"["']redis://(localhost|127\.0\.0\.1|redis)\b|(redis\.createClient|new Redis)\(\)"#)
        {
            findings
                .add(need(source.path).advise("its address is fixed; make the application read REDIS_URL"));
        }
        return;
    };
    let need = need(&address.evidence());
    if address.sample_like(r"amqp").is_some() && !project.has_package(r"redis") {
        return findings.add(address.need("a message broker", address.ask()));
    }
    let mut remedies = vec![Remedy::Database {
        engine: DatabaseEngine::Valkey,
        variable: SOURCE.to_owned(),
        extensions: Vec::new(),
    }];
    if connection.urls.is_empty() && !connection.parts.iter().any(|(_, part)| *part == "password") {
        return findings.add(need.advise("it reads no password; make the application read REDIS_URL"));
    }
    for variable in connection.urls.iter().filter(|variable| variable.name != SOURCE) {
        // Keep the Redis database number from the example URL, so that a cache and a queue stay separate. If
        // they shared a database, clearing the cache would delete the queue.
        remedies.push(variable.derive_from(
            &match variable.samples().find_map(|url| capture(r"(/[1-9])$", url)) {
                Some(number) => {
                    format!(
                        "redis://default:${{{SOURCE}.password}}@${{{SOURCE}.host}}:${{{SOURCE}.port}}{number}"
                    )
                }
                None => format!("${{{SOURCE}}}"),
            },
        ));
    }
    remedies.extend(connection.derive_parts(SOURCE));
    findings.has_queue = true;
    findings.add(need.with(still_needed(project, remedies).map(|remedy| remedy.waiting_for(Some(SOURCE)))));
}

/// Returns whether the application tries to connect to Redis even if the variable `address` is not set.
fn is_needed(project: &Project<'_>, address: &Variable<'_>) -> bool {
    let has_local_default =
        address.default_value().is_some_and(|value| is_match(r"redis|localhost|127\.0", value));
    let is_used_unchecked =
        address.reads.iter().any(|read| read.fallback.is_none()) && !address.is_read_like(r"\bif\b|\?");
    let is_expected = project.platforms.service(r"redis|valkey").is_some()
        || project.has_package(r"^(bull|bullmq|bee-queue)$")
        || address.samples().next().is_some()
        || address.is_read_like(r"^\S.*(createClient|Redis|from_url)\(");
    address.is_required()
        || address.is_read_like(r"\bthrow\b")
        || has_local_default
        || (is_used_unchecked && is_expected)
}
