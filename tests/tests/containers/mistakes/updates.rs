//! A change that names only a part of a record, and a file name that is already taken.

use std::fs;

use http::Method;
use serde_json::{Value, json};
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::json_list;
use temps_tests::error::{Result, TestError};
use temps_tests::services::git_server::GitServer;
use temps_tests::{check, check_eq};

use super::Story;
use super::operator::{Interface, Operator};

const STORIES: [Story; 6] = [
    ("a new role for a project's deployer", role_keeps_its_scope),
    ("a new contact for certificates", acme_keeps_its_server),
    ("a new token for a repository", repository_keeps_its_directory),
    ("a channel that is added twice", channel_keeps_its_filters),
    ("a backup with the name of the key", backup_replaces_only_a_backup),
    ("a login to a second cluster", login_keeps_the_first_cluster),
];

#[test]
#[ignore = "slow"]
fn a_change_alters_only_what_was_given() -> Result {
    super::tell(Backend::Processes, &[Interface::Cli], &STORIES)?;
    super::tell(Backend::Processes, &[Interface::Http], &STORIES[..2])
}

/// Makes a change with the command `line`, or with the equivalent request.
fn change(operator: &Operator<'_>, line: &str, (method, path, body): (Method, &str, Value)) -> Result {
    if operator.interface == Interface::Cli {
        return run(operator, line).map(drop);
    }
    let (status, text) = operator.request(method, path, &body)?;
    check_eq!(status, 200, "{text}");
    Ok(())
}

fn run(operator: &Operator<'_>, line: &str) -> Result<Value> {
    operator.cluster.cli().json(&line.split(' ').collect::<Vec<_>>())
}

fn check_refused(operator: &Operator<'_>, line: &str, reason: &str) -> Result {
    let output = operator.cluster.cli().run(&line.split(' ').collect::<Vec<_>>())?;
    check!(output.code != 0 && output.stderr.contains(reason), "{output:#?}");
    Ok(())
}

fn path(operator: &Operator<'_>, name: &str) -> String {
    operator.cluster.root().join(name).display().to_string()
}

fn role_keeps_its_scope(operator: &Operator<'_>) -> Result {
    let roles = || -> Result<Value> {
        let people = run(operator, "people list")?;
        let ben = json_list(&people, "people").iter().find(|person| person["name"] == "ben");
        ben.map(|ben| json!([ben["role"], ben["projects"]])).ok_or_else(|| TestError::new("ben is missing"))
    };
    run(operator, "projects create wiki")?;
    run(operator, "people add ben --role deployer --project wiki")?;
    let request = |body| (Method::PATCH, "people/ben", body);
    change(operator, "people set ben --role admin", request(json!({ "grant": { "role": "admin" } })))?;
    check_eq!(roles()?, json!([null, { "wiki": "admin" }]), "the roles after the change");
    let body = json!({ "grant": { "role": "viewer" }, "all_projects": true });
    change(operator, "people set ben --role viewer --all-projects", request(body))?;
    check_eq!(roles()?, json!(["viewer", {}]), "the roles after the deliberate change");
    Ok(())
}

fn acme_keeps_its_server(operator: &Operator<'_>) -> Result {
    // Nothing listens on this port; the story needs no certificate.
    let directory = "https://127.0.0.1:1/directory";
    run(operator, &format!("cluster acme --agree-to-terms --directory {directory} --profile shortlived"))?;
    let body = json!({ "email": "ops@example.com", "terms_agreed": true });
    change(operator, "cluster acme --agree-to-terms --email ops@example.com", (Method::PUT, "acme", body))?;
    let acme = run(operator, "cluster acme")?["acme"].take();
    check_eq!(
        json!([acme["directory"], acme["profile"], acme["contact"]]),
        json!([directory, "shortlived", "mailto:ops@example.com"]),
        "the settings after the change"
    );
    change(operator, "cluster acme --unset profile", (Method::PUT, "acme", json!({ "unset": ["profile"] })))?;
    check_eq!(run(operator, "cluster acme")?["acme"]["profile"], Value::Null, "the cleared profile");
    run(operator, "cluster acme --off").map(drop)
}

fn repository_keeps_its_directory(operator: &Operator<'_>) -> Result {
    let token = path(operator, "git-token");
    fs::write(&token, "old")?;
    operator.repository.commit(&temps_tests::app::App::named("mono", "v1")?, "Begin")?;
    let server = GitServer::start(&operator.repository.directory, token.as_ref())?;
    run(operator, "projects create mono")?;
    let connect = format!("repositories connect {} -p mono --forge git --allow-private", server.url);
    run(operator, &format!("{connect} --directory web --token-file {token}"))?;
    fs::write(&token, "new")?;
    run(operator, &format!("{connect} --token-file {token}"))?;
    check_eq!(operator.cluster.repository("mono")["directory"], "web", "the directory after a new token");
    check_refused(operator, &connect.replace("app.git", "other.git"), "give the token")?;
    // The command fails unless the stored token can still read the repository.
    let result = run(operator, "repositories connect -p mono --unset directory")?;
    check_eq!(result["directory"], Value::Null, "the cleared directory");
    run(operator, "repositories rm -p mono").map(drop)
}

fn channel_keeps_its_filters(operator: &Operator<'_>) -> Result {
    let add = "notifications add --type webhook --name pager --allow-private --url http://127.0.0.1:1/";
    run(operator, &format!("{add} --event node_lost"))?;
    check_refused(operator, add, "already exists")?;
    check!(run(operator, "notifications list")?.to_string().contains("node_lost"), "the filter is gone");
    run(operator, "notifications rm pager -y")?;
    run(operator, add)?;
    run(operator, "notifications rm pager -y").map(drop)
}

fn backup_replaces_only_a_backup(operator: &Operator<'_>) -> Result {
    let (key, daily) = (path(operator, "recovery.key"), path(operator, "daily.backup"));
    run(operator, &format!("cluster recovery-key --file {key} -y"))?;
    check_refused(operator, &format!("backups save {key}"), "is not a backup")?;
    run(operator, &format!("backups save {daily}"))?;
    let yesterday = fs::read(&daily)?;
    run(operator, &format!("backups save {daily}"))?;
    check!(fs::read(&daily)? != yesterday, "the backup was not replaced");
    run(operator, &format!("backups check {daily} --key-file {key}")).map(drop)
}

fn login_keeps_the_first_cluster(operator: &Operator<'_>) -> Result {
    let second = Cluster::start_with(Backend::Processes, 1, "60s")?;
    let user = operator.cluster.cli().with_env("TEMPS_TOKEN", "").with_env("TEMPS_ENDPOINTS", "");
    for cluster in [operator.cluster, &second] {
        let endpoint = cluster.nodes[0].config.listen_addr.to_string();
        user.text(&["login", &endpoint, "--token", &cluster.cli().token])?;
    }
    check!(!user.text(&["people", "list"])?.contains("ben"), "the second login is not the current one");
    check!(
        user.text(&["people", "list", "--context", "default-previous"])?.contains("ben"),
        "ben is missing"
    );
    second.close()
}
