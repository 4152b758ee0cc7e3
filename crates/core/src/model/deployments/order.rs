//! The order of deployments of several services. [`crate::rollout::order`] has the rules.

use serde::{Deserialize, Serialize};

use crate::model::id::DeploymentId;

/// The place that a request asks for in an order. Each service has a request of its own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Turn {
    /// The deployments that the earlier requests have returned.
    pub after: Vec<DeploymentId>,
    /// Whether another request follows.
    pub has_more: bool,
    /// Whether a deployment follows as soon as the previous one is live, and not only after its watch period.
    pub until_live: bool,
}

/// What a deployment knows about the others that were requested with it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeploymentOrder {
    /// All deployments in their order, including this one.
    pub members: Vec<DeploymentId>,
    /// Whether the last request has arrived.
    pub is_complete: bool,
    pub until_live: bool,
}
