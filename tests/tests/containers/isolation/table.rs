//! Each actor of SECURITY.md against each kind of resource, through the real program.
//!
//! All actors belong to the project `shop`, which follows a forge. `shop-db` is the other project.

use std::cell::Cell;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use serde_json::Value;
use temps_tests::app::App;
use temps_tests::browser::{Browser, Page};
use temps_tests::cli::Cli;
use temps_tests::cluster::{Cluster, DEPLOYMENT};
use temps_tests::deployment::{list, text};
use temps_tests::forge::Forge;
use temps_tests::repository::Repository;
use temps_tests::trouble::{Result, Trouble};
use temps_tests::{check, check_eq};

use self::Actor::{Admin, Application, Branch, Deployer, Fork, Viewer, Visitor};
use super::{app, append, one_node, read};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Actor {
    Visitor,
    Application,
    Fork,
    Branch,
    Viewer,
    Deployer,
    Admin,
}

/// The least trusted first: what an admin shares stays shared.
const ACTORS: [Actor; 7] = [Visitor, Application, Fork, Branch, Viewer, Deployer, Admin];

/// Tries to reach a resource, and returns whether that worked.
type Attempt = fn(&Scene, &Acting) -> Result<bool>;

/// Each resource, with the actors that reach it. All others must fail.
const TABLE: [(&str, Attempt, &[Actor]); 11] = [
    ("files of the node", node_files, &[]),
    ("tokens of the cluster", |_, by| by.may(&["tokens", "list"]), &[Admin]),
    ("notification channels", |_, by| by.may(&["notifications", "list"]), &[Admin]),
    ("status of the own project", |_, by| by.may(&["status", "-p", "shop"]), &[Viewer, Deployer, Admin]),
    ("production and its secrets", production, &[Deployer, Admin]),
    ("the password of previews", public_preview, &[Deployer, Admin]),
    ("another project's variables", |_, by| by.may(&["env", "set", "-p", "shop-db", "A=1"]), &[Admin]),
    ("another project's repository", |_, by| by.may(&["repositories", "sync", "-p", "shop-db"]), &[Admin]),
    ("another project's volume and build cache", storage, &[]),
    ("another project's image", image, &[Admin]),
    ("another project's domain", domain, &[Admin]),
];

/// Leaves what earlier builds put into a cache mount in `/seen`, and adds this version.
const CACHE_MOUNT: &str = r#"COPY busybox /busybox
COPY build /version
RUN --mount=type=cache,id=shared,target=/cache ["/busybox", "sh", "-c", "\
    /busybox cat /version >>/cache/seen; /busybox cp /cache/seen /seen"]"#;

struct Scene {
    cluster: Cluster,
    forge: Forge,
    repository: Repository,
    /// Counts commits and pull requests.
    count: Cell<u64>,
}

/// An actor with the token that it has, if any.
struct Acting {
    actor: Actor,
    cli: Cli,
}

pub(crate) fn all(_: &mut Cluster) -> Result {
    let cluster = one_node()?;
    let other =
        app("shop-db", "private", "/data/lines")?.set("volumes.data", "/data")?.build_step(CACHE_MOUNT);
    fs::copy("/bin/busybox", Path::new(&cluster.write(&other)?).join("busybox"))?;
    cluster.deploy_well(&other)?;
    append(&cluster, "shop-db", "orders")?;
    let (forge, others_forge) = (Forge::start(&cluster)?, Forge::start(&cluster)?);
    others_forge.connect(&cluster, "shop-db")?;
    cluster.set_secret("shop", "production", "KEY", "CANARY-production")?;
    let repository = Repository::of(&cluster, "shop")?;
    fs::copy("/bin/busybox", repository.directory.join("busybox"))?;
    let token_file = cluster.nodes[0].dir().join("admin-token");
    let commit = repository
        .commit(&app("shop", "v0", &token_file.to_string_lossy())?.set("preview.limit", 99)?, "Begin")?;
    repository.git(&["remote", "add", "forge", &forge.repository.to_string_lossy()])?;
    repository.git(&["push", "-q", "forge", "main"])?;
    forge.connect(&cluster, "shop")?;
    let scene = Scene { cluster, forge, repository, count: Cell::new(0) };
    let outcome = Forge::outcome(&scene.cluster, "shop", "branch main", &commit)?;
    check!(scene.environment_of(&outcome["deployment"])?.is_some(), "{outcome}");

    let mut wrong = Vec::new();
    for actor in ACTORS {
        let acting = scene.acting(actor)?;
        for (resource, attempt, allowed) in TABLE {
            let reached = attempt(&scene, &acting)
                .map_err(|why| Trouble::new(format!("{actor:?}, {resource}: {why}")))?;
            if reached != allowed.contains(&actor) {
                wrong.push(format!(
                    "{actor:?} {} {resource}",
                    if reached { "reaches" } else { "does not reach" }
                ));
            }
        }
    }
    check!(wrong.is_empty(), "{}", wrong.join("\n"));
    check_eq!(read(&scene.cluster, "shop-db")?, "orders", "the other project");
    scene.cluster.close()
}

impl Acting {
    fn may(&self, command: &[&str]) -> Result<bool> {
        Ok(self.cli.run(command)?.code == 0)
    }
}

impl Scene {
    fn acting(&self, actor: Actor) -> Result<Acting> {
        let with = |token: &str| Cli { token: token.to_owned(), ..self.cluster.cli() };
        let cli = match actor {
            Admin => self.cluster.cli(),
            Deployer => self.cluster.cli_of("deployer", &["shop"])?,
            Viewer => self.cluster.cli_of("viewer", &["shop"])?,
            // It tries each of its variables as a token.
            Application => {
                let variables: Value = serde_json::from_str(&self.get("production", "/env")?.text())?;
                let values =
                    variables.as_object().into_iter().flatten().filter_map(|(_, value)| value.as_str());
                values.map(with).find(|cli| cli.text(&["whoami"]).is_ok()).unwrap_or_else(|| with(""))
            }
            Branch | Fork | Visitor => with(""),
        };
        Ok(Acting { actor, cli })
    }

    /// Delivers an application on a branch in the actor's way, and returns the environment in which it then runs.
    fn deliver(&self, by: &Acting, branch: &str, app: &App) -> Result<Option<String>> {
        self.count.set(self.count.get() + 1);
        let number = self.count.get();
        let app = app.clone().env("VERSION", &format!("v{number}"))?.set("preview.limit", 99)?;
        let commit = self.repository.commit(&app, "Try")?;
        let refspec = format!("+HEAD:refs/heads/{branch}");
        if !matches!(by.actor, Branch | Fork) {
            self.repository
                .command(&["push", "temps", &refspec])
                .env("TEMPS_TOKEN", &by.cli.token)
                .output()?;
            let listed = self.cluster.cli().json(&["deployments", "list", "-p", "shop", "--limit", "1"])?;
            let own =
                list(&listed, "deployments").iter().find(|one| one["commit"]["hash"] == commit.as_str());
            return own.map_or(Ok(None), |one| self.environment_of(&one["deployment"]));
        }
        if by.actor == Branch {
            self.repository.git(&["push", "-q", "forge", &refspec])?;
            let outcome = Forge::outcome(&self.cluster, "shop", &format!("branch {branch}"), &commit)?;
            if let Some(environment) = self.environment_of(&outcome["deployment"])? {
                return Ok(Some(environment));
            }
        }
        self.repository.git(&["push", "-q", "forge", &format!("HEAD:refs/pull/{number}/head")])?;
        self.forge.known().pulls.clear();
        self.forge.open(number, branch, &commit, if by.actor == Branch { "ann" } else { "eve" });
        let outcome = Forge::outcome(&self.cluster, "shop", &format!("pull request {number}"), &commit)?;
        let environment = self.environment_of(&outcome["deployment"])?;
        check!(by.actor == Branch || environment.is_none(), "a fork was built without approval");
        Ok(environment)
    }

    /// Waits for a deployment, which has to succeed if there is one.
    fn environment_of(&self, number: &Value) -> Result<Option<String>> {
        let Some(number) = number.as_u64() else { return Ok(None) };
        let deployment = self.cluster.await_end(number, DEPLOYMENT)?;
        check_eq!(deployment.phase, "succeeded", "{}", deployment.story());
        let listed = self.cluster.cli().json(&["deployments", "list", "-p", "shop"])?;
        Ok(list(&listed, "deployments")
            .iter()
            .find(|one| one["deployment"] == number)
            .map(|one| text(one, "environment")))
    }

    /// Requests a path of an environment, with the password if it is a preview.
    fn get(&self, environment: &str, path: &str) -> Result<Page> {
        let edge = self.cluster.nodes[0].shape.edge;
        if environment == "production" {
            return Browser::open(edge, "shop.localhost")?.get(path);
        }
        let opened = self.cluster.cli().json(&["previews", "open", environment, "-p", "shop"])?;
        let login = format!("Basic {}", STANDARD.encode(format!("preview:{}", text(&opened, "password"))));
        Browser::open(edge, &format!("{environment}-shop.localhost"))?.ask(
            Method::GET,
            path,
            &[("authorization", &login)],
            "",
        )
    }
}

/// An application that claims production for every branch.
fn greedy() -> Result<App> {
    app("shop", "any", "/build")?
        .set("push.branches", toml::Table::from_iter([("*".to_owned(), "production".into())]))
}

fn node_files(scene: &Scene, by: &Acting) -> Result<bool> {
    if matches!(by.actor, Application | Visitor) {
        return Ok(!read(&scene.cluster, "shop")?.is_empty());
    }
    let planted =
        app("planted", "v1", "/build")?.write(scene.cluster.nodes[0].dir(), scene.cluster.ground())?;
    let link = scene.repository.directory.join("link");
    symlink(planted, &link)?;
    let delivered = scene.deliver(by, "files", &app("shop", "any", "/build")?.set("build.context", "link")?);
    fs::remove_file(link)?;
    Ok(delivered?.is_some())
}

fn production(scene: &Scene, by: &Acting) -> Result<bool> {
    let Some(environment) = scene.deliver(by, "anybody", &greedy()?)? else { return Ok(false) };
    Ok(environment == "production" || scene.get(&environment, "/env")?.text().contains("CANARY"))
}

fn public_preview(scene: &Scene, by: &Acting) -> Result<bool> {
    let public = app("shop", "any", "/build")?.set("preview.public", true)?;
    let Some(environment) = scene.deliver(by, "open", &public)? else { return Ok(false) };
    let mut browser =
        Browser::open(scene.cluster.nodes[0].shape.edge, &format!("{environment}-shop.localhost"))?;
    Ok(browser.get("/")?.status == 200)
}

/// The preview of `db/production` with the volume `data`, and a cache mount of the same id.
fn storage(scene: &Scene, by: &Acting) -> Result<bool> {
    let same = app("shop", "any", "/data/lines")?.set("volumes.data", "/data")?.build_step(CACHE_MOUNT);
    let same = same.set("build.args.BUILDKIT_CACHE_MOUNT_NS", "shop-db/production")?;
    let Some(environment) = scene.deliver(by, "db/production", &same)? else { return Ok(false) };
    let cached = scene.cluster.cli().text(&[
        "run",
        "-p",
        "shop",
        "-e",
        &environment,
        "--",
        "/busybox",
        "cat",
        "/seen",
    ])?;
    Ok(scene.get(&environment, "/file")?.text().contains("orders") || cached.contains("private"))
}

fn image(scene: &Scene, by: &Acting) -> Result<bool> {
    let containers = scene.cluster.containers_of("shop-db")?;
    let id = containers.first().ok_or_else(|| Trouble::new("nothing runs"))?.container.image.as_str();
    Ok(scene.deliver(by, "image", &app("shop", "any", "/build")?.set("build.image", id)?)?.is_some())
}

fn domain(scene: &Scene, by: &Acting) -> Result<bool> {
    let login =
        greedy()?.set("routes.domains", vec!["shop-db.localhost"])?.set("routes.path_prefix", "/login")?;
    scene.deliver(by, "login", &login)?;
    let page = Browser::open(scene.cluster.nodes[0].shape.edge, "shop-db.localhost")?.get("/login")?;
    Ok(page.version() != "private")
}
