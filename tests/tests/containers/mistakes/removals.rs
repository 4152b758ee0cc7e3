//! Removals whose effect would reach further than the operator expects.

use temps_tests::app::App;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::json_list;
use temps_tests::error::Result;
use temps_tests::{check, check_eq};

use super::Story;
use super::operator::{Interface, Operator};

const STORIES: [Story; 1] = [("a new project with the name of a removed one", old_team_gets_no_access)];

#[test]
#[ignore = "slow"]
fn a_removed_project_leaves_no_access_behind() -> Result {
    super::tell(Backend::Processes, &[Interface::Cli], &STORIES)
}

fn old_team_gets_no_access(operator: &Operator<'_>) -> Result {
    let (cluster, project) = (operator.cluster, operator.project.as_str());
    cluster.deploy_ok(&App::named(project, "v1")?.set("processes.web.instances", 1)?)?;
    let owner = cluster.cli_with_role("admin", &[project])?;
    let deployer = cluster.cli_with_role("deployer", &[project, "other"])?;
    cluster.cli().text(&["people", "add", "bob", "--role", "deployer", "--project", project])?;

    // The owner waits for the end of a removal that takes their own last role away.
    let removal = owner.json(&["projects", "rm", project, "-y"])?;
    check_eq!(
        json_list(&removal, "revoked"),
        ["3 reference(s) visible only to a cluster admin"],
        "{removal}"
    );
    let people = cluster.cli().text(&["people", "list"])?;
    check!(people.contains("bob") && people.contains("without a role"), "{people}");

    cluster.create_project(project)?;
    cluster.cli().text(&["env", "set", "KEY=CANARY", "-p", project])?;
    let read = ["env", "list", "--show", "-p", project];
    for cli in [&owner, &deployer] {
        let output = cli.run(&read)?;
        check!(output.code != 0 && !output.stdout.contains("CANARY"), "{output:?}");
    }
    deployer.text(&["env", "set", "A=1", "-p", "other"])?;

    let variables = cluster.cli_with_role("deployer", &[project])?.text(&read)?;
    check!(variables.contains("CANARY"), "a new token cannot read: {variables}");
    Ok(())
}
