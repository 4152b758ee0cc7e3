//! Isolation of branches and pull requests, whose authors have no role in the cluster.

use temps_tests::clients::repository::Repository;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, with_cluster};
use temps_tests::error::Result;
use temps_tests::services::gitea::{Gitea, OWNER};
use temps_tests::{check, check_eq};

use super::{app, deployed_environments, scoped_repository};

/// Connects `project` to a forge and deploys `main`, whose configuration allows one preview.
pub(super) fn connect_project(cluster: &Cluster, project: &str) -> Result<(Gitea, Repository)> {
    let (gitea, repository) = (Gitea::start(cluster)?, Repository::init(cluster, project)?);
    let commit = repository.commit(&app(project, "v1")?.set("preview.limit", 1)?, "Begin")?;
    gitea.host(project, &repository)?;
    gitea.connect(cluster, project)?;
    let outcome = cluster.await_outcome(project, "branch main", &commit)?;
    check!(outcome["deployment"].is_u64(), "{outcome}");
    Ok((gitea, repository))
}

/// Only the default branch determines a commit's target environment and the limits and protection of
/// previews.
#[test]
#[ignore = "needs Gitea"]
fn isolation_branch_cannot_deploy_itself_to_production() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let (gitea, repository) = connect_project(cluster, "rules")?;
        let overriding_app = app("rules", "v2")?.set("push.branches.anybody", "production")?;
        let commit = repository
            .commit(&overriding_app.set("preview.public", true)?.set("preview.limit", 9)?, "Take over")?;
        for (reference, subject) in [
            ("refs/heads/anybody", "branch anybody"),
            ("refs/heads/master", "branch master"),
            ("refs/tags/refs/heads/main", "tag refs/heads/main"),
        ] {
            repository.git(&["push", "-q", "forge", &format!("HEAD:{reference}")])?;
            let outcome = cluster.await_outcome("rules", subject, &commit)?;
            check!(outcome["deployment"].is_null(), "{outcome}");
        }
        for branch in ["anybody", "master"] {
            gitea.open_pull_request("rules", OWNER, branch)?;
        }
        let second_outcome = cluster.await_outcome("rules", "pull request 2", &commit)?;
        check!(second_outcome["not_deployed"].to_string().contains("the limit is 1"), "{second_outcome}");
        let previews = cluster.cli().json(&["previews", "list", "-p", "rules"])?;
        check_eq!(previews["previews"][0]["public"], false, "{previews}");
        check_eq!(deployed_environments(cluster, "rules")?, ["pr-1", "production"], "deployments");

        // A refused commit is reported and not retried.
        let commit = repository
            .commit(&app("rules", "v3")?.set("routes.basic_auth", "UNSET")?, "Ask for a password")?;
        // The tag pushed above makes `refs/heads/main` ambiguous for `git push`.
        repository.git(&["push", "-q", "forge", ":refs/tags/refs/heads/main"])?;
        repository.git(&["push", "-q", "forge", "main"])?;
        let outcome = cluster.await_outcome("rules", "branch main", &commit)?;
        check!(outcome["not_deployed"].to_string().contains("UNSET"), "{outcome}");
        cluster.cli().text(&["repositories", "rm", "-p", "rules"]).map(drop)
    })
}

/// On Gitea and Forgejo, a read-only user can open a pull request by pushing to `refs/for/main`. The API then
/// reports the repository itself as the source.
#[test]
#[ignore = "needs Gitea"]
fn isolation_agit_pull_request_requires_approval() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let (gitea, repository) = connect_project(cluster, "agit")?;
        let commit = repository.commit(&app("agit", "v2")?, "Read access only")?;
        gitea.fork("agit", &repository)?;
        repository.git(&["push", "-q", "upstream", "HEAD:refs/for/main", "-o", "topic=main"])?;
        let outcome = cluster.await_outcome("agit", "pull request 1", &commit)?;
        check!(outcome.is_null(), "the pull request did not wait for approval: {outcome}");
        cluster.cli().text(&["previews", "approve", "1", &commit, "-p", "agit"])?;
        let outcome = cluster.await_outcome("agit", "pull request 1", &commit)?;
        check!(outcome["deployment"].is_u64(), "{outcome}");
        cluster.cli().text(&["repositories", "rm", "-p", "agit"]).map(drop)
    })
}

/// A branch can neither read the secrets of an environment that has never been deployed, nor delete that
/// environment.
#[test]
fn isolation_branch_cannot_claim_undeployed_environment() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        cluster.cli().text(&["projects", "create", "ready", "-e", "staging"])?;
        cluster.set_secret("ready", "staging", "KEY", "CANARY")?;
        let repository = scoped_repository(cluster, "ready")?;
        repository.commit(&app("ready", "v1")?, "Begin")?;
        repository.assert_refused(&["push", "temps", "main:refs/heads/staging"], "that is not a preview")?;
        repository.run(&["push", "temps", ":refs/heads/staging"])?;
        let secrets = cluster.cli().text(&["secrets", "list", "-p", "ready", "-e", "staging"])?;
        check!(secrets.contains("KEY"), "{secrets}");
        Ok(())
    })
}
