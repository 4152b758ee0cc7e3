//! What a town stops, starts and removes.

use temps_wire::proto::LifecycleChanged;
use tonic::{Request, Response};

use super::{Answer, Node, Town};

impl Town {
    /// Names of its projects: there is one until that is removed.
    pub(super) fn projects(&self) -> Vec<String> {
        let is_removed = self.ended.iter().any(|ended| ended == "remove_project my-app");
        if is_removed { Vec::new() } else { vec!["my-app".to_owned()] }
    }
}

impl Node {
    pub(super) fn lifecycle<T>(
        &self,
        what: &'static str,
        request: &Request<T>,
        of: &str,
    ) -> Answer<LifecycleChanged> {
        let mut town = self.change(what, request)?;
        town.ended.push(format!("{what} {of}"));
        // What is removed is gone at once.
        if what == "remove_environment" {
            town.environments.retain(|e| e.environment != of);
        }
        Ok(Response::new(LifecycleChanged { no_change: town.no_change, ..LifecycleChanged::default() }))
    }
}
