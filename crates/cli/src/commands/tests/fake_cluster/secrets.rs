//! Fake handlers for secrets, registry credentials and backup destinations.

use temps_wire::proto::{
    AddBackupPlaceRequest, BackupPlace, BackupPlaceChanged, ListBackupPlacesRequest,
    ListBackupPlacesResponse, ListRegistriesRequest, ListRegistriesResponse, ListSecretsRequest,
    ListSecretsResponse, Registry, SavedBackup, Secret, SecretsChanged, SetRegistryRequest,
    SetSecretsRequest,
};
use tonic::{Request, Response};

use super::{FakeNode, Reply};

/// 2025-12-21, in Unix milliseconds.
const TIMESTAMP_MS: u64 = 1_766_304_000_000;

impl FakeNode {
    pub(super) fn set_secrets(&self, request: Request<SetSecretsRequest>) -> Reply<SecretsChanged> {
        self.record_call("set_secrets", &request)?.secret_requests.push(request.into_inner());
        Ok(Response::new(Default::default()))
    }

    pub(super) fn list_secrets(&self, request: Request<ListSecretsRequest>) -> Reply<ListSecretsResponse> {
        let cluster = self.authorize(&request)?;
        let new_secrets = cluster.secret_requests.iter().flat_map(|request| &request.set);
        let secrets = new_secrets.map(|secret| Secret {
            name: secret.name.clone(),
            file: secret.file,
            set_ms: TIMESTAMP_MS,
            by: "ada".to_owned(),
        });
        Ok(Response::new(ListSecretsResponse { secrets: secrets.collect() }))
    }

    pub(super) fn set_registry(&self, request: Request<SetRegistryRequest>) -> Reply<SecretsChanged> {
        self.record_call("set_registry", &request)?.registries.push(request.into_inner());
        Ok(Response::new(Default::default()))
    }

    pub(super) fn list_registries(
        &self,
        request: Request<ListRegistriesRequest>,
    ) -> Reply<ListRegistriesResponse> {
        let cluster = self.authorize(&request)?;
        let registries = cluster.registries.iter().map(|registry| Registry {
            host: registry.host.clone(),
            user: registry.user.clone(),
            set_ms: TIMESTAMP_MS,
            by: "ada".to_owned(),
        });
        Ok(Response::new(ListRegistriesResponse { registries: registries.collect() }))
    }

    pub(super) fn add_backup_place(
        &self,
        request: Request<AddBackupPlaceRequest>,
    ) -> Reply<BackupPlaceChanged> {
        self.record_call("add_backup_place", &request)?.backup_destinations.push(request.into_inner());
        Ok(Response::new(Default::default()))
    }

    /// Reports the first destination as healthy and all others as failing.
    pub(super) fn list_backup_places(
        &self,
        request: Request<ListBackupPlacesRequest>,
    ) -> Reply<ListBackupPlacesResponse> {
        let cluster = self.authorize(&request)?;
        let destinations = cluster.backup_destinations.iter().enumerate().map(|(n, dest)| BackupPlace {
            name: dest.name.clone(),
            to: dest.to.clone(),
            every_ms: dest.every_ms,
            last: (n == 0).then(|| SavedBackup {
                file: "a.age".to_owned(),
                bytes: 2_048,
                taken_ms: TIMESTAMP_MS,
            }),
            failure: if n == 0 { String::new() } else { "it answered 403".to_owned() },
            failing_since_ms: if n == 0 { 0 } else { TIMESTAMP_MS },
            ..BackupPlace::default()
        });
        Ok(Response::new(ListBackupPlacesResponse { places: destinations.collect(), ..Default::default() }))
    }
}
