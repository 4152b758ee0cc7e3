//! A small cluster over real TLS and gRPC: it writes down what it is asked and answers from a script.

pub(super) mod access;
mod authority;
mod backups;
mod building;
mod bundles;
mod domains;
mod following;
mod lifecycle;
mod node;
mod script;
mod secrets;
mod settings;

use futures_util::stream::{self, BoxStream, StreamExt};
use temps_wire::proto::temps_server::Temps;
use temps_wire::proto::*;
use tonic::{Request, Response, Status, Streaming};

use node::Node;
pub(super) use node::{Running, start};
pub(super) use script::Town;

type Answer<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl Temps for Node {
    type WatchDeploymentStream = BoxStream<'static, Result<Event, Status>>;
    type LogsStream = BoxStream<'static, Result<LogLine, Status>>;
    type RunCommandStream = BoxStream<'static, Result<CommandOutput, Status>>;
    type BuildLogStream = BoxStream<'static, Result<LogLine, Status>>;
    type PushStream = BoxStream<'static, Result<CommandOutput, Status>>;
    type SaveBackupStream = BoxStream<'static, Result<BackupChunk, Status>>;

    async fn add_backup_place(&self, r: Request<AddBackupPlaceRequest>) -> Answer<BackupPlaceChanged> {
        self.adds_backup_place(r)
    }

    async fn remove_backup_place(&self, r: Request<RemoveBackupPlaceRequest>) -> Answer<BackupPlaceChanged> {
        self.notes("remove_backup_place", &r)
    }

    async fn run_backup(&self, r: Request<RunBackupRequest>) -> Answer<BackupPlaceChanged> {
        self.notes("run_backup", &r)
    }

    async fn list_backup_places(
        &self,
        r: Request<ListBackupPlacesRequest>,
    ) -> Answer<ListBackupPlacesResponse> {
        self.lists_backup_places(r)
    }

    async fn upgrade_cluster(&self, r: Request<UpgradeClusterRequest>) -> Answer<UpgradeClusterResponse> {
        self.notes("upgrade_cluster", &r)
    }

    async fn show_ca(&self, r: Request<ShowCaRequest>) -> Answer<ShowCaResponse> {
        self.shows_ca(&r)
    }

    async fn rotate_ca(&self, r: Request<RotateCaRequest>) -> Answer<ShowCaResponse> {
        self.rotates_ca(&r)
    }

    async fn set_registry(&self, r: Request<SetRegistryRequest>) -> Answer<SecretsChanged> {
        self.sets_registry(r)
    }

    async fn remove_registry(&self, r: Request<RemoveRegistryRequest>) -> Answer<SecretsChanged> {
        self.notes("remove_registry", &r)
    }

    async fn list_registries(&self, r: Request<ListRegistriesRequest>) -> Answer<ListRegistriesResponse> {
        self.lists_registries(r)
    }

    async fn set_secrets(&self, r: Request<SetSecretsRequest>) -> Answer<SecretsChanged> {
        self.sets_secrets(r)
    }

    async fn list_secrets(&self, r: Request<ListSecretsRequest>) -> Answer<ListSecretsResponse> {
        self.lists_secrets(r)
    }

    async fn push(&self, request: Request<Streaming<CommandInput>>) -> Answer<Self::PushStream> {
        self.run_command(request).await
    }

    async fn save_backup(&self, r: Request<SaveBackupRequest>) -> Answer<Self::SaveBackupStream> {
        self.saves_backup(&r)
    }

    async fn set_recovery_key(
        &self,
        request: Request<SetRecoveryKeyRequest>,
    ) -> Answer<SetRecoveryKeyResponse> {
        self.sets_recovery_key(request)
    }

    async fn resolve_image(&self, request: Request<ResolveImageRequest>) -> Answer<ResolveImageResponse> {
        self.finds_image(&request)
    }

    async fn build_log(&self, request: Request<BuildLogRequest>) -> Answer<Self::BuildLogStream> {
        self.read_build_log(&request)
    }

    async fn who_am_i(&self, request: Request<WhoAmIRequest>) -> Answer<WhoAmIResponse> {
        self.tells_who_asks(&request)
    }

    async fn put_bundle(&self, request: Request<Streaming<BundleChunk>>) -> Answer<PutBundleResponse> {
        self.take_bundle(request).await
    }

    async fn has_bundle(&self, request: Request<HasBundleRequest>) -> Answer<HasBundleResponse> {
        let stored = self.enter(&request)?.bundles.contains(&request.get_ref().digest);
        Ok(Response::new(HasBundleResponse { stored }))
    }

    async fn deploy(&self, request: Request<DeployRequest>) -> Answer<Accepted> {
        let mut town = self.change("deploy", &request)?;
        town.deploys.push(request.into_inner());
        Self::accepted(&town)
    }

    async fn rollback(&self, request: Request<RollbackRequest>) -> Answer<Accepted> {
        let mut town = self.change("rollback", &request)?;
        town.rollbacks.push(request.into_inner());
        Self::accepted(&town)
    }

    async fn redeploy(&self, request: Request<RedeployRequest>) -> Answer<Accepted> {
        self.deploy_again(&request)
    }

    async fn stop_environment(&self, request: Request<StopEnvironmentRequest>) -> Answer<LifecycleChanged> {
        self.lifecycle("stop", &request, &request.get_ref().environment)
    }

    async fn start_environment(&self, request: Request<StartEnvironmentRequest>) -> Answer<LifecycleChanged> {
        self.lifecycle("start", &request, &request.get_ref().environment)
    }

    async fn remove_environment(&self, r: Request<RemoveEnvironmentRequest>) -> Answer<LifecycleChanged> {
        self.lifecycle("remove_environment", &r, &r.get_ref().environment)
    }

    async fn remove_project(&self, request: Request<RemoveProjectRequest>) -> Answer<LifecycleChanged> {
        self.lifecycle("remove_project", &request, &request.get_ref().project)
    }

    async fn reset_scale(&self, request: Request<ResetScaleRequest>) -> Answer<LifecycleChanged> {
        self.lifecycle("reset_scale", &request, &request.get_ref().processes.join(" "))
    }

    async fn set_settings(&self, request: Request<SetSettingsRequest>) -> Answer<SetSettingsResponse> {
        self.note_settings(request)
    }

    async fn get_settings(&self, request: Request<GetSettingsRequest>) -> Answer<GetSettingsResponse> {
        self.tell_settings(&request)
    }

    async fn cancel(&self, request: Request<CancelRequest>) -> Answer<Accepted> {
        Self::accepted(&*self.change("cancel", &request)?)
    }

    async fn pause(&self, request: Request<PauseRequest>) -> Answer<Accepted> {
        Self::accepted(&*self.change("pause", &request)?)
    }

    async fn resume(&self, request: Request<ResumeRequest>) -> Answer<Accepted> {
        Self::accepted(&*self.change("resume", &request)?)
    }

    async fn promote(&self, request: Request<PromoteRequest>) -> Answer<Accepted> {
        let mut town = self.change("promote", &request)?;
        town.promotions.push(request.into_inner());
        Self::accepted(&town)
    }

    async fn list_deployments(&self, r: Request<ListDeploymentsRequest>) -> Answer<ListDeploymentsResponse> {
        let deployments: Vec<Deployment> = self.enter(&r)?.detail.deployment.clone().into_iter().collect();
        Ok(Response::new(ListDeploymentsResponse { deployments }))
    }

    async fn get_deployment(&self, request: Request<GetDeploymentRequest>) -> Answer<DeploymentDetail> {
        Ok(Response::new(self.enter(&request)?.detail.clone()))
    }

    async fn get_metrics(&self, request: Request<GetMetricsRequest>) -> Answer<DeploymentMetrics> {
        let deployment = self.enter(&request)?.detail.deployment.clone();
        Ok(Response::new(DeploymentMetrics { deployment, ..Default::default() }))
    }

    async fn get_history(&self, request: Request<GetHistoryRequest>) -> Answer<GetHistoryResponse> {
        let mut town = self.enter(&request)?;
        town.asked_history.push(request.into_inner());
        Ok(Response::new(town.history.clone()))
    }

    async fn get_usage(&self, request: Request<GetUsageRequest>) -> Answer<UsageHistory> {
        Ok(Response::new(self.enter(&request)?.usage.clone()))
    }

    async fn get_node_usage(&self, request: Request<GetNodeUsageRequest>) -> Answer<UsageHistory> {
        Ok(Response::new(self.enter(&request)?.usage.clone()))
    }

    async fn get_traffic(&self, request: Request<GetTrafficRequest>) -> Answer<GetTrafficResponse> {
        self.enter(&request).map(|_| Response::new(GetTrafficResponse::default()))
    }

    async fn preview_deployment(&self, request: Request<DeployRequest>) -> Answer<DeploymentPreview> {
        let town = self.enter(&request)?;
        town.preview.clone().map(Response::new).ok_or_else(|| Status::unavailable("no quorum"))
    }

    async fn watch_deployment(
        &self,
        request: Request<WatchDeploymentRequest>,
    ) -> Answer<Self::WatchDeploymentStream> {
        self.follow(&request)
    }

    async fn run_command(&self, request: Request<Streaming<CommandInput>>) -> Answer<Self::RunCommandStream> {
        self.repeat(request)
    }

    async fn status(&self, request: Request<StatusRequest>) -> Answer<StatusResponse> {
        let environments = self.enter(&request)?.environments.clone();
        Ok(Response::new(StatusResponse { environments, ..Default::default() }))
    }

    async fn logs(&self, request: Request<LogsRequest>) -> Answer<Self::LogsStream> {
        drop(self.enter(&request)?);
        let line = LogLine {
            instance: "i7".to_owned(),
            node: "n2".to_owned(),
            text: b"hello".as_slice().into(),
            ..LogLine::default()
        };
        Ok(Response::new(stream::iter([Ok(line)]).boxed()))
    }

    async fn scale(&self, request: Request<ScaleRequest>) -> Answer<ScaleResponse> {
        self.change("scale", &request)?.scales.push(request.into_inner());
        Ok(Response::new(ScaleResponse {}))
    }

    async fn set_variables(&self, request: Request<SetVariablesRequest>) -> Answer<SetVariablesResponse> {
        self.sets_variables(request)
    }

    async fn list_variables(&self, request: Request<ListVariablesRequest>) -> Answer<ListVariablesResponse> {
        self.lists_variables(&request)
    }

    async fn create_project(&self, request: Request<CreateProjectRequest>) -> Answer<CreateProjectResponse> {
        drop(self.change("create_project", &request)?);
        Ok(Response::new(CreateProjectResponse {}))
    }

    async fn list_projects(&self, request: Request<ListProjectsRequest>) -> Answer<ListProjectsResponse> {
        let town = self.enter(&request)?;
        Ok(Response::new(ListProjectsResponse { names: town.projects() }))
    }

    async fn list_nodes(&self, request: Request<ListNodesRequest>) -> Answer<ListNodesResponse> {
        Ok(Response::new(ListNodesResponse { nodes: self.enter(&request)?.machines.clone() }))
    }

    async fn cluster_status(&self, request: Request<ClusterStatusRequest>) -> Answer<ClusterStatusResponse> {
        let recovery_key = self.enter(&request)?.recovery_key.clone();
        Ok(Response::new(ClusterStatusResponse { recovery_key, ..ClusterStatusResponse::default() }))
    }

    async fn create_join_token(&self, r: Request<CreateJoinTokenRequest>) -> Answer<CreateJoinTokenResponse> {
        drop(self.change("create_join_token", &r)?);
        Ok(Response::new(CreateJoinTokenResponse { token: "tempsjoin1.x.y".to_owned() }))
    }

    async fn create_token(&self, request: Request<CreateTokenRequest>) -> Answer<CreateTokenResponse> {
        self.creates_token(request)
    }

    async fn list_tokens(&self, request: Request<ListTokensRequest>) -> Answer<ListTokensResponse> {
        self.lists_tokens(&request)
    }

    async fn revoke_token(&self, request: Request<RevokeTokenRequest>) -> Answer<PeopleChanged> {
        self.revokes_token(request)
    }

    async fn add_person(&self, request: Request<AddPersonRequest>) -> Answer<PersonCode> {
        self.adds_person(request)
    }

    async fn list_people(&self, request: Request<ListPeopleRequest>) -> Answer<ListPeopleResponse> {
        self.lists_people(&request)
    }

    async fn set_person(&self, request: Request<SetPersonRequest>) -> Answer<PersonCode> {
        self.sets_person(request)
    }

    async fn remove_person(&self, request: Request<RemovePersonRequest>) -> Answer<PeopleChanged> {
        self.removes_person(request)
    }

    async fn create_setup_code(&self, request: Request<CreateSetupCodeRequest>) -> Answer<PersonCode> {
        self.makes_setup_code(request)
    }

    async fn list_audit(&self, request: Request<ListAuditRequest>) -> Answer<ListAuditResponse> {
        self.lists_audit(&request)
    }

    async fn get_node(&self, request: Request<GetNodeRequest>) -> Answer<NodeDetail> {
        let mut town = self.enter(&request)?;
        let detail = if town.left.len() > 1 { town.left.remove(0) } else { town.left[0].clone() };
        Ok(Response::new(detail))
    }

    async fn cordon_node(&self, request: Request<CordonNodeRequest>) -> Answer<NodeChanged> {
        self.changes_node("cordon_node", &request)
    }

    async fn uncordon_node(&self, request: Request<UncordonNodeRequest>) -> Answer<NodeChanged> {
        self.changes_node("uncordon_node", &request)
    }

    async fn drain_node(&self, request: Request<DrainNodeRequest>) -> Answer<NodeChanged> {
        self.changes_node("drain_node", &request)
    }

    async fn remove_node(&self, request: Request<RemoveNodeRequest>) -> Answer<NodeChanged> {
        let mut town = self.change("remove_node", &request)?;
        town.removals.push(request.into_inner());
        Ok(Response::new(NodeChanged { no_change: town.no_change }))
    }

    async fn set_maintenance(&self, r: Request<SetMaintenanceRequest>) -> Answer<SetMaintenanceResponse> {
        let mut town = self.change("set_maintenance", &r)?;
        town.maintenance = r.into_inner().maintenance;
        Ok(Response::new(SetMaintenanceResponse { no_change: town.no_change }))
    }

    async fn list_assets(&self, r: Request<ListAssetsRequest>) -> Answer<ListAssetsResponse> {
        Ok(Response::new(self.enter(&r)?.assets.clone()))
    }

    async fn purge_assets(&self, r: Request<PurgeAssetsRequest>) -> Answer<PurgeAssetsResponse> {
        let mut town = self.change("purge_assets", &r)?;
        town.purges.push(r.into_inner());
        Ok(Response::new(town.purged.clone()))
    }

    async fn add_domain(&self, request: Request<AddDomainRequest>) -> Answer<DomainChanged> {
        let mut town = self.change("add_domain", &request)?;
        town.domains.push(request.into_inner());
        Ok(Response::new(DomainChanged { no_change: town.no_change }))
    }

    async fn remove_domain(&self, request: Request<RemoveDomainRequest>) -> Answer<DomainChanged> {
        let mut town = self.change("remove_domain", &request)?;
        town.domains.retain(|domain| domain.name != request.get_ref().name);
        Ok(Response::new(DomainChanged { no_change: false }))
    }

    async fn list_domains(&self, r: Request<ListDomainsRequest>) -> Answer<ListDomainsResponse> {
        self.lists_domains(&r)
    }

    async fn verify_domain(&self, r: Request<VerifyDomainRequest>) -> Answer<VerifyDomainResponse> {
        self.verifies_domain(&r)
    }

    async fn connect_repository(
        &self,
        r: Request<ConnectRepositoryRequest>,
    ) -> Answer<ConnectRepositoryResponse> {
        self.notes("connect_repository", &r)
    }

    async fn list_repositories(
        &self,
        r: Request<ListRepositoriesRequest>,
    ) -> Answer<ListRepositoriesResponse> {
        self.enter(&r).map(|_| Response::new(Default::default()))
    }

    async fn sync_repository(&self, r: Request<SyncRepositoryRequest>) -> Answer<RepositoryChanged> {
        self.notes("sync_repository", &r)
    }

    async fn disconnect_repository(
        &self,
        r: Request<DisconnectRepositoryRequest>,
    ) -> Answer<RepositoryChanged> {
        self.notes("disconnect_repository", &r)
    }

    async fn list_previews(&self, r: Request<ListPreviewsRequest>) -> Answer<ListPreviewsResponse> {
        self.lists_previews(&r)
    }

    async fn remove_preview(&self, r: Request<RemovePreviewRequest>) -> Answer<PreviewChanged> {
        self.notes("remove_preview", &r)
    }

    async fn approve_preview(&self, r: Request<ApprovePreviewRequest>) -> Answer<PreviewChanged> {
        self.notes("approve_preview", &r)
    }

    async fn renew_preview_password(
        &self,
        r: Request<RenewPreviewPasswordRequest>,
    ) -> Answer<PreviewChanged> {
        self.notes("renew_preview_password", &r)
    }

    async fn set_acme(&self, request: Request<SetAcmeRequest>) -> Answer<DomainChanged> {
        let mut town = self.change("set_acme", &request)?;
        town.acme = Some(request.into_inner()).filter(|acme| !acme.directory.is_empty());
        Ok(Response::new(DomainChanged { no_change: false }))
    }

    async fn add_notification(&self, r: Request<AddNotificationRequest>) -> Answer<AddNotificationResponse> {
        self.adds_notification(r)
    }

    async fn list_notifications(
        &self,
        request: Request<ListNotificationsRequest>,
    ) -> Answer<ListNotificationsResponse> {
        Ok(Response::new(ListNotificationsResponse { notifications: self.enter(&request)?.listed.clone() }))
    }

    async fn test_notification(
        &self,
        request: Request<TestNotificationRequest>,
    ) -> Answer<TestNotificationResponse> {
        let failure = self.change("test_notification", &request)?.test_fails.clone();
        Ok(Response::new(TestNotificationResponse { delivered: failure.is_empty(), failure }))
    }

    async fn remove_notification(
        &self,
        request: Request<RemoveNotificationRequest>,
    ) -> Answer<RemoveNotificationResponse> {
        let mut town = self.change("remove_notification", &request)?;
        town.notifications.retain(|notification| notification.name != request.get_ref().name);
        Ok(Response::new(RemoveNotificationResponse {}))
    }

    async fn reboot_node(&self, r: Request<RebootNodeRequest>) -> Answer<NodeChanged> {
        self.notes("reboot_node", &r)
    }

    async fn diagnose(&self, r: Request<DiagnoseRequest>) -> Answer<DiagnoseResponse> {
        self.notes("diagnose", &r)
    }

    async fn add_address(&self, r: Request<AddAddressRequest>) -> Answer<AddressChanged> {
        self.notes("add_address", &r)
    }

    async fn list_addresses(&self, r: Request<ListAddressesRequest>) -> Answer<ListAddressesResponse> {
        self.notes("list_addresses", &r)
    }

    async fn remove_address(&self, r: Request<RemoveAddressRequest>) -> Answer<AddressChanged> {
        self.notes("remove_address", &r)
    }

    async fn explain_instance(&self, request: Request<ExplainInstanceRequest>) -> Answer<InstanceStory> {
        let town = self.enter(&request)?;
        let story = town.story.clone().filter(|_| request.get_ref().instance == 7);
        story.map(Response::new).ok_or_else(|| Status::not_found("there is no such instance"))
    }
}
