//! Mistakes that replace or remove something which Temps still has, and the commands that bring it back.

use std::fs;

use http::Method;
use serde_json::Value;
use temps_tests::clients::cli::Cli;
use temps_tests::clients::http_client::HttpClient;
use temps_tests::cluster::DEPLOY_TIMEOUT;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::{json_list, json_str};
use temps_tests::error::Result;
use temps_tests::{check, check_eq, stateful, wait};

use super::Story;
use super::operator::{Interface, Operator};
use super::site::Site;

const STORIES: [Story; 4] = [
    ("a restore over newer data", replaced_volume_comes_back),
    ("a removed secret", removal_of_a_secret_is_withdrawn),
    ("another environment's .env", import_asks_before_it_overwrites),
    ("a removed project", volume_of_a_removed_project_comes_back),
];

#[test]
#[ignore = "needs Docker"]
fn what_is_kept_can_be_brought_back() -> Result {
    super::tell(Backend::Docker, &[Interface::Cli], &STORIES)
}

fn replaced_volume_comes_back(operator: &Operator<'_>) -> Result {
    stateful::install_restic(operator.cluster, 0)?;
    let first = deploy_with_volume(operator, "first")?;
    store(operator, "old orders")?;
    run(operator, &["volumes", "backup"])?;
    store(operator, "new orders")?;
    run(operator, &["volumes", "restore", "-y"])?;
    await_content(operator, "old orders")?;

    let (cli, restored) = (operator.cluster.cli(), await_volume_in_use(operator)?);
    check_refused(&cli, &["volumes", "adopt", &restored, "-y"], "uses")?;
    cli.text(&["volumes", "adopt", &first, "-y"])?;
    await_content(operator, "new orders")?;
    let is_kept = |volume: &Value| volume["id"] == *restored && volume["state"] == "replaced";
    check!(volumes(operator).iter().any(is_kept), "{restored} is gone: {:?}", volumes(operator));
    Ok(())
}

fn removal_of_a_secret_is_withdrawn(operator: &Operator<'_>) -> Result {
    operator.cluster.set_secret(&operator.project, "production", "API_KEY", "only copy")?;
    operator.succeed(operator.restart()?)?;
    run(operator, &["secrets", "rm", "API_KEY"])?;
    run(operator, &["secrets", "withdraw", "API_KEY"])?;
    check_eq!(variable_after_restart(operator, "API_KEY")?, "only copy", "the secret");

    run(operator, &["secrets", "rm", "API_KEY"])?;
    check_eq!(variable_after_restart(operator, "API_KEY")?, Value::Null, "the secret after its removal");
    Ok(())
}

fn import_asks_before_it_overwrites(operator: &Operator<'_>) -> Result {
    let cli = operator.cluster.cli();
    run(operator, &["env", "set", "MAIL_HOST=mail.example.com", "LEVEL=info"])?;
    fs::write(cli.home.join("local.env"), "MAIL_HOST=localhost\nLEVEL=info\nDEBUG=1\n")?;
    let question = format!("Overwrite MAIL_HOST in {} (production)", operator.project);
    check_refused(&cli, &["env", "import", "local.env", "-p", &operator.project], &question)?;
    let list = || run(operator, &["env", "list", "--show"]);
    check_eq!(list()?, "LEVEL=info\nMAIL_HOST=mail.example.com\n", "the variables");

    run(operator, &["env", "import", "local.env", "-y"])?;
    check_eq!(list()?, "DEBUG=1\nLEVEL=info\nMAIL_HOST=localhost\n", "the imported variables");
    run(operator, &["env", "import", "local.env"]).map(drop)
}

fn volume_of_a_removed_project_comes_back(operator: &Operator<'_>) -> Result {
    let (cli, project) = (operator.cluster.cli(), operator.project.as_str());
    let old = await_volume_in_use(operator)?;
    store(operator, "last orders")?;
    cli.text(&["projects", "rm", project, "-y"])?;
    wait::until("the project to be gone", DEPLOY_TIMEOUT, || {
        cli.json(&["volumes", "list"]).is_ok_and(|list| list["environments"][0]["removed"] == true)
    })?;
    deploy_with_volume(operator, "second")?;
    store(operator, "another owner's orders")?;

    let adopt = ["volumes", "adopt", &old, "-y", "--into", project];
    check_refused(&cli, &adopt[..4], "--into")?;
    check_refused(&operator.cluster.cli_with_role("admin", &[project])?, &adopt, "removed project")?;
    await_content(operator, "another owner's orders")?;
    cli.text(&adopt)?;
    await_content(operator, "last orders")
}

/// Returns the ID of the volume.
fn deploy_with_volume(operator: &Operator<'_>, version: &'static str) -> Result<String> {
    operator.arrange(&Site { volume: Some("data"), ..Site::open(version) })?;
    await_volume_in_use(operator)
}

fn volumes(operator: &Operator<'_>) -> Vec<Value> {
    let set = operator.cluster.cli().json(&["volumes", "show", "-p", &operator.project]);
    json_list(&set.unwrap_or_default(), "volumes").to_vec()
}

fn await_volume_in_use(operator: &Operator<'_>) -> Result<String> {
    wait::find("the volume to be recorded", DEPLOY_TIMEOUT, || {
        volumes(operator)
            .iter()
            .find(|volume| volume["state"] == "in_use")
            .map(|volume| json_str(volume, "id"))
    })
}

fn store(operator: &Operator<'_>, content: &str) -> Result {
    let host = format!("{}.localhost", operator.project);
    let mut client = HttpClient::connect(operator.cluster.edges()[0].address, &host)?;
    let response = client.send(Method::POST, "/file", &[], &format!("{content}\n"))?;
    check_eq!(response.status, 200, "the status of a write");
    Ok(())
}

/// Checks the last line that the application has stored.
fn await_content(operator: &Operator<'_>, expected: &str) -> Result {
    let page = wait::find("the application", DEPLOY_TIMEOUT, || {
        operator.page("/file").ok().filter(|page| page.status == 200)
    })?;
    check_eq!(page.text().lines().last(), Some(expected), "the data");
    Ok(())
}

fn variable_after_restart(operator: &Operator<'_>, name: &str) -> Result<Value> {
    operator.succeed(operator.restart()?)?;
    Ok(serde_json::from_str::<Value>(&operator.page("/env")?.text())?[name].clone())
}

fn run(operator: &Operator<'_>, command: &[&str]) -> Result<String> {
    operator.cluster.cli().text(&[command, &["-p", &operator.project]].concat())
}

fn check_refused(cli: &Cli, command: &[&str], reason: &str) -> Result {
    let output = cli.run(command)?;
    check!(output.code != 0 && output.stderr.contains(reason), "no refusal with {reason:?}: {output:#?}");
    Ok(())
}
