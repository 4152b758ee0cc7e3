//! The problems of credentials that expire: certificates, API tokens, and the access to connected repositories.

use super::{EXPIRY_NOTICE, List, Owner, ProblemKind as Kind, ProblemSeverity, days};
use crate::access;
use crate::model::{Certificate, CertificateOrigin, ClusterState, Https, ProjectId, Repository};
use crate::routing::domains::{self, DomainOrigin};
use crate::routing::{certificates, routes};

/// Keys in `Repository::problems` that are not specific to one branch or tag.
const SHARED_PARTS: [&str; 3] =
    [Repository::PULL_REQUEST_PROBLEM, Repository::REFS_PROBLEM, Repository::STATUS_PROBLEM];

pub(super) fn add(list: &mut List<'_>) {
    add_certificates(list);
    add_tokens(list);
    for (project, repository) in &list.state.repositories {
        add_repository(list, *project, repository);
    }
}

fn add_certificates(list: &mut List<'_>) {
    let state = list.state;
    let (tls, soon) = (&state.tls, list.clocks.wall_now.saturating_add(EXPIRY_NOTICE));
    // Return early in the usual case, because listing all domains is expensive.
    if tls.orders.is_empty()
        && tls.lost_names.is_empty()
        && tls.certificates.values().all(|certificate| certificate.not_after > soon)
    {
        return;
    }
    let certificate_for = tls.certificates_by_name();
    let mut add =
        |name: &str, owner| add_certificate(list, name, owner, certificate_for(name).map(|(_, c)| c));
    let names = domains::names(state);
    for (name, owners) in &names {
        owners.iter().for_each(|(id, origin)| add(name, (Owner::Environment(*id), *origin)));
    }
    // Check the cluster's wildcard certificate even if no application uses it, because the dashboard may use
    // it.
    let wildcard = format!("*.{}", state.domain);
    if certificate_for(&wildcard).is_some_and(|(id, _)| certificates::users(state, &names, id).is_empty()) {
        add(&wildcard, (Owner::Cluster, DomainOrigin::Default));
    }
}

fn add_certificate(
    list: &mut List<'_>,
    name: &str,
    (owner, origin): (Owner, DomainOrigin),
    certificate: Option<&Certificate>,
) {
    let state = list.state;
    let failure = domains::order_for(state, name, origin).and_then(|(_, order)| order.failure.as_ref());
    let is_ordered =
        state.tls.acme.is_some() && certificate.is_none_or(|c| c.origin == CertificateOrigin::Acme);
    let time_left = certificate.map(|certificate| certificate.not_after.saturating_sub(list.clocks.wall_now));
    let (kind, text) = match (time_left, failure) {
        (None, Some(reason)) => (Kind::CertificateMissing, format!("{name} has no certificate: {reason}")),
        (None, None) if state.tls.lost_names.contains(name) && expects_https(state, owner) => {
            (Kind::CertificateRemoved, format!("{name} has no HTTPS, because its certificate was removed"))
        }
        (Some(0), _) => (Kind::CertificateExpired, format!("the certificate of {name} has expired")),
        (Some(_), Some(reason)) => {
            (Kind::RenewalFailing, format!("the certificate of {name} cannot be renewed: {reason}"))
        }
        (Some(left), None)
            if left <= EXPIRY_NOTICE
                && !certificate.is_some_and(|c| state.tls.renews(c, list.clocks.wall_now)) =>
        {
            (
                Kind::CertificateExpiring,
                format!("the certificate of {name} has {} left and is not renewed automatically", days(left)),
            )
        }
        (_, None) => return,
    };
    // Quote a wildcard, so that the shell does not expand it.
    let argument = if name.starts_with('*') { format!("'{name}'") } else { name.to_owned() };
    let (purpose, command) = match is_ordered {
        _ if owner == Owner::Cluster => ("For details", "temps domains list --all".to_owned()),
        true => ("To find the cause", format!("temps domains verify {argument}")),
        false => (
            "To replace it",
            format!("temps domains add {argument} --cert FILE --key FILE {}", owner.flags(state)),
        ),
    };
    let problem = list.add(kind, (owner, name), text, command).step(purpose);
    problem.since = certificate.map(|certificate| certificate.not_after).filter(|_| time_left == Some(0));
    let is_serving = matches!(owner, Owner::Environment(id) if state.environments.get(&id).is_some_and(|e| e.status.is_active()));
    if !is_serving {
        problem.severity = ProblemSeverity::Warning;
    }
}

/// Whether the owner is an environment whose release redirects to HTTPS. `https = "optional"` accepts plain HTTP.
fn expects_https(state: &ClusterState, owner: Owner) -> bool {
    let Owner::Environment(id) = owner else { return false };
    let release = state.environments.get(&id).and_then(|e| routes::effective_release(state, e));
    release.is_some_and(|release| release.spec.routes.https == Https::Redirect)
}

fn add_tokens(list: &mut List<'_>) {
    let (state, clocks) = (list.state, list.clocks);
    for token in state.tokens.values() {
        let Some(left @ 1..=EXPIRY_NOTICE) =
            access::token_time_left(state, token, clocks.now, clocks.wall_now)
        else {
            continue;
        };
        // Do not warn about a token whose whole lifetime is at most `EXPIRY_NOTICE`, because it is meant to
        // be short-lived.
        if token.lifetime().is_none_or(|lifetime| lifetime > EXPIRY_NOTICE) {
            let label = format!("the token {}", token.name);
            let text = format!("{label} expires in {}", days(left));
            list.add(
                Kind::TokenExpiring,
                (Owner::Token(token.id), &label),
                text,
                "temps tokens create --help",
            )
            .step("An admin can replace it");
        }
    }
}

fn add_repository(list: &mut List<'_>, project: ProjectId, repository: &Repository) {
    let (state, owner) = (list.state, Owner::Project(project));
    let label = format!("the repository of {}", owner.names(state).0);
    let (subject, details) = ((owner, label.as_str()), "temps repositories list");
    let time_left = repository.token_expires_at.map(|at| at.saturating_sub(list.clocks.wall_now));
    if let Some(left @ 0..=EXPIRY_NOTICE) = time_left {
        let when = if left == 0 { "has expired".to_owned() } else { format!("expires in {}", days(left)) };
        let text = format!("the access token for {label} {when}");
        list.add(Kind::TokenExpiring, subject, text, "temps repositories connect --help")
            .step("To replace it");
    }
    if let Some(reason) = &repository.failure {
        let sync = format!("temps repositories sync -p {}", owner.names(state).0);
        list.add(Kind::RepositoryUnreadable, subject, format!("{label} is unreadable: {reason}"), sync).step(
            "Check the forge, or run `temps repositories connect` with a valid URL and token. To try again",
        );
        return;
    }
    for (part, reason) in &repository.problems {
        let (kind, text) = match part.strip_prefix("refs/heads/") {
            Some(branch) if is_live_branch(state, project, branch) => (
                Kind::RepositoryUnreadable,
                format!("the branch {branch} of {label} cannot be deployed: {reason}"),
            ),
            _ if part.starts_with("refs/tags/") || SHARED_PARTS.contains(&part.as_str()) => {
                (Kind::RepositoryDegraded, format!("{label} has an error with {part}: {reason}"))
            }
            // Skip the remaining problems, because each affects only a single preview.
            _ => continue,
        };
        list.add(kind, subject, text, details).step("For details");
    }
}

/// Whether an environment other than a preview runs a commit of this branch.
fn is_live_branch(state: &ClusterState, project: ProjectId, branch: &str) -> bool {
    let applications = state.environments_of(project).filter(|e| state.reports_problems_of(e));
    let mut commits = applications.filter_map(|e| state.release(e.current)?.spec.commit.as_ref());
    commits.any(|commit| commit.reference == branch)
}
