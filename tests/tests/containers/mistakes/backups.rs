//! Mistakes with backup destinations. The stories follow each other, on one cluster for each interface.

use std::fs;

use http::Method;
use serde_json::{Value, json};
use temps_tests::app::App;
use temps_tests::cluster::DEPLOY_TIMEOUT;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::json_list;
use temps_tests::error::Result;
use temps_tests::{check, check_eq, parallel, wait};

use super::Story;
use super::operator::{Interface, Operator};

const STORIES: [Story; 5] = [
    ("a directory that is missing", failed_addition_leaves_nothing),
    ("nothing but `backups add`", first_destination_protects_everything),
    ("a new interval", change_keeps_the_location),
    ("a share that is not mounted", failed_backup_is_an_error),
    ("the removal of the destination in use", used_destination_is_not_abandoned),
];

#[test]
#[ignore = "slow"]
fn backups_are_real_by_default() -> Result {
    let interfaces = [Interface::Cli, Interface::Http];
    parallel::all(interfaces.len(), |index| {
        super::tell(Backend::Processes, &interfaces[index..=index], &STORIES)
    })
    .map(drop)
}

/// Whether a request has succeeded, and its output.
type Answer = (bool, String);

fn path(operator: &Operator<'_>, name: &str) -> String {
    operator.cluster.root().join(name).display().to_string()
}

/// Sends a request as a command line or through the HTTP API.
fn send(
    operator: &Operator<'_>,
    command: &[&str],
    (method, path, body): (Method, &str, Value),
) -> Result<Answer> {
    if operator.interface == Interface::Http {
        let (status, text) = operator.request(method, &format!("backup-places{path}"), &body)?;
        return Ok((status == 200, text));
    }
    let output = operator.cluster.cli().run(&[&["backups"], command].concat())?;
    Ok((output.code == 0, output.stdout + &output.stderr))
}

fn add(operator: &Operator<'_>, directory: &str, accept: &str) -> Result<Answer> {
    let to = path(operator, directory);
    let body = json!({ "name": "nas", "to": to, "accept": [accept] });
    send(operator, &["add", "nas", "--to", &to, "--accept", accept], (Method::POST, "", body))
}

fn run(operator: &Operator<'_>) -> Result<Answer> {
    send(operator, &["run", "nas"], (Method::POST, "/nas/run", json!({})))
}

fn remove(operator: &Operator<'_>, accept: &str) -> Result<Answer> {
    let query = format!("/nas?accept={accept}");
    send(operator, &["rm", "nas", "-y", "--accept", accept], (Method::DELETE, &query, json!({})))
}

fn check_done((has_succeeded, text): Answer) -> Result {
    check!(has_succeeded, "{text}");
    Ok(())
}

fn check_failed((has_succeeded, text): Answer, reason: &str) -> Result {
    check!(!has_succeeded && text.contains(reason), "no failure with {reason:?}: {text}");
    Ok(())
}

fn destination(operator: &Operator<'_>) -> Result<Value> {
    Ok(operator.cluster.cli().json(&["backups"])?["places"][0].clone())
}

fn failed_addition_leaves_nothing(operator: &Operator<'_>) -> Result {
    operator.cluster.deploy_ok(&App::named(&operator.project, "v1")?.set("processes.web.instances", 1)?)?;
    operator.cluster.cli().text(&["cluster", "recovery-key", "--file", &path(operator, "recovery.key")])?;
    check_failed(add(operator, "nas", "nothing")?, "nas was not added")?;
    check_eq!(destination(operator)?, Value::Null, "the destination");
    Ok(())
}

fn first_destination_protects_everything(operator: &Operator<'_>) -> Result {
    fs::create_dir(path(operator, "nas"))?;
    check_done(add(operator, "nas", "nothing")?)?;
    let stored = destination(operator)?;
    check!(stored["is_default"] == true && stored["last"].is_object(), "{stored}");
    let cli = operator.cluster.cli();
    wait::until("`status --check` to print ok", DEPLOY_TIMEOUT, || {
        cli.text(&["status", "--check"]).is_ok_and(|text| text.trim() == "ok")
    })?;
    let view = cli.json(&["backups"])?;
    check!(
        json_list(&view, "exposures").iter().all(|e| e["all_machines"]["extent"] != "everything"),
        "{view}"
    );
    Ok(())
}

fn change_keeps_the_location(operator: &Operator<'_>) -> Result {
    let body = json!({ "name": "nas", "every_ms": 21_600_000 });
    check_done(send(operator, &["add", "nas", "--every", "6h"], (Method::POST, "", body))?)?;
    check_done(add(operator, "nas", "nothing")?)?;
    let stored = destination(operator)?;
    check!(stored["every_ms"] == 21_600_000 && stored["to"] == path(operator, "nas"), "{stored}");
    Ok(())
}

fn failed_backup_is_an_error(operator: &Operator<'_>) -> Result {
    fs::rename(path(operator, "nas"), path(operator, "unmounted"))?;
    let answer = run(operator);
    fs::rename(path(operator, "unmounted"), path(operator, "nas"))?;
    check_failed(answer?, "the backup to nas failed")?;
    let before = destination(operator)?;
    check_done(run(operator)?)?;
    let stored = destination(operator)?;
    check!(stored["failure"].is_null() && stored["last"] != before["last"], "{stored}");
    Ok(())
}

fn used_destination_is_not_abandoned(operator: &Operator<'_>) -> Result {
    fs::create_dir(path(operator, "other"))?;
    check_failed(
        remove(operator, "abandon:other")?,
        "in use by the cluster's settings and secrets, the images",
    )?;
    check_failed(add(operator, "other", "abandon:other")?, "--accept abandon:nas")?;
    check_failed(add(operator, "missing", "abandon:nas")?, "nas keeps its current")?;
    check!(destination(operator)?["to"] == path(operator, "nas"), "the destination has changed");
    check_done(add(operator, "other", "abandon:nas")?)?;
    check!(destination(operator)?["to"] == path(operator, "other"), "the destination has not changed");
    check_done(remove(operator, "abandon:nas")?)?;
    check_eq!(destination(operator)?, Value::Null, "the destination");
    Ok(())
}
