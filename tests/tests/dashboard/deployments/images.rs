//! Deploying an image from a registry, and the log of a build.

use std::cell::Cell;
use std::fs;

use serde_json::json;
use temps_tests::clients::http_client;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT};
use temps_tests::error::Result;
use temps_tests::services::registry::Registry;
use temps_tests::{check_eq, wait};

use super::{FORMS, LIST, await_newest, check_pages_fit, newest, newest_page};
use crate::walk::Walk;

#[test]
#[ignore = "needs Docker and Chromium"]
fn forms_work_in_a_browser() -> Result {
    let cluster = Cluster::start_with_default_timings(Backend::Docker, 1)?;
    let registry = Registry::start(cluster.nodes[0].netns()?)?;
    let walk = Walk::start(&cluster, &FORMS[..1])?;
    deploy_images(&cluster, &registry, &walk)?;
    build_log(&cluster, &registry, &walk)?;
    walk.finish()?;
    cluster.close()
}

/// Points a tag at a web server whose only page is `text`.
fn publish(registry: &Registry, tag: &str, text: &str) -> Result<String> {
    let config = json!({
        "Cmd": ["/busybox", "httpd", "-f", "-p", "8080", "-h", "/"],
        "ExposedPorts": { "8080/tcp": {} },
        "StopSignal": "SIGKILL",
    });
    let files = [("busybox", &fs::read("/bin/busybox")?[..]), ("index.html", text.as_bytes())];
    registry.add_image_with_config(tag, &files, &config)
}

fn deploy_images(cluster: &Cluster, registry: &Registry, walk: &Walk) -> Result {
    let (project, text) = (Cell::new("shop"), Cell::new("first"));
    let image = publish(registry, "1", text.get())?;
    let missing_image = image.replace("test:1", "test:2");
    let numbers = || {
        let list = cluster.cli().json(LIST)?;
        Ok(list["deployments"][0]["deployment"].clone())
    };
    let keep_once_it_serves = || {
        await_newest(cluster, "the watch period", |deployment| deployment.phase == "watching")?;
        let host = format!("{}.localhost", project.get());
        let page = http_client::get(cluster.nodes[0].config.edge_addr, &host, "/")?;
        check_eq!(page.text(), text.get(), "the page of {host}");
        cluster.cli().text(&["deployments", "promote", &newest(cluster)?.number.to_string()])?;
        await_newest(cluster, "the end", |deployment| deployment.ended)
    };
    walk.form("DeployImage", "/deploy")
        .fill("project", || Ok(project.get().to_owned()))
        .fill("image", &image)
        .invalid("image", &missing_image, "no node can provide the image")
        .invalid("project", "My Shop", "My Shop")
        .invalid("port", "http", "whole number")
        .asks(|| Ok(format!("Deploy {image} to {} / production", project.get())))
        .says("was started to run")
        .reads_with(numbers)
        .then(keep_once_it_serves)
        .undo_with(|| {
            project.set("blog");
            Ok(())
        })
        .within(DEPLOY_TIMEOUT)
        .run();

    let move_tag = |new_text| {
        text.set(new_text);
        publish(registry, "1", new_text).map(drop)
    };
    move_tag("second")?;
    walk.form("DeployImage", "/deploy")
        .fill("target", "blog/production")
        .fill("image", &image)
        .invalid("project", "mail", "Leave this empty")
        .asks("which now names another image")
        .says("in blog / production")
        .reads_with(numbers)
        .then(keep_once_it_serves)
        .undo_with(|| move_tag("third"))
        .within(DEPLOY_TIMEOUT)
        .run();
    Ok(())
}

/// The page follows a running build without a reload, and shows its output as text.
fn build_log(cluster: &Cluster, registry: &Registry, walk: &Walk) -> Result {
    let (cli, base) = (cluster.cli(), publish(registry, "base", "built")?);
    let script = format!(
        "echo '<b>step'$((1+0))'</b>'; /busybox wget -qO- {}; echo step$((1+1)) {}; exit 7",
        registry.gate_url(),
        "x".repeat(300)
    );
    let directory = cluster.root().join("built");
    fs::create_dir(&directory)?;
    let step = json!(["/busybox", "sh", "-c", script]);
    fs::write(directory.join("Dockerfile"), format!("FROM {base}\nRUN {step}\n"))?;
    // The registry would withhold a part of the base image too.
    temps_tests::databases::docker(cluster, 0, &["pull", &base])?;
    let await_log = |expected: &str| {
        wait::until(expected, DEPLOY_TIMEOUT, || {
            walk.chrome.text("main").is_ok_and(|log| log.contains(expected))
        })
    };
    registry.withhold_during(|| {
        cli.text(&["deploy", &directory.to_string_lossy(), "-p", "built", "--detach", "-y"])?;
        walk.open(&newest_page(cluster)?)?;
        walk.chrome.navigate(DEPLOY_TIMEOUT, || walk.chrome.click(".actions a[href$='/log']"))?;
        await_log("<b>step1</b>")
    })?;
    await_log("step2")?;
    await_newest(cluster, "the end", |deployment| deployment.ended)?;
    let page = newest_page(cluster)?;
    check_pages_fit(walk, &[&format!("{page}/log"), &page])?;
    walk.chrome.await_text(".failure", "step2")
}
