//! Dashboard tests that use a real browser.

use std::time::Duration;

use serde_json::Value;
use temps_tests::app::App;
use temps_tests::clients::chrome::Chrome;
use temps_tests::clients::dashboard::{sign_in, url_at};
use temps_tests::clients::http_client;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, with_cluster};
use temps_tests::error::{Result, TestError};
use temps_tests::{check, check_eq, wait};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the browser's console errors, except those caused by unavailable nodes.
fn console_errors(chrome: &Chrome) -> Result<Vec<String>> {
    let mut errors = chrome.console_errors()?;
    errors.retain(|line| !line.contains("net::ERR_") && !line.contains("status of 503"));
    Ok(errors)
}

/// Checks that the page and the CLI show the same timeline.
fn check_timelines_match(cluster: &Cluster, chrome: &Chrome, number: u64) -> Result {
    let page_events = chrome.evaluate(
        "return [...document.querySelectorAll('.events .text')]
             .sort((a, b) => a.dataset.place - b.dataset.place).map(text => text.textContent)",
    )?;
    let timeline = cluster.cli().json(&["deployments", "timeline", &number.to_string()])?;
    let cli_events: Vec<Value> =
        timeline["events"].as_array().into_iter().flatten().map(|event| event["text"].clone()).collect();
    check!(cli_events.len() > 5, "{cli_events:?}");
    check_eq!(page_events, Value::Array(cli_events), "the timeline on the page and in the CLI");
    Ok(())
}

/// A user watches a deployment, the node serving the page dies, and the page fails over to another node. The
/// user then rolls back.
#[test]
#[ignore = "needs Chromium"]
fn dashboard_fails_over_when_its_node_is_lost() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let serving_node = cluster.leader()?;
        let chrome = sign_in(cluster, "dora", serving_node)?;
        let first_deployment = cluster.deploy_ok(&App::named("seen", "v1")?)?;
        let second_number =
            cluster.deploy_detached(&App::named("seen", "v2")?.set("rollback.watch", "10s")?)?;
        chrome.open(&url_at(cluster, serving_node, &format!("/deployments/{second_number}")))?;
        chrome.await_text("h1", "Deploying")?;
        chrome.click("form[data-form=PauseDeployment] button")?;
        chrome.await_text(".lead p", "paused by dora")?;

        let cookies = chrome.cookies()?;
        let session = cookies.iter().find(|cookie| cookie["name"] == "__Host-temps");
        let session = session.ok_or_else(|| TestError::new(format!("no session cookie in {cookies:?}")))?;
        for (attribute, value) in
            [("secure", true.into()), ("httpOnly", true.into()), ("path", Value::from("/"))]
        {
            check_eq!(session[attribute], value, "{session}");
        }

        // The page reloads static files that failed to load.
        chrome.block_urls(&["*/static/*"])?;
        chrome.open(&url_at(cluster, serving_node, "/"))?;
        check!(!chrome.text("footer")?.contains("Pause updates"), "the script was not blocked");
        chrome.block_urls(&[])?;
        chrome.await_text("footer", "Pause updates")?;

        // Form input survives live updates of the page.
        chrome.open(&url_at(cluster, serving_node, "/projects/seen/production/variables"))?;
        chrome.fill_input("textarea[name=value]", "half typed")?;
        chrome.click("form[data-form=SetVariable] label")?;
        cluster.cli().json(&["env", "set", "-p", "seen", "MEANWHILE=1"])?;
        chrome.await_text("main", "MEANWHILE")?;
        check_eq!(
            chrome.evaluate("return document.querySelector('textarea[name=value]').value")?,
            "half typed",
            "the form input was lost"
        );
        chrome.open(&url_at(cluster, serving_node, &format!("/deployments/{second_number}")))?;
        chrome.await_text(".lead p", "paused by dora")?;

        cluster.nodes[serving_node].kill()?;
        let killed_node_url = url_at(cluster, serving_node, "");
        wait::until("the page to fail over to another node", TIMEOUT, || {
            chrome.url().is_ok_and(|url| !url.as_str().starts_with(&killed_node_url))
        })?;
        check_eq!(chrome.url()?.path(), format!("/deployments/{second_number}"), "the path after failover");
        chrome.await_text(".lead p", "paused by dora")?;
        chrome.await_text(".cluster", "2 of 3 nodes up")?;
        chrome.click("form[data-form=ResumeDeployment] button")?;
        // The page updates without a reload.
        chrome.await_text("h1", "is live")?;
        check_timelines_match(cluster, &chrome, second_number)?;
        cluster.heal()?;
        chrome.check_tables_fit()?;

        let current_url = chrome.url()?;
        chrome.open(current_url.join(&format!("/deployments/{}", first_deployment.number))?.as_str())?;
        chrome.click("form[data-form=RollBackTo] button")?;
        chrome.await_text("h1", &format!("(deployment #{})?", first_deployment.number))?;
        chrome.click("form button")?;
        chrome.await_text("h1", "is live")?;
        let rollback_number = chrome
            .url()?
            .path()
            .rsplit('/')
            .next()
            .and_then(|number| number.parse().ok())
            .unwrap_or_default();
        check_timelines_match(cluster, &chrome, rollback_number)?;
        let edge = cluster.edges()[0].address;
        let page = http_client::get(edge, "seen.localhost", "/")?;
        check_eq!(page.version(), "v1", "{page:?}");
        check_eq!(console_errors(&chrome)?, Vec::<String>::new(), "browser console errors");
        check_cross_origin_post(cluster, &chrome)
    })
}

/// A cross-origin POST is rejected, even with the session cookie and a valid CSRF token.
fn check_cross_origin_post(cluster: &Cluster, chrome: &Chrome) -> Result {
    let number = cluster.deploy_detached(&App::named("seen", "v3")?.set("rollback.watch", "60s")?)?;
    chrome.open(&url_at(cluster, 0, &format!("/deployments/{number}")))?;
    chrome.await_text("h1", "Watching")?;
    chrome.click("form[data-form=CancelDeployment] button")?;
    chrome.await_text("h1", "Cancel deployment")?;
    let target = url_at(cluster, 1, "/forms/CancelDeployment");
    let script = format!(
        "const body = new URLSearchParams(new FormData(document.querySelector('#question')));
         return fetch('{target}', {{ method: 'POST', mode: 'no-cors', credentials: 'include', body }}).then(() => 'sent')"
    );
    check_eq!(chrome.evaluate(&script)?, "sent", "the request could not be sent");
    let audit = cluster.cli().text(&["audit"])?;
    check!(!audit.contains("deployment cancel"), "a cross-origin request cancelled the deployment: {audit}");
    chrome.click("#question button")?;
    cluster.await_finished(number, TIMEOUT)?;
    chrome.await_text("h1", "was cancelled")
}

/// Without a quorum, the page shows a warning and refuses changes, then recovers automatically. A disabled
/// user is redirected to the sign-in page.
#[test]
#[ignore = "needs Chromium"]
fn dashboard_reports_lost_quorum_and_signs_out_disabled_user() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let leader = cluster.leader()?;
        let chrome = sign_in(cluster, "olga", leader)?;
        cluster.deploy_ok(&App::named("lonely", "v1")?)?;
        let scale_form = "form[data-form=Scale]";
        chrome.open(&url_at(cluster, leader, "/projects/lonely/production"))?;
        chrome.await_text("main", "lonely")?;
        for other in (0..cluster.nodes.len()).filter(|node| *node != leader) {
            cluster.nodes[other].kill()?;
        }
        chrome.await_text(".strip", "No quorum: data may be stale and changes are disabled")?;
        chrome.await_text("main", "lonely")?;
        chrome.click(".more summary")?;
        chrome.fill_input(&format!("{scale_form} input[name='instances.web']"), "4")?;
        chrome.click(&format!("{scale_form} button"))?;
        chrome.await_text(".errors", "this node has no quorum")?;
        chrome.open(&url_at(cluster, leader, "/projects/lonely/production"))?;
        chrome.await_text(".strip", "No quorum")?;
        cluster.heal()?;
        chrome.await_text(".cluster", "3 nodes up")?;
        check_eq!(cluster.instances("lonely")?.len(), 3, "the refused scale request took effect");

        cluster.cli().text(&["people", "set", "olga", "--disable"])?;
        wait::until("the disabled user to be redirected to the sign-in page", TIMEOUT, || {
            chrome.url().is_ok_and(|url| url.path() == "/sign-in")
        })?;
        check_eq!(console_errors(&chrome)?, Vec::<String>::new(), "browser console errors");
        Ok(())
    })
}

/// HTML in log lines, reasons and messages is rendered as text.
#[test]
#[ignore = "needs Chromium"]
fn dashboard_escapes_untrusted_html() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let chrome = sign_in(cluster, "eve", 0)?;
        let payload = "<script>window.hacked = 1</script><img src=x onerror='window.hacked = 2'>";
        let print_command = format!("printf '%s\\n' \"{payload}\"");
        let app = |version: &str, next_command: &str| {
            App::named("bold", version)?
                .set("processes.web.command", format!("{print_command}; {next_command}"))
        };
        cluster.deploy_ok(&app("v1", "exec ./hello")?)?;
        let (output, failed_deployment) = cluster.deploy(&app("v2", "exit 3")?)?;
        check_eq!(output.code, 3, "{output:#?}");
        let number = failed_deployment.number;
        let args = ["maintenance", "on", "-p", "bold", "--message", payload];
        let output = cluster.cli().run(&args)?;
        check_eq!(output.code, 0, "{output:#?}");
        for path in
            ["/projects/bold/production/logs", "/projects/bold/production", &format!("/deployments/{number}")]
        {
            chrome.open(&url_at(cluster, 0, path))?;
            chrome.await_text("main", "<script>window.hacked = 1</script>")?;
            // Check again after the script has re-rendered the page.
            chrome.evaluate("document.querySelector('main').dataset.stale = '1'")?;
            cluster.cli().json(&["tokens", "create", &format!("t{}", path.len()), "--role", "viewer"])?;
            wait::until("the page to be re-rendered", TIMEOUT, || {
                chrome
                    .evaluate("return document.querySelector('main').dataset.stale ?? ''")
                    .is_ok_and(|stale| stale == "")
            })?;
            check_eq!(chrome.evaluate("return window.hacked ?? 0")?, 0, "{path}");
        }
        check_eq!(console_errors(&chrome)?, Vec::<String>::new(), "browser console errors");
        Ok(())
    })
}
