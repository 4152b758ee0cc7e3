//! Fake handlers for connected repositories.

use temps_wire::proto::{
    ConnectRepositoryRequest, ConnectRepositoryResponse, ListRepositoriesRequest, ListRepositoriesResponse,
    Repository,
};
use tonic::{Request, Response};

use super::{FakeNode, Reply};

impl FakeNode {
    pub(super) fn connect_repository(
        &self,
        request: Request<ConnectRepositoryRequest>,
    ) -> Reply<ConnectRepositoryResponse> {
        let mut cluster = self.record_call("connect_repository", &request)?;
        cluster.repositories.push(request.into_inner());
        let webhook_url = "https://shop.example.com/hook".to_owned();
        Ok(Response::new(ConnectRepositoryResponse { webhook_url, ..ConnectRepositoryResponse::default() }))
    }

    pub(super) fn list_repositories(
        &self,
        request: Request<ListRepositoriesRequest>,
    ) -> Reply<ListRepositoriesResponse> {
        let cluster = self.authorize(&request)?;
        let repositories = cluster.repositories.iter().map(|request| Repository {
            project: request.project.clone(),
            url: request.url.clone(),
            api: request.api.clone(),
            app_id: request.app_id.clone(),
            listed: true,
            ..Repository::default()
        });
        Ok(Response::new(ListRepositoriesResponse { repositories: repositories.collect() }))
    }
}
