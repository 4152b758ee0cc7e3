//! Images.

use std::fs;
use std::process::{Child, Stdio};
use std::time::Duration;

use temps_tests::cli::Cli;
use temps_tests::cluster::Cluster;
use temps_tests::trouble::{Context, Result, Trouble};
use temps_tests::{check, check_eq, wait};

use super::{app, deployer, one_node, read};

/// On the loopback interface of the node's machine, where an engine needs no TLS.
const REGISTRY: &str = "127.0.0.1:5000";

fn deploy_image(cluster: &Cluster, cli: &Cli, project: &str, image: &str) -> Result<String> {
    let settings = cluster.write(&app(project, "any", "/build")?.set("rollback.keep", 2)?)?;
    cli.text(&["deploy", "-p", project, &settings, "--image", image, "-y"])
}

/// What was built for a project needs a role in it.
pub(crate) fn private(_: &mut Cluster) -> Result {
    let cluster = one_node()?;
    cluster.deploy_well(&app("bank", "private", "/build")?)?;
    let containers = cluster.containers_of("bank")?;
    let id = &containers.first().ok_or_else(|| Trouble::new("nothing runs"))?.container.image;
    let described = cluster.engine(0)?.describe_image(id)?;
    let tag = described["image"]["RepoTags"][0].as_str().ok_or_else(|| Trouble::new("no tag"))?;
    let shop = deployer(&cluster, &["shop"])?;

    for (version, steps) in
        [("from", format!("FROM {tag}")), ("copy", format!("COPY --from={tag} /build /build"))]
    {
        let directory = cluster.write(&app("shop", version, "/build")?.build_step(&steps))?;
        let ran = shop.run(&["deploy", "shop", &directory, "-y"])?;
        check!(ran.code != 0 && ran.stderr.contains("keeps for a release"), "{steps}: {ran:#?}");
    }
    for reference in [id, id.trim_start_matches("sha256:"), tag] {
        let refused = deploy_image(&cluster, &shop, "shop", reference);
        check!(
            refused.as_ref().is_err_and(|why| why.to_string().contains("there is no image")),
            "{reference}: {refused:?}"
        );
    }
    deploy_image(&cluster, &deployer(&cluster, &["bank", "shop"])?, "shop", id)?;
    check_eq!(read(&cluster, "shop")?, "private\n", "with a role in both projects");
    cluster.close()
}

/// Debian's registry.
struct Registry(Child);

impl Registry {
    fn start(cluster: &Cluster) -> Result<Self> {
        let (settings, data) = (cluster.root().join("registry.yml"), cluster.root().join("registry"));
        let storage = format!("storage: {{ filesystem: {{ rootdirectory: {} }} }}", data.display());
        fs::write(&settings, format!("version: 0.1\n{storage}\nhttp: {{ addr: '{REGISTRY}' }}\n"))?;
        let mut command = cluster.nodes[0].machine()?.command("docker-registry");
        command.arg("serve").arg(settings).stdout(Stdio::null()).stderr(Stdio::null());
        Ok(Self(command.spawn().context("docker-registry")?))
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A tag that Temps pulled goes with the last release that needs it; one that the operator made stays.
pub(crate) fn pulled(_: &mut Cluster) -> Result {
    if !std::path::Path::new("/usr/bin/docker-registry").exists() {
        return Err(Trouble::skip("docker-registry is not installed"));
    }
    let cluster = one_node()?;
    let (registry, engine) = (Registry::start(&cluster)?, cluster.engine(0)?);
    let repository = format!("{REGISTRY}/app");
    let name = |tag: &str| format!("{repository}:{tag}");
    let mut ids = Vec::new();
    for tag in ["own", "1", "2", "3"] {
        ids.push(engine.build(&name(tag), cluster.write(&app("made", tag, "/build")?)?.as_ref())?);
        wait::until("the registry to take an image", Duration::from_secs(30), || {
            engine.push(&repository, tag).is_ok()
        })?;
        if tag != "own" {
            engine.remove_image(&name(tag))?;
        }
    }
    let shop = deployer(&cluster, &["shop"])?;
    for tag in ["own", "1", "2", "3"] {
        deploy_image(&cluster, &shop, "shop", &name(tag))?;
    }
    // Deploying the same again changes nothing, and its pull cleans up before the periodic check would.
    wait::until("the tag of a dropped release to go", Duration::from_secs(10), || {
        deploy_image(&cluster, &shop, "shop", &name("3")).is_ok()
            && engine.image(&name("1")).is_ok_and(|id| id.is_none())
    })?;
    let described = engine.describe_image(&ids[1])?["image"].to_string();
    check!(!described.contains(REGISTRY), "a name from the registry keeps the image: {described}");
    for tag in ["own", "2", "3"] {
        check!(engine.image(&name(tag))?.is_some(), "{} was removed", name(tag));
    }
    drop(registry);
    cluster.close()
}
