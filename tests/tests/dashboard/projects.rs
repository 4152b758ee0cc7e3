//! The forms of an environment's overview, variables and settings, and the one that creates it.

mod lost_volumes;

use std::cell::Cell;
use std::time::Duration;

use serde_json::{Value, json};
use temps_tests::app::App;
use temps_tests::clients::http_client;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::error::Result;
use temps_tests::wait;

use crate::walk::Walk;

pub(crate) const FORMS: &[&str] = &[
    "CreateProject",
    "RemoveEnvironment",
    "SetVariable",
    "ShowValues",
    "RemoveVariable",
    "SetSecret",
    "WithdrawSecret",
    "RemoveSecret",
    "WithdrawRemoval",
    "ErasePreviousValues",
    "SaveSettings",
    "Scale",
    "ResetScale",
    "RunCommand",
    "StartMaintenance",
    "EndMaintenance",
    "StopEnvironment",
    "StartEnvironment",
    "PurgeArchive",
    "PurgeAllArchives",
    lost_volumes::FORM,
];

const OVERVIEW: &str = "/projects/shop/production";
const VARIABLES: &str = "/projects/shop/production/variables";
const SETTINGS: &str = "/projects/shop/production/settings";
const STATUS: &[&str] = &["status", "-p", "shop"];
const SECRETS: &[&str] = &["secrets", "list", "-p", "shop"];
const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
#[ignore = "needs Chromium"]
fn forms_work_in_a_browser() -> Result {
    let cluster = Cluster::start_with(Backend::Processes, 1, "15s")?;
    cluster.set_secret("shop", "production", "LIVE_KEY", "first-value")?;
    cluster.deploy_ok(&site(1)?)?;
    let forms: Vec<_> = FORMS.iter().copied().filter(|form| *form != lost_volumes::FORM).collect();
    let walk = Walk::start(&cluster, &forms)?;
    variables(&walk);
    secrets(&cluster, &walk);
    settings(&walk);
    instances(&walk);
    availability(&cluster, &walk);
    assets(&cluster, &walk)?;
    environments(&cluster, &walk);
    walk.finish()?;
    cluster.close()
}

fn variables(walk: &Walk) {
    let list = ["env", "list", "-p", "shop", "--show"];
    walk.form("SetVariable", VARIABLES)
        .fill("name", "LEVEL")
        .fill("value", "debug")
        .invalid("name", "log-level", "only letters")
        .says("The variable LEVEL was set in shop / production")
        .shows("1 pending change")
        .reads(&list, "/variables")
        .expects(|variables| variables["LEVEL"] == "debug")
        .undo(&["env", "rm", "LEVEL", "-p", "shop"])
        .run();
    walk.form("ShowValues", VARIABLES).shows("debug").run();
    walk.form("RemoveVariable", VARIABLES)
        .asks("Remove the variable LEVEL from shop / production")
        .says("The variable LEVEL was removed")
        .reads(&list, "/variables")
        .expects(|variables| variables["LEVEL"].is_null())
        .undo(&["env", "set", "LEVEL=debug", "-p", "shop"])
        .run();
}

fn secrets(cluster: &Cluster, walk: &Walk) {
    let set = |name, value| cluster.set_secret("shop", "production", name, value);
    walk.form("SetSecret", VARIABLES)
        .fill("name", "NEW_KEY")
        .fill("value", "sk_live_canary")
        .invalid("name", "stripe-key", "only letters")
        .invalid_with(&[("file", "on"), ("base64", "on")], "value", "is not Base64")
        .says("The secret NEW_KEY was set")
        .reads(SECRETS, "/secrets")
        .expects(|secrets| has_secret(secrets, "NEW_KEY"))
        .undo(&["secrets", "rm", "NEW_KEY", "-p", "shop", "-y"])
        .run();
    walk.form("WithdrawSecret", VARIABLES)
        .having("name", "NEW_KEY")
        .asks("Withdraw the new value of NEW_KEY")
        .says("was withdrawn")
        .reads(SECRETS, "/secrets")
        .expects(|secrets| !has_secret(secrets, "NEW_KEY"))
        .undo_with(|| set("NEW_KEY", "another-value"))
        .run();
    walk.form("RemoveSecret", VARIABLES)
        .having("name", "LIVE_KEY")
        .asks("Remove the secret LIVE_KEY from shop / production")
        .says("The secret LIVE_KEY was removed")
        .reads(SECRETS, "/secrets")
        .expects(|secrets| !has_secret(secrets, "LIVE_KEY"))
        .undo(&["secrets", "withdraw", "LIVE_KEY", "-p", "shop"])
        .run();
    walk.form("WithdrawRemoval", VARIABLES)
        .asks("Keep LIVE_KEY in shop / production")
        .says("with the value of the live release")
        .reads(SECRETS, "/secrets")
        .expects(|secrets| has_secret(secrets, "LIVE_KEY"))
        .undo(&["secrets", "rm", "LIVE_KEY", "-p", "shop", "-y"])
        .run();

    // Each new value is one character longer, which a command in the live release can tell.
    let length = Cell::new("first-value".len());
    let rotate = || {
        length.set(length.get() + 1);
        cluster.set_secret("shop", "production", "LIVE_KEY", &"x".repeat(length.get()))
    };
    let live_length = ["run", "-p", "shop", "--", "sh", "-c", "echo ${#LIVE_KEY}"];
    let is_rotated = Cell::new(false);
    let reach = || {
        if !is_rotated.replace(true) {
            rotate()?;
        }
        walk.open(VARIABLES)
    };
    walk.form_after("ErasePreviousValues", reach)
        .asks("Erase the previous values of LIVE_KEY")
        .says("were erased")
        .reads_with(|| Ok(json!(cluster.cli().text(&live_length)?.trim())))
        .expects(|live| *live == json!(length.get().to_string()))
        .undo_with(rotate)
        .run();
}

fn settings(walk: &Walk) {
    let is_set = |setting: &Value| setting["key"] == "deploy.drain_timeout" && setting["value"] == "7s";
    walk.form("SaveSettings", SETTINGS)
        .fill("settings.deploy.drain_timeout", "7s")
        .invalid("settings.deploy.drain_timeout", "7", "7")
        .invalid("settings.health.path", "up", "/")
        .says("deploy.drain_timeout is 7s")
        .shows("Drain timeout (pending)")
        .reads(&["projects", "show", "shop"], "/settings")
        .expects(|settings| items(settings).any(is_set))
        .undo(&["projects", "set", "shop", "--unset", "deploy.drain_timeout"])
        .run();
}

fn instances(walk: &Walk) {
    let wanted = "/environments/0/processes/0/wanted";
    walk.form("Scale", OVERVIEW)
        .fill("instances.web", "0")
        .invalid("instances.web", "many", "whole number")
        .invalid("instances.web", "100000", "100000")
        .asks("Scale shop / production to web=0")
        .says("is being scaled to web=0")
        .shows("No instances")
        .reads(STATUS, wanted)
        .expects(|count| count == 0)
        .undo(&["scale", "--reset", "-p", "shop"])
        .run();
    walk.form("ResetScale", OVERVIEW)
        .asks("from 0 to 1")
        .says("has the instance counts of temps.toml again")
        .reads(STATUS, wanted)
        .expects(|count| count == 1)
        .undo(&["scale", "web=0", "-p", "shop"])
        .run();
    walk.form("RunCommand", OVERVIEW)
        .fill("command", "echo $((6 * 7))-$TEMPS_PROJECT")
        .invalid("command", "", "required")
        .shows("42-shop")
        .shows("exited with code 0")
        .run();
}

fn availability(cluster: &Cluster, walk: &Walk) {
    let await_status = |status: u16| {
        wait::until(&format!("visitors to get status {status}"), TIMEOUT, || {
            let page = http_client::get(cluster.nodes[0].config.edge_addr, "shop.localhost", "/");
            page.is_ok_and(|page| page.status == status)
        })
    };
    let (maintenance, standing) = ("/environments/0/maintenance", "/environments/0/standing");
    walk.form("StartMaintenance", SETTINGS)
        .fill("message", "Back soon")
        .invalid("message", &"long ".repeat(250), "characters long")
        .asks("Start maintenance of shop / production")
        .says("is in maintenance mode")
        .reads(STATUS, maintenance)
        .expects(|maintenance| maintenance["message"] == "Back soon")
        .then(|| await_status(503))
        .undo(&["maintenance", "off", "-p", "shop"])
        .run();
    walk.form("EndMaintenance", OVERVIEW)
        .says("The maintenance of shop / production has ended")
        .reads(STATUS, maintenance)
        .expects(Value::is_null)
        .then(|| await_status(200))
        .undo(&["maintenance", "on", "-p", "shop"])
        .run();
    walk.form("StopEnvironment", SETTINGS)
        .asks("Stop shop / production")
        .says("will stop")
        .reads(STATUS, standing)
        .expects(|standing| standing == "stopped")
        .then(|| await_status(503))
        .undo(&["start", "-p", "shop"])
        .run();
    walk.form("StartEnvironment", OVERVIEW)
        .says("shop / production is starting")
        .reads(STATUS, standing)
        .expects(|standing| standing == "open")
        .then(|| await_status(200))
        .undo(&["stop", "-p", "shop", "-y"])
        .run();
}

fn assets(cluster: &Cluster, walk: &Walk) -> Result {
    let stored = || {
        let list = cluster.cli().json(&["assets", "list", "-p", "shop"])?;
        let archives = items(&list["archives"]).filter(|archive| archive["state"] == "stored");
        Ok(archives.map(|archive| archive["release"].clone()).collect::<Value>())
    };
    let version = Cell::new(1);
    let deploy = || {
        version.set(version.get() + 1);
        cluster.deploy_ok(&site(version.get())?)?;
        wait::until("the archive", TIMEOUT, || {
            stored().is_ok_and(|stored| items(&stored).any(|release| release == version.get()))
        })
    };
    deploy()?;
    walk.form("PurgeArchive", OVERVIEW)
        .having("release", || Ok(version.get().to_string()))
        .asks(|| Ok(format!("Purge the archived assets of r{}", version.get())))
        .says("were purged")
        .reads_with(stored)
        .expects(|stored| *stored == json!([1]))
        .undo_with(deploy)
        .run();
    deploy()?;
    walk.form("PurgeAllArchives", OVERVIEW)
        .asks("all releases of shop / production")
        .says("were purged")
        .reads_with(stored)
        .expects(|stored| *stored == json!([]))
        .undo_with(|| deploy().and_then(|()| deploy()))
        .run();
    Ok(())
}

fn environments(cluster: &Cluster, walk: &Walk) {
    let exists = || {
        let status = cluster.cli().json(STATUS)?;
        Ok(json!(items(&status["environments"]).any(|env| env["environment"] == "demo")))
    };
    walk.form("CreateProject", "/deploy")
        .fill("project", "shop")
        .fill("environment", "demo")
        .invalid("project", "My Shop", "lower-case")
        .invalid("environment", "Demo", "lower-case")
        .says("The environment shop / demo was created")
        .reads_with(exists)
        .expects(|exists| exists == true)
        .undo_with(|| {
            // The page of the environment would report its removal as an error.
            walk.open("/deploy")?;
            cluster.cli().text(&["projects", "rm", "shop", "-e", "demo", "-y"]).map(drop)
        })
        .run();
    walk.form("RemoveEnvironment", "/projects/shop/demo/settings")
        .asks("Permanently remove shop / demo")
        .says("shop / demo is being removed")
        .reads_with(exists)
        .expects(|exists| exists == false)
        .undo(&["projects", "create", "shop", "-e", "demo"])
        .run();
}

/// Returns a site with one instance and one hashed script.
fn site(version: u32) -> Result<App> {
    let script = format!("/js/main.a1b2c3d{version}.js");
    let app =
        App::named("shop", &format!("v{version}"))?.set("processes.web.instances", 1)?.env("SITE", "www")?;
    Ok(app
        .with_file("www/index.html", &format!("<script src={script}></script>"))
        .with_file(&format!("www{script}"), &format!("v{version}")))
}

fn has_secret(secrets: &Value, name: &str) -> bool {
    items(secrets).any(|secret| secret["name"] == name)
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
