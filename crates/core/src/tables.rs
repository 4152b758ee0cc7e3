//! The tables of one node's edge, one after the other.
//!
//! Most changes concern one environment, and a table has the routes of all. So what follows from an environment is kept until
//! something changes of which it was made.

use std::collections::{BTreeMap, BTreeSet};

use crate::changes::Changes;
use crate::model::{Certificate, ClusterState, Environment, EnvironmentId, InstanceGroup, NodeId};
use crate::routes::{Naming, routes_of};
use crate::table::{ByEnvironment, Challenge, Name, Peer, Route, Service, Table};
use crate::{links, reach};

/// Makes the tables of one node's edge.
#[derive(Clone, Debug, Default)]
pub struct Tables {
    node: NodeId,
    routes: ByEnvironment<Route>,
    names: ByEnvironment<Name>,
    services: ByEnvironment<Service>,
    projects: BTreeMap<EnvironmentId, Projects>,
    /// Projects, each with an environment that links to it.
    linked: BTreeSet<(String, EnvironmentId)>,
    /// Environments, each with one whose containers reach it by name over HTTP.
    reached: BTreeSet<(EnvironmentId, EnvironmentId)>,
    renewed: BTreeSet<EnvironmentId>,
    changes: Changes,
    certificates: Vec<Certified>,
}

/// The names of the projects that an environment had to do with in the last table.
#[derive(Clone, Debug)]
struct Projects {
    own: String,
    linked: Vec<String>,
}

/// The names of a certificate, and the environment for which it was given.
type Certified = (Option<EnvironmentId>, BTreeSet<String>);

impl Tables {
    /// Of this node's edge.
    #[must_use]
    pub fn new(node: NodeId) -> Self {
        Self { node, ..Self::default() }
    }

    /// The table that follows from a state.
    pub fn table(&mut self, state: &ClusterState) -> Table {
        let mut renewed = self.concerned(state);
        for id in renewed.clone() {
            self.note_projects(state, id);
            renewed.extend(self.renew_names(state, id));
        }
        let naming = Naming::of(state, &renewed);
        for id in renewed.iter().copied() {
            let routes = state.environments.get(&id).map(|e| routes_of(state, self.node, &naming, e));
            // The first is for containers that reach it by name.
            let unneeded = usize::from(paired(&self.reached, id).next().is_none());
            let services = routes.is_some().then(|| links::services(state, self.node, id));
            self.routes.set(id, routes.into_iter().flatten().skip(unneeded).collect());
            self.services.set(id, services.unwrap_or_default());
        }
        self.renewed = renewed;
        self.assemble(state)
    }

    /// The environments whose part of the last table was made anew. No other has changed, and neither has its project.
    #[must_use]
    pub fn renewed(&self) -> &BTreeSet<EnvironmentId> {
        &self.renewed
    }

    /// The environments of which something has changed since the last table.
    fn concerned(&mut self, state: &ClusterState) -> BTreeSet<EnvironmentId> {
        let before = std::mem::replace(&mut self.certificates, certificates(state));
        let Some(mut changed) = self.changes.environments(state).filter(|_| before == self.certificates)
        else {
            return self.projects.keys().chain(state.environments.keys()).copied().collect();
        };
        for id in changed.clone() {
            let before = self.projects.get(&id).map(|projects| projects.own.as_str());
            for project in before.into_iter().chain(state.project_of_environment(id)) {
                changed.extend(paired(&self.linked, project.to_owned()));
            }
        }
        // What the edges of other nodes serve decides on what an instance that drains is told.
        changed.extend(state.instances.of(InstanceGroup::Draining).map(|i| i.environment));
        changed
    }

    fn note_projects(&mut self, state: &ClusterState, id: EnvironmentId) {
        for project in self.projects.remove(&id).into_iter().flat_map(|projects| projects.linked) {
            self.linked.remove(&(project, id));
        }
        let Some(environment) = state.environments.get(&id) else { return };
        let own = state.project_of_environment(id).unwrap_or_default().to_owned();
        let linked = linked(state, environment);
        self.linked.extend(linked.iter().map(|project| (project.clone(), id)));
        self.projects.insert(id, Projects { own, linked });
    }

    /// Answers the environments that this one begins or ceases to reach over HTTP.
    fn renew_names(&mut self, state: &ClusterState, id: EnvironmentId) -> BTreeSet<EnvironmentId> {
        let names = state.environments.get(&id).map(|e| links::known(state, e)).unwrap_or_default();
        let [before, now] = [self.names.of(id), &names].map(|names| {
            names.iter().filter(|name| name.process.is_none()).map(|name| name.of).collect::<BTreeSet<_>>()
        });
        for of in &before {
            self.reached.remove(&(*of, id));
        }
        self.reached.extend(now.iter().map(|of| (*of, id)));
        self.names.set(id, names);
        &before ^ &now
    }

    fn assemble(&self, state: &ClusterState) -> Table {
        let peers = state
            .nodes
            .values()
            .filter(|n| n.id != self.node)
            .map(|n| (n.id, Peer { address: n.edge_peer.clone(), key: n.fingerprint.clone() }))
            .collect();
        let challenges = state.tls.challenges().map(|(name, challenge)| Challenge {
            host: name.clone(),
            token: challenge.token.clone(),
            authorization: challenge.authorization.clone(),
        });
        Table {
            index: state.index,
            version: 0,
            node: self.node,
            routes: self.routes.clone(),
            peers,
            names_all_peers: true,
            challenges: challenges.collect(),
            services: self.services.clone(),
            names: self.names.clone(),
            out_of_service: state
                .nodes
                .get(&self.node)
                .is_some_and(|node| reach::is_out_of_service(state, node)),
        }
    }
}

/// The names of all certificates, where some were given for one environment.
fn certificates(state: &ClusterState) -> Vec<Certified> {
    let all = || state.tls.certificates.values();
    let is_any_given = all().any(|c| c.environment.is_some());
    all().filter(|_| is_any_given).map(|c: &Certificate| (c.environment, c.names.clone())).collect()
}

/// The projects to which an environment links.
fn linked(state: &ClusterState, environment: &Environment) -> Vec<String> {
    let releases = [environment.current, state.live(environment.id).map(|live| live.to)];
    let releases = releases.into_iter().filter_map(|id| state.release(id));
    releases.flat_map(|release| release.spec.network.links.values().cloned()).collect()
}

/// The environments that are paired with a key.
fn paired<K: Ord + Clone>(
    pairs: &BTreeSet<(K, EnvironmentId)>,
    key: K,
) -> impl Iterator<Item = EnvironmentId> {
    pairs.range((key.clone(), EnvironmentId(0))..=(key, EnvironmentId(u64::MAX))).map(|(_, id)| *id)
}
