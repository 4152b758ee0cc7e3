//! Mistakes that would show a secret: an application prints one, or a person types one.

use http::Method;
use serde_json::Value;
use temps_tests::app::App;
use temps_tests::clients::terminal::Terminal;
use temps_tests::cluster::backend::Backend;
use temps_tests::error::Result;
use temps_tests::{check, check_eq};

use super::Story;
use super::operator::{Interface, Operator};

const STORIES: [Story; 2] = [
    ("an error message with the database's URL", printed_secret_is_masked),
    ("a secret typed in front of others", typed_secret_is_not_echoed),
];

const URL: &str = "postgres://app:CANARY-password@db/shop";
const PROMPT: &str = "Type or paste";

#[test]
#[ignore = "slow"]
fn mistakes_show_no_secret() -> Result {
    super::tell(Backend::Processes, &[Interface::Cli, Interface::Git], &STORIES)
}

fn app(operator: &Operator<'_>, version: &str) -> Result<App> {
    App::named(&operator.project, version)?.set("processes.web.instances", 1)
}

fn printed_secret_is_masked(operator: &Operator<'_>) -> Result {
    let (cluster, project, cli) = (operator.cluster, &*operator.project, operator.cluster.cli());
    cluster.deploy_ok(&app(operator, "good")?)?;
    cluster.set_secret(project, "production", "DATABASE_URL", URL)?;
    let command = "echo \"cannot connect to pg+async${DATABASE_URL#postgres}\" >&2; exit 1";
    operator.repository.commit(&app(operator, "bad")?.set("processes.web.command", command)?, "bad")?;
    let progress = if operator.interface == Interface::Git {
        String::from_utf8_lossy(&operator.repository.run(&["push", "temps", "main"])?.stderr).into_owned()
    } else {
        cli.run(&["deploy", "-p", project, &operator.repository.directory.to_string_lossy(), "-y"])?.stderr
    };
    let number = operator.newest_deployment()?.to_string();
    for text in [
        progress,
        cli.run(&["deployments", "show", &number]).map(|output| output.stdout + &output.stderr)?,
        cli.text(&["logs", "-p", project, "--deployment", &number])?,
        operator.request(Method::GET, &format!("deployments/{number}"), &Value::Null)?.1,
    ] {
        check!(text.contains("to pg+async://app:***@db/shop") && !text.contains("CANARY"), "{text}");
    }
    // Whoever may run a command can read the value on purpose.
    cluster.deploy_ok(&app(operator, "fixed")?)?;
    check_eq!(cli.text(&["run", "-p", project, "--", "printenv", "DATABASE_URL"])?.trim(), URL, "the value");
    Ok(())
}

fn typed_secret_is_not_echoed(operator: &Operator<'_>) -> Result {
    if operator.interface == Interface::Git {
        return Ok(());
    }
    let (cluster, project, cli) = (operator.cluster, &*operator.project, operator.cluster.cli());
    let type_into = |command: &[&str], keys: &str, code: i32| -> Result {
        let output = Terminal::start(&cli.command(command))?.answer(PROMPT, keys)?;
        let is_shown = output.screen.contains("CANARY") || output.screen.contains(&cli.token);
        check!(!is_shown && output.is_restored && output.code == Some(code), "{output:#?}");
        Ok(())
    };
    let set = ["secrets", "set", "TLS_KEY", "-p", project];
    type_into(&set, "CANARY-wrong\r\x03", 130)?;
    check!(!cli.text(&["secrets", "list", "-p", project])?.contains("TLS_KEY"), "Ctrl-C has stored a value");
    type_into(&set, "CANARY-one\rCANARY-twi\x7fo\r\x04", 0)?;
    type_into(&["login", &cli.endpoints[0], "--token-stdin"], &format!("{}\r\x04", cli.token), 0)?;
    cluster.deploy_ok(&app(operator, "typed")?)?;
    let value = cli.text(&["run", "-p", project, "--", "printenv", "TLS_KEY"])?;
    check_eq!(value.trim_end(), "CANARY-one\nCANARY-two", "the pasted value");
    Ok(())
}
