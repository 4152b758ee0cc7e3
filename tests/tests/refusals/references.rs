//! The names of a deployment in the HTTP API.

use http::Method;
use serde_json::Value;
use temps_tests::app::App;
use temps_tests::check_eq;
use temps_tests::clients::repository::Repository;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::error::Result;

use crate::api::{call, connect};

#[test]
fn api_takes_a_release_or_a_commit_and_refuses_unknown_ones() -> Result {
    let cluster = Cluster::start_with(Backend::Processes, 1, "15s")?;
    let (cli, repository) = (cluster.cli(), Repository::init(&cluster, "hello")?);
    let mut commits = Vec::new();
    for version in ["v1", "v2"] {
        commits.push(repository.commit(&App::quick(version)?.set("processes.web.instances", 1)?, version)?);
        cli.text(&["deploy", &repository.directory.to_string_lossy(), "-y"])?;
    }
    let commit = &commits[0][..7];
    cluster.create_project("blog")?;
    let stranger = cluster.cli_with_role("viewer", &["blog"])?.token;
    let send = |token: &str, method, path: &str, body: &str, pointer| -> Result<_> {
        let response = call(&mut connect(&cluster, 0)?, token, method, &format!("/api/v1/{path}"), body)?;
        let json: Value = serde_json::from_slice(&response.body)?;
        Ok((response.status, json.pointer(pointer).and_then(Value::as_u64)))
    };
    // Seven digits alone would be a number.
    let commit = if commit.parse::<u64>().is_ok() { commits[0].trim() } else { commit };
    for (name, expected) in [("r2", (200, Some(2))), (commit, (200, Some(1))), ("r9", (404, None))] {
        let path = format!("deployments/{name}");
        check_eq!(send(&cli.token, Method::GET, &path, "", "/deployment/number")?, expected, "{name}");
        check_eq!(send(&stranger, Method::GET, &path, "", "/deployment/number")?, (404, None), "{name}");
    }
    let path = "projects/hello/environments/production/rollback/preview";
    for (name, expected) in [("r1", (200, Some(1))), (commit, (200, Some(1))), ("last", (400, None))] {
        let body = format!("{{\"to\": \"{name}\"}}");
        check_eq!(send(&cli.token, Method::POST, path, &body, "/target")?, expected, "{name}");
    }
    let path = "projects/hello/environments/production/deployments";
    check_eq!(
        send(&cli.token, Method::POST, path, r#"{"from": ""}"#, "/deployment")?,
        (400, None),
        "an empty name"
    );
    cluster.close()
}
