//! Takes screenshots of every dashboard page on a cluster with a few deployments. See `scripts/shots`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use serde_json::json;
use temps_tests::app::App;
use temps_tests::clients::chrome::{Chrome, Viewport};
use temps_tests::clients::dashboard::sign_in;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::json_str;
use temps_tests::console::{self, Console, Verdict};
use temps_tests::databases::pressure::{IdleClients, exhaust_memory};
use temps_tests::databases::{self, DATABASE, Member};
use temps_tests::error::{Result, TestError};
use temps_tests::load::{Load, RequestMix};
use temps_tests::services::webhook::WebhookReceiver;
use temps_tests::{check, check_eq, wait};

/// The viewports in which each page is captured, each with its file name suffix.
const VIEWPORTS: [(&str, Viewport); 3] = [
    ("light", Viewport { width: 1_280, dark: false }),
    ("dark", Viewport { width: 1_280, dark: true }),
    ("phone", Viewport { width: 390, dark: false }),
];
/// How long traffic is recorded before screenshots are taken.
const TRAFFIC_WARM_UP: Duration = Duration::from_secs(5);
/// The statements that are run on the healthy database, so that its page has activity to show.
const STATEMENTS: [&str; 4] = [
    "create table orders (id bigint primary key, customer_id int, total numeric, placed_at timestamptz default now())",
    "insert into orders select n, n % 5000, n % 300 from generate_series(1, 200000) n",
    "select customer_id, date_trunc('month', placed_at) as month, count(*) as orders, sum(total) as revenue, \
     rank() over (order by sum(total) desc) from orders where placed_at > now() - interval '1 year' group by 1, 2 limit 20",
    "select * from orders where id = 7; select * from orders where id = 8",
];

fn main() -> ExitCode {
    console::run(false, |console| {
        let directory = std::env::args().nth(1).ok_or_else(|| TestError::new("usage: shots DIR [PART]"))?;
        let directory = Path::new(&directory);
        fs::create_dir_all(directory)?;
        let count = match std::env::args().nth(2).as_deref() {
            None => capture_applications(console, directory)? + capture_databases(console, directory)?,
            Some("applications") => capture_applications(console, directory)?,
            Some("databases") => capture_databases(console, directory)?,
            Some(other) => return Err(TestError::new(format!("{other:?} is not applications or databases"))),
        };
        console.print(&format!("{count} screenshots in {}", directory.display()));
        Ok(Verdict { json: json!({ "pictures": count }), failures: Vec::new() })
    })
}

struct ScreenshotSession<'a> {
    console: Console,
    cluster: &'a Cluster,
    chrome: Chrome,
    directory: PathBuf,
    screenshot_count: usize,
}

fn capture_applications(console: Console, directory: &Path) -> Result<usize> {
    console.print("starting three nodes ...");
    let cluster = Cluster::start(Backend::Processes)?;
    let chrome = Chrome::start(cluster.root(), cluster.nodes.iter().map(|node| node.config.listen_addr))?;
    let mut session = ScreenshotSession::new(console, &cluster, chrome, directory);
    session.capture_sign_in()?;
    let webhook = WebhookReceiver::start(cluster.host_ip())?;
    let load = session.populate_cluster(&webhook)?;
    session.capture_pages()?;
    session.capture_rollouts()?;
    load.stop()?;
    let count = session.finish();
    cluster.close().map(|()| count)
}

fn capture_databases(console: Console, directory: &Path) -> Result<usize> {
    console.print("starting a machine with two databases ...");
    let cluster = databases::start_cluster(1)?;
    databases::run(
        &cluster,
        "create orders-db --for orders --pool --set work_mem=16MB --set log_lock_waits=on",
    )?;
    databases::run(
        &cluster,
        &format!("create {DATABASE} --for shop --memory 512M --set max_connections=50"),
    )?;
    // Log in as the application, because an operator's statements are not recorded. Without a host, the URL
    // uses the port of `connect`.
    let url = json_str(&databases::run(&cluster, "url orders-db")?, "url").replace("orders-db:5432", "");
    for statement in STATEMENTS {
        cluster.cli().text(&["databases", "connect", "orders-db", "--", "-X", &url, "-c", statement])?;
    }
    exhaust_memory(&cluster, &Member::with_role(&cluster, "primary")?)?;
    let clients = wait::find("the restart", databases::TIMEOUT, || IdleClients::connect(&cluster, 32).ok())?;
    databases::await_database(&cluster.cli(), "the problem", |shown| {
        shown["problems"].to_string().contains("out of connections")
    })?;
    let mut session = ScreenshotSession::new(console, &cluster, sign_in(&cluster, "anna", 0)?, directory);
    session.capture("database-list", "/databases")?;
    for (name, database) in [("database-healthy", "orders-db"), ("database-failing", DATABASE)] {
        session.capture(name, &format!("/databases/{database}"))?;
        console.print(&cluster.cli().text(&["databases", "show", database])?);
    }
    let count = session.finish();
    drop(clients);
    cluster.close().map(|()| count)
}

impl<'a> ScreenshotSession<'a> {
    fn new(console: Console, cluster: &'a Cluster, chrome: Chrome, directory: &Path) -> Self {
        Self { console, cluster, chrome, directory: directory.to_owned(), screenshot_count: 0 }
    }

    /// Closes the browser, and returns the number of screenshots.
    fn finish(self) -> usize {
        self.screenshot_count
    }

    /// Captures the pages shown before sign-in, then signs in.
    fn capture_sign_in(&mut self) -> Result {
        self.capture("sign-in", "/sign-in")?;
        self.capture("code", "/code")?;
        let code = json_str(&self.cluster.cli().json(&["cluster", "setup-code"])?, "code");
        let password = "correct horse battery";
        for (field, text) in [("code", &*code), ("name", "anna"), ("password", password), ("again", password)]
        {
            self.chrome.fill_input(&format!("input[name={field}]"), text)?;
        }
        self.chrome.click("button")?;
        self.chrome.await_text("nav", "Projects")?;
        self.capture("nothing-yet", "/")
    }

    /// Populates the cluster with deployments and settings, and returns the running load.
    fn populate_cluster(&mut self, webhook: &WebhookReceiver) -> Result<Load> {
        let cli = self.cluster.cli();
        self.console.print("deploying ...");
        self.cluster.deploy_ok(&App::quick("v1")?)?;
        self.cluster.deploy_ok(&App::named("shop", "v1")?)?;
        let load = Load::start(self.cluster.edges(), RequestMix::all_kinds("hello.localhost"));
        wait::sleep(TRAFFIC_WARM_UP)?;
        let url = format!("http://{}/deploys", webhook.address);
        for (name, topics) in [("deploy-alerts", "failed,rolled_back"), ("everything", "")] {
            let mut args = vec!["notifications", "add", "--type", "webhook", "--name", name, "--url", &url];
            args.extend(["--allow-private", "-y"]);
            if !topics.is_empty() {
                args.extend(["--event", topics]);
            }
            let output = cli.run(&args)?;
            check_eq!(output.code, 0, "{output:#?}");
        }
        for args in [
            &["people", "add", "bob", "--role", "deployer"][..],
            &["tokens", "create", "ci", "--role", "deployer", "--expires", "30d"],
            &["domains", "add", "www.example.com", "-p", "hello"],
            &["env", "set", "-p", "hello", "GREETING=hi", "DATABASE_URL=postgres://x"],
            &["scale", "-p", "shop", "web=2"],
        ] {
            let output = cli.run(args)?;
            check_eq!(output.code, 0, "{args:?}: {output:#?}");
        }
        self.cluster.deploy_ok(&App::quick("v2")?)?;
        let (output, _) = self.cluster.deploy(&App::quick("v3")?.env("NEVER_HEALTHY", "1")?)?;
        check_eq!(output.code, 3, "{output:#?}");
        let canary = App::quick("v4")?.set("deploy.strategy", "canary")?.set("deploy.deadline", "10m")?.set(
            "deploy.canary",
            toml::Value::Table(toml::toml! { steps = [{ weight = 25, hold = "5m" }] }),
        )?;
        let number = self.cluster.deploy_detached(&canary)?;
        wait::until("the canary to receive its share of traffic", Duration::from_secs(60), || {
            self.cluster.deployment(number).is_ok_and(|d| d.has_event("share"))
        })?;
        wait::sleep(TRAFFIC_WARM_UP)?;
        Ok(load)
    }

    /// Deploys a release that returns errors, then a slow-starting release. Captures the second rollout once
    /// three of its five instances are replaced.
    fn capture_rollouts(&mut self) -> Result {
        self.console.print("deploying five instances ...");
        let app = |version: &str| App::named("api", version)?.set("processes.web.instances", 5);
        self.cluster.deploy_ok(&app("v1")?)?;
        let load = Load::start(self.cluster.edges(), RequestMix::all_kinds("api.localhost"));
        wait::sleep(TRAFFIC_WARM_UP)?;
        let (output, failed_deployment) = self.cluster.deploy(&app("v2")?.env("ERROR_FRACTION", "40")?)?;
        check_eq!(output.code, 3, "{output:#?}");
        self.capture("deployment-errors", &format!("/deployments/{}", failed_deployment.number))?;
        self.capture("home-after-rollback", "/")?;
        let number = self.cluster.deploy_detached(&app("v3")?.env("WARM_UP_MS", "2500")?)?;
        wait::until("three of five instances to be replaced", Duration::from_secs(120), || {
            self.cluster.deployment(number).is_ok_and(|d| d.count_events("admitted") >= 3)
        })?;
        self.capture("deployment-rolling", &format!("/deployments/{number}"))?;
        self.cluster.await_finished(number, Duration::from_secs(120))?;
        self.capture("deployment-rolled", &format!("/deployments/{number}"))?;
        load.stop()?;
        Ok(())
    }

    fn capture_pages(&mut self) -> Result {
        self.console.print("taking screenshots ...");
        for (name, path) in [
            ("home", "/"),
            ("deploy", "/deploy"),
            ("environment", "/projects/hello/production"),
            ("environment-deployments", "/projects/hello/production/deployments"),
            ("logs", "/projects/hello/production/logs"),
            ("variables", "/projects/hello/production/variables"),
            ("jobs", "/projects/hello/production/jobs"),
            ("volumes", "/projects/hello/production/volumes"),
            ("environment-domains", "/projects/hello/production/domains"),
            ("settings", "/projects/hello/production/settings"),
            ("deployments", "/deployments"),
            ("deployment-well", "/deployments/3"),
            ("deployment-rolled-back", "/deployments/4"),
            ("deployment-live", "/deployments/5"),
            ("instance", "/instances/11"),
            ("build-log", "/deployments/5/log"),
            ("nodes", "/nodes"),
            ("node", "/nodes/1"),
            ("cluster", "/cluster"),
            ("problems", "/problems"),
            ("previews", "/previews"),
            ("databases", "/databases"),
            ("domains", "/domains"),
            ("notifications", "/notifications"),
            ("access", "/access"),
            ("person", "/access/anna"),
            ("account", "/account"),
            ("audit", "/audit"),
            ("not-there", "/deployments/99"),
        ] {
            self.capture(name, path)?;
        }
        Ok(())
    }

    fn capture(&mut self, name: &str, path: &str) -> Result {
        self.chrome.open(&format!("https://{}{path}", self.cluster.nodes[0].config.listen_addr))?;
        for (suffix, viewport) in VIEWPORTS {
            let png = self.chrome.screenshot(viewport)?;
            fs::write(self.directory.join(format!("{name}-{suffix}.png")), png)?;
            self.screenshot_count += 1;
            if viewport.width >= 1_280 {
                self.chrome.check_tables_fit()?;
            }
        }
        let errors = self.chrome.console_errors()?;
        check!(errors.iter().all(|line| line.contains("status of 404")), "{path}: {errors:#?}");
        Ok(())
    }
}
