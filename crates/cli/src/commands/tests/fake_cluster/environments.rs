//! Fake handlers for environments.

use futures_util::stream::{self, BoxStream, StreamExt};
use temps_wire::proto::{
    GetDefaultsRequest, GetDefaultsResponse, GetHistoryRequest, GetHistoryResponse, GetUsageRequest,
    ListAssetsRequest, ListAssetsResponse, ListProjectsRequest, ListProjectsResponse, LogLine, LogsRequest,
    PurgeAssetsRequest, PurgeAssetsResponse, ScaleRequest, ScaleResponse, SetMaintenanceRequest,
    SetMaintenanceResponse, StatusRequest, StatusResponse, UsageHistory,
};
use tonic::{Request, Response, Status};

use super::{FakeNode, Reply};

impl FakeNode {
    pub(super) fn get_history(&self, request: Request<GetHistoryRequest>) -> Reply<GetHistoryResponse> {
        let mut cluster = self.authorize(&request)?;
        cluster.history_requests.push(request.into_inner());
        Ok(Response::new(cluster.history.clone()))
    }

    pub(super) fn get_defaults(&self, request: Request<GetDefaultsRequest>) -> Reply<GetDefaultsResponse> {
        drop(self.authorize(&request)?);
        Ok(Response::new(GetDefaultsResponse::default()))
    }

    pub(super) fn get_usage(&self, request: Request<GetUsageRequest>) -> Reply<UsageHistory> {
        Ok(Response::new(self.authorize(&request)?.usage.clone()))
    }

    pub(super) fn status(&self, request: Request<StatusRequest>) -> Reply<StatusResponse> {
        let environments = self.authorize(&request)?.environments.clone();
        Ok(Response::new(StatusResponse { environments, ..Default::default() }))
    }

    pub(super) fn logs(
        &self,
        request: Request<LogsRequest>,
    ) -> Reply<BoxStream<'static, Result<LogLine, Status>>> {
        drop(self.authorize(&request)?);
        let line = LogLine {
            instance: "i7".to_owned(),
            node: "n2".to_owned(),
            text: b"hello".as_slice().into(),
            ..LogLine::default()
        };
        Ok(Response::new(stream::iter([Ok(line)]).boxed()))
    }

    pub(super) fn scale(&self, request: Request<ScaleRequest>) -> Reply<ScaleResponse> {
        self.record_call("scale", &request)?.scale_requests.push(request.into_inner());
        Ok(Response::new(ScaleResponse::default()))
    }

    pub(super) fn list_projects(&self, request: Request<ListProjectsRequest>) -> Reply<ListProjectsResponse> {
        let cluster = self.authorize(&request)?;
        Ok(Response::new(ListProjectsResponse { names: cluster.projects() }))
    }

    pub(super) fn set_maintenance(
        &self,
        request: Request<SetMaintenanceRequest>,
    ) -> Reply<SetMaintenanceResponse> {
        let mut cluster = self.record_call("set_maintenance", &request)?;
        cluster.maintenance = request.into_inner().maintenance;
        Ok(Response::new(SetMaintenanceResponse { no_change: cluster.no_change, maintenance: None }))
    }

    pub(super) fn list_assets(&self, request: Request<ListAssetsRequest>) -> Reply<ListAssetsResponse> {
        Ok(Response::new(self.authorize(&request)?.assets.clone()))
    }

    pub(super) fn purge_assets(&self, request: Request<PurgeAssetsRequest>) -> Reply<PurgeAssetsResponse> {
        let mut cluster = self.record_call("purge_assets", &request)?;
        cluster.purge_requests.push(request.into_inner());
        Ok(Response::new(cluster.purge_response.clone()))
    }
}
