//! Tests the isolation of images between projects, and the cleanup of pulled tags.

use std::fs;
use std::process::{Child, Stdio};
use std::time::Duration;

use temps_tests::clients::cli::Cli;
use temps_tests::cluster::Cluster;
use temps_tests::error::{Context, Result, TestError};
use temps_tests::{check, check_eq, wait};

use super::{app, deployer_cli, read_file, single_node_cluster};

/// Registry address on the loopback interface of the node's machine, where Docker does not require TLS.
const REGISTRY: &str = "127.0.0.1:5000";

fn deploy_image(cluster: &Cluster, cli: &Cli, project: &str, image: &str) -> Result<String> {
    let app_dir = cluster.write_app(&app(project, "any", "/build")?.set("rollback.keep", 2)?)?;
    cli.text(&["deploy", "-p", project, &app_dir, "--image", image, "-y"])
}

/// Using an image that was built for a project requires a role in that project.
#[test]
#[ignore = "needs Docker"]
fn isolation_of_images() -> Result {
    let cluster = single_node_cluster()?;
    cluster.deploy_ok(&app("bank", "private", "/build")?)?;
    let containers = cluster.containers_of("bank")?;
    let id = &containers.first().ok_or_else(|| TestError::new("no container is running"))?.container.image;
    let details = cluster.engine(0)?.describe_image(id)?;
    let tag =
        details["image"]["RepoTags"][0].as_str().ok_or_else(|| TestError::new("the image has no tag"))?;
    let shop_cli = deployer_cli(&cluster, &["shop"])?;

    for (version, steps) in
        [("from", format!("FROM {tag}")), ("copy", format!("COPY --from={tag} /build /build"))]
    {
        let directory = cluster.write_app(&app("shop", version, "/build")?.with_build_step(&steps))?;
        let output = shop_cli.run(&["deploy", "shop", &directory, "-y"])?;
        check!(
            output.code != 0 && output.stderr.contains("internal image of a Temps release"),
            "{steps}: {output:#?}"
        );
    }
    for reference in [id, id.trim_start_matches("sha256:"), tag] {
        let result = deploy_image(&cluster, &shop_cli, "shop", reference);
        check!(
            result.as_ref().is_err_and(|error| error.to_string().contains("there is no image")),
            "{reference}: {result:?}"
        );
    }
    deploy_image(&cluster, &deployer_cli(&cluster, &["bank", "shop"])?, "shop", id)?;
    check_eq!(
        read_file(&cluster, "shop")?,
        "private\n",
        "the file served after deploying with a role in both projects"
    );
    cluster.close()
}

/// A running `docker-registry` from Debian, killed on drop.
struct Registry(Child);

impl Registry {
    /// Starts it with `more_config` appended to its configuration.
    fn start(cluster: &Cluster, more_config: &str) -> Result<Self> {
        if !std::path::Path::new("/usr/bin/docker-registry").exists() {
            return Err(TestError::new("docker-registry is not installed"));
        }
        let (config_path, data_dir) = (cluster.root().join("registry.yml"), cluster.root().join("registry"));
        let storage_config =
            format!("storage: {{ filesystem: {{ rootdirectory: {} }} }}", data_dir.display());
        fs::write(
            &config_path,
            format!("version: 0.1\n{storage_config}\nhttp: {{ addr: '{REGISTRY}' }}\n{more_config}"),
        )?;
        let mut command = cluster.nodes[0].machine()?.command("docker-registry");
        command.arg("serve").arg(config_path).stdout(Stdio::null()).stderr(Stdio::null());
        Ok(Self(command.spawn().context("docker-registry")?))
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A tag that Temps pulled is removed with the last release that needs it. A tag that the operator created is
/// kept.
#[test]
#[ignore = "needs Docker"]
fn isolation_of_pulled_tags_from_operator_tags() -> Result {
    let cluster = single_node_cluster()?;
    let (registry, engine) = (Registry::start(&cluster, "")?, cluster.engine(0)?);
    let repository = format!("{REGISTRY}/app");
    let image_name = |tag: &str| format!("{repository}:{tag}");
    let mut image_ids = Vec::new();
    for tag in ["own", "1", "2", "3"] {
        image_ids
            .push(engine.build(&image_name(tag), cluster.write_app(&app("made", tag, "/build")?)?.as_ref())?);
        wait::until("the registry to accept an image", Duration::from_secs(30), || {
            engine.push(&repository, tag).is_ok()
        })?;
        if tag != "own" {
            engine.remove_image(&image_name(tag))?;
        }
    }
    let shop_cli = deployer_cli(&cluster, &["shop"])?;
    for tag in ["own", "1", "2", "3"] {
        deploy_image(&cluster, &shop_cli, "shop", &image_name(tag))?;
    }
    // Redeploying the same image changes nothing, but its pull triggers cleanup before the periodic check
    // would.
    wait::until("the tag of a pruned release to be removed", Duration::from_secs(10), || {
        deploy_image(&cluster, &shop_cli, "shop", &image_name("3")).is_ok()
            && engine.image_id(&image_name("1")).is_ok_and(|id| id.is_none())
    })?;
    let details = engine.describe_image(&image_ids[1])?["image"].to_string();
    check!(!details.contains(REGISTRY), "the image still has a registry reference: {details}");
    for tag in ["own", "2", "3"] {
        check!(engine.image_id(&image_name(tag))?.is_some(), "{} was removed", image_name(tag));
    }
    drop(registry);
    checks_logins(&cluster, &image_name("1"))?;
    cluster.close()
}

/// Once the registry requires a login, a deployment names the command for it, which accepts only the right password.
fn checks_logins(cluster: &Cluster, image: &str) -> Result {
    let (users, password) = (cluster.root().join("htpasswd"), cluster.root().join("password"));
    // The bcrypt hash of "right".
    fs::write(&users, "ci:$2b$04$abcdefghijklmnopqrstuuFmEfrkTQnczNzw475xE2VhDrK1uwJiC\n")?;
    let log_in = |text: &str| {
        fs::write(&password, text)?;
        cluster.cli().run(&[
            "registries",
            "add",
            REGISTRY,
            "--user",
            "ci",
            "--password-file",
            &password.to_string_lossy(),
        ])
    };
    let output = log_in("unchecked")?;
    check!(output.code == 0 && output.stderr.contains("could not be checked"), "{output:#?}");
    cluster.cli().text(&["registries", "rm", REGISTRY])?;

    let _registry = Registry::start(
        cluster,
        &format!("auth: {{ htpasswd: {{ realm: test, path: {} }} }}", users.display()),
    )?;
    wait::until("the deployment to ask for a login", Duration::from_secs(30), || {
        deploy_image(cluster, &cluster.cli(), "shop", image)
            .is_err_and(|e| e.to_string().contains("temps registries add"))
    })?;
    let output = log_in("wrong")?;
    check!(output.code != 0 && output.stderr.contains("refused the login"), "{output:#?}");
    check!(!cluster.cli().text(&["registries", "list"])?.contains(REGISTRY), "a wrong password was stored");
    let output = log_in("\u{feff}right\r\n")?;
    check!(output.code == 0 && !output.stderr.contains("could not be checked"), "{output:#?}");
    deploy_image(cluster, &cluster.cli(), "shop", image).map(drop)
}
