//! People who log the CLI in with their own account.

use temps_tests::clients::cli::{Cli, CliOutput};
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::error::Result;
use temps_tests::{check, check_eq};

use crate::api::{connect, post_form};
use crate::second_factor::{PASSWORD, code, value_after};

/// Runs a script on Ben's computer, which has no token.
fn as_ben(cluster: &Cluster, script: &str) -> Result<CliOutput> {
    let home = cluster.root().join("ben");
    std::fs::create_dir_all(&home)?;
    let cli = Cli { home: home.clone(), ..cluster.cli() };
    cli.run_script(&home, &format!("unset TEMPS_TOKEN TEMPS_ENDPOINTS; {script}"))
}

/// Returns the command that the Account page shows.
fn login_command(cluster: &Cluster, cookie: &str) -> Result<String> {
    let page = connect(cluster, 0)?.send(http::Method::GET, "/account", &[("cookie", cookie)], "")?;
    Ok(format!("temps login{}", value_after(&page, ">temps login")))
}

#[test]
fn login_has_the_current_role_and_ends_with_the_person() -> Result {
    let cluster = Cluster::start_with(Backend::Processes, 1, "15s")?;
    let cli = cluster.cli();
    let expect = |script: &str, code: i32, text: &str| {
        let output = as_ben(&cluster, script)?;
        check!(
            output.code == code && format!("{}{}", output.stdout, output.stderr).contains(text),
            "{script}: {output:#?}"
        );
        Ok(())
    };
    cluster.create_project("shop")?;
    let one_time_code = cli.text(&["people", "add", "ben", "--role", "viewer"])?;
    let fields = [("code", one_time_code.trim()), ("password", PASSWORD), ("again", PASSWORD)];
    let page = post_form(&cluster, 0, "/code", &fields)?;
    let login = login_command(&cluster, page.header("set-cookie"))?;

    expect(&format!("echo 'not my password' | {login}"), 7, "password")?;
    expect(&format!("echo '{PASSWORD}' | {login}"), 0, "ben (viewer)")?;
    let change = "temps env set MODE=test -p shop";
    expect(change, 7, "")?;
    cli.text(&["people", "set", "ben", "--role", "deployer"])?;
    expect(change, 0, "MODE")?;
    check!(cli.text(&["audit"])?.contains("ben"), "the audit log does not name the person");
    check!(!cli.text(&["tokens", "list"])?.contains("ben"), "the login is a second identity");

    let answers =
        |repeated: &str| format!("printf '%s\\n' '{PASSWORD}' 'a newer long password' '{repeated}'");
    expect(&format!("{} | temps people change-password", answers("another")), 2, "differ")?;
    expect(
        &format!("{} | temps people change-password", answers("a newer long password")),
        0,
        "was changed",
    )?;
    expect("temps whoami", 0, "ben (deployer)")?;
    expect(&format!("echo '{PASSWORD}' | {login}"), 7, "password")?;
    expect("cp -r .config saved; temps logout; rm -r .config; mv saved .config; temps whoami", 7, "")?;

    expect(&format!("echo 'a newer long password' | {login}"), 0, "ben")?;
    cli.text(&["people", "rm", "ben", "-y"])?;
    expect("temps status", 7, "")?;
    cluster.close()
}

#[test]
#[ignore = "needs oathtool"]
fn login_needs_the_second_factor() -> Result {
    let cluster = Cluster::start_with(Backend::Processes, 1, "15s")?;
    let cli = cluster.cli();
    cli.text(&["people", "require-second-factor"])?;
    let one_time_code = cli.text(&["people", "add", "ben", "--role", "viewer"])?;
    let fields = [("code", one_time_code.trim()), ("password", PASSWORD), ("again", PASSWORD)];
    let enrolment = post_form(&cluster, 0, "/code", &fields)?;
    let (key, challenge) =
        (value_after(&enrolment, "id=\"key\">"), value_after(&enrolment, "name=\"challenge\" value=\""));
    let used_code = code(&key, 0)?;
    let page = post_form(&cluster, 0, "/second-factor", &[("challenge", &challenge), ("code", &used_code)])?;
    let login = login_command(&cluster, page.header("set-cookie"))?;

    for (answer, is_accepted) in [(String::new(), false), (used_code, false), (code(&key, 30)?, true)] {
        let output = as_ben(&cluster, &format!("printf '%s\\n' '{PASSWORD}' '{answer}' | {login}"))?;
        check_eq!(output.code == 0, is_accepted, "{output:#?}");
        check_eq!(as_ben(&cluster, "temps whoami")?.code == 0, is_accepted, "whether Ben is logged in");
    }
    cluster.close()
}
