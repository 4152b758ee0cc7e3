//! A connected repository's commit that would do harm.

use temps_tests::clients::http_client;
use temps_tests::clients::repository::Repository;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::error::Result;
use temps_tests::services::gitea::Gitea;
use temps_tests::{check, check_eq};

use super::{app, await_deployed, production_version};

const PROJECT: &str = "guarded";

#[test]
#[ignore = "needs Gitea"]
fn connected_repository_removes_a_password_only_on_purpose() -> Result {
    let cluster = Cluster::start_with(Backend::Processes, 1, "15s")?;
    let (gitea, repository) = (Gitea::start(&cluster)?, Repository::init(&cluster, PROJECT)?);
    let protected = app(PROJECT, "v1")?.env("LOGIN", "ann:secret")?.set("routes.basic_auth", "LOGIN")?;
    let first = repository.commit(&protected, "Begin")?;
    gitea.host(PROJECT, &repository)?;
    gitea.connect(&cluster, PROJECT)?;
    await_deployed(&cluster, PROJECT, "branch main", &first)?;

    let careless = repository.commit(&app(PROJECT, "v2")?, "Tidy the settings")?;
    repository.git(&["push", "-q", "forge", "main"])?;
    let outcome = cluster.await_outcome(PROJECT, "branch main", &careless)?;
    check!(outcome.to_string().contains("[accept no-password]"), "{outcome}");
    let page = http_client::get(cluster.edges()[0].address, "guarded.localhost", "/")?;
    check_eq!(page.status, 401, "the status after the refusal");

    let deliberate = repository.commit(&app(PROJECT, "v2")?, "[accept no-password]")?;
    repository.git(&["push", "-q", "forge", "main"])?;
    await_deployed(&cluster, PROJECT, "branch main", &deliberate)?;
    check_eq!(production_version(&cluster, PROJECT)?, "v2", "the public version");
    drop(gitea);
    cluster.close()
}
