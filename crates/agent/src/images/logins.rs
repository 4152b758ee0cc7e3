//! Registry credentials, always read from the current cluster state.

use std::collections::HashMap;

use bollard::auth::DockerCredentials;
use temps_core::model::{ClusterState, DOCKER_HUB, RegistryLogin, canonical_registry};

use super::ImageManager;

/// The name of Docker Hub that engines expect.
pub(crate) const DOCKER_HUB_ADDRESS: &str = "https://index.docker.io/v1/";

impl ImageManager {
    /// Returns the credentials for pulling from `repository`.
    pub(super) fn login_for(&self, repository: &str) -> Option<DockerCredentials> {
        let host = registry_host(repository);
        let state = self.ledger.as_ref()?.state();
        find_login(&state, host).map(|login| to_docker_credentials(host, login))
    }

    /// Returns all credentials by registry address, for pulling a build's base images.
    pub(crate) fn logins(&self) -> HashMap<String, DockerCredentials> {
        let Some(ledger) = &self.ledger else { return HashMap::new() };
        let state = ledger.state();
        state
            .registries
            .iter()
            .map(|(host, login)| (server_address(host).to_owned(), to_docker_credentials(host, login)))
            .collect()
    }
}

/// Older versions stored credentials under Docker Hub's other names too. Those serve only images with that name.
fn find_login<'a>(state: &'a ClusterState, host: &str) -> Option<&'a RegistryLogin> {
    state.registries.get(canonical_registry(host)).or_else(|| state.registries.get(host))
}

fn to_docker_credentials(host: &str, login: &RegistryLogin) -> DockerCredentials {
    DockerCredentials {
        username: Some(login.user.clone()),
        password: Some(login.password.0.clone()),
        serveraddress: Some(server_address(host).to_owned()),
        ..DockerCredentials::default()
    }
}

pub(super) fn server_address(host: &str) -> &str {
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
    use temps_core::model::{ClusterState, Redacted, RegistryLogin};

    use super::{find_login, registry_host};

    #[test]
    fn docker_hub_login_serves_all_its_names() {
        let mut state = ClusterState::default();
        let login = RegistryLogin {
            user: "ci".to_owned(),
            password: Redacted::default(),
            set_at: 0,
            set_by: String::new(),
        };
        state.registries.insert("docker.io".to_owned(), login.clone());
        for repository in ["team/app", "docker.io/team/app", "registry-1.docker.io/team/app"] {
            assert_eq!(find_login(&state, registry_host(repository)), Some(&login), "{repository}");
        }
        assert_eq!(find_login(&state, registry_host("ghcr.io/team/app")), None);
    }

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
