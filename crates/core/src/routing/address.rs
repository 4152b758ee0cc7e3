//! The default host name of each environment, under the cluster's domain.

use super::{domains, routes};
use crate::model::{ClusterState, Environment, Node, Project};
use crate::workload::Workload;

/// Maximum length of a DNS label (RFC 1035, 2.3.4).
const MAX_LABEL_LEN: usize = 63;
/// Maximum length of a label that still leaves space for a numeric suffix.
const MAX_STEM_LEN: usize = MAX_LABEL_LEN - 7;

/// Returns the environment's default host, such as `shop.localhost` for production and
/// `shop-staging.localhost` for staging. If that DNS label was taken or too long, the environment's stored
/// label is used instead.
#[must_use]
pub fn default_host(project: &Project, environment: &Environment, domain: &str) -> String {
    match &environment.label {
        Some(label) => format!("{label}.{domain}"),
        None => format!("{}.{domain}", default_label(&project.name, &environment.name)),
    }
}

/// Returns the [`default_host`] that the edges serve, or `None` for a database. Before log format 21,
/// databases had such a host too. They still get one in those formats, so that older log entries replay
/// unchanged.
pub(crate) fn public_host(state: &ClusterState, environment: &Environment, domain: &str) -> Option<String> {
    if state.format().hides_database_hosts() && Workload::of(state, environment).is_database() {
        return None;
    }
    Some(default_host(state.projects.get(&environment.project)?, environment, domain))
}

fn default_label(project: &str, environment: &str) -> String {
    if environment == "production" { project.to_owned() } else { format!("{project}-{environment}") }
}

/// Returns whether the environment's DNS label, stored or default, is already unique.
pub(crate) fn has_unique_label(state: &ClusterState, project: &str, environment: &str) -> bool {
    match state.environment(project, environment) {
        Some(existing) => existing.label.is_some() || !has_label_conflict(state, project, existing),
        None => is_usable(state, &default_label(project, environment)),
    }
}

/// Returns whether an older environment already uses this environment's default label.
fn has_label_conflict(state: &ClusterState, project: &str, environment: &Environment) -> bool {
    let label = default_label(project, &environment.name);
    state.environments.range(..environment.id).any(|(_, older)| {
        older.label.is_none()
            && state
                .projects
                .get(&older.project)
                .is_some_and(|p| default_label(&p.name, &older.name) == label)
    })
}

/// Returns a substitute label for an environment whose default label is taken or invalid.
pub(crate) fn fallback_label(state: &ClusterState, project: &str, environment: &str) -> Option<String> {
    let base_label = default_label(project, environment);
    if has_unique_label(state, project, environment) {
        return None;
    }
    let base_label = if is_preview_label(&base_label) { format!("app-{base_label}") } else { base_label };
    let stem = base_label.get(..MAX_STEM_LEN).unwrap_or(&base_label).trim_end_matches('-');
    let numbered_labels = (2_u32..).map(|number| format!("{stem}-{number}"));
    std::iter::once(stem.to_owned()).chain(numbered_labels).find(|label| is_usable(state, label))
}

/// Returns the label of a preview: `pr-42-shop`, with a numeric suffix if that label is taken.
pub(crate) fn preview_label(state: &ClusterState, project: &str, environment: &str) -> String {
    let base_label = format!("{environment}-{project}");
    let (names, host) = (domains::names(state), format!("{base_label}.{}", state.domain));
    if base_label.len() <= MAX_LABEL_LEN && !names.contains_key(&host) {
        return base_label;
    }
    numbered_label(&names, &host).unwrap_or(base_label)
}

/// Returns the first label of `host` with a numeric suffix, such as `shop-2`. Uses the lowest number that
/// gives an unused host name.
pub(crate) fn numbered_label(names: &domains::DomainOwners, host: &str) -> Option<String> {
    let (label, domain) = host.split_once('.')?;
    let stem = label.get(..MAX_STEM_LEN).unwrap_or(label).trim_end_matches('-');
    (2_u32..)
        .map(|number| format!("{stem}-{number}"))
        .find(|label| !names.contains_key(&format!("{label}.{domain}")))
}

/// Returns the URL at which users can open the environment, if known.
#[must_use]
pub fn url(state: &ClusterState, environment: &Environment) -> Option<String> {
    let release =
        state.release(state.active_deployment(environment.id).map(|d| d.to).or(environment.current))?;
    let is_exact_host = |host: &String| !host.starts_with("*.");
    let host = routes::hosts(state, environment, &release.spec).into_iter().find(is_exact_host)?;
    let http_port = |node: &Node| node.edge_http.rsplit(':').next()?.parse::<u16>().ok();
    let port = state.up_nodes().find_map(http_port)?;
    let path = &release.spec.routes.path_prefix;
    Some(match port {
        80 if state.tls.certificate_for(&host).is_some() => format!("https://{host}{path}"),
        80 => format!("http://{host}{path}"),
        port => format!("http://{host}:{port}{path}"),
    })
}

fn is_usable(state: &ClusterState, label: &str) -> bool {
    let is_free = || !domains::names(state).contains_key(&format!("{label}.{}", state.domain));
    label.len() <= MAX_LABEL_LEN && !is_preview_label(label) && is_free()
}

/// Returns whether `label` has the form reserved for previews, such as `pr-42-shop`.
fn is_preview_label(label: &str) -> bool {
    let number = label.strip_prefix("pr-").and_then(|rest| rest.split_once('-')).map(|(number, _)| number);
    number.is_some_and(|number| !number.is_empty() && number.bytes().all(|b| b.is_ascii_digit()))
}
