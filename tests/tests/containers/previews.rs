//! Tests that a preview has its own containers and volumes, and that removing it deletes them.

use std::path::Path;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use temps_tests::app::App;
use temps_tests::clients::http_client::HttpClient;
use temps_tests::clients::repository::git;
use temps_tests::cluster::Cluster;
use temps_tests::error::Result;
use temps_tests::{check, check_eq, wait};

const TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the names of the preview's containers and volumes on all machines.
fn preview_resources(cluster: &Cluster) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for node in 0..cluster.nodes.len() {
        let engine = cluster.engine(node)?;
        let containers = engine.containers_of("shown")?;
        let preview_containers = containers.iter().filter(|c| c.label("environment") == "feature-x");
        names.extend(preview_containers.map(|c| c.name.clone()));
        names.extend(engine.volumes()?.into_iter().filter(|name| name.contains("-shown.feature-x.")));
    }
    Ok(names)
}

pub(crate) fn removal_deletes_resources(cluster: &mut Cluster) -> Result {
    let app = App::named("shown", "v1")?.set("volumes.data", "/data")?.set("preview.sleep_after", "6s")?;
    cluster.deploy_ok(&app)?;
    let directory = cluster.write_app(&app.clone().env("VERSION", "v2")?)?;
    let repo_dir = Path::new(&directory);
    git(repo_dir, &["init", "-q", "-b", "feature/x"])?;
    git(repo_dir, &["add", "."])?;
    git(repo_dir, &["commit", "-q", "-m", "Add a page"])?;
    cluster.cli().text(&["deploy", "shown", &directory, "--preview", "-y"])?;
    check_eq!(
        preview_resources(cluster)?.len(),
        2,
        "expected one container and one volume: {:?}",
        preview_resources(cluster)?
    );

    let preview = cluster.cli().json(&["previews", "open", "feature/x", "-p", "shown"])?;
    let password = preview["password"].as_str().unwrap_or_default();
    let authorization = format!("Basic {}", STANDARD.encode(format!("preview:{password}")));
    let edge = cluster.nodes[0].config.edge_addr;
    let request_preview = || {
        let mut client = HttpClient::connect(edge, "feature-x-shown.localhost")?;
        client.send(Method::GET, "/", &[("authorization", &authorization)], "")
    };
    check!(request_preview()?.text().contains("v2"), "the preview serves the wrong version");
    wait::until("the preview to sleep", TIMEOUT, || {
        preview_resources(cluster).is_ok_and(|resources| resources.len() == 1)
    })?;
    check_eq!(request_preview()?.status, 200, "the preview did not wake up");

    cluster.cli().text(&["previews", "rm", "feature/x", "-p", "shown"])?;
    wait::until("the preview's resources to be deleted", TIMEOUT, || {
        preview_resources(cluster).is_ok_and(|resources| resources.is_empty())
    })?;
    check!(
        HttpClient::connect(edge, "shown.localhost")?.get("/")?.text().contains("v1"),
        "removing the preview affected production"
    );
    Ok(())
}
