//! Formats API responses for the CLI and the dashboard.
//!
//! User-supplied names and messages are included verbatim; the code that displays them must escape them.

use temps_core::access::{self, AccountStatus};
use temps_core::model::Ratio;
use temps_core::text::duration;
use time::OffsetDateTime;

use crate::proto::notification::Told;
use crate::proto::{
    Certificate, Domain, FormerDomain, Grant, HistoryTraffic, HostName, Instance, Notification, Person,
    Preview, Reached, ReleaseMetrics, RemovePersonResponse, Token, VerifyDomainResponse,
};
use crate::states::{CertificateSource, DomainSource};

/// Formats a role grant; empty for `None`.
#[must_use]
pub fn grant(grant: Option<&Grant>) -> String {
    grant.map(|grant| access::format_grant(&grant.role, &grant.projects)).unwrap_or_default()
}

/// Returns whether a user can sign in, and if not, why.
#[must_use]
pub fn account_status(person: &Person) -> AccountStatus {
    match person.disabled {
        true => AccountStatus::Disabled,
        false => AccountStatus::new(person.code_expires_in_ms, person.has_password),
    }
}

/// Returns notes that list the API tokens which a removed user may still be able to use.
#[must_use]
pub fn remaining_tokens(response: &RemovePersonResponse) -> Vec<String> {
    let names =
        |tokens: &[Token]| tokens.iter().map(|token| token.name.as_str()).collect::<Vec<_>>().join(", ");
    let mut notes = Vec::new();
    if !response.tokens.is_empty() {
        notes.push(format!("The tokens that they created still work: {}.", names(&response.tokens)));
    }
    if !response.tokens_without_creator.is_empty() {
        notes.push(format!(
            "These tokens have no known creator: {}. None is recorded for tokens from before version 0.17, for \
             the cluster's first token, or for tokens that were created with one of those.",
            names(&response.tokens_without_creator)
        ));
    }
    notes
}

#[must_use]
pub fn token_creator(token: &Token) -> &str {
    if token.created_by.is_empty() { "unknown" } else { &token.created_by }
}

/// Returns the instance's exit status, or else the result of its last health check.
#[must_use]
pub fn last_result(instance: &Instance) -> &str {
    if instance.exit.is_empty() { &instance.last_check } else { &instance.exit }
}

/// Returns the fraction of a release's requests that failed, for any reason.
#[must_use]
pub fn failed_share(metrics: &ReleaseMetrics) -> Ratio {
    let unanswered = metrics.unanswered.unwrap_or_default();
    Ratio {
        count: [metrics.app_errors, metrics.refused, metrics.reset]
            .into_iter()
            .fold(unanswered, u64::saturating_add),
        total: metrics.requests,
    }
}

/// Counts the requests that failed for any reason, including those that never reached an instance.
#[must_use]
pub fn total_failed(traffic: &HistoryTraffic) -> u64 {
    [
        traffic.app_errors,
        traffic.refused,
        traffic.reset,
        traffic.cut,
        traffic.shed,
        traffic.unanswered,
        traffic.overloaded,
    ]
    .iter()
    .fold(0, |sum, n| sum.saturating_add(*n))
}

/// Formats the counts of failed requests by kind. Omits `unanswered` and `overloaded` if they are zero.
#[must_use]
pub fn describe_failures(
    [app_errors, reset, refused, cut, shed, unanswered, overloaded]: [u64; 7],
) -> String {
    let rare_kinds = [(unanswered, "unanswered"), (overloaded, "over the concurrency limit")];
    let rest: String = rare_kinds
        .iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, kind)| format!(", {count} {kind}"))
        .collect();
    format!(
        "{app_errors} 5xx from the application, {reset} reset by the application, {refused} refused, {cut} cut off, {shed} with no instance available{rest}"
    )
}

/// Describes where an environment's domain was configured.
#[must_use]
pub fn origin(domain: &Domain) -> &str {
    match domain.origin() {
        Some(DomainSource::Release) => "temps.toml",
        Some(DomainSource::Default) => "default domain",
        Some(DomainSource::Former) => "former domain",
        Some(DomainSource::Added) | None => &domain.origin,
    }
}

/// Describes how many default addresses are still served under a domain that the cluster used previously.
#[must_use]
pub fn former_domain(FormerDomain { name, addresses }: &FormerDomain) -> String {
    match addresses {
        0 => format!("The former domain {name} serves no addresses."),
        1 => format!("The former domain {name} still serves 1 address."),
        _ => format!("The former domain {name} still serves {addresses} addresses."),
    }
}

/// Describes the state of a domain's certificate. Returns `None` if there is neither a certificate nor an
/// order. `acme_enabled` is whether the cluster orders certificates.
#[must_use]
pub fn certificate(domain: &Domain, acme_enabled: bool) -> Option<String> {
    let order = domain.order.as_ref();
    let order_failure = order.filter(|order| !order.failure.is_empty()).map(|order| {
        let retry_suffix =
            order.retry_ms.map_or_else(String::new, |at| format!(", retrying at {}", format_time(at)));
        format!("failed: {}{retry_suffix}", order.failure)
    });
    let describe_certificate = |c: &Certificate| {
        let validity = if c.expired { "expired on" } else { "until" };
        format!("{}, {validity} {}", c.issuer, format_day(c.not_after_ms))
    };
    match (&domain.certificate, order_failure) {
        (Some(c), Some(failure)) if c.origin() == Some(CertificateSource::Acme) => {
            Some(format!("{} (renewal {failure})", describe_certificate(c)))
        }
        (Some(c), _) if c.origin() == Some(CertificateSource::Uploaded) => {
            Some(format!("{} (uploaded)", describe_certificate(c)))
        }
        (Some(c), _) => Some(describe_certificate(c)),
        (None, Some(failure)) => Some(failure),
        (None, None) if !domain.certifiable => Some("cannot be ordered for this domain".to_owned()),
        (None, None) if order.is_some() || acme_enabled => Some("being ordered".to_owned()),
        (None, None) => None,
    }
}

/// Returns whether a domain resolves and a node of this cluster responds at every resolved address.
#[must_use]
pub fn points_to_cluster(response: &VerifyDomainResponse) -> bool {
    !response.reached.is_empty() && response.reached.iter().all(|reached| reached.here)
}

/// Describes the result of probing one of a domain's addresses: either that a cluster node responded, or why
/// the probe failed.
#[must_use]
pub fn responder(probe: &Reached) -> &str {
    if probe.here { "a node of this cluster" } else { &probe.problem }
}

/// Returns a preview's URL. The URL includes the basic authentication credentials if the caller is allowed to
/// see them.
#[must_use]
pub fn url_with_login(preview: &Preview) -> String {
    match preview.url.split_once("://") {
        Some((scheme, rest)) if !preview.password.is_empty() => {
            format!("{scheme}://preview:{}@{rest}", preview.password)
        }
        _ => preview.url.clone(),
    }
}

/// Describes the events that a notification channel subscribes to: `rolled_back, failed for shop`.
#[must_use]
pub fn subscription(channel: &Notification) -> String {
    let topics = if channel.topics.is_empty() { "everything".to_owned() } else { channel.topics.join(", ") };
    if channel.projects.is_empty() { topics } else { format!("{topics} for {}", channel.projects.join(", ")) }
}

#[must_use]
pub fn delivery_status(channel: &Notification) -> String {
    let mut parts = Vec::new();
    if let Some(failure) = channel.last_failure.as_ref().filter(|_| channel.failing > 0) {
        parts.push(format!("failing: {}", failure.why));
    }
    match (&channel.last_sent, channel.sent) {
        (Some(Told { wall_ms, .. }), sent) => {
            parts.push(format!("{sent} sent, the last at {}", format_time(*wall_ms)));
        }
        (None, _) if parts.is_empty() && channel.pending == 0 => parts.push("nothing sent yet".to_owned()),
        (None, _) => {}
    }
    match (channel.pending, channel.retry_in_ms) {
        (0, _) => {}
        (pending_count, Some(millis)) => {
            parts.push(format!("{pending_count} waiting, retrying in {}", duration(millis)))
        }
        (pending_count, None) => parts.push(format!("{pending_count} waiting")),
    }
    for (count, label) in [(channel.given_up, "given up"), (channel.dropped, "dropped")] {
        if count > 0 {
            parts.push(format!("{count} {label}"));
        }
    }
    parts.join("; ")
}

/// Formats a time in UTC: `2027-01-15T08:00:00Z`.
fn format_time(wall_ms: u64) -> String {
    let Some(datetime) = to_datetime(wall_ms) else { return "?".to_owned() };
    let (hour, minute, second) = datetime.to_hms();
    format!("{}T{hour:02}:{minute:02}:{second:02}Z", datetime.date())
}

fn format_day(wall_ms: u64) -> String {
    to_datetime(wall_ms).map_or_else(|| "?".to_owned(), |datetime| datetime.date().to_string())
}

/// Converts Unix milliseconds to a date and time. Returns `None` if the value is out of range, which a
/// corrupt response can cause.
fn to_datetime(wall_ms: u64) -> Option<OffsetDateTime> {
    let seconds = i64::try_from(wall_ms / 1_000).ok()?;
    OffsetDateTime::from_unix_timestamp(seconds).ok()
}

/// Formats a host name with its ports: `db:5432 (shop-db)`. The project in parentheses is omitted if it is
/// `current_project`.
#[must_use]
pub fn host_with_ports(name: &HostName, current_project: &str) -> String {
    let ports: Vec<_> = name.ports.iter().map(u32::to_string).collect();
    let ports_suffix = if ports.is_empty() { String::new() } else { format!(":{}", ports.join("/")) };
    let project_suffix =
        if name.project == current_project { String::new() } else { format!(" ({})", name.project) };
    format!("{}{ports_suffix}{project_suffix}", name.name)
}

#[cfg(test)]
mod tests {
    use super::{certificate, delivery_status, points_to_cluster, subscription, url_with_login};
    use crate::proto::notification::Told;
    use crate::proto::{
        Certificate, CertificateOrder, Domain, Notification, Preview, Reached, VerifyDomainResponse,
    };

    #[test]
    fn preview_url_includes_credentials() {
        let preview = |password: &str| Preview {
            url: "https://pr-42-shop.example.com/".to_owned(),
            password: password.to_owned(),
            ..Preview::default()
        };
        assert_eq!(url_with_login(&preview("ab12")), "https://preview:ab12@pr-42-shop.example.com/");
        assert_eq!(url_with_login(&preview("")), "https://pr-42-shop.example.com/");
    }

    #[test]
    fn describes_certificate_status() {
        let base_domain = Domain { certifiable: true, ..Domain::default() };
        let order_with = |failure: &str| CertificateOrder {
            attempts: 1,
            failure: failure.to_owned(),
            retry_ms: (!failure.is_empty()).then_some(1_800_000_000_000),
        };
        let cert_from = |origin: &str| Certificate {
            issuer: "Let's Encrypt R11".to_owned(),
            origin: origin.to_owned(),
            not_after_ms: 1_800_000_000_000,
            ..Certificate::default()
        };
        let domain_with = |certificate: Option<Certificate>, order: Option<CertificateOrder>| Domain {
            certificate,
            order,
            ..base_domain.clone()
        };
        for (domain, acme, expected) in [
            (base_domain.clone(), false, None),
            (
                domain_with(Some(Certificate { expired: true, ..cert_from("acme") }), None),
                true,
                Some("Let's Encrypt R11, expired on 2027-01-15"),
            ),
            (base_domain.clone(), true, Some("being ordered")),
            (Domain::default(), true, Some("cannot be ordered for this domain")),
            (domain_with(None, Some(order_with(""))), true, Some("being ordered")),
            (
                domain_with(None, Some(order_with("no A"))),
                true,
                Some("failed: no A, retrying at 2027-01-15T08:00:00Z"),
            ),
            (domain_with(Some(cert_from("acme")), None), true, Some("Let's Encrypt R11, until 2027-01-15")),
            (
                domain_with(Some(cert_from("uploaded")), None),
                true,
                Some("Let's Encrypt R11, until 2027-01-15 (uploaded)"),
            ),
            (
                domain_with(Some(cert_from("acme")), Some(order_with("no A"))),
                true,
                Some(
                    "Let's Encrypt R11, until 2027-01-15 (renewal failed: no A, retrying at 2027-01-15T08:00:00Z)",
                ),
            ),
        ] {
            assert_eq!(certificate(&domain, acme).as_deref(), expected);
        }
    }

    #[test]
    fn domain_points_to_cluster_only_if_all_addresses_do() {
        let probe = |here| Reached { here, ..Reached::default() };
        for (reached, expected) in
            [(vec![], false), (vec![probe(true)], true), (vec![probe(true), probe(false)], false)]
        {
            let response = VerifyDomainResponse { reached, ..VerifyDomainResponse::default() };
            assert_eq!(points_to_cluster(&response), expected);
        }
    }

    #[test]
    fn describes_delivery_status() {
        let delivery = |reason: &str| {
            let title = "Node n2 lost.".to_owned();
            Some(Told { wall_ms: 1_800_000_000_000, title, why: reason.to_owned() })
        };
        let base_channel = Notification::default();
        for (notification, expected) in [
            (base_channel.clone(), "nothing sent yet"),
            (Notification { pending: 2, ..base_channel.clone() }, "2 waiting"),
            (
                Notification { sent: 3, last_sent: delivery(""), ..base_channel.clone() },
                "3 sent, the last at 2027-01-15T08:00:00Z",
            ),
            // A past failure is not reported once deliveries succeed again.
            (
                Notification {
                    sent: 3,
                    last_sent: delivery(""),
                    last_failure: delivery("x"),
                    dropped: 1,
                    ..base_channel.clone()
                },
                "3 sent, the last at 2027-01-15T08:00:00Z; 1 dropped",
            ),
            (
                Notification {
                    failing: 2,
                    pending: 5,
                    retry_in_ms: Some(12_000),
                    last_failure: delivery("it answered 404"),
                    given_up: 4,
                    ..base_channel.clone()
                },
                "failing: it answered 404; 5 waiting, retrying in 12s; 4 given up",
            ),
        ] {
            assert_eq!(delivery_status(&notification), expected);
        }
        assert_eq!(subscription(&base_channel), "everything");
        let (topics, projects) = (vec!["failed".to_owned()], vec!["shop".to_owned(), "blog".to_owned()]);
        assert_eq!(subscription(&Notification { topics, projects, ..base_channel }), "failed for shop, blog");
    }
}
