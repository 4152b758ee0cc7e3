//! Previews of branches and pull requests.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use serde_json::Value;
use temps_tests::app::App;
use temps_tests::clients::http_client::{HttpClient, HttpResponse};
use temps_tests::clients::repository::Repository;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, with_cluster};
use temps_tests::error::{Result, TestError};
use temps_tests::{check, check_eq, wait};

/// How long a deployment may take on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for deleting all data of a closed pull request from all nodes.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) fn find_preview(cluster: &Cluster, project: &str, name: &str) -> Result<Value> {
    let listing = cluster.cli().json(&["previews", "list", "-p", project])?;
    let previews = listing["previews"].as_array().cloned().unwrap_or_default();
    Ok(previews.into_iter().find(|p| p["environment"] == name).unwrap_or_default())
}

/// Requests a preview through `edge`, with or without the password that the CLI reports.
pub(crate) fn open_preview(
    cluster: &Cluster,
    edge: SocketAddr,
    (project, name): (&str, &str),
    with_password: bool,
) -> Result<HttpResponse> {
    let credentials = cluster.cli().json(&["previews", "open", name, "-p", project])?;
    let password = credentials["password"].as_str().unwrap_or_default();
    let auth_header = format!("Basic {}", STANDARD.encode(format!("preview:{password}")));
    let headers: &[(&str, &str)] = if with_password { &[("authorization", &auth_header)] } else { &[] };
    let host = format!("{name}-{project}.localhost");
    HttpClient::connect(edge, &host)?.send(Method::GET, "/", headers, "")
}

/// Searches all nodes and returns the paths whose name contains `environment`, plus the JSON and log files
/// that mention it.
pub(crate) fn files_mentioning(cluster: &Cluster, environment: &str) -> Vec<PathBuf> {
    fn walk(dir: &Path, environment: &str, paths: &mut Vec<PathBuf>) {
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            let path = entry.path();
            let name = entry.file_name().to_string_lossy().into_owned();
            if path.is_dir() && !path.is_symlink() {
                // Skip the Raft log and the metrics history, which are expected to retain environment names.
                if !matches!(name.as_str(), "raft" | "history") {
                    walk(&path, environment, paths);
                }
            }
            let is_json_or_log = name.ends_with(".json") || name.ends_with(".log");
            let mentions_environment =
                || fs::read_to_string(&path).is_ok_and(|text| text.contains(environment));
            if name.contains(environment) || (is_json_or_log && mentions_environment()) {
                paths.push(path);
            }
        }
    }
    let mut paths = Vec::new();
    for node in &cluster.nodes {
        walk(node.dir(), environment, &mut paths);
    }
    paths
}

/// Returns whether any node still has `commit`.
pub(crate) fn has_commit(cluster: &Cluster, project: &str, commit: &str) -> bool {
    let caches = [format!("repositories/{project}.git"), format!("repositories/{project}.shallow.git")];
    cluster.nodes.iter().flat_map(|node| caches.iter().map(|cache| node.dir().join(cache))).any(
        |repository| {
            let result =
                Command::new("git").arg("-C").arg(repository).args(["cat-file", "-e", commit]).output();
            result.is_ok_and(|output| output.status.success())
        },
    )
}

/// A branch without an environment gets a password-protected preview with its own variables. Deleting the
/// branch removes the preview.
#[test]
#[ignore = "slow"]
fn preview_is_protected_sleeps_wakes_and_is_cleaned_up() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let target = ("look", "feature-new");
        let repository = Repository::init(cluster, target.0)?;
        let hook_log = cluster.root().join("marks");
        fs::write(&hook_log, "")?;
        let hook_command =
            |action: &str| format!("sh -c 'echo {action} in $TEMPS_ENVIRONMENT >> {}'", hook_log.display());
        let app = App::named(target.0, "v1")?
            .set("preview.sleep_after", "8s")?
            .set("preview.create", hook_command("created"))?
            .set("preview.delete", hook_command("deleted"))?;
        repository.commit(&app, "Begin")?;
        repository.git(&["push", "temps", "main"])?;
        cluster.cli().text(&["env", "set", "-p", target.0, "KEY=CANARY-production"])?;
        cluster.cli().text(&["env", "set", "-p", target.0, "-e", "preview", "SHARED=for previews"])?;

        repository.git(&["checkout", "-q", "-b", "feature/new"])?;
        let commit = repository.commit(&app.clone().env("VERSION", "v2")?, "Add a page")?;
        let push_output = repository.git(&["push", "temps", "feature/new"])?;
        check!(
            push_output.contains("http://feature-new-look.localhost"),
            "the push does not print the preview URL: {push_output}"
        );
        let edge = cluster.nodes[1].config.edge_addr;
        check_eq!(open_preview(cluster, edge, target, false)?.status, 401, "without the password");
        let page = open_preview(cluster, edge, target, true)?;
        check_eq!((page.status, page.header("x-robots-tag")), (200, "noindex, nofollow"), "{page:?}");
        check!(page.text().contains("v2"), "{page:?}");
        let variables = cluster.cli().text(&["run", "-p", target.0, "-e", target.1, "--", "env"])?;
        check!(variables.contains("SHARED=for previews") && !variables.contains("CANARY"), "{variables}");
        check_eq!(fs::read_to_string(&hook_log)?, "created in feature-new\n", "preview hooks");

        // The idle preview goes to sleep, and an authenticated request wakes it.
        let is_asleep =
            || find_preview(cluster, target.0, target.1).is_ok_and(|preview| preview["standing"] == "asleep");
        wait::until("the preview to sleep", TIMEOUT, is_asleep)?;
        let is_running = || {
            let status = cluster.cli().json(&["status", "-p", target.0, "-e", target.1]).unwrap_or_default();
            let instances = status["environments"][0]["instances"].as_array().cloned().unwrap_or_default();
            instances
                .iter()
                .any(|instance| !matches!(instance["state"].as_str(), Some("gone" | "exited" | "lost")))
        };
        wait::until("the preview's instance to stop", TIMEOUT, || !is_running())?;
        check_eq!(
            open_preview(cluster, edge, target, false)?.status,
            401,
            "an unauthenticated request to a sleeping preview"
        );
        check!(!is_running(), "an unauthenticated request woke the preview");
        let page = open_preview(cluster, edge, target, true)?;
        check!(page.status == 200 && page.text().contains("v2"), "{page:?}");

        check!(
            !files_mentioning(cluster, target.1).is_empty() && has_commit(cluster, target.0, &commit),
            "the search should find the files of an existing preview"
        );
        repository.git(&["push", "temps", ":feature/new"])?;
        wait::until("the preview to be cleaned up", CLEANUP_TIMEOUT, || {
            find_preview(cluster, target.0, target.1).is_ok_and(|preview| preview.is_null())
                && files_mentioning(cluster, target.1).is_empty()
                && !has_commit(cluster, target.0, &commit)
        })
        .map_err(|error| TestError::new(format!("{error}: {:?}", files_mentioning(cluster, target.1))))?;
        check_eq!(
            fs::read_to_string(&hook_log)?,
            "created in feature-new\ndeleted in feature-new\n",
            "preview hooks"
        );
        let page = HttpClient::connect(edge, "look.localhost")?.get("/")?;
        check!(page.status == 200 && page.text().contains("v1"), "production changed: {page:?}");
        Ok(())
    })
}
