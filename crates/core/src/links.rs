//! Host names by which containers reach other processes of their application, and other projects.
//!
//! A name leads to whoever answers now, on whatever node: the edge of each node accepts connections to it in the network of
//! the environment. So a name means the same before, during and after a deployment.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::{
    ClusterState, Environment, EnvironmentId, Instance, NodeId, PREVIEWS, ProcessSpec, Release, RuntimeKind,
    Seen, Spec, Want,
};
use crate::names::is_name;
use crate::routes::ruling;
use crate::table::{Name, Service, Target};

/// The word with which this program holds a host name in a container of its own.
pub const HOLD: &str = "hold-name";
/// Where such containers connect to the edge, in a directory that they have in common with it.
pub const SOCKET: &str = "edge";

/// The file beside [`SOCKET`] that is there while a host name of an environment can be used.
#[must_use]
pub fn mark(environment: EnvironmentId, name: &str) -> String {
    format!("{}.{name}", environment.0)
}

/// The port of HTTP, at which a process that answers it is reached beside its own.
const HTTP: u16 = 80;
/// The process that is meant where none answers HTTP.
const WEB: &str = "web";
/// The most links of a release, and the longest host name, in bytes.
const LINKS_MAX: usize = 50;
const HOST_MAX: usize = 63;

/// Who answers at a host name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reached<'a> {
    /// Of which environment.
    pub environment: &'a Environment,
    /// Which process.
    pub process: &'a str,
    /// Whether it answers HTTP.
    pub http: bool,
    /// At which ports. None where the file names none, until it has run.
    pub ports: BTreeSet<u16>,
}

/// The host names that containers of a release know.
#[must_use]
pub fn names(spec: &Spec) -> BTreeSet<String> {
    // A process that is alone has nobody to be reached by.
    let others = Some(&spec.processes).filter(|all| all.len() > 1).into_iter().flatten();
    let own = others.filter(|(_, process)| process.http || process.port.is_some()).map(|(name, _)| name);
    own.chain(spec.network.links.keys()).cloned().collect()
}

/// Who answers at one of these names.
///
/// # Errors
/// Why nobody does, for a person.
pub fn find<'a>(
    state: &'a ClusterState,
    environment: &'a Environment,
    spec: &'a Spec,
    name: &str,
) -> Result<Reached<'a>, String> {
    let Some(project) = spec.network.links.get(name) else {
        let process = spec.processes.get_key_value(name);
        return process
            .map(|process| reached(state, environment, process))
            .ok_or_else(|| format!("there is no process {name}"));
    };
    let own = state.project_of_environment(environment.id).unwrap_or_default();
    // Whoever names a branch names its preview, so that name must not lead to a lasting environment, nor the reverse.
    let is_preview = environment.preview.is_some();
    let namesake =
        state.environment(project, &environment.name).filter(|e| e.preview.is_some() == is_preview);
    let found = namesake.or_else(|| state.environment(project, PREVIEWS).filter(|_| is_preview));
    let Some((found, release)) = found.and_then(|found| Some((found, ruling(state, found)?))) else {
        let name = if is_preview { PREVIEWS } else { &environment.name };
        return Err(format!("{project} is not deployed in the environment {name}"));
    };
    if !release.spec.network.allow.contains(own) {
        return Err(format!("{project} does not allow it; write allow = [\"{own}\"] to [network] there"));
    }
    let processes = &release.spec.processes;
    let main = processes.iter().find(|(_, process)| process.http).or_else(|| processes.get_key_value(WEB));
    main.or_else(|| processes.iter().next())
        .map(|process| reached(state, found, process))
        .ok_or_else(|| format!("{project} has no process"))
}

fn reached<'a>(
    state: &ClusterState,
    environment: &'a Environment,
    (name, process): (&'a String, &'a ProcessSpec),
) -> Reached<'a> {
    let port = |i: &Instance| i.endpoint.as_ref()?.address.rsplit(':').next()?.parse().ok();
    let seen = state.instances_of(environment.id, name).filter_map(port);
    let ports = seen.chain(process.port).chain(process.http.then_some(HTTP)).collect();
    Reached { environment, process: name, http: process.http, ports }
}

/// The names that containers of an environment may know now.
pub(crate) fn known(state: &ClusterState, environment: &Environment) -> Vec<Name> {
    let mut all = BTreeMap::new();
    // Those of the newer release win.
    let releases = [environment.current, state.live(environment.id).map(|live| live.to)];
    let releases = releases.into_iter().filter_map(|id| state.release(id));
    for release in releases.filter(|release| release.source.runtime() == RuntimeKind::Docker) {
        for name in names(&release.spec) {
            let Ok(reached) = find(state, environment, &release.spec, &name) else { continue };
            let Reached { environment: of, process, http, ports } = reached;
            let process = (!http).then(|| process.to_owned());
            let known = Name { environment: environment.id, name: name.clone(), ports, of: of.id, process };
            all.insert(name, known);
        }
    }
    all.into_values().collect()
}

/// The processes of an environment without HTTP that can be reached, as the edge of a node sees them.
pub(crate) fn services(state: &ClusterState, node: NodeId, environment: EnvironmentId) -> Vec<Service> {
    let mut all = BTreeMap::<&str, Service>::new();
    let runs = |i: &&Instance| matches!(i.seen, Seen::Ready | Seen::Unready) && !i.lost;
    for (instance, process) in state.with_processes(state.instances_in(environment).filter(runs)) {
        let is_http = process.is_none_or(|process| process.http);
        let Some(endpoint) = instance.endpoint.clone().filter(|_| !is_http) else { continue };
        let service = all.entry(&instance.process).or_insert_with(|| Service {
            environment,
            process: instance.process.clone(),
            ..Service::default()
        });
        let takes = instance.want == Want::Run && instance.seen == Seen::Ready;
        if instance.node == node {
            let (id, release) = (instance.id, instance.release);
            service.local.push(Target {
                instance: id,
                release,
                endpoint,
                draining: !takes,
                ..Target::default()
            });
        } else if takes {
            service.nodes.insert(instance.node);
        }
    }
    all.into_values().collect()
}

/// The host names of an environment with who answers, or why nobody does, for people.
#[must_use]
pub fn shown<'a>(
    state: &'a ClusterState,
    environment: &'a Environment,
    release: &'a Release,
) -> Vec<(String, Result<Reached<'a>, String>)> {
    if release.source.runtime() != RuntimeKind::Docker {
        return Vec::new();
    }
    let found = |name: String| {
        let found = find(state, environment, &release.spec, &name);
        (name, found)
    };
    names(&release.spec).into_iter().map(found).collect()
}

/// Checks what a release wants to reach.
///
/// # Errors
/// What is wrong, for a person.
pub fn check(spec: &Spec) -> Result<(), String> {
    let network = &spec.network;
    if network.links.len().max(network.allow.len()) > LINKS_MAX {
        return Err(format!("links and allow have at most {LINKS_MAX} projects each"));
    }
    for name in network.links.keys() {
        let plain = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b"-_.".contains(&b);
        let ends = |b: Option<&u8>| b.is_some_and(u8::is_ascii_alphanumeric);
        let bytes = name.as_bytes();
        if bytes.len() > HOST_MAX || !name.bytes().all(plain) || !ends(bytes.first()) || !ends(bytes.last()) {
            return Err(format!("\"{name}\" is no host name; write one such as \"db\""));
        }
        if spec.processes.contains_key(name) {
            return Err(format!("{name} is a process of this application already; choose another host name"));
        }
    }
    match network.links.values().chain(&network.allow).find(|project| !is_name(project)) {
        Some(project) => Err(format!("\"{project}\" is not the name of a project")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests;
