//! The tables of one node's edge, one after the other.
//!
//! Most changes concern one environment, and a table has the routes of all. So what follows from an environment is kept until
//! something changes of which it was made.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::changes::Changes;
use crate::links;
use crate::model::{Certificate, ClusterState, Environment, EnvironmentId, InstanceGroup, NodeId, Release};
use crate::routes::{Naming, routes_of};
use crate::table::{Challenge, Name, Peer, Route, Service, Table};

/// Makes the tables of one node's edge.
#[derive(Clone, Debug, Default)]
pub struct Tables {
    node: NodeId,
    made: BTreeMap<EnvironmentId, Made>,
    /// Environments on whose names others decide, too.
    linked: BTreeSet<EnvironmentId>,
    changes: Changes,
    certificates: Vec<Certified>,
}

/// What follows from one environment.
#[derive(Clone, Debug)]
struct Made {
    /// The first is for containers that reach it by name.
    routes: Vec<Arc<Route>>,
    names: Vec<Name>,
    services: Vec<Service>,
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
        let naming = Naming::of(state);
        for id in self.concerned(state) {
            let environment = state.environments.get(&id);
            self.linked.remove(&id);
            self.linked.extend(environment.filter(|e| is_linked(state, e)).map(|e| e.id));
            match environment {
                Some(environment) => _ = self.made.insert(id, made(state, self.node, &naming, environment)),
                None => _ = self.made.remove(&id),
            }
        }
        self.assemble(state)
    }

    /// The environments of which something has changed since the last table.
    fn concerned(&mut self, state: &ClusterState) -> BTreeSet<EnvironmentId> {
        let before = std::mem::replace(&mut self.certificates, certificates(state));
        let Some(mut changed) = self.changes.environments(state).filter(|_| before == self.certificates)
        else {
            return self.made.keys().chain(state.environments.keys()).copied().collect();
        };
        changed.extend(&self.linked);
        // What the edges of other nodes serve decides on what an instance that drains is told.
        changed.extend(state.instances.of(InstanceGroup::Draining).map(|i| i.environment));
        changed
    }

    fn assemble(&self, state: &ClusterState) -> Table {
        let names: Vec<Name> = self.made.values().flat_map(|made| made.names.iter().cloned()).collect();
        let by_name: BTreeSet<_> =
            names.iter().filter(|name| name.process.is_none()).map(|name| name.of).collect();
        let routes = self.made.iter().flat_map(|(id, made)| {
            made.routes.iter().skip(usize::from(!by_name.contains(id))).map(Arc::clone)
        });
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
            routes: routes.collect(),
            peers,
            names_all_peers: true,
            challenges: challenges.collect(),
            services: self.made.values().flat_map(|made| made.services.iter().cloned()).collect(),
            names,
        }
    }
}

/// The names of all certificates, where some were given for one environment.
fn certificates(state: &ClusterState) -> Vec<Certified> {
    let all = || state.tls.certificates.values();
    let is_any_given = all().any(|c| c.environment.is_some());
    all().filter(|_| is_any_given).map(|c: &Certificate| (c.environment, c.names.clone())).collect()
}

fn is_linked(state: &ClusterState, environment: &Environment) -> bool {
    let releases = [environment.current, state.live(environment.id).map(|live| live.to)];
    let has_links = |release: &Release| !release.spec.network.links.is_empty();
    releases.into_iter().filter_map(|id| state.release(id)).any(has_links)
}

fn made(state: &ClusterState, node: NodeId, naming: &Naming<'_>, environment: &Environment) -> Made {
    Made {
        routes: routes_of(state, node, naming, environment).into_iter().map(Arc::new).collect(),
        names: links::known(state, environment),
        services: links::services(state, node, environment.id),
    }
}
