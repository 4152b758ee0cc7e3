//! Incidents in which Temps itself could harm an application, or overrule its operator. The simulation has more cases.

use std::time::Duration;

use http::Method;
use temps_tests::app::App;
use temps_tests::clients::dashboard::{sign_in, url_at};
use temps_tests::clients::http_client::{self, HttpClient};
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT, with_cluster};
use temps_tests::error::Result;
use temps_tests::load::{Load, RequestMix};
use temps_tests::{check, check_eq, parallel, wait};

const HOST: &str = "hello.localhost";

fn app(version: &str) -> Result<App> {
    App::quick(version)?.set("processes.web.instances", 2)
}

fn live_variable(cluster: &Cluster, name: &str) -> Result<(String, String)> {
    let page = http_client::get(cluster.nodes[0].config.edge_addr, HOST, "/env")?;
    let variables: serde_json::Value = serde_json::from_slice(&page.body)?;
    Ok((page.version().to_owned(), variables[name].as_str().unwrap_or_default().to_owned()))
}

#[test]
#[ignore = "slow"]
fn long_requests_finish() -> Result {
    with_cluster(Backend::Processes, check_long_requests_finish)
}

/// The requests occupy all threads, so the health check times out. They outlast the drain timeout too.
fn check_long_requests_finish(cluster: &mut Cluster) -> Result {
    let app = |version| {
        let app = app(version)?.set("processes.web.instances", 1)?.env("THREADS", "8")?;
        app.set("health.timeout", "2s")?
            .set("deploy.drain_timeout", "2s")?
            .set("processes.web.response_timeout", "1m")
    };
    let cluster = &*cluster;
    let post = |count| {
        parallel::all(count, |n| {
            let mut client = HttpClient::connect(cluster.nodes[n % 3].config.edge_addr, HOST)?
                .with_timeout(DEPLOY_TIMEOUT);
            check_eq!(
                client.send(Method::POST, "/slow?ms=25000", &[], "")?.status,
                200,
                "the status of request {n}"
            );
            Ok(())
        })
    };
    cluster.deploy_ok(&app("v1")?)?;
    post(8)?;
    cluster.await_settled("hello", 1, "v1")?;
    let (_, deployment) = parallel::both(|| post(3), || cluster.deploy_ok(&app("v2")?))?;
    check!(deployment.timeline().contains("Zero errors"), "{}", deployment.timeline());
    check_eq!(cluster.cli().text(&["status", "--check"])?.trim(), "ok", "the status");
    Ok(())
}

#[test]
#[ignore = "slow"]
fn broken_home_page_rolls_a_site_without_visitors_back() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        cluster.deploy_ok(&app("v1")?)?;
        let (output, deployment) =
            cluster.deploy(&app("v2")?.env("ERROR_FRACTION", "100")?.set("rollback.watch", "30s")?)?;
        check!(output.code == 3 && deployment.reason.contains("home page"), "{}", deployment.timeline());
        cluster.await_settled("hello", 2, "v1")
    })
}

#[test]
#[ignore = "needs Chromium"]
fn operator_keeps_a_release() -> Result {
    let cluster = Cluster::start(Backend::Processes)?;
    let (cli, watched) = (cluster.cli(), |version| app(version)?.set("rollback.watch", "10m"));
    let number = cluster.deploy_detached(&watched("v1")?)?;
    cluster.await_deployment(number, "the watch period", DEPLOY_TIMEOUT, |d| d.has_event("watching"))?;
    let answer = cli.text(&["deployments", "keep", &number.to_string()])?;
    check!(answer.contains("is kept"), "{answer}");
    check_eq!(cluster.await_finished(number, DEPLOY_TIMEOUT)?.phase, "succeeded", "the promoted deployment");

    let load = Load::start(cluster.edges(), RequestMix::short_requests(HOST));
    let path = cluster.write_app(&watched("v2")?.env("ERROR_FRACTION", "60")?)?;
    let output = cli.run(&["deploy", "-p", "hello", &path, "-y", "--no-rollback"])?;
    check!(
        output.code == 4 && output.stderr.contains("r2 stays") && !output.stderr.contains(" 0 failed"),
        "{output:?}"
    );
    let status = cli.run(&["status", "--check"])?;
    check!(
        status.code == 9 && status.stdout.contains("keep 2") && status.stdout.contains("--to 1"),
        "{status:?}"
    );

    let chrome = sign_in(&cluster, "dora", 0)?;
    chrome.open(&url_at(&cluster, 0, "/deployments/2"))?;
    chrome.click_and_confirm("form[data-form=KeepRelease] button")?;
    chrome.await_text("main", "dora")?;
    cluster.await_deployment(2, "the promotion", DEPLOY_TIMEOUT, |d| d.has_event("release_promoted"))?;
    wait::until("monitoring to report the failures", DEPLOY_TIMEOUT * 2, || {
        cli.run(&["status", "--check"])
            .is_ok_and(|status| status.code == 9 && !status.stdout.contains("deployments keep"))
    })?;
    load.stop()?;
    check_eq!(cluster.instances("hello")?.iter().filter(|i| i.release == 2).count(), 2, "instances of r2");
    drop(chrome);
    cluster.close()
}

#[test]
fn rollback_keeps_a_rotated_secret_and_a_failed_one_can_be_withdrawn() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let cli = cluster.cli();
        let run = |command: &str| {
            cli.run(&[&command.split(' ').collect::<Vec<_>>()[..], &["-p", "hello"]].concat())
        };
        let await_live = |version: &str, key: &str| {
            let expected = (version.to_owned(), key.to_owned());
            wait::until(version, Duration::from_secs(10), || {
                live_variable(cluster, "KEY").is_ok_and(|live| live == expected)
            })
        };
        cluster.set_secret("hello", "production", "KEY", "revoked")?;
        for version in ["v1", "v2"] {
            cluster.deploy_ok(&app(version)?.set("processes.web.instances", 1)?)?;
        }
        cluster.set_secret("hello", "production", "KEY", "rotated")?;
        check_eq!(run("restart -y")?.code, 0, "the rotation");
        let output = run("deployments rollback -y")?;
        check!(output.code == 0 && output.stderr.contains("Keeps     the new value of KEY"), "{output:?}");
        await_live("v1", "rotated")?;

        cluster.set_secret("hello", "production", "EXIT_AT_ONCE", "1")?;
        check_eq!(run("restart -y")?.code, 3, "the restart with a wrong value");
        let status = run("status --check")?;
        check!(
            status.code == 9 && status.stdout.contains("temps secrets withdraw EXIT_AT_ONCE"),
            "{status:?}"
        );
        check_eq!(run("secrets withdraw EXIT_AT_ONCE")?.code, 0, "the withdrawal");
        check_eq!(run("status --check")?.code, 0, "the status after the withdrawal");

        check_eq!(run("deployments rollback --to 2 --restore-secrets -y")?.code, 0, "the second rollback");
        await_live("v2", "revoked")
    })
}
