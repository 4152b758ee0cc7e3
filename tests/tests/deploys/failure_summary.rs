//! What the owner of a failed deployment sees: the failed check, its response, and the log up to the exit.

use temps_tests::app::App;
use temps_tests::clients::dashboard::{sign_in, url_at};
use temps_tests::clients::repository::Repository;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::json_str;
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT, with_cluster};
use temps_tests::error::{Result, TestError};
use temps_tests::{check, check_eq};

const ERROR_PAGE: &str = "<!doctype html><style>h1 { color: red }</style><h1>no such table: \x1b[31mcustomers</h1>\
                          <p>&lt;b&gt;key $API_KEY, password CANARY-pw, in $STAGE</p>";
const ERROR_PAGE_TEXT: [&str; 2] = ["no such table: customers", "<b>key ***, password ***, in rehearsal"];
const LAST_ERROR: &str = "ValueError: Missing staticfiles manifest entry";

/// Returns an application whose check gets `ERROR_PAGE` with status 500, and sets the secrets that the page shows.
fn failing_app(cluster: &Cluster, project: &str) -> Result<App> {
    cluster.set_secret(project, "production", "API_KEY", "CANARY-0123456789abcdef")?;
    cluster.set_secret(project, "production", "DATABASE_URL", "postgres://app:CANARY-pw@db/app")?;
    App::named(project, "v1")?
        .set("processes.web.instances", 1)?
        .env("HEALTH_STATUS", "500")?
        .env("STAGE", "rehearsal")?
        .env("HEALTH_BODY", ERROR_PAGE)
}

/// Makes the application log a stack trace just before it exits, which is after the deployment's failure was
/// recorded.
fn with_late_traceback(app: App) -> Result<App> {
    let frames = "  File \"views.py\", line 7, in index\n".repeat(30);
    app.set("deploy.stop_grace", "1m")?
        .env("EXIT_ON_TERM", "1000")?
        .env("LAST_WORDS", &format!("Traceback (most recent call last):\n{frames}{LAST_ERROR}"))
}

/// Returns what `temps deploy` prints about a first deployment that fails.
fn deploy_failing(cluster: &Cluster, app: &App) -> Result<String> {
    let output = cluster.cli().run(&["deploy", "-p", app.project(), &cluster.write_app(app)?, "-y"])?;
    check_eq!(output.code, 4, "{output:#?}");
    Ok(output.stderr)
}

fn check_contains(text: &str, expected: &[&str]) -> Result {
    for part in expected {
        check!(text.contains(part), "{part:?} is missing from:\n{text}");
    }
    Ok(())
}

fn check_shows_error_page(text: &str, project: &str) -> Result {
    check_contains(text, &[&format!("GET http://{project}.localhost/up answered 500:")])?;
    check_contains(text, &ERROR_PAGE_TEXT)?;
    check_eq!(text.matches("no such table").count(), 1, "{text}");
    for hidden in ["CANARY", "color: red", "<h1>", "[31m"] {
        check!(!text.contains(hidden), "{hidden:?} is in:\n{text}");
    }
    Ok(())
}

#[test]
fn failed_check_is_shown_whole() -> Result {
    with_cluster(Backend::Processes, shows_failed_check)
}

#[test]
#[ignore = "needs Docker"]
fn failed_check_is_shown_whole_on_containers() -> Result {
    with_cluster(Backend::Docker, shows_failed_check)
}

fn shows_failed_check(cluster: &mut Cluster) -> Result {
    let summary = deploy_failing(cluster, &failing_app(cluster, "silent")?.env("QUIET", "1")?)?;
    check_shows_error_page(&summary, "silent")?;
    check_contains(
        &summary,
        &[
            "the failed instance printed nothing",
            "Next      temps logs --deployment 1\n",
            "temps run -p silent -e production --deployment 1 -- COMMAND\n",
            "after `temps env set`, try again without a build: `temps restart -p silent -e production`",
        ],
    )?;
    check_who_sees_the_response(cluster)?;

    let app =
        App::named("picky", "v1")?.set("processes.web.instances", 1)?.env("HEALTH_HOST", "shop.test")?;
    check_contains(
        &deploy_failing(cluster, &with_late_traceback(app)?)?,
        &[
            "Response  GET http://picky.localhost/up answered 400:\n    | unexpected host: picky.localhost\n",
            "Traceback (most recent call last):",
            LAST_ERROR,
            "work finished, exiting with code 0\n",
        ],
    )
}

/// Checks that deployment 1's failed response is stored only in the instance's log, and that those who may read that
/// log see it through any node.
fn check_who_sees_the_response(cluster: &Cluster) -> Result {
    let viewer = cluster.cli_with_role("viewer", &["silent"])?;
    let stranger = cluster.cli_with_role("deployer", &["another"])?;
    for command in [
        &["deployments", "show", "1"][..],
        &["deployments", "show", "1", "--json"],
        &["logs", "--deployment", "1", "--tail", "1"],
        &["logs", "-p", "silent", "--instance", "i1"],
    ] {
        for endpoint in &viewer.endpoints {
            let viewer = viewer.clone().with_env("TEMPS_ENDPOINTS", endpoint);
            check_shows_error_page(&viewer.text(command)?, "silent")?;
        }
        let output = stranger.run(command)?;
        check!(output.code != 0 && !format!("{output:?}").contains("no such table"), "{output:#?}");
    }
    for command in [&["deployments", "list"][..], &["deployments", "timeline", "1"], &["status"], &["audit"]]
    {
        let value = cluster.cli().json(command)?;
        check!(!value.to_string().contains("no such table"), "{command:?} shows the body: {value}");
    }
    Ok(())
}

#[test]
fn git_push_shows_failed_check_whole() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let repository = Repository::init(cluster, "pushed")?;
        repository.commit(&with_late_traceback(failing_app(cluster, "pushed")?)?, "Begin")?;
        let output = repository.run(&["push", "temps", "main"])?;
        let text = String::from_utf8_lossy(&output.stderr);
        check!(!output.status.success(), "{text}");
        check_shows_error_page(&text, "pushed")?;
        check_contains(&text, &[LAST_ERROR, "temps logs --deployment 1"])
    })
}

#[test]
#[ignore = "needs Chromium"]
fn dashboard_shows_failed_check_whole() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        deploy_failing(cluster, &with_late_traceback(failing_app(cluster, "seen")?)?)?;
        let chrome = sign_in(cluster, "dora", 0)?;
        chrome.open(&url_at(cluster, 0, "/deployments/1"))?;
        let text = chrome.text(".failure")?;
        check_shows_error_page(&text, "seen")?;
        check_contains(&text, &[LAST_ERROR])
    })
}

#[test]
fn summary_reports_a_log_that_cannot_be_read() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        deploy_failing(cluster, &failing_app(cluster, "away")?)?;
        let detail = cluster.cli().json(&["deployments", "show", "1"])?;
        let name = json_str(&detail["instances"][0], "node");
        let node = cluster.nodes.iter_mut().find(|node| node.name == name);
        node.ok_or_else(|| TestError::new(format!("no node in {detail}")))?.kill()?;
        check_contains(
            &cluster.cli().text(&["deployments", "show", "1"])?,
            &["Request   GET http://away.localhost/up\n", "starting v1 on port", "cannot read the log: "],
        )
    })
}

/// An application that only takes time to warm up has no failed check in its log afterwards.
#[test]
fn response_leaves_the_log_when_the_instance_is_healthy() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let app = App::named("warm", "v1")?
            .set("processes.web.instances", 1)?
            .set("health.start_period", "1m")?
            .env("WARM_UP_MS", "5000")?;
        let number = cluster.deploy_detached(&app)?;
        let mut follower = cluster.cli().start(&["logs", "-f", "-p", "warm"])?;
        let finished = cluster.await_finished(number, DEPLOY_TIMEOUT);
        follower.kill()?;
        let followed = String::from_utf8_lossy(&follower.wait_with_output()?.stdout).into_owned();
        check_eq!(finished?.phase, "succeeded", "the deployment");
        check_eq!(followed.matches("warm.localhost/up answered 503:").count(), 1, "{followed}");
        let log = cluster.cli().text(&["logs", "-p", "warm"])?;
        check!(log.contains("listening") && !log.contains("health check"), "{log}");
        Ok(())
    })
}
