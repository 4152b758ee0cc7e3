//! Commands in a shell that selects something else than its user thinks.

use temps_tests::app::App;
use temps_tests::clients::cli::{Cli, CliOutput};
use temps_tests::cluster::DEPLOY_TIMEOUT;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::{json_list, json_str};
use temps_tests::error::Result;
use temps_tests::{check, check_eq, wait};

use super::Story;
use super::operator::{Interface, Operator};

const STORIES: [Story; 4] = [
    ("a removal in a shell that selects an environment", removal_takes_only_the_selected_environment),
    ("a context that does not exist", unknown_context_is_not_ignored),
    ("the number of another project's deployment", foreign_deployment_is_left_alone),
    ("a new project as soon as the old one is removed", removal_ends_although_the_name_is_used_again),
];

#[test]
#[ignore = "slow"]
fn a_command_acts_on_what_was_named() -> Result {
    super::tell(Backend::Processes, &[Interface::Cli], &STORIES)
}

fn run(cli: &Cli, line: &str) -> Result<CliOutput> {
    cli.run(&Vec::from_iter(line.split(' ')))
}

fn succeed(cli: &Cli, line: &str) -> Result<String> {
    cli.text(&Vec::from_iter(line.split(' ')))
}

fn environments(cli: &Cli, project: &str) -> Result<Vec<String>> {
    let status = cli.json(&["status"])?;
    let of_project = json_list(&status, "environments").iter().filter(|e| json_str(e, "project") == project);
    Ok(of_project.map(|e| json_str(e, "environment").to_owned()).collect())
}

fn removal_takes_only_the_selected_environment(operator: &Operator<'_>) -> Result {
    let cli = operator.cluster.cli();
    succeed(&cli, "projects create crm -e production")?;
    succeed(&cli, "projects create crm -e review-7")?;
    let review = cli.clone().with_env("TEMPS_ENVIRONMENT", "review-7");
    check_eq!(succeed(&review, "projects rm crm -y")?.trim(), "Removed crm (review-7).", "the result");
    check!(run(&review, "projects rm crm -y")?.code != 0, "a second removal has succeeded");
    check_eq!(environments(&cli, "crm")?, ["production"], "what is left");
    succeed(&review, "projects rm crm --all -y")?;
    check!(environments(&cli, "crm")?.is_empty(), "the project is left");
    Ok(())
}

fn unknown_context_is_not_ignored(operator: &Operator<'_>) -> Result {
    let cli = operator.cluster.cli();
    succeed(&cli, "projects create wiki -e production")?;
    let output = run(&cli, "projects rm wiki -y --context rehearsal")?;
    check!(output.code == 2 && output.stderr.contains("no context \"rehearsal\""), "{output:?}");
    check_eq!(environments(&cli, "wiki")?, ["production"], "what is left");
    Ok(())
}

fn foreign_deployment_is_left_alone(operator: &Operator<'_>) -> Result {
    let cluster = operator.cluster;
    let number = cluster.deploy_ok(&App::named("shop", "v1")?)?.number;
    let in_blog = Cli { home: cluster.write_app(&App::named("blog", "v1")?)?.into(), ..cluster.cli() };
    let line = format!("deployments redeploy {number} -y --detach");
    let output = run(&in_blog, &line)?;
    check!(output.code == 6 && output.stderr.contains("shop (production)"), "{output:?}");
    let count =
        || cluster.cli().json(&["deployments", "list"]).map(|list| json_list(&list, "deployments").len());
    check_eq!(count()?, 1, "the deployments after the refusal");
    succeed(&in_blog, &format!("{line} -p shop"))?;
    check_eq!(count()?, 2, "the deployments after the deliberate command");
    Ok(())
}

fn removal_ends_although_the_name_is_used_again(operator: &Operator<'_>) -> Result {
    let cli = operator.cluster.cli();
    operator.cluster.deploy_ok(&App::named("forum", "v1")?)?;
    let mut removal = cli.start(&["projects", "rm", "forum", "-y"])?;
    let is_created = || {
        let answer = cli.json(&["projects", "create", "forum", "-e", "production"]);
        answer.is_ok_and(|answer| answer["no_change"] == false)
    };
    wait::until("the name to be free", DEPLOY_TIMEOUT, is_created)?;
    wait::until("the end of the removal", DEPLOY_TIMEOUT, || {
        removal.try_wait().is_ok_and(|exit| exit.is_some())
    })?;
    check!(removal.wait()?.success(), "the removal has failed");
    Ok(())
}
