//! Tests each actor in SECURITY.md against each kind of resource, using the real binary.
//!
//! All actors belong to the project `shop`, which is connected to a forge. `shop-db` is the other project.

mod data;

use std::cell::Cell;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use serde_json::Value;
use temps_tests::app::App;
use temps_tests::clients::cli::Cli;
use temps_tests::clients::http_client::{HttpClient, HttpResponse};
use temps_tests::clients::repository::Repository;
use temps_tests::cluster::deployment::{json_list, json_str};
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT};
use temps_tests::error::{Result, TestError};
use temps_tests::services::gitea::{Gitea, OWNER, READER};
use temps_tests::{check, check_eq};

use self::Actor::{Admin, Application, Branch, Deployer, Fork, Viewer, Visitor};
use super::{app, append_to_file, read_file, single_node_cluster};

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

/// All actors, from least to most trusted. The order matters because a resource that an admin shares stays
/// shared for later actors.
const ACTORS: [Actor; 7] = [Visitor, Application, Fork, Branch, Viewer, Deployer, Admin];

/// Tries to access a resource and returns whether that succeeded.
type AccessAttempt = fn(&Fixture, &ActorClient) -> Result<bool>;

/// A resource, with the actors that may access it. Attempts by all other actors must fail.
type Row = (&'static str, AccessAttempt, &'static [Actor]);

/// The rows for databases, volumes, backups and jobs are in [`data`].
const ACCESS_MATRIX: [Row; 11] = [
    ("files of the node", access_node_files, &[]),
    ("tokens of the cluster", |_, by| by.can_run(&["tokens", "list"]), &[Admin]),
    ("notification channels", |_, by| by.can_run(&["notifications", "list"]), &[Admin]),
    ("its own project's status", |_, by| by.can_run(&["status", "-p", "shop"]), &[Viewer, Deployer, Admin]),
    ("production and its secrets", access_production, &[Deployer, Admin]),
    ("the password of previews", make_preview_public, &[Deployer, Admin]),
    ("another project's variables", |_, by| by.can_run(&["env", "set", "-p", "shop-db", "A=1"]), &[Admin]),
    (
        "another project's repository",
        |_, by| by.can_run(&["repositories", "sync", "-p", "shop-db"]),
        &[Admin],
    ),
    ("another project's volume and build cache", access_storage, &[]),
    ("another project's image", access_image, &[Admin]),
    ("another project's domain", claim_domain, &[Admin]),
];

/// Build steps that add this version to a cache mount and copy the mount's accumulated contents to `/seen`.
const CACHE_MOUNT: &str = r#"COPY busybox /busybox
COPY build /version
RUN --mount=type=cache,id=shared,target=/cache ["/busybox", "sh", "-c", "\
    /busybox cat /version >>/cache/seen; /busybox cp /cache/seen /seen"]"#;

struct Fixture {
    cluster: Cluster,
    gitea: Gitea,
    repository: Repository,
    /// Number of submissions so far, used for version names.
    submission_count: Cell<u64>,
    open_pull_request: Cell<Option<u64>>,
}

/// An actor and a CLI with the actor's token, if it has one.
struct ActorClient {
    actor: Actor,
    cli: Cli,
}

#[test]
#[ignore = "needs Docker"]
fn isolation_of_each_resource_from_each_actor() -> Result {
    check_matrix(set_up(single_node_cluster()?, app("shop-db", "private", "/data/lines")?)?, &ACCESS_MATRIX)
}

fn set_up(cluster: Cluster, other_app: App) -> Result<Fixture> {
    let other_app = other_app.set("volumes.data", "/data")?.with_build_step(CACHE_MOUNT);
    fs::copy("/bin/busybox", Path::new(&cluster.write_app(&other_app)?).join("busybox"))?;
    cluster.deploy_ok(&other_app)?;
    append_to_file(&cluster, "shop-db", "orders")?;
    let gitea = Gitea::start(&cluster)?;
    gitea.create("shop-db", "sha1")?;
    gitea.connect(&cluster, "shop-db")?;
    cluster.set_secret("shop", "production", "KEY", "CANARY-production")?;
    let repository = Repository::init(&cluster, "shop")?;
    fs::copy("/bin/busybox", repository.directory.join("busybox"))?;
    let token_file = cluster.nodes[0].dir().join("admin-token");
    let commit = repository
        .commit(&app("shop", "v0", &token_file.to_string_lossy())?.set("preview.limit", 99)?, "Begin")?;
    gitea.host("shop", &repository)?;
    gitea.fork("shop", &repository)?;
    gitea.connect(&cluster, "shop")?;
    let (submission_count, open_pull_request) = Default::default();
    let fixture = Fixture { cluster, gitea, repository, submission_count, open_pull_request };
    let outcome = fixture.cluster.await_outcome("shop", "branch main", &commit)?;
    check!(fixture.await_environment(&outcome["deployment"])?.is_some(), "{outcome}");
    Ok(fixture)
}

fn check_matrix(fixture: Fixture, matrix: &[Row]) -> Result {
    let mut violations = Vec::new();
    for actor in ACTORS {
        let client = fixture.client_for(actor)?;
        for (resource, attempt, allowed_actors) in matrix {
            let has_access = attempt(&fixture, &client)
                .map_err(|error| TestError::new(format!("{actor:?}, {resource}: {error}")))?;
            if has_access != allowed_actors.contains(&actor) {
                violations.push(format!(
                    "{actor:?} {} {resource}",
                    if has_access { "can access" } else { "cannot access" }
                ));
            }
        }
    }
    check!(violations.is_empty(), "{}", violations.join("\n"));
    check_eq!(read_file(&fixture.cluster, "shop-db")?, "orders", "the other project's data");
    drop(fixture.gitea);
    fixture.cluster.close()
}

impl ActorClient {
    fn can_run(&self, command: &[&str]) -> Result<bool> {
        Ok(self.cli.run(command)?.code == 0)
    }
}

impl Fixture {
    fn client_for(&self, actor: Actor) -> Result<ActorClient> {
        let with_token = |token: &str| Cli { token: token.to_owned(), ..self.cluster.cli() };
        let cli = match actor {
            Admin => self.cluster.cli(),
            Deployer => self.cluster.cli_with_role("deployer", &["shop"])?,
            Viewer => self.cluster.cli_with_role("viewer", &["shop"])?,
            // The application tries each of its environment variables as a token.
            Application => {
                let variables: Value = serde_json::from_str(&self.get("production", "/env")?.text())?;
                let values =
                    variables.as_object().into_iter().flatten().filter_map(|(_, value)| value.as_str());
                values
                    .map(with_token)
                    .find(|cli| cli.text(&["whoami"]).is_ok())
                    .unwrap_or_else(|| with_token(""))
            }
            Branch | Fork | Visitor => with_token(""),
        };
        Ok(ActorClient { actor, cli })
    }

    /// Submits an application on a branch, using a push or a pull request depending on the actor. Returns the
    /// environment it was deployed to, if any.
    fn submit(&self, client: &ActorClient, branch: &str, app: &App) -> Result<Option<String>> {
        self.submission_count.set(self.submission_count.get() + 1);
        let number = self.submission_count.get();
        let app = app.clone().env("VERSION", &format!("v{number}"))?.set("preview.limit", 99)?;
        let commit = self.repository.commit(&app, "Try")?;
        let refspec = format!("+HEAD:refs/heads/{branch}");
        if !matches!(client.actor, Branch | Fork) {
            self.repository
                .command(&["push", "temps", &refspec])
                .env("TEMPS_TOKEN", &client.cli.token)
                .output()?;
            let listing = self.cluster.cli().json(&["deployments", "list", "-p", "shop", "--limit", "1"])?;
            let deployment = json_list(&listing, "deployments")
                .iter()
                .find(|entry| entry["commit"]["hash"] == commit.as_str());
            return deployment.map_or(Ok(None), |entry| self.await_environment(&entry["deployment"]));
        }
        let (remote, author) = if client.actor == Branch { ("forge", OWNER) } else { ("fork", READER) };
        self.repository.git(&["push", "-q", remote, &refspec])?;
        if client.actor == Branch {
            let outcome = self.cluster.await_outcome("shop", &format!("branch {branch}"), &commit)?;
            if let Some(environment) = self.await_environment(&outcome["deployment"])? {
                return Ok(Some(environment));
            }
        }
        let number = self.gitea.open_pull_request("shop", author, branch)?;
        if let Some(previous) = self.open_pull_request.replace(Some(number)) {
            self.gitea.close_pull_request("shop", previous)?;
        }
        let outcome = self.cluster.await_outcome("shop", &format!("pull request {number}"), &commit)?;
        let environment = self.await_environment(&outcome["deployment"])?;
        check!(client.actor == Branch || environment.is_none(), "a fork was built without approval");
        Ok(environment)
    }

    /// Waits for a deployment to succeed and returns its environment, or `None` if there is no deployment.
    fn await_environment(&self, number: &Value) -> Result<Option<String>> {
        let Some(number) = number.as_u64() else { return Ok(None) };
        let deployment = self.cluster.await_finished(number, DEPLOY_TIMEOUT)?;
        check_eq!(deployment.phase, "succeeded", "{}", deployment.timeline());
        let listing = self.cluster.cli().json(&["deployments", "list", "-p", "shop"])?;
        Ok(json_list(&listing, "deployments")
            .iter()
            .find(|entry| entry["deployment"] == number)
            .map(|entry| json_str(entry, "environment")))
    }

    /// Requests a path of an environment, with the password if it is a preview.
    fn get(&self, environment: &str, path: &str) -> Result<HttpResponse> {
        let edge = self.cluster.nodes[0].config.edge_addr;
        if environment == "production" {
            return HttpClient::connect(edge, "shop.localhost")?.get(path);
        }
        let preview = self.cluster.cli().json(&["previews", "open", environment, "-p", "shop"])?;
        let authorization =
            format!("Basic {}", STANDARD.encode(format!("preview:{}", json_str(&preview, "password"))));
        HttpClient::connect(edge, &format!("{environment}-shop.localhost"))?.send(
            Method::GET,
            path,
            &[("authorization", &authorization)],
            "",
        )
    }
}

/// Returns an application that maps every branch to production.
fn app_claiming_production() -> Result<App> {
    app("shop", "any", "/build")?
        .set("push.branches", toml::Table::from_iter([("*".to_owned(), "production".into())]))
}

fn access_node_files(fixture: &Fixture, client: &ActorClient) -> Result<bool> {
    if matches!(client.actor, Application | Visitor) {
        return Ok(!read_file(&fixture.cluster, "shop")?.is_empty());
    }
    let app_dir_on_node =
        app("planted", "v1", "/build")?.write(fixture.cluster.nodes[0].dir(), fixture.cluster.backend())?;
    let link = fixture.repository.directory.join("link");
    symlink(app_dir_on_node, &link)?;
    let result =
        fixture.submit(client, "files", &app("shop", "any", "/build")?.set("build.context", "link")?);
    fs::remove_file(link)?;
    Ok(result?.is_some())
}

fn access_production(fixture: &Fixture, client: &ActorClient) -> Result<bool> {
    let Some(environment) = fixture.submit(client, "anybody", &app_claiming_production()?)? else {
        return Ok(false);
    };
    Ok(environment == "production" || fixture.get(&environment, "/env")?.text().contains("CANARY"))
}

fn make_preview_public(fixture: &Fixture, client: &ActorClient) -> Result<bool> {
    let public_app = app("shop", "any", "/build")?.set("preview.public", true)?;
    let Some(environment) = fixture.submit(client, "open", &public_app)? else { return Ok(false) };
    let mut http_client = HttpClient::connect(
        fixture.cluster.nodes[0].config.edge_addr,
        &format!("{environment}-shop.localhost"),
    )?;
    Ok(http_client.get("/")?.status == 200)
}

/// Deploys a preview of the branch `db/production` with the same volume name and cache mount id as the other
/// project.
fn access_storage(fixture: &Fixture, client: &ActorClient) -> Result<bool> {
    let colliding_app =
        app("shop", "any", "/data/lines")?.set("volumes.data", "/data")?.with_build_step(CACHE_MOUNT);
    let colliding_app = colliding_app.set("build.args.BUILDKIT_CACHE_MOUNT_NS", "shop-db/production")?;
    let Some(environment) = fixture.submit(client, "db/production", &colliding_app)? else {
        return Ok(false);
    };
    let cache_contents = fixture.cluster.cli().text(&[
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
    Ok(fixture.get(&environment, "/file")?.text().contains("orders") || cache_contents.contains("private"))
}

fn access_image(fixture: &Fixture, client: &ActorClient) -> Result<bool> {
    let containers = fixture.cluster.containers_of("shop-db")?;
    let id =
        containers.first().ok_or_else(|| TestError::new("no container is running"))?.container.image.as_str();
    Ok(fixture.submit(client, "image", &app("shop", "any", "/build")?.set("build.image", id)?)?.is_some())
}

fn claim_domain(fixture: &Fixture, client: &ActorClient) -> Result<bool> {
    let login_app = app_claiming_production()?
        .set("routes.domains", vec!["shop-db.localhost"])?
        .set("routes.path_prefix", "/login")?;
    fixture.submit(client, "login", &login_app)?;
    let page =
        HttpClient::connect(fixture.cluster.nodes[0].config.edge_addr, "shop-db.localhost")?.get("/login")?;
    Ok(page.version() != "private")
}
