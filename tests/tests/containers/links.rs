//! Tests the host names through which containers reach other projects.

use std::fs::File;
use std::time::Duration;

use temps_tests::app::App;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT, with_cluster};
use temps_tests::databases::docker;
use temps_tests::error::{Result, TestError};
use temps_tests::load::{Load, RequestMix};
use temps_tests::{check, faults, wait};
use toml::Value;

/// Returns an application that the project `front` may connect to.
fn backend_app(project: &str, version: &str) -> Result<App> {
    App::named(project, version)?.set("network.allow", Value::Array(vec!["front".into()]))
}

/// Returns an application that relays every request to another project, which it knows only by host name.
fn frontend_app(host: &str, project: &str, port: u16) -> Result<App> {
    App::named("front", "v1")?
        .set(&format!("network.links.{host}"), project)?
        .env("RELAY_TO", &format!("{host}:{port}"))
}

/// Requests between containers succeed while the link's target is redeployed, and again after the proxy that
/// serves the link is killed.
#[test]
#[ignore = "needs Docker"]
fn link_survives_redeployment_of_its_target() -> Result {
    with_cluster(Backend::Docker, |cluster| {
        cluster.deploy_ok(&backend_app("api", "v1")?)?;
        cluster.deploy_ok(&frontend_app("backend", "api", 80)?)?;
        let mix = RequestMix { project: "api".to_owned(), ..RequestMix::short_requests("front.localhost") };
        let load = Load::start(cluster.edges(), mix.clone());
        cluster.deploy_ok(&backend_app("api", "v2")?)?;
        let report = load.stop()?;
        check!(report.has_no_failures(), "while the link's target was redeployed: {}", report.table());

        let edge_pid = cluster.nodes[0]
            .edge_pid()
            .ok_or_else(|| TestError::new("the first node's edge is not running"))?;
        faults::sigkill(edge_pid)?;
        let edge_restarted = || cluster.nodes[0].edge_pid().is_some_and(|pid| pid != edge_pid);
        wait::until("the edge to restart", DEPLOY_TIMEOUT, edge_restarted)?;
        wait::until("a response through the link on the first node", DEPLOY_TIMEOUT, || {
            fetch_frontend(cluster, 0).is_some_and(|body| body.contains("v2"))
        })?;
        let load = Load::start(cluster.edges(), mix);
        wait::sleep(Duration::from_secs(2))?;
        let report = load.stop()?;
        check!(report.has_no_failures(), "after the proxy was killed: {}", report.table());
        Ok(())
    })
}

/// An instance that started without its link would stay broken after the engine has recovered.
#[test]
#[ignore = "needs Docker"]
fn instance_waits_for_the_host_name_of_its_link() -> Result {
    let cluster = Cluster::start_with_default_timings(Backend::Docker, 1)?;
    cluster.deploy_ok(&backend_app("api", "v1")?)?;
    // The engine cannot mount a directory on the file `/names`, so no container from this image starts.
    let archive = cluster.root().join("broken.tar");
    let mut builder = tar::Builder::new(File::create(&archive)?);
    builder.append_file("names", &mut tempfile::tempfile()?)?;
    builder.finish()?;
    docker(&cluster, 0, &["import", &archive.to_string_lossy(), "temps-names:1"])?;

    // An application without links does not wait for the names of its own processes.
    cluster.deploy_ok(&App::named("plain", "v1")?.set("processes.worker.command", "/hello")?)?;

    let number = cluster.deploy_detached(&frontend_app("backend", "api", 80)?)?;
    wait::until("the status to name the cause", DEPLOY_TIMEOUT, || {
        let status = cluster.cli().text(&["status", "-p", "front"]);
        status.is_ok_and(|status| status.contains("cannot set up the host name backend"))
    })?;
    check!(
        cluster.containers_of("front")?.iter().all(|entry| !entry.container.is_running()),
        "it has started"
    );

    docker(&cluster, 0, &["image", "rm", "--force", "temps-names:1"])?;
    let deployment = cluster.await_finished(number, DEPLOY_TIMEOUT)?;
    check!(deployment.phase == "succeeded", "{}", deployment.timeline());
    check!(fetch_frontend(&cluster, 0).is_some_and(|body| body.contains("v1")), "the link does not work");
    cluster.close()
}

/// Returns the response body of `front` through a node's edge, or `None` if the request fails.
fn fetch_frontend(cluster: &Cluster, node: usize) -> Option<String> {
    let url = format!("http://{}/", cluster.edges_of(&[node])[0].address);
    let output = std::process::Command::new("curl")
        .args(["-fsS", "--max-time", "5", "-H", "Host: front.localhost", &url])
        .output()
        .ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Containers on all nodes can reach the single instance of a non-HTTP process, such as a database, at
/// each of its ports.
#[test]
#[ignore = "needs Docker"]
fn non_http_process_is_reachable_from_all_nodes() -> Result {
    with_cluster(Backend::Docker, |cluster| {
        let store_app = |version| {
            backend_app("store", version)?
                .set("processes.web.http", false)?
                .set("processes.web.port", 5432)?
                .set("processes.web.instances", 1)
        };
        cluster.deploy_ok(&store_app("v1")?)?;
        cluster.deploy_ok(&frontend_app("db", "store", 5432)?)?;
        let all_nodes_serve = |version: &str| {
            (0..cluster.nodes.len())
                .all(|node| fetch_frontend(cluster, node).is_some_and(|text| text.contains(version)))
        };
        wait::until("a response from the first release on each node", DEPLOY_TIMEOUT, || {
            all_nodes_serve("v1")
        })?;
        cluster.deploy_ok(&store_app("v2")?)?;
        wait::until("a response from the second release on each node", DEPLOY_TIMEOUT, || {
            all_nodes_serve("v2")
        })?;

        // The store now listens only on its second port.
        let two_port_store = |version| {
            store_app(version)?.set("processes.web.extra_ports", vec![5433])?.env("OTHER_PORT", "5433")
        };
        cluster.deploy_ok(&two_port_store("v3")?)?;
        cluster.deploy_ok(&frontend_app("db", "store", 5433)?)?;
        wait::until("a response from the second port on each node", DEPLOY_TIMEOUT, || {
            all_nodes_serve("v3")
        })?;

        let refusal = cluster.cli().run(&["projects", "rm", "store", "-e", "production"])?;
        check!(refusal.stderr.contains("breaks the links from front (production)"), "{refusal:?}");

        // Once access is revoked, the status reports it and connections fail.
        let restricted_app =
            two_port_store("v4")?.set("network.allow", Value::Array(vec!["other".into()]))?;
        cluster.deploy_ok(&restricted_app)?;
        let status = cluster.cli().run(&["status", "front"])?;
        check!(
            status.stdout.contains("cannot reach db: store does not allow links from this project"),
            "{status:?}"
        );
        wait::until("requests through the link to fail", DEPLOY_TIMEOUT, || {
            fetch_frontend(cluster, 0).is_none()
        })?;
        Ok(())
    })
}
