//! Deployments that would succeed, and then run other code or other values than their author expects.

use std::fs;

use temps_tests::app::App;
use temps_tests::clients::http_client;
use temps_tests::clients::repository::Repository;
use temps_tests::cluster::backend::Backend;
use temps_tests::error::Result;
use temps_tests::services::registry::Registry;
use temps_tests::{check, check_eq};

use super::Story;
use super::operator::{Interface, Operator};

const STORIES: [Story; 6] = [
    ("the tag of a backport", backport_does_not_downgrade),
    ("an image whose registry is down", outdated_copy_is_not_deployed),
    ("a volume over the code", volume_does_not_freeze_the_code),
    ("a public variable", build_gets_public_variables),
    ("a misspelled temps.toml", misspelled_file_is_not_ignored),
    ("a push after the rollback of a variable", rolled_back_value_stays_away),
];

#[test]
#[ignore = "needs Docker"]
fn mistakes_deploy_no_unexpected_code_or_values() -> Result {
    super::tell(Backend::Docker, &[Interface::Cli], &STORIES)
}

fn app(project: &str, version: &str) -> Result<App> {
    App::named(project, version)?.set("processes.web.instances", 1)?.set("processes.web.command", "/hello")
}

fn page(operator: &Operator<'_>, project: &str, path: &str) -> Result<http_client::HttpResponse> {
    http_client::get(operator.cluster.nodes[0].config.edge_addr, &format!("{project}.localhost"), path)
}

fn variable(operator: &Operator<'_>, project: &str, name: &str) -> Result<String> {
    let variables: serde_json::Value = serde_json::from_slice(&page(operator, project, "/env")?.body)?;
    Ok(variables[name].as_str().unwrap_or_default().to_owned())
}

fn backport_does_not_downgrade(operator: &Operator<'_>) -> Result {
    let repository = Repository::init(operator.cluster, "tagged")?;
    let release = |tag: &str| {
        let tags = toml::Table::from_iter([("v*".to_owned(), "production".into())]);
        repository.commit(&app("tagged", tag)?.set("push.tags", tags)?, tag)?;
        repository.git(&["tag", "-am", tag, tag])
    };
    release("v1.9")?;
    release("v2.0")?;
    repository.git(&["push", "temps", "v2.0"])?;
    // A tag from before the last deployment is passed over, and Git's dates have whole seconds.
    let mut repository = repository.clone_as("backport")?;
    let later = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() + 60;
    repository.env.push(("GIT_COMMITTER_DATE", format!("@{later}")));
    repository.git(&["checkout", "-q", "v1.9"])?;
    repository.git(&["commit", "-q", "--allow-empty", "-m", "Backport"])?;
    repository.git(&["tag", "-am", "Backport", "v1.9.1"])?;
    repository.assert_refused(&["push", "temps", "v1.9.1"], "accept=lower-version")?;
    check_eq!(page(operator, "tagged", "/")?.version(), "v2.0", "the version after the refusal");
    repository.git(&["push", "-o", "accept=lower-version", "temps", "v1.9.1"])?;
    check_eq!(page(operator, "tagged", "/")?.version(), "v1.9", "the version after the downgrade");
    Ok(())
}

fn outdated_copy_is_not_deployed(operator: &Operator<'_>) -> Result {
    let (cluster, cli) = (operator.cluster, operator.cluster.cli());
    let directory = cluster.write_app(&app("pulled", "v1")?)?;
    let registry = Registry::start(cluster.nodes[0].netns()?)?;
    let image = registry.add_image("latest", &[("hello", &fs::read(format!("{directory}/hello"))?)])?;
    let deploy = |image: &str| cli.run(&["deploy", "pulled", &directory, "--image", image, "-y"]);
    check_eq!(deploy(&image)?.code, 0, "the deployment while the registry works");
    drop(registry);
    let output = deploy(&image)?;
    let id = output.stderr.split([' ', '.']).find(|word| word.starts_with("sha256:"));
    check!(output.code != 0 && output.stderr.contains("may be outdated"), "{output:#?}");
    for image in [id.unwrap_or_default(), &operator.image("pulled", "local")?] {
        let output = deploy(image)?;
        check_eq!(output.code, 0, "{output:#?}");
    }
    Ok(())
}

fn volume_does_not_freeze_the_code(operator: &Operator<'_>) -> Result {
    let deploy = |version: &str, accept: &[&str]| {
        let app = app("frozen", version)?
            .with_build_step("WORKDIR /app\nCOPY build .")
            .set("volumes.data", "/app")?;
        let directory = operator.cluster.write_app(&app)?;
        operator.cluster.cli().run(&[&["deploy", "frozen", &directory, "-y"], accept].concat())
    };
    let output = deploy("v1", &[])?;
    check!(output.code == 6 && output.stderr.contains("--accept cover-code:data"), "{output:#?}");
    for output in [deploy("v1", &["--accept", "cover-code:data"])?, deploy("v2", &[])?] {
        check_eq!(output.code, 0, "{output:#?}");
    }
    Ok(())
}

fn build_gets_public_variables(operator: &Operator<'_>) -> Result {
    let (cluster, cli) = (operator.cluster, operator.cluster.cli());
    let steps = "ARG VITE_URL\nARG VITE_KEY=none\nENV BUILT_WITH=$VITE_URL,$VITE_KEY";
    let directory = cluster.write_app(&app("pages", "v1")?.with_build_step(steps))?;
    let built_with = |command: &[&str]| {
        cli.text(&[command, &["-p", "pages", "-y"]].concat())?;
        variable(operator, "pages", "BUILT_WITH")
    };
    cli.text(&["projects", "create", "pages"])?;
    cli.text(&["env", "set", "-p", "pages", "VITE_URL=first"])?;
    cluster.set_secret("pages", "production", "VITE_KEY", "hidden")?;
    check_eq!(built_with(&["deploy", &directory])?, "first,none", "the first build");
    cli.text(&["env", "set", "-p", "pages", "VITE_URL=second"])?;
    check_eq!(built_with(&["restart"])?, "second,none", "the build of the restart");
    Ok(())
}

fn misspelled_file_is_not_ignored(operator: &Operator<'_>) -> Result {
    let repository = Repository::init(operator.cluster, "misspelled")?;
    repository.commit(&app("misspelled", "v1")?, "Begin")?;
    let rename = |from, to| {
        repository.git(&["mv", from, to])?;
        repository.git(&["commit", "-q", "-m", "Rename"])
    };
    rename("temps.toml", "Temps.toml")?;
    let advice = "rename Temps.toml to temps.toml";
    repository.assert_refused(&["push", "temps", "main"], advice)?;
    let directory = repository.directory.to_string_lossy();
    let output = operator.cluster.cli().run(&["deploy", "misspelled", &directory, "-y"])?;
    check!(output.code == 2 && output.stderr.contains(advice), "{output:#?}");
    check_eq!(page(operator, "misspelled", "/")?.status, 404, "the response after the refusals");
    rename("Temps.toml", "temps.toml")?;
    repository.git(&["push", "temps", "main"]).map(drop)
}

fn rolled_back_value_stays_away(operator: &Operator<'_>) -> Result {
    let (cli, repository) = (operator.cluster.cli(), Repository::init(operator.cluster, "undone")?);
    repository.commit(&app("undone", "v1")?, "Begin")?;
    repository.git(&["push", "temps", "main"])?;
    for command in [&["env", "set", "MODE=wrong"][..], &["restart", "-y"], &["rollback", "-y"]] {
        cli.text(&[command, &["-p", "undone"]].concat())?;
    }
    repository.commit(&app("undone", "v2")?, "Something else")?;
    repository.assert_refused(&["push", "temps", "main"], "accept=rolled-back:MODE")?;
    let status = cli.run(&["status", "--check", "-p", "undone"])?;
    check!(status.stdout.contains("--accept rolled-back:MODE"), "{status:#?}");
    repository.git(&["push", "-o", "accept=rolled-back:MODE", "temps", "main"])?;
    check_eq!(variable(operator, "undone", "MODE")?, "wrong", "the accepted value");
    Ok(())
}
