//! An application with a job, a volume and a secret file.

use serde_json::{Value, json};
use temps_tests::app::App;
use temps_tests::clients::http_client::HttpClient;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::deployment::{json_list, json_str};
use temps_tests::error::Result;
use temps_tests::stateful::{self, PROJECT, show};
use temps_tests::wait;

use super::{TIMEOUT, check_fits_a_phone};
use crate::walk::Walk;

const JOBS: &str = "/projects/store/production/jobs";
const VOLUMES: &str = "/projects/store/production/volumes";

pub(super) fn deploy(cluster: &Cluster) -> Result {
    let app = App::named(PROJECT, "v1")?
        .env("FILE", "/run/secrets/tls.key")?
        .set("processes.web.instances", 1)?
        .set("volumes.data", "/data")?
        .set("backup.enabled", false)?
        .set("jobs.report.command", "/hello worker")?
        .set("jobs.report.schedule", "0 0 29 2 *")?;
    cluster.deploy_ok(&app).map(drop)
}

pub(super) fn jobs(cluster: &Cluster, walk: &Walk) -> Result {
    let command = |verb| ["jobs", verb, "report", "-p", PROJECT];
    let run = ["jobs", "run", "report", "-p", PROJECT, "--detach"];
    let job = || cluster.cli().json(&command("show"));
    let is_open = || Ok(json!(json_list(&job()?, "runs").iter().any(|run| run["ended_at"].is_null())));
    walk.form("RunJob", JOBS)
        .asks("Run the job report of store / production now")
        .says("is queued")
        .reads_with(is_open)
        .expects(|is_open| is_open == true)
        .undo(&command("cancel"))
        .run();
    wait::until("the run to start", TIMEOUT, || job().is_ok_and(|job| job["runs"][0]["state"] == "running"))?;
    check_fits_a_phone(walk, JOBS)?;
    walk.form("CancelJob", JOBS)
        .asks("of the job report of store / production")
        .says("Cancelled run")
        .reads_with(is_open)
        .expects(|is_open| is_open == false)
        .undo(&run)
        .run();
    for (form, result, undo) in [("PauseJob", "is paused", "resume"), ("ResumeJob", "is resumed", "pause")] {
        walk.form(form, JOBS).says(result).reads(&command("show"), "/paused_by").undo(&command(undo)).run();
    }
    Ok(())
}

pub(super) fn volumes(cluster: &Cluster, walk: &Walk) -> Result {
    wait::until("the volume", TIMEOUT, || !json_list(&show(cluster), "volumes").is_empty())?;
    // The case of a form that starts a task. Its effect is another task of that kind that has ended in `state`.
    let case = |form, kind: &'static str, state: &'static str| {
        walk.form(form, VOLUMES).within(TIMEOUT).reads_with(move || {
            let set = cluster.cli().json(&["volumes", "show", "-p", PROJECT])?;
            let newest =
                json_list(&set, "tasks").iter().find(|task| task["kind"] == kind && task["state"] == state);
            Ok(newest.map_or(Value::Null, |task| task["id"].clone()))
        })
    };
    case("BackUpVolumes", "backup", "succeeded").says("A backup of the volumes of store / production").run();

    let hold =
        stateful::hold_restic(cluster, cluster.node_index(&json_str(&show(cluster), "node"))?, "backup")?;
    let start_backup = || stateful::start_task(cluster, &["backup"]).map(drop);
    start_backup()?;
    case("CancelVolumeTask", "backup", "cancelled")
        .asks("Cancel the backup of the volumes of store / production")
        .says("was cancelled")
        .undo_with(start_backup)
        .run();
    std::fs::remove_file(hold)?;

    let backup = json_str(&show(cluster)["backups"][0], "id");
    case("RestoreVolumes", "restore", "succeeded")
        .having("backup", &backup)
        .asks(format!("Restart store / production with backup {backup}"))
        .says(format!("The restore of backup {backup}"))
        .run();
    case("AdoptVolume", "adoption", "succeeded")
        .fill("name", "data")
        .asks("The volume data gets the data.")
        .says("The adoption of v")
        .run();
    case("MoveVolumes", "move", "succeeded")
        .asks("the application pauses for about")
        .says("The move of store / production")
        .run();
    check_fits_a_phone(walk, VOLUMES)?;
    walk.form("RemoveVolume", VOLUMES)
        .asks("(data of store (production) on n")
        .says("was removed")
        .reads_with(|| Ok(json_list(&show(cluster), "volumes").iter().map(|v| v["id"].clone()).collect()))
        .run();
    Ok(())
}

/// Sets a text file and then a binary one, applies each, and reads it through the application.
pub(super) fn secret_files(cluster: &Cluster, walk: &Walk) -> Result {
    let chrome = &walk.chrome;
    let submit = |form: &str| {
        chrome.navigate(TIMEOUT, || chrome.click(&format!("form[data-form={form}] button")))?;
        if chrome.evaluate("return !!document.querySelector('#question')")? == true {
            chrome.navigate(TIMEOUT, || chrome.click("#question button"))?;
        }
        chrome.text("#result.done").map(drop)
    };
    let text = " first line \n\nzweite Zeile: \u{e4}\n";
    let files =
        [(text, &["file"][..], text.as_bytes()), ("AP8NCg==", &["file", "base64"][..], &b"\0\xff\r\n"[..])];
    for (value, boxes, content) in files {
        let field = |name: &str| format!("form[data-form=SetSecret] [name={name}]");
        walk.open("/projects/store/production/variables")?;
        chrome.fill_input(&field("name"), "tls.key")?;
        chrome.click(&field("value"))?;
        chrome.paste(value)?;
        boxes.iter().try_for_each(|name| chrome.click(&field(name)))?;
        submit("SetSecret")?;
        submit("Restart")?;
        wait::until("the application to read the file", TIMEOUT, || {
            let client = HttpClient::connect(cluster.nodes[0].config.edge_addr, "store.localhost");
            client.and_then(|mut client| client.get("/file")).is_ok_and(|page| page.body[..] == *content)
        })?;
    }
    Ok(())
}
