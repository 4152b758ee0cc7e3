//! Fake handlers for nodes.

use temps_wire::proto::{
    ClusterStatusRequest, ClusterStatusResponse, CordonNodeRequest, CreateJoinTokenRequest,
    CreateJoinTokenResponse, DrainNodeRequest, GetNodeRequest, GetNodeUsageRequest, ListNodesRequest,
    ListNodesResponse, NodeChanged, NodeDetail, RemoveNodeRequest, UncordonNodeRequest, UsageHistory,
};
use tonic::{Request, Response};

use super::{FakeNode, Reply};

impl FakeNode {
    pub(super) fn get_node_usage(&self, request: Request<GetNodeUsageRequest>) -> Reply<UsageHistory> {
        Ok(Response::new(self.authorize(&request)?.usage.clone()))
    }

    pub(super) fn list_nodes(&self, request: Request<ListNodesRequest>) -> Reply<ListNodesResponse> {
        let mut nodes = self.authorize(&request)?.nodes.clone();
        for node in nodes.iter_mut().filter(|node| node.version.is_empty()) {
            env!("CARGO_PKG_VERSION").clone_into(&mut node.version);
        }
        Ok(Response::new(ListNodesResponse { nodes }))
    }

    pub(super) fn cluster_status(
        &self,
        request: Request<ClusterStatusRequest>,
    ) -> Reply<ClusterStatusResponse> {
        let recovery_key = self.authorize(&request)?.recovery_key.clone();
        Ok(Response::new(ClusterStatusResponse { recovery_key, ..ClusterStatusResponse::default() }))
    }

    pub(super) fn create_join_token(
        &self,
        request: Request<CreateJoinTokenRequest>,
    ) -> Reply<CreateJoinTokenResponse> {
        drop(self.record_call("create_join_token", &request)?);
        Ok(Response::new(CreateJoinTokenResponse { token: "tempsjoin1.x.y".to_owned() }))
    }

    pub(super) fn get_node(&self, request: Request<GetNodeRequest>) -> Reply<NodeDetail> {
        let mut cluster = self.authorize(&request)?;
        let detail = if cluster.node_details.len() > 1 {
            cluster.node_details.remove(0)
        } else {
            cluster.node_details[0].clone()
        };
        Ok(Response::new(detail))
    }

    pub(super) fn cordon_node(&self, request: Request<CordonNodeRequest>) -> Reply<NodeChanged> {
        self.handle_node_change("cordon_node", &request)
    }

    pub(super) fn uncordon_node(&self, request: Request<UncordonNodeRequest>) -> Reply<NodeChanged> {
        self.handle_node_change("uncordon_node", &request)
    }

    pub(super) fn drain_node(&self, request: Request<DrainNodeRequest>) -> Reply<NodeChanged> {
        self.handle_node_change("drain_node", &request)
    }

    pub(super) fn remove_node(&self, request: Request<RemoveNodeRequest>) -> Reply<NodeChanged> {
        let mut cluster = self.record_call("remove_node", &request)?;
        cluster.node_removals.push(request.into_inner());
        Ok(Response::new(NodeChanged { no_change: cluster.no_change }))
    }
}
