//! Internal host names, through which containers reach other processes of their application and other
//! projects.
//!
//! Each node's edge accepts the connections to such a name in the environment's network, and forwards them to
//! the currently serving instances on any node. A name therefore works the same before, during and after a
//! deployment.

use std::collections::{BTreeMap, BTreeSet};

use super::routes::effective_release;
use super::table::{InternalHostname, Service, Target};
use crate::databases;
use crate::model::{
    ClusterState, Database, DesiredState, Environment, EnvironmentId, Instance, NodeId, ObservedState,
    PREVIEW_ENVIRONMENT, ProcessSpec, Release, RuntimeKind, Spec,
};
use crate::names::is_valid_name;
use crate::workload::Workload;

/// The subcommand run by the placeholder container that reserves an internal host name.
pub const HOST_NAME_SUBCOMMAND: &str = "hold-name";
/// File name of the Unix socket, in a shared directory, through which placeholder containers connect to the
/// edge.
pub const EDGE_SOCKET_NAME: &str = "edge";

/// Returns the name of the marker file that signals that an internal host name is ready. The file is in the
/// same directory as [`EDGE_SOCKET_NAME`].
#[must_use]
pub fn marker_file(environment: EnvironmentId, name: &str) -> String {
    format!("{}.{name}", environment.0)
}

/// HTTP processes are reachable on this port as well as on their own port.
const HTTP_PORT: u16 = 80;
/// The process that a link targets if no process serves HTTP.
const DEFAULT_PROCESS: &str = "web";
const MAX_LINKS: usize = 50;
const MAX_EXTRA_PORTS: usize = 20;
const MAX_HOST_BYTES: usize = 63;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkTarget<'a> {
    pub environment: &'a Environment,
    pub process: &'a str,
    pub http: bool,
    /// Ports that the process listens on. If `temps.toml` lists no ports, the set is empty until the process
    /// has run.
    pub ports: BTreeSet<u16>,
    /// Those of `ports` that lead to the same port of the instance, instead of its main port.
    pub extra_ports: BTreeSet<u16>,
}

/// Returns the host names available to a release's containers.
#[must_use]
pub fn names(spec: &Spec) -> BTreeSet<String> {
    process_names(spec).chain(spec.network.links.keys()).cloned().collect()
}

/// Returns the internal host names by which a release's processes reach each other. A release with a single
/// process gets none.
pub(crate) fn process_names(spec: &Spec) -> impl Iterator<Item = &String> {
    let siblings = Some(&spec.processes).filter(|processes| processes.len() > 1).into_iter().flatten();
    siblings.filter(|(_, process)| process.http || process.port.is_some()).map(|(name, _)| name)
}

/// Resolves a host name to its target process.
///
/// # Errors
/// A user-facing explanation of why the name does not resolve.
pub fn resolve<'a>(
    state: &'a ClusterState,
    environment: &'a Environment,
    spec: &'a Spec,
    name: &str,
) -> Result<LinkTarget<'a>, String> {
    let Some(project) = spec.network.links.get(name) else {
        let process = spec.processes.get_key_value(name);
        return process
            .map(|process| link_target(state, environment, process))
            .ok_or_else(|| format!("there is no process \"{name}\""));
    };
    let source_project = state.project_of_environment(environment.id).unwrap_or_default();
    if let Some(view) = databases::find(state, project) {
        let is_linked =
            databases::routing::linked(state, environment).any(|database| database.name == *project);
        return database_target(state, view.database).filter(|_| is_linked).ok_or_else(|| {
            format!("{project} is not linked to this environment; see `temps databases link --help`")
        });
    }
    // Anyone who can push a branch can choose a preview's name, so a link must never connect a preview and a
    // permanent environment.
    let is_preview = environment.preview.is_some();
    let same_name_env =
        state.environment(project, &environment.name).filter(|e| e.preview.is_some() == is_preview);
    let target =
        same_name_env.or_else(|| state.environment(project, PREVIEW_ENVIRONMENT).filter(|_| is_preview));
    let Some((target, release)) = target.and_then(|target| Some((target, effective_release(state, target)?)))
    else {
        let name = if is_preview { PREVIEW_ENVIRONMENT } else { &environment.name };
        return Err(format!("{project} is not deployed in the environment {name}"));
    };
    if !release.spec.network.allow.contains(source_project) {
        return Err(format!(
            "{project} does not allow links from this project; add `allow = [\"{source_project}\"]` to the [network] section of the target project"
        ));
    }
    let processes = &release.spec.processes;
    let main_process = processes
        .iter()
        .find(|(_, process)| process.http)
        .or_else(|| processes.get_key_value(DEFAULT_PROCESS));
    main_process
        .or_else(|| processes.iter().next())
        .map(|process| link_target(state, target, process))
        .ok_or_else(|| format!("{project} has no process"))
}

fn database_target<'a>(state: &'a ClusterState, database: &Database) -> Option<LinkTarget<'a>> {
    let environment = state.environments.get(&database.image)?;
    let ports = [database.settings.engine.port()].into();
    Some(LinkTarget {
        environment,
        process: database.settings.engine.name(),
        http: false,
        ports,
        extra_ports: BTreeSet::new(),
    })
}

fn link_target<'a>(
    state: &ClusterState,
    environment: &'a Environment,
    (name, process): (&'a String, &'a ProcessSpec),
) -> LinkTarget<'a> {
    let endpoint_port = |i: &Instance| i.endpoint.as_ref()?.address.rsplit(':').next()?.parse().ok();
    let observed_ports = state.instances_of(environment.id, name).filter_map(endpoint_port);
    let main_ports: BTreeSet<u16> =
        observed_ports.chain(process.port).chain(process.http.then_some(HTTP_PORT)).collect();
    let (ports, extra_ports) = (&main_ports | &process.extra_ports, &process.extra_ports - &main_ports);
    LinkTarget { environment, process: name, http: process.http, ports, extra_ports }
}

/// Returns the [`Service::process`] of a process's main port (`None`) or of one of its extra ports.
fn service_name(process: &str, extra_port: Option<u16>) -> String {
    extra_port.map_or_else(|| process.to_owned(), |port| format!("{process}:{port}"))
}

/// Returns the releases whose internal host names are routed. If several releases define the same name, the
/// last release takes precedence.
pub(crate) fn routed_releases<'a>(
    state: &'a ClusterState,
    environment: &'a Environment,
) -> impl Iterator<Item = &'a Release> {
    failed_release(state, environment).into_iter().chain(running_releases(state, environment))
}

/// Returns the release of the last failed deployment. It needs internal host names because `temps run` can
/// start a container from it.
fn failed_release<'a>(state: &'a ClusterState, environment: &Environment) -> Option<&'a Release> {
    state.release(state.failed_deployment(environment.id).map(|d| d.to))
}

fn running_releases<'a>(
    state: &'a ClusterState,
    environment: &'a Environment,
) -> impl Iterator<Item = &'a Release> {
    let releases = [environment.current, state.active_deployment(environment.id).map(|d| d.to)];
    let runs = state.instances_in(environment.id).filter(|i| i.job().is_some());
    runs.map(|i| Some(i.release)).chain(releases).filter_map(|id| state.release(id))
}

/// Returns the host names that an environment's containers can currently resolve.
pub(crate) fn active_names(state: &ClusterState, environment: &Environment) -> Vec<InternalHostname> {
    let database_names = databases::routing::host_names(state, environment)
        .into_iter()
        .chain(databases::routing::scratch_names(state, environment));
    let mut entries: BTreeMap<_, _> = database_names.map(|entry| (entry.name.clone(), entry)).collect();
    let entries_of = |release: &Release| names_with_entries(state, environment, release);
    let running: Vec<_> = running_releases(state, environment).flat_map(entries_of).collect();
    // Give a failed release only the internal host names that no running release uses, so that it cannot
    // redirect the live release's connections.
    let is_free =
        |name: &String| !entries.contains_key(name) && running.iter().all(|(other, _)| other != name);
    let failed = failed_release(state, environment).into_iter().flat_map(entries_of);
    let failed: Vec<_> = failed.filter(|(name, _)| is_free(name)).collect();
    entries.extend(running.into_iter().chain(failed).filter_map(|(name, entry)| Some((name, entry?))));
    entries.into_values().collect()
}

/// Returns the internal host names that a release's containers can use. Each has its routing entry, or `None`
/// if the name does not resolve.
fn names_with_entries(
    state: &ClusterState,
    environment: &Environment,
    release: &Release,
) -> Vec<(String, Option<InternalHostname>)> {
    if release.source.runtime() != RuntimeKind::Docker {
        return Vec::new();
    }
    let entry_of = |name: &str| {
        let LinkTarget { environment: target, process, http, ports, extra_ports } =
            resolve(state, environment, &release.spec, name).ok()?;
        if let Some(database) = Workload::of(state, target).database() {
            return Some(databases::routing::link_name(database, environment.id, name));
        }
        Some(InternalHostname {
            environment: environment.id,
            name: name.to_owned(),
            ports: &ports - &extra_ports,
            target: target.id,
            process: (!http).then(|| service_name(process, None)),
            extra_ports: extra_ports.iter().map(|port| (*port, service_name(process, Some(*port)))).collect(),
        })
    };
    names(&release.spec).into_iter().map(|name| (name.clone(), entry_of(&name))).collect()
}

/// Returns an environment's reachable non-HTTP processes and extra ports, as seen from the edge of `node`.
pub(crate) fn services(state: &ClusterState, node: NodeId, environment: EnvironmentId) -> Vec<Service> {
    if let Some(services) = databases::routing::services(state, node, environment) {
        return services;
    }
    let mut services = BTreeMap::<(&str, Option<u16>), Service>::new();
    let is_running =
        |i: &&Instance| matches!(i.observed, ObservedState::Ready | ObservedState::Unready) && !i.lost;
    for (instance, process) in state.with_process_specs(state.instances_in(environment).filter(is_running)) {
        let (Some(process), Some(endpoint)) = (process, &instance.endpoint) else { continue };
        // The other ports at the address of a local process belong to its node.
        let is_container = || {
            state.releases.get(&instance.release).is_some_and(|r| r.source.runtime() == RuntimeKind::Docker)
        };
        let extra_ports = process.extra_ports.iter().filter(|_| is_container()).map(|port| Some(*port));
        let accepts_traffic =
            instance.desired == DesiredState::Run && instance.observed == ObservedState::Ready;
        for port in (!process.http).then_some(None).into_iter().chain(extra_ports) {
            let service = services.entry((&instance.process, port)).or_insert_with(|| Service {
                environment,
                process: service_name(&instance.process, port),
                port,
                ..Service::default()
            });
            if instance.node == node {
                service.local_targets.push(Target {
                    instance: instance.id,
                    release: instance.release,
                    endpoint: endpoint.clone(),
                    draining: !accepts_traffic,
                    ..Target::default()
                });
            } else if accepts_traffic {
                service.nodes.insert(instance.node);
            }
        }
    }
    services.into_values().collect()
}

/// Lists an environment's host names for display, each with its target or the reason why it does not resolve.
#[must_use]
pub fn resolve_all<'a>(
    state: &'a ClusterState,
    environment: &'a Environment,
    release: &'a Release,
) -> Vec<(String, Result<LinkTarget<'a>, String>)> {
    if release.source.runtime() != RuntimeKind::Docker {
        return Vec::new();
    }
    let resolve_name = |name: String| {
        let target = resolve(state, environment, &release.spec, &name);
        (name, target)
    };
    let linked = databases::routing::linked(state, environment)
        .filter(|d| !release.spec.network.links.contains_key(&d.name));
    let linked =
        linked.filter_map(|database| Some((database.name.clone(), Ok(database_target(state, database)?))));
    names(&release.spec).into_iter().map(resolve_name).chain(linked).collect()
}

/// Validates the `extra_ports` of a process.
///
/// # Errors
/// A user-facing description of the problem.
pub fn check_extra_ports(process: &ProcessSpec) -> Result<(), String> {
    let ports = &process.extra_ports;
    if ports.len() > MAX_EXTRA_PORTS || ports.contains(&0) {
        return Err(format!("`extra_ports` may list at most {MAX_EXTRA_PORTS} ports, each from 1 to 65535"));
    }
    if !ports.is_empty() && !process.http && process.port.is_none() {
        return Err("`extra_ports` needs a main port; move one of them to `port`".to_owned());
    }
    let mut main_ports = process.port.into_iter().chain(process.http.then_some(HTTP_PORT));
    match main_ports.find(|port| ports.contains(port)) {
        Some(port) => {
            Err(format!("port {port} already leads to the main port; remove it from `extra_ports`"))
        }
        None => Ok(()),
    }
}

/// Validates a release's `[network]` section.
///
/// # Errors
/// A user-facing description of the problem.
pub fn check(spec: &Spec) -> Result<(), String> {
    let network = &spec.network;
    if network.links.len().max(network.allow.len()) > MAX_LINKS {
        return Err(format!("`links` and `allow` may list at most {MAX_LINKS} projects each"));
    }
    for name in network.links.keys() {
        let is_host_char = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b"-_.".contains(&b);
        let is_alnum = |b: Option<&u8>| b.is_some_and(u8::is_ascii_alphanumeric);
        let bytes = name.as_bytes();
        if bytes.len() > MAX_HOST_BYTES
            || !name.bytes().all(is_host_char)
            || !is_alnum(bytes.first())
            || !is_alnum(bytes.last())
        {
            return Err(format!("\"{name}\" is not a valid host name; use one such as \"db\""));
        }
        if spec.processes.contains_key(name) {
            return Err(format!(
                "\"{name}\" is already the name of a process in this application; choose another host name"
            ));
        }
    }
    match network.links.values().chain(&network.allow).find(|project| !is_valid_name(project)) {
        Some(project) => Err(format!("\"{project}\" is not a valid project name")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests;
