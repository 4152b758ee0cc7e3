//! Mistyped names of projects and environments. A typo creates nothing.

use http::Method;
use serde_json::json;
use temps_tests::app::App;
use temps_tests::clients::cli::Cli;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::{json_list, json_str};
use temps_tests::error::Result;
use temps_tests::{check, check_eq};

use super::Story;
use super::operator::{Interface, Operator};

const STORIES: [Story; 6] = [
    ("a variable before the first deployment", names_in_the_file_are_created_on_first_use),
    ("a mistyped name in a command that stores something", other_commands_create_nothing),
    ("a deployment to a mistyped environment", deployment_refuses_a_near_miss),
    ("a deployment to a mistyped project", deployment_refuses_a_mistaken_project),
    ("a mistyped section", mistyped_section_is_not_ignored),
    ("names that are similar on purpose", siblings_are_deployed),
];

#[test]
#[ignore = "slow"]
fn a_typo_creates_nothing() -> Result {
    super::tell(Backend::Processes, &[Interface::Cli, Interface::Git], &STORIES)
}

#[test]
#[ignore = "slow"]
fn a_typo_creates_nothing_through_the_api() -> Result {
    super::tell(Backend::Processes, &[Interface::Http], &[("a mistyped path", api_creates_only_on_purpose)])
}

/// Whether a command has succeeded, and what it printed.
type Answer = (bool, String);

fn app(operator: &Operator<'_>, version: &str) -> Result<App> {
    App::named(&operator.project, version)?
        .set("processes.web.instances", 1)?
        .set("environments.staging.env.A", "1")
}

/// Runs a command in the application's directory. `@` stands for the project.
fn run(operator: &Operator<'_>, line: &str) -> Result<Answer> {
    let cli = Cli { home: operator.repository.directory.clone(), ..operator.cluster.cli() };
    let cli = cli.with_env("HOME", &operator.cluster.cli().home.to_string_lossy());
    let output = cli.run(&Vec::from_iter(line.replace('@', &operator.project).split(' ')))?;
    Ok((output.code == 0, output.stdout + &output.stderr))
}

fn deploy(operator: &Operator<'_>, app: App, project: &str, environment: &str) -> Result<Answer> {
    if operator.interface == Interface::Cli {
        operator.repository.commit(&app, "Change")?;
        return run(operator, &format!("deploy -p {project} -e {environment} -y --accept other-application"));
    }
    operator.repository.commit(&app.set("push.branches.main", environment)?, "Change")?;
    push(operator, project, "main")
}

fn push(operator: &Operator<'_>, project: &str, refspec: &str) -> Result<Answer> {
    let url = format!("temps://{}", project.replace('@', &operator.project));
    let output = operator.repository.run(&["push", &url, refspec])?;
    Ok((output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned()))
}

fn succeeds((has_succeeded, text): Answer) -> Result {
    check!(has_succeeded, "{text}");
    Ok(())
}

/// Checks that the command is refused with `suggestion`, and that no name appears in the cluster.
fn check_refused(
    operator: &Operator<'_>,
    suggestion: &str,
    command: impl FnOnce() -> Result<Answer>,
) -> Result {
    let before = names(operator)?;
    let (has_succeeded, text) = command()?;
    let suggestion = format!("did you mean {}?", suggestion.replace('@', &operator.project));
    check!(!has_succeeded && text.contains(&suggestion), "no refusal with {suggestion}: {text}");
    check!(text.contains("temps projects create"), "no way to do it on purpose: {text}");
    check_eq!(names(operator)?, before, "the names after: {text}");
    Ok(())
}

/// Returns the projects and environments, except those of the other operator.
fn names(operator: &Operator<'_>) -> Result<Vec<String>> {
    let cli = operator.cluster.cli();
    let mut names: Vec<_> = cli.text(&["projects", "list"])?.lines().map(str::to_owned).collect();
    let status = cli.json(&["status"])?;
    let environments = json_list(&status, "environments").iter();
    names.extend(environments.map(|e| format!("{}/{}", json_str(e, "project"), json_str(e, "environment"))));
    names.retain(|name| !name.starts_with(if operator.interface == Interface::Cli { "git" } else { "cli" }));
    Ok(names)
}

fn names_in_the_file_are_created_on_first_use(operator: &Operator<'_>) -> Result {
    operator.repository.commit(&app(operator, "v1")?, "Begin")?;
    check_refused(operator, "\"@\"", || run(operator, "env set A=1 -p @x"))?;
    check_refused(operator, "\"staging\"", || run(operator, "env set A=1 -e stagin"))?;
    succeeds(run(operator, "secrets set KEY --file temps.toml -e staging")?)?;
    succeeds(run(operator, "env set VERSION=early")?)?;
    succeeds(deploy(operator, app(operator, "v1")?, "@", "production")?)?;
    check_eq!(run(operator, "run -- printenv VERSION")?.1.lines().next(), Some("early"), "the variable");
    Ok(())
}

fn other_commands_create_nothing(operator: &Operator<'_>) -> Result {
    if operator.interface != Interface::Cli {
        return Ok(());
    }
    let stores = [
        "env set A=1",
        "secrets set KEY --file temps.toml",
        "projects set health.path=/up",
        "domains add www.example.com",
        "databases link orders --for @",
    ];
    for line in stores {
        check_refused(operator, "\"production\"", || run(operator, &format!("{line} -e producton")))?;
    }
    let refers = [
        "tokens create ci --role deployer",
        "people add ann --role viewer",
        "notifications add --type webhook --name hook --url http://127.0.0.1:9/ --allow-private -y",
    ];
    for line in stores[..4].iter().chain(&refers) {
        check_refused(operator, "\"@\"", || run(operator, &format!("{line} --project @x")))?;
    }
    for line in [
        "databases create orders --for @x",
        "repositories connect http://127.0.0.1:9/shop --forge git --allow-private -p @x",
    ] {
        check_refused(operator, "\"@\"", || run(operator, line))?;
    }
    succeeds(run(operator, "projects create @-new -e qa")?)?;
    succeeds(run(operator, "env set A=1 -p @-new -e qa")?)?;
    succeeds(run(operator, "tokens create ci --role deployer --project @-new")?)
}

fn deployment_refuses_a_near_miss(operator: &Operator<'_>) -> Result {
    for (typo, meant) in [("stagin", "\"staging\""), ("prod", "\"production\"")] {
        check_refused(operator, meant, || deploy(operator, app(operator, typo)?, "@", typo))?;
    }
    succeeds(run(operator, "projects create @ -e stagin")?)?;
    succeeds(deploy(operator, app(operator, "meant")?, "@", "stagin")?)
}

fn deployment_refuses_a_mistaken_project(operator: &Operator<'_>) -> Result {
    for (typo, meant) in [("@x", "\"@\""), ("staging", "the environment, `-e staging`")] {
        check_refused(operator, meant, || deploy(operator, app(operator, typo)?, typo, "production"))?;
    }
    succeeds(run(operator, "projects create @x")?)?;
    succeeds(deploy(operator, app(operator, "copy")?, "@x", "production")?)
}

fn mistyped_section_is_not_ignored(operator: &Operator<'_>) -> Result {
    let app = || app(operator, "closed")?.set("environments.prod.routes.allow", vec!["192.0.2.1"]);
    check_refused(operator, "\"production\"", || deploy(operator, app()?, "@", "production"))?;
    check_refused(operator, "\"production\"", || run(operator, "deploy --dry-run"))?;
    succeeds(run(operator, "projects create @ -e prod")?)?;
    succeeds(deploy(operator, app()?.env("AGAIN", "1")?, "@", "production")?)
}

fn siblings_are_deployed(operator: &Operator<'_>) -> Result {
    if operator.interface == Interface::Git {
        // The name of a preview is its branch's, whatever it resembles.
        return ["fix-link", "fix-links", "stage"]
            .into_iter()
            .try_for_each(|branch| succeeds(push(operator, "@", &format!("main:refs/heads/{branch}"))?));
    }
    ["review-7", "review-8"]
        .into_iter()
        .try_for_each(|name| succeeds(deploy(operator, app(operator, name)?, "@", name)?))
}

fn api_creates_only_on_purpose(operator: &Operator<'_>) -> Result {
    let request = |method: Method, path: &str, body| {
        let (status, text) = operator.request(method, &format!("projects/{path}"), &body)?;
        check!([200, 404].contains(&status), "{status}: {text}");
        Ok((status == 200, text.replace("\\\"", "\"")))
    };
    let set =
        |path: &str| request(Method::PATCH, &format!("{path}/variables"), json!({ "set": { "A": "1" } }));
    succeeds(request(Method::PUT, "shop/environments/staging", json!({}))?)?;
    succeeds(set("shop/environments/production")?)?;
    for (path, meant) in
        [("shopp/environments/production", "\"shop\""), ("shop/environments/stagin", "\"staging\"")]
    {
        check_refused(operator, meant, || set(path))?;
        check_refused(operator, meant, || request(Method::POST, &format!("{path}/deployments"), json!({})))?;
        succeeds(request(Method::PUT, path, json!({}))?)?;
        succeeds(set(path)?)?;
    }
    Ok(())
}
