//! Registry credentials, always read from the current cluster state.

use std::collections::HashMap;
use std::sync::Arc;

use bollard::auth::DockerCredentials;
use temps_core::model::RegistryLogin;
use temps_ledger::Ledger;

/// The name of Docker Hub as users write it. Engines expect [`DOCKER_HUB_ADDRESS`] instead.
const DOCKER_HUB: &str = "docker.io";
const DOCKER_HUB_ADDRESS: &str = "https://index.docker.io/v1/";

pub(crate) struct RegistryLogins(Option<Arc<dyn Ledger>>);

impl RegistryLogins {
    /// Creates a view of the logins in the cluster state. If `ledger` is `None`, there are no logins.
    pub(super) fn new(ledger: Option<Arc<dyn Ledger>>) -> Self {
        Self(ledger)
    }

    /// Returns the credentials for pulling from `repository`.
    pub(super) fn for_repository(&self, repository: &str) -> Option<DockerCredentials> {
        let host = registry_host(repository);
        let state = self.0.as_ref()?.state();
        state.registries.get(host).map(|login| to_docker_credentials(host, login))
    }

    /// Returns all credentials by registry address, for pulling a build's base images.
    pub(crate) fn all(&self) -> Option<HashMap<String, DockerCredentials>> {
        let state = self.0.as_ref()?.state();
        let logins = state.registries.iter();
        let logins: HashMap<_, _> = logins
            .map(|(host, login)| (server_address(host).to_owned(), to_docker_credentials(host, login)))
            .collect();
        Some(logins).filter(|logins| !logins.is_empty())
    }
}

fn to_docker_credentials(host: &str, login: &RegistryLogin) -> DockerCredentials {
    DockerCredentials {
        username: Some(login.user.clone()),
        password: Some(login.password.0.clone()),
        serveraddress: Some(server_address(host).to_owned()),
        ..DockerCredentials::default()
    }
}

fn server_address(host: &str) -> &str {
    if host == DOCKER_HUB { DOCKER_HUB_ADDRESS } else { host }
}

/// Returns the registry of a repository: its first component if that looks like a host, otherwise Docker Hub.
fn registry_host(repository: &str) -> &str {
    match repository.split_once('/') {
        Some((host, _)) if host.contains(['.', ':']) || host == "localhost" => host,
        _ => DOCKER_HUB,
    }
}

#[cfg(test)]
mod tests {
    use super::registry_host;

    #[test]
    fn registry_is_first_component_if_it_is_a_host() {
        for (repository, host) in [
            ("alpine", "docker.io"),
            ("library/alpine", "docker.io"),
            ("ghcr.io/team/app", "ghcr.io"),
            ("localhost/app", "localhost"),
            ("registry:5000/app", "registry:5000"),
        ] {
            assert_eq!(registry_host(repository), host);
        }
    }
}
