//! Whatever an application prints, Temps shows none of its secrets.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Command;

use temps_tests::app::App;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT};
use temps_tests::error::Result;
use temps_tests::services::webhook::WebhookReceiver;
use temps_tests::{check, check_eq, wait};

const PROJECT: &str = "shop";
const SECRETS: [(&str, &str); 4] = [
    ("API_KEY", "CANARY-0123456789-CANARY"),
    ("DATABASE_URL", "postgres://app:CANARY%2Fpassword@db/shop"),
    ("PEM", "CANARY-first-line\nCANARY-second-line\n"),
    ("DEBUG", "true"),
];

/// Prints the key across the limit of a stored line, across that of a summary's line, and in two writes.
const SCRIPT: &str = r#"
printf '%16374s%s after a long line\n' '' "$API_KEY"
printf '%385s%s\n' '' "$API_KEY"
printf '%s' "$PEM"
printf 'split CANARY-0123'; ./busybox sleep 0.1; echo '456789-CANARY'
[ -e /run/secrets/token ] && ./busybox cat /run/secrets/token
echo "key=$API_KEY password=$DB_PASSWORD host=$DB_HOST debug=$DEBUG region=$REGION"
"#;
const LAST_LINE: &str = "key=*** password=*** host=db debug=true region=eu-central";
const PRINT: &str = "./busybox sh print.sh";

#[test]
#[ignore = "slow"]
fn secrets_are_masked_in_all_output() -> Result {
    check_masking(Backend::Processes)
}

#[test]
#[ignore = "needs Docker"]
fn secrets_are_masked_in_all_output_on_containers() -> Result {
    check_masking(Backend::Docker)
}

fn check_masking(backend: Backend) -> Result {
    let mut cluster = Cluster::start_with(backend, 1, "60s")?;
    let (cli, receiver) = (cluster.cli(), WebhookReceiver::subscribe(&cluster)?);
    cluster.create_project(PROJECT)?;
    cli.text(&["env", "set", "REGION=eu-central", "-p", PROJECT])?;
    SECRETS.iter().try_for_each(|(name, value)| cluster.set_secret(PROJECT, "production", name, value))?;
    if backend == Backend::Docker {
        let file = cluster.root().join("token");
        fs::write(&file, "CANARY-in-a-file\n")?;
        cli.text(&[
            "secrets",
            "set",
            "token",
            "--as-file",
            "--file",
            &file.to_string_lossy(),
            "-p",
            PROJECT,
        ])?;
    }
    let first = cluster.deploy_ok(&app(&cluster, "v1")?)?.number.to_string();
    check_logs(&cluster, &first)?;
    check_followed_log(&cluster)?;
    check_masked(&output_of(&cluster, &["jobs", "run", "report", "-p", PROJECT])?)?;
    check_failures(&cluster)?;
    let dump = cli.text(&["run", "-p", PROJECT, "--", "./busybox", "sh", "print.sh"])?;
    check!(dump.contains("key=CANARY-0123456789-CANARY"), "`run` has changed its output: {dump}");

    // The cluster forgets the old values, but the log of the stopped instance still has them.
    cluster.set_secret(PROJECT, "production", "API_KEY", "another-value")?;
    cli.text(&["secrets", "rm", "PEM", "-p", PROJECT, "-y"])?;
    cli.text(&["env", "set", "REGION=us-west", "-p", PROJECT])?;
    cluster.deploy_ok(&app(&cluster, "v2")?.set("processes.web.command", "./hello")?)?;
    cli.text(&["secrets", "retire", "API_KEY", "-p", PROJECT])?;
    cluster.nodes[0].kill()?;
    cluster.nodes[0].restart()?;
    check_logs(&cluster, &first)?;

    receiver.await_notification("rolled_back", PROJECT, DEPLOY_TIMEOUT)?;
    let notifications = format!("{:?}", receiver.received_webhooks());
    check!(!notifications.contains("CANARY"), "{notifications}");
    let mut grep = Command::new("grep");
    let found = grep.args(["-r", "CANARY"]).arg(cluster.nodes[0].dir().join("masks")).output()?;
    check_eq!(found.status.code(), Some(1), "the node stores secrets unencrypted: {found:?}");
    cluster.close()
}

fn app(cluster: &Cluster, version: &str) -> Result<App> {
    let app = App::named(PROJECT, version)?
        .set("processes.web.instances", 1)?
        .set("processes.web.command", format!("{PRINT}; exec ./hello"))?
        .set("jobs.report.command", PRINT)?
        .set("jobs.report.schedule", "0 0 1 1 *")?
        .set("derived_env.DB_PASSWORD", "${DATABASE_URL.password}")?
        .set("derived_env.DB_HOST", "${DATABASE_URL.host}")?
        .env("QUIET", "1")?
        .with_file("print.sh", SCRIPT)
        .with_build_step("COPY busybox /bin/sh\nCOPY busybox /");
    fs::copy("/bin/busybox", Path::new(&cluster.write_app(&app)?).join("busybox"))?;
    Ok(app)
}

fn output_of(cluster: &Cluster, command: &[&str]) -> Result<String> {
    cluster.cli().run(command).map(|output| output.stdout + &output.stderr)
}

fn check_masked(text: &str) -> Result {
    let text = Vec::from_iter(text.split(' ').filter(|word| !word.is_empty())).join(" ");
    check!(text.contains(LAST_LINE) && !text.contains("CANARY") && !text.contains("456789"), "{text}");
    Ok(())
}

fn check_logs(cluster: &Cluster, deployment: &str) -> Result {
    let logs = |options: &[&str]| {
        let command = ["logs", "-p", PROJECT, "--deployment", deployment, "--process", "web"];
        cluster.cli().text(&[&command, options].concat())
    };
    wait::until("the log", DEPLOY_TIMEOUT, || logs(&[]).is_ok_and(|text| text.contains("region=")))?;
    check_masked(&logs(&[])?)?;
    // One of these tails begins with the second part of the long line.
    for tail in 1..12 {
        let text = logs(&["--tail", &tail.to_string()])?;
        check!(!text.contains("CANARY"), "the last {tail} lines: {text}");
    }
    for guess in ["key=C", "key=X", "canary-0123456789-canary"] {
        check_eq!(logs(&["--search", guess])?.trim(), "", "the lines with {guess}");
    }
    check_masked(&logs(&["--search", "key=***"])?)
}

fn check_followed_log(cluster: &Cluster) -> Result {
    let mut follower = cluster.cli().start(&["logs", "-p", PROJECT, "--follow"])?;
    let mut text = String::new();
    if let Some(mut stdout) = follower.stdout.take().map(BufReader::new) {
        while !text.contains("region=") && stdout.read_line(&mut text)? > 0 {}
    }
    follower.kill()?;
    follower.wait()?;
    check_masked(&text)
}

/// Fails a deployment in each way that copies an application's output into the cluster's state.
fn check_failures(cluster: &Cluster) -> Result {
    let failing = format!("{PRINT}; exit 1");
    for (version, settings) in [
        ("crash", vec![("processes.web.command", &*failing)]),
        ("release", vec![("release.command", &failing)]),
        ("smoke", vec![("smoke_test.command", &failing)]),
        ("unhealthy", vec![("env.NEVER_HEALTHY", "1")]),
        (
            "check",
            vec![("processes.queue.command", "./busybox sleep 600"), ("processes.queue.check", &failing)],
        ),
    ] {
        let app =
            settings.into_iter().try_fold(app(cluster, version)?, |app, (key, value)| app.set(key, value))?;
        let (output, deployment) = cluster.deploy(&app)?;
        check!(output.code != 0, "{version}: {output:#?}");
        check_masked(&(output.stdout + &output.stderr))?;
        check_masked(&output_of(cluster, &["deployments", "show", &deployment.number.to_string()])?)?;
    }
    Ok(())
}
