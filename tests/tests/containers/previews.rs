//! Tests that a preview has its own containers and volumes, that removing it deletes them, and that production
//! comes first.

use std::collections::HashMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use temps_tests::app::App;
use temps_tests::clients::http_client::HttpClient;
use temps_tests::clients::repository::git;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, with_cluster};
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

#[test]
#[ignore = "needs Docker"]
fn removing_preview_deletes_its_containers_and_volumes() -> Result {
    with_cluster(Backend::Docker, |cluster| {
        let app =
            App::named("shown", "v1")?.set("volumes.data", "/data")?.set("preview.sleep_after", "6s")?;
        cluster.deploy_ok(&app)?;
        let directory = cluster.write_app(&app.clone().env("VERSION", "v2")?)?;
        commit_branch(&directory)?;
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
    })
}

#[test]
#[ignore = "needs Docker"]
fn preview_has_lower_priority_than_production() -> Result {
    with_cluster(Backend::Docker, |cluster| {
        const SYS_NICE: u64 = 1 << 23;
        let app = App::named("ranked", "v1")?
            .set("processes.web.instances", 1)?
            .set("processes.web.cap_add", vec!["SYS_NICE"])?;
        cluster.deploy_ok(&app)?;
        let directory = cluster.write_app(
            &app.set("processes.web.ulimits.rtprio", 99)?.set("processes.web.ulimits.nice", 40)?,
        )?;
        commit_branch(&directory)?;
        let output = cluster.cli().run(&["deploy", "ranked", &directory, "--preview", "-y"])?;
        check!(output.code == 0 && output.stderr.contains("have no effect in a preview"), "{output:#?}");
        let mut seen = Vec::new();
        for entry in cluster.containers_of("ranked")? {
            let details = cluster.engine(entry.node)?.inspect(&entry.container.id)?;
            let read = |file: &str| fs::read_to_string(format!("/proc/{}/{file}", details["State"]["Pid"]));
            let capabilities = read("status")?
                .lines()
                .find_map(|line| u64::from_str_radix(line.strip_prefix("CapBnd:\t")?, 16).ok());
            let limits = read("limits")?;
            check!(!limits.contains(" 99 ") && !limits.contains(" 40 "), "{limits}");
            seen.push(format!(
                "{}: score {}, SYS_NICE {}, shares {}",
                entry.container.label("environment"),
                read("oom_score_adj")?.trim(),
                capabilities.is_some_and(|bits| bits & SYS_NICE != 0),
                details["HostConfig"]["CpuShares"]
            ));
        }
        seen.sort();
        check_eq!(
            seen,
            [
                "feature-x: score 700, SYS_NICE false, shares 512",
                "production: score 300, SYS_NICE true, shares 0"
            ],
            "priorities"
        );
        Ok(())
    })
}

/// A network whose environment has no container is removed, and other networks stay.
#[test]
#[ignore = "needs Docker"]
fn preview_leaves_no_network_behind() -> Result {
    with_cluster(Backend::Docker, |cluster| {
        cluster.deploy_ok(&App::named("swept", "v1")?.set("processes.web.instances", 1)?)?;
        let entry = cluster.containers_of("swept")?.remove(0);
        let (engine, (used, _)) = (cluster.engine(entry.node)?, entry.container.sole_endpoint()?);
        let network = engine.inspect_network(used)?;
        let mut labels: HashMap<String, String> = serde_json::from_value(network["Labels"].clone())?;
        labels.insert("dev.temps.environment".to_owned(), "removed".to_owned());
        let leftover = network["Name"].as_str().unwrap_or_default().replace("production", "removed");
        engine.create_network("of-an-operator")?;
        engine.create_labelled_network(&leftover, labels)?;
        wait::until("the network to be removed", TIMEOUT, || engine.inspect_network(&leftover).is_err())?;
        engine.inspect_network(used).and(engine.inspect_network("of-an-operator")).map(drop)
    })
}

fn commit_branch(directory: &str) -> Result {
    let repo_dir = Path::new(directory);
    git(repo_dir, &["init", "-q", "-b", "feature/x"])?;
    git(repo_dir, &["add", "."])?;
    git(repo_dir, &["commit", "-q", "-m", "Add a page"])?;
    Ok(())
}
