//! Which environments differ between two states, found without looking at what the two share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::model::{
    ClusterState, Deployment, Environment, EnvironmentId, Instance, Project, Records, Release,
};

/// Remembers a state, to tell what is different in the next one.
#[derive(Clone, Debug, Default)]
pub(crate) struct Changes {
    before: Option<Basis>,
    domain: String,
    domains: Arc<BTreeMap<String, EnvironmentId>>,
}

#[derive(Clone, Debug)]
struct Basis {
    environments: Records<Environment>,
    projects: Records<Project>,
    releases: Records<Release>,
    deployments: Records<Deployment>,
    instances: Records<Instance>,
}

impl Changes {
    /// The environments that have changed since the last call, or whose project, releases, deployments or instances have.
    /// `None`: all have to be looked at, as this is the first call or domain names have changed.
    pub(crate) fn environments(&mut self, state: &ClusterState) -> Option<BTreeSet<EnvironmentId>> {
        let before = self.before.replace(Basis {
            environments: state.environments.clone(),
            projects: state.projects.clone(),
            releases: state.releases.clone(),
            deployments: state.deployments.clone(),
            instances: state.instances.clone(),
        });
        if self.domain != state.domain || self.domains != state.domains {
            self.domain.clone_from(&state.domain);
            self.domains.clone_from(&state.domains);
            return None;
        }
        let before = before?;
        let projects = before.projects.unlike(&state.projects);
        let changed = projects.flat_map(|project| state.environments_of(project.id)).map(|e| e.id);
        let changed = changed.chain(before.environments.unlike(&state.environments).map(|e| e.id));
        let changed = changed.chain(before.releases.unlike(&state.releases).map(|r| r.environment));
        let changed = changed.chain(before.deployments.unlike(&state.deployments).map(|d| d.environment));
        Some(changed.chain(before.instances.unlike(&state.instances).map(|i| i.environment)).collect())
    }
}
