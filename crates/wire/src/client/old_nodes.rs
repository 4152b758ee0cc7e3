//! Refuses clusters with nodes from before version 0.17.
//!
//! A node ignores the fields that it does not know. Such a node would, for example, give a read-only link to a
//! database full rights, so the client checks before its first request.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use temps_core::version::{LogFormat, UPGRADE_REMEDY};
use tonic::Status;

use super::{Api, Client};
use crate::proto::{ListNodesRequest, Node};
use crate::states::NodeState;

impl Client {
    /// Makes all requests fail while a node runs a version before 0.17.
    #[must_use]
    pub fn with_version_check(self) -> Self {
        Self { needs_version_check: Arc::new(AtomicBool::new(true)), ..self }
    }

    pub(super) async fn check_versions(&self, mut api: Api) -> Result<(), Status> {
        if !self.needs_version_check.load(Ordering::Relaxed) {
            return Ok(());
        }
        let nodes = api.list_nodes(ListNodesRequest {}).await?.into_inner().nodes;
        // A lost node cannot be upgraded, and must remain removable. Version 0.7 hides its number from some tokens.
        let is_old = |node: &&Node| {
            node.status() != Some(NodeState::Lost)
                && (node.version.is_empty() || !LogFormat::of_program(&node.version).can_run())
        };
        let names: Vec<_> =
            nodes.iter().filter(is_old).map(|node| format!("{} ({})", node.name, node.version)).collect();
        if !names.is_empty() {
            return Err(Status::failed_precondition(format!(
                "this client needs temps 0.17 or newer on every node, but these run an older version: {}; \
                 {UPGRADE_REMEDY}",
                names.join(", ")
            )));
        }
        self.needs_version_check.store(false, Ordering::Relaxed);
        Ok(())
    }
}
