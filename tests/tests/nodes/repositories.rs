//! Connected repositories, against a real Gitea.

mod contents;
mod day;
mod many_tags;
mod refused;
mod tags;

use std::fs;

use temps_tests::app::App;
use temps_tests::clients::http_client;
use temps_tests::clients::repository::Repository;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT, with_cluster};
use temps_tests::error::{Result, TestError};
use temps_tests::services::gitea::Gitea;
use temps_tests::{check, check_eq, wait};

/// A private SHA-256 repository is deployed through its address from before a rename. Connection failures
/// report their reason, and unmet needs are listed.
#[test]
#[ignore = "needs Gitea"]
fn deploys_connected_repository_and_reports_status() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let gitea = Gitea::start(cluster)?;
        let repository = Repository::init(cluster, "shop")?;
        fs::remove_dir_all(repository.directory.join(".git"))?;
        repository.git(&["init", "-q", "-b", "main", "--object-format=sha256"])?;
        fs::write(repository.directory.join("app.py"), "key = os.environ['STRIPE_KEY']")?;
        let commit = repository.commit(&app("shop", "v1")?, "Begin")?;
        gitea.host("shop", &repository)?;
        gitea.edit("shop", &serde_json::json!({ "name": "store" }))?;

        cluster.create_project("shop")?;
        let token_path = gitea.token_path();
        for (name, flags, reason) in
            [("shop", &[][..], "private"), ("absent", &["--allow-private"][..], "Repository not found")]
        {
            let url = gitea.url(name);
            let args = ["repositories", "connect", &url, "--forge", "gitea", "--token-file", &token_path];
            let output = cluster.cli().run(&[&args[..], flags, &["-p", "shop"]].concat())?;
            check!(output.code != 0 && output.stderr.contains(reason), "{output:#?}");
        }
        gitea.connect(cluster, "shop")?;
        await_deployed(cluster, "shop", "branch main", &commit)?;
        check_eq!(production_version(cluster, "shop")?, "v1", "the version in production");
        await_success(&gitea, "store", &commit, "shop (production)")?;
        wait::until("the unmet need to be listed", DEPLOY_TIMEOUT, || {
            cluster.cli().text(&["repositories", "list"]).is_ok_and(|list| list.contains("STRIPE_KEY"))
        })?;
        let list = cluster.cli().text(&["repositories", "list"])?;
        check!(!list.contains("with problems"), "a warning changed the repository's state: {list}");
        cluster.cli().text(&["repositories", "rm", "-p", "shop"]).map(drop)
    })
}

fn app(project: &str, version: &str) -> Result<App> {
    App::named(project, version)?.set("processes.web.instances", 1)
}

fn production_version(cluster: &Cluster, project: &str) -> Result<String> {
    let page = http_client::get(cluster.nodes[0].config.edge_addr, &format!("{project}.localhost"), "/")?;
    Ok(page.version().to_owned())
}

/// Waits until the deployment of `commit` has succeeded.
fn await_deployed(cluster: &Cluster, project: &str, subject: &str, commit: &str) -> Result {
    let outcome = cluster.await_outcome(project, subject, commit)?;
    let number = outcome["deployment"].as_u64();
    let number = number.ok_or_else(|| TestError::new(format!("{subject} was not deployed: {outcome}")))?;
    let deployment = cluster.await_finished(number, DEPLOY_TIMEOUT)?;
    check_eq!(deployment.phase, "succeeded", "{}", deployment.timeline());
    Ok(())
}

/// Waits until a commit of the repository `name` has one status, which reports success for `target`.
fn await_success(gitea: &Gitea, name: &str, commit: &str, target: &str) -> Result {
    let expected = [format!("temps/{target}: success")];
    wait::until(&expected[0], DEPLOY_TIMEOUT, || {
        gitea.statuses(name, commit).is_ok_and(|all| all == expected)
    })
    .map_err(|error| TestError::new(format!("{error}: {:?}", gitea.statuses(name, commit))))
}
