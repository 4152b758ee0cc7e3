//! Checks that every page fits a desktop and a phone, logs no error, passes axe-core and works with the keyboard.
//! `scripts/shots` runs these cases for their screenshots.

mod survey;

use std::fs;
use std::time::Duration;

use temps_tests::app::App;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::json_str;
use temps_tests::databases::pressure::{IdleClients, exhaust_memory};
use temps_tests::databases::{self, DATABASE, Member};
use temps_tests::error::Result;
use temps_tests::load::{Load, RequestMix};
use temps_tests::services::webhook::WebhookReceiver;
use temps_tests::{check_eq, wait};

use survey::Survey;

const TIMEOUT: Duration = Duration::from_secs(60);
const OK: &[u64] = &[200];
/// The longest name of a project, and the longest label of a domain. Neither has a place to break a line.
const PROJECT: &str = "warehousemanagementsystemforwesterneurop";
const LABEL: &str = "customerrelationshipmanagementandwarehousesystemofwesterneurope";
const EMAIL: &str = "maximiliane.wolfeschlegelsteinhausen@engineering.example.test";
/// The codes of keys in WebDriver.
const TAB: &str = "\u{e004}";
const ENTER: &str = "\u{e007}";
const ESCAPE: &str = "\u{e00c}";

#[test]
#[ignore = "needs Chromium and npm"]
fn pages_fit_and_are_accessible_on_an_empty_cluster() -> Result {
    let cluster = Cluster::start_with(Backend::Processes, 1, "15s")?;
    let mut survey = Survey::start(&cluster, "empty", "ada")?;
    survey.follow_links(OK)?;
    survey.visit("/sign-in", OK)?;
    survey.visit("/code", OK)?;
    survey.visit("/deployments/99", &[404])?;
    check_keyboard(&cluster, &survey)?;
    survey.finish(&["/deploy", "/nodes/1", "/doctor", "/account", "/audit"])?;
    cluster.close()
}

#[test]
#[ignore = "needs Chromium and npm"]
fn pages_fit_and_are_accessible_with_long_names() -> Result {
    let cluster = Cluster::start_with(Backend::Processes, 3, "15s")?;
    let webhook = WebhookReceiver::start(cluster.host_ip())?;
    deploy_releases(&cluster)?;
    add_records(&cluster, &webhook)?;
    let mut survey = Survey::start(&cluster, "busy", EMAIL)?;
    survey.follow_links(OK)?;
    for (label, path, form, status) in
        [("question", "/addresses", "RemoveAddress", 200), ("refusal", "/addresses", "AddAddress", 400)]
    {
        survey.open(path)?;
        survey.chrome.navigate(TIMEOUT, || survey.chrome.click(&format!("[data-form={form}] button")))?;
        survey.check_current(label, &[status])?;
    }
    survey.finish(&[&format!("/projects/{PROJECT}/production/jobs"), "/deployments/1", "/cluster"])?;
    cluster.close()
}

#[test]
#[ignore = "needs Chromium and npm"]
fn pages_fit_and_are_accessible_without_a_quorum() -> Result {
    let mut cluster = Cluster::start_with(Backend::Processes, 3, "15s")?;
    cluster.deploy_ok(&App::named("shop", "v1")?)?;
    let mut survey = Survey::start(&cluster, "alone", "ada")?;
    cluster.nodes[1].kill()?;
    cluster.nodes[2].kill()?;
    survey.chrome.await_text("h1", "The state of the applications is unknown")?;
    survey.chrome.await_text(".cluster", "No quorum")?;
    survey.chrome.console_errors()?;
    survey.follow_links(&[200, 503])?;
    survey.finish(&["/nodes/2", "/problems", "/projects/shop/production"])?;
    cluster.close()
}

#[test]
#[ignore = "needs root, Docker, Chromium and npm"]
fn pages_of_databases_fit_and_are_accessible() -> Result {
    let cluster = databases::start_cluster(1)?;
    let settings = "--pool --set work_mem=16MB --set log_lock_waits=on";
    databases::run(&cluster, &format!("create {PROJECT} --for orders {settings}"))?;
    databases::run(
        &cluster,
        &format!("create {DATABASE} --for shop --memory 512M --set max_connections=50"),
    )?;
    // Log in as the application, because an operator's statements are not recorded. Without a host, the URL
    // uses the port of `connect`.
    let url = json_str(&databases::run(&cluster, &format!("url {PROJECT}"))?, "url");
    let url = url.replace(&format!("{PROJECT}:5432"), "");
    for statement in [
        "create table orders (id bigint primary key, customer_id int, total numeric, placed_at timestamptz default now())",
        "insert into orders select n, n % 5000, n % 300 from generate_series(1, 200000) n",
        "select customer_id, date_trunc('month', placed_at) as month, count(*) as orders, sum(total) as revenue, \
         rank() over (order by sum(total) desc) from orders where placed_at > now() - interval '1 year' group by 1, 2 limit 20",
    ] {
        cluster.cli().text(&["databases", "connect", PROJECT, "--", "-X", &url, "-c", statement])?;
    }
    exhaust_memory(&cluster, &Member::with_role(&cluster, "primary")?)?;
    let clients = wait::find("the restart", databases::TIMEOUT, || IdleClients::connect(&cluster, 32).ok())?;
    databases::await_database(&cluster.cli(), "the problem", |shown| {
        shown["problems"].to_string().contains("out of connections")
    })?;
    let mut survey = Survey::start(&cluster, "databases", "ada")?;
    for path in ["/", "/databases", &format!("/databases/{PROJECT}"), &format!("/databases/{DATABASE}")] {
        survey.visit(path, OK)?;
    }
    survey.finish(&[])?;
    drop(clients);
    cluster.close()
}

/// Leaves deployments that have succeeded, that were rolled back, and a canary that waits.
fn deploy_releases(cluster: &Cluster) -> Result {
    let job = &LABEL[..24];
    let app = |version| {
        App::named(PROJECT, version)?
            .set(&format!("jobs.{job}.command"), "echo finished")?
            .set(&format!("jobs.{job}.schedule"), "0 0 29 2 *")
    };
    cluster.deploy_ok(&app("v1")?)?;
    cluster.cli().text(&["jobs", "run", job, "-p", PROJECT])?;
    let load = Load::start(cluster.edges(), RequestMix::all_kinds(&format!("{PROJECT}.localhost")));
    cluster.deploy_ok(&app("v2")?)?;
    let (output, _) = cluster.deploy(&app("v3")?.env("NEVER_HEALTHY", "1")?)?;
    check_eq!(output.code, 3, "{output:#?}");
    let steps = toml::Value::Table(toml::toml! { steps = [{ weight = 25, hold = "30m" }] });
    let canary = app("v4")?.set("deploy.strategy", "canary")?.set("deploy.deadline", "1h")?;
    let number = cluster.deploy_detached(&canary.set("deploy.canary", steps)?)?;
    wait::until("the canary to receive its share of traffic", TIMEOUT, || {
        cluster.deployment(number).is_ok_and(|deployment| deployment.has_event("share"))
    })?;
    load.stop().map(drop)
}

/// Adds a record with a long name to each list.
fn add_records(cluster: &Cluster, webhook: &WebhookReceiver) -> Result {
    let (variable, secret) = (LABEL.to_uppercase(), cluster.root().join("secret"));
    fs::write(&secret, "not shown on any page")?;
    let destination = cluster.root().join(LABEL);
    fs::create_dir(&destination)?;
    for command in [
        "projects create new".to_owned(),
        format!("people add second.{EMAIL} --role deployer --project {PROJECT}"),
        format!("tokens create {PROJECT} --role deployer --project {PROJECT} --expires 3d"),
        format!("domains add {LABEL}.example.test -p {PROJECT}"),
        format!("env set -p {PROJECT} {variable}={LABEL}{LABEL}"),
        format!("secrets set -p {PROJECT} {variable}_KEY --file {}", secret.display()),
        format!("maintenance on -p {PROJECT} --message {LABEL}"),
        format!("cluster address add {LABEL}.lb.test --balancer"),
        format!(
            "notifications add --type webhook --name {PROJECT} -p {PROJECT} --url http://{}/{LABEL} --allow-private -y",
            webhook.address
        ),
        format!("cluster recovery-key --file {}", cluster.root().join("recovery.key").display()),
        format!("backups add {PROJECT} --to {}", destination.display()),
        "nodes cordon n3".to_owned(),
    ] {
        cluster.cli().text(&Vec::from_iter(command.split(' ')))?;
    }
    Ok(())
}

/// The user menu works with keys, the focus is visible, and a live update leaves the focus on its link.
fn check_keyboard(cluster: &Cluster, survey: &Survey) -> Result {
    let chrome = &survey.chrome;
    let focus = || chrome.evaluate("return document.activeElement.textContent.trim()");
    cluster.cli().text(&["projects", "create", "mail"])?;
    survey.open("/")?;
    chrome.fill_input(".user-menu summary", &format!("{ENTER}{TAB}"))?;
    check_eq!(focus()?, "Account", "the first entry of the user menu");
    let outline = chrome.evaluate("return getComputedStyle(document.activeElement).outlineStyle")?;
    check_eq!(outline, "solid", "the outline of the focused link");
    chrome.fill_input(":focus", ESCAPE)?;
    check_eq!(focus()?, "ada", "the focus after Escape");
    check_eq!(chrome.evaluate("return document.querySelector('.user-menu').open")?, false, "the user menu");

    chrome.evaluate("document.querySelector('.envs h2 a').focus()")?;
    cluster.cli().text(&["projects", "create", "blog"])?;
    chrome.await_text(".envs li", "blog")?;
    check_eq!(focus()?, "mail production", "the focus after a row was inserted above it");
    Ok(())
}
