//! With what this node logs in at registries: always what the cluster has now.

use std::collections::HashMap;
use std::sync::Arc;

use bollard::auth::DockerCredentials;
use temps_core::model::RegistryLogin;
use temps_ledger::Ledger;

/// How people name Docker Hub, and how engines do.
const HUB: &str = "docker.io";
const HUB_ADDRESS: &str = "https://index.docker.io/v1/";

/// The logins of the cluster.
pub(crate) struct Logins(Option<Arc<dyn Ledger>>);

impl Logins {
    /// Those in the state of a log; none without one.
    pub(super) fn of(ledger: Option<Arc<dyn Ledger>>) -> Self {
        Self(ledger)
    }

    /// For images of a repository.
    pub(super) fn at(&self, repository: &str) -> Option<DockerCredentials> {
        let host = registry(repository);
        let state = self.0.as_ref()?.state();
        state.registries.get(host).map(|login| credentials(host, login))
    }

    /// For the base images of a build, by registry.
    pub(crate) fn all(&self) -> Option<HashMap<String, DockerCredentials>> {
        let state = self.0.as_ref()?.state();
        let all = state.registries.iter();
        let all: HashMap<_, _> =
            all.map(|(host, login)| (address(host).to_owned(), credentials(host, login))).collect();
        Some(all).filter(|all| !all.is_empty())
    }
}

fn credentials(host: &str, login: &RegistryLogin) -> DockerCredentials {
    DockerCredentials {
        username: Some(login.user.clone()),
        password: Some(login.password.0.clone()),
        serveraddress: Some(address(host).to_owned()),
        ..DockerCredentials::default()
    }
}

fn address(host: &str) -> &str {
    if host == HUB { HUB_ADDRESS } else { host }
}

/// The registry of a repository: its first part, where that can be a host.
fn registry(repository: &str) -> &str {
    match repository.split_once('/') {
        Some((host, _)) if host.contains(['.', ':']) || host == "localhost" => host,
        _ => HUB,
    }
}

#[cfg(test)]
mod tests {
    use super::registry;

    #[test]
    fn the_registry_is_the_first_part_where_that_is_a_host() {
        for (repository, host) in [
            ("alpine", "docker.io"),
            ("library/alpine", "docker.io"),
            ("ghcr.io/team/app", "ghcr.io"),
            ("localhost/app", "localhost"),
            ("registry:5000/app", "registry:5000"),
        ] {
            assert_eq!(registry(repository), host);
        }
    }
}
