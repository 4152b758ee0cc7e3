//! Engines with the containerd image store, which is the default of Docker 29, and their disks.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use serde_json::Value;
use temps_tests::clients::http_client;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::deployment::{Deployment, deployment_number};
use temps_tests::error::Result;
use temps_tests::services::registry::Registry;
use temps_tests::{check, check_eq, databases, wait};

const TIMEOUT: Duration = Duration::from_secs(300);
const MIB: u64 = 1 << 20;
const SERVE: &str = "/busybox httpd -f -p 8080 -h /";

fn configure(cluster: &Cluster, command: &str, instances: u32) -> Result {
    let settings = format!(
        r#"project.name = "site"
processes.web = {{ command = "{command}", port = 8080, instances = {instances} }}
health = {{ path = "/version", interval = "200ms" }}
deploy = {{ stop_grace = "1s", deadline = "2m" }}
rollback.watch = "300ms"
"#
    );
    Ok(fs::write(cluster.cli().home.join("temps.toml"), settings)?)
}

/// Publishes an image with `content` in `/version`. All such images share their bottom layer.
fn publish(registry: &Registry, tag: &str, content: &[u8]) -> Result<String> {
    registry.add_multi_platform_image(tag, &[("busybox", &fs::read("/bin/busybox")?), ("version", content)])
}

fn start_deployment(cluster: &Cluster, node: usize, source: &[&str]) -> Result<u64> {
    let arguments = [&["deploy", "-y", "--detach"], source].concat();
    deployment_number(&cluster.cli_at(&[node]).json(&arguments)?)
}

fn await_success(cluster: &Cluster, number: u64) -> Result<Deployment> {
    let deployment = cluster.await_finished(number, TIMEOUT)?;
    check_eq!(deployment.phase, "succeeded", "{}\n{}", deployment.reason, deployment.timeline());
    Ok(deployment)
}

fn deploy(cluster: &Cluster, node: usize, source: &[&str]) -> Result<Deployment> {
    await_success(cluster, start_deployment(cluster, node, source)?)
}

fn served_version(cluster: &Cluster) -> Result<String> {
    let page = http_client::get(cluster.nodes[0].config.edge_addr, "site.localhost", "/version")?;
    Ok(String::from_utf8_lossy(&page.body).into_owned())
}

/// Fills the engine's disk until `free_bytes` are left.
fn fill_disk(cluster: &Cluster, node: usize, free_bytes: u64) -> Result {
    let engine = cluster.engine(node)?;
    let file = fs::File::create(engine.data_dir().join("filler"))?;
    let bytes = engine.free_bytes()? - free_bytes;
    rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, bytes)
        .map_err(std::io::Error::from)?;
    Ok(())
}

/// Returns the nodes that have a running container, without repetitions.
fn running_nodes(cluster: &Cluster) -> Result<Vec<usize>> {
    let running = cluster.containers_of("site")?.into_iter().filter(|entry| entry.container.is_running());
    Ok(running.map(|entry| entry.node).collect::<BTreeSet<_>>().into_iter().collect())
}

#[test]
#[ignore = "needs Docker"]
fn image_deploys_through_a_node_that_has_imported_its_base_layer() -> Result {
    let cluster = Cluster::start_with_containerd_store(2, None)?;
    configure(&cluster, SERVE, 2)?;
    let registries =
        [Registry::start(cluster.nodes[0].netns()?)?, Registry::start(cluster.nodes[1].netns()?)?];
    deploy(&cluster, 0, &["--image", &publish(&registries[0], "1", b"first")?])?;
    check_eq!(running_nodes(&cluster)?, [0, 1], "the nodes that have the image");

    let image = publish(&registries[1], "2", b"second")?;
    deploy(&cluster, 1, &["--image", &image])?;
    check_eq!(served_version(&cluster)?, "second", "the version");
    let unnamed_images = databases::docker(&cluster, 1, &["images", "--quiet", "--filter", "dangling=true"])?;
    check_eq!(unnamed_images.trim(), "", "unnamed images on n2");
    cluster.close()
}

#[test]
#[ignore = "needs Docker"]
fn image_that_an_operator_has_pulled_deploys_although_layers_were_skipped() -> Result {
    let cluster = Cluster::start_with_containerd_store(1, None)?;
    configure(&cluster, SERVE, 1)?;
    let registry = Registry::start(cluster.nodes[0].netns()?)?;
    // An import leaves the same state as the pull of an uncompressed layer.
    let uncompressed = registry.add_image("base", &[("busybox", &fs::read("/bin/busybox")?)])?;
    let image = publish(&registry, "1", b"first")?;
    for reference in [&uncompressed, &image] {
        databases::docker(&cluster, 0, &["pull", reference])?;
    }
    let digest = databases::docker(&cluster, 0, &["inspect", "--format", "{{.Id}}", &image])?;
    deploy(&cluster, 0, &["--image", &format!("{image}@{}", digest.trim())])?;
    check_eq!(served_version(&cluster)?, "first", "the version");
    cluster.close()
}

#[test]
#[ignore = "needs Docker"]
fn replaced_base_image_is_removed() -> Result {
    let mut cluster = Cluster::start_with_containerd_store(1, None)?;
    configure(&cluster, SERVE, 1)?;
    let (home, registry) = (cluster.cli().home, Registry::start(cluster.nodes[0].netns()?)?);
    let base = publish(&registry, "1", b"first")?;
    fs::write(home.join("Dockerfile"), format!("FROM {base}\nCOPY code /\n"))?;
    fs::write(home.join(".dockerignore"), "*\n!code\n")?;
    let records_path = cluster.nodes[0].dir().join("pulled-images.json");
    let read_records = || serde_json::from_slice::<Vec<Value>>(&fs::read(&records_path).ok()?).ok();
    // Returns the ID of the base image, once the node has pulled and recorded another than `old_id`.
    let build = |cluster: &Cluster, code: &str, old_id: &str| {
        fs::write(home.join("code"), code)?;
        deploy(cluster, 0, &[".", "--rebuild"])?;
        wait::find("the node to keep the base image", TIMEOUT, || {
            let is_new_base = |record: &Value| record["is_base"] == true && record["id"] != old_id;
            Some(read_records()?.into_iter().find(is_new_base)?["id"].as_str()?.to_owned())
        })
    };
    let old_id = build(&cluster, "1", "")?;
    publish(&registry, "1", b"second")?;
    let new_id = build(&cluster, "2", &old_id)?;

    // An unused image is kept for an hour after its pull.
    cluster.nodes[0].kill()?;
    let mut records = read_records().unwrap_or_default();
    for record in &mut records {
        record["at"] = (record["at"].as_u64().unwrap_or_default() - 2 * 3_600_000).into();
    }
    fs::write(&records_path, serde_json::to_vec(&records)?)?;
    cluster.heal()?;
    build(&cluster, "3", &old_id)?;
    let ids = cluster.engine(0)?.image_ids()?;
    check_eq!([ids.contains(&old_id), ids.contains(&new_id)], [false, true], "the old and the new base");
    cluster.close()
}

#[test]
#[ignore = "needs Docker"]
fn pull_that_stalls_inside_a_layer_ends() -> Result {
    let cluster = Cluster::start_with_containerd_store(1, None)?;
    configure(&cluster, SERVE, 1)?;
    let registry = Registry::start(cluster.nodes[0].netns()?)?;
    let image = registry.add_image("1", &[("version", &vec![1; 8 << 20])])?;
    let output = registry.withhold_during(|| cluster.cli().run(&["deploy", "--image", &image, "-y"]))?;
    check!(output.code != 0 && output.stderr.contains("the registry did not respond for 20s"), "{output:#?}");
    cluster.close()
}

/// The engine stores a layer of 200 MiB twice, so 350 MiB are too little.
#[test]
#[ignore = "needs Docker"]
fn instance_is_placed_elsewhere_if_its_image_does_not_fit() -> Result {
    let cluster = Cluster::start_with_containerd_store(2, Some(1_500 * MIB))?;
    configure(&cluster, SERVE, 2)?;
    fill_disk(&cluster, 1, 350 * MIB)?;
    let registry = Registry::start(cluster.nodes[0].netns()?)?;
    let files: [(&str, &[u8]); 3] =
        [("busybox", &fs::read("/bin/busybox")?), ("large", &vec![0; 200 << 20]), ("version", b"first")];
    let deployment = deploy(&cluster, 0, &["--image", &registry.add_multi_platform_image("1", &files)?])?;
    let timeline = deployment.timeline();
    check!(timeline.contains("no space on this node") && timeline.contains("MB needed"), "{timeline}");
    check_eq!(running_nodes(&cluster)?, [0], "the nodes of the instances");
    check!(cluster.engine(1)?.free_bytes()? > 340 * MIB, "the engine of n2 has begun to import the image");
    cluster.close()
}

#[test]
#[ignore = "needs Docker"]
fn instance_is_placed_elsewhere_if_the_disk_fills_during_its_start() -> Result {
    let cluster = Cluster::start_with_containerd_store(2, Some(1_500 * MIB))?;
    configure(&cluster, "/busybox sh /start", 1)?;
    let script = format!(
        "until [ -e /dev/shm/go ]; do /busybox sleep 0.1; done; /busybox cp /busybox /copy && exec {SERVE}"
    );
    let registry = Registry::start(cluster.nodes[0].netns()?)?;
    let files: [(&str, &[u8]); 3] =
        [("busybox", &fs::read("/bin/busybox")?), ("start", script.as_bytes()), ("version", b"first")];
    let number =
        start_deployment(&cluster, 0, &["--image", &registry.add_multi_platform_image("1", &files)?])?;
    let running_containers = || {
        let containers = cluster.containers_of("site").unwrap_or_default();
        containers.into_iter().filter(|entry| entry.container.is_running())
    };
    cluster.await_deployment(number, "to start its steps", TIMEOUT, |d| d.phase == "stepping")?;
    let full_node = wait::find("an instance to start", TIMEOUT, || running_containers().next())?.node;
    fill_disk(&cluster, full_node, 0)?;
    wait::until("the deployment to end", TIMEOUT, || {
        for entry in running_containers() {
            // The container may have exited since it was listed.
            let arguments = ["exec", &entry.container.id, "/busybox", "touch", "/dev/shm/go"];
            let _ = databases::docker(&cluster, entry.node, &arguments);
        }
        cluster.deployment(number).is_ok_and(|deployment| deployment.ended)
    })?;
    let timeline = await_success(&cluster, number)?.timeline();
    check!(timeline.contains("while the node's disk was full"), "{timeline}");
    check_eq!(running_nodes(&cluster)?, [1 - full_node], "the node of the instance");
    fs::remove_file(cluster.engine(full_node)?.data_dir().join("filler"))?;
    cluster.close()
}
