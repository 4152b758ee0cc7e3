//! Tests for the log pages.

use temps_core::command::{Action, Command};
use temps_core::model::{DeploymentId, EnvironmentId, NodeId, RELEASE_PROCESS, ReleaseId};
use temps_wire::client::Api;
use temps_wire::proto::LogsRequest;

use super::super::cluster::{Cluster, deploy, deploy_build};
use super::super::logs::{report_failure, start_instance};
use super::Browser;

const LOGS_PATH: &str = "/projects/shop/production/logs";

/// Counts the log lines with the given text on a page.
fn count_lines(page: &str, text: &str) -> usize {
    page.matches(&format!("<span>{text}</span></li>")).count()
}

#[tokio::test]
async fn noisy_instance_does_not_hide_quiet_one() {
    let cluster = Cluster::start(2).await;
    deploy(&cluster.client(), "v1").await;
    start_instance(&cluster, 0, 1).await;
    start_instance(&cluster, 1, 2).await;
    cluster.nodes[1].logs.write(2, 1, "quiet");
    for wall_ms in 10..1_000 {
        cluster.nodes[0].logs.write(1, wall_ms, "chatty");
    }
    let browser = Browser::sign_in(&cluster).await;
    let page = browser.get(LOGS_PATH).await.text;
    assert_eq!(
        (count_lines(&page, "quiet"), count_lines(&page, "chatty")),
        (1, 100),
        "the page should show as many lines as `temps logs`"
    );
    assert!(page.contains("0 warning lines</a> in the last 100 lines per instance"), "{page}");
    assert!(page.contains("Shown: 100 from i1 on node-1, 1 from i2 on node-2"), "{page}");
    let page = browser.get(&format!("{LOGS_PATH}?process=&lines=7")).await.text;
    assert_eq!((count_lines(&page, "quiet"), count_lines(&page, "chatty")), (1, 7));
    cluster.write(Command::Liveness { lost: vec![NodeId(2)], returned: Vec::new() }).await;
    let page = browser.get(LOGS_PATH).await.text;
    assert!(page.contains("Logs unavailable (node lost): i2 on node-2"), "{page}");
}

#[tokio::test]
async fn detects_and_filters_log_levels() {
    let cluster = Cluster::start(1).await;
    deploy(&cluster.client(), "v1").await;
    start_instance(&cluster, 0, 1).await;
    for (wall_ms, text) in
        [(1, "ERROR no coupons"), (2, "  at Cart.total"), (3, "GET / 200"), (4, "WARN slow")]
    {
        cluster.nodes[0].logs.write(1, wall_ms, text);
    }
    let browser = Browser::sign_in(&cluster).await;
    let page = browser.get(LOGS_PATH).await.text;
    assert!(page.contains("2 error lines</a>") && page.contains("1 warning line</a>"), "{page}");
    assert!(page.contains("<li class=\"err\">") && page.contains("<li class=\"warn\">"), "{page}");
    let page = browser.get(&format!("{LOGS_PATH}?level=error&q=COUPON")).await.text;
    assert_eq!(
        (
            count_lines(&page, "ERROR no coupons"),
            count_lines(&page, "GET / 200"),
            count_lines(&page, "WARN slow")
        ),
        (1, 0, 0)
    );
    assert!(page.contains("name=\"q\" type=\"search\" value=\"COUPON\""), "{page}");
    assert_eq!(browser.get(&format!("{LOGS_PATH}?level=loud")).await.status, 400);
}

#[tokio::test]
async fn node_returns_lines_of_every_instance_when_over_limit() {
    let cluster = Cluster::start(1).await;
    deploy(&cluster.client(), "v1").await;
    start_instance(&cluster, 0, 1).await;
    start_instance(&cluster, 1, 1).await;
    for wall_ms in 0..10_500 {
        cluster.nodes[0].logs.write(1, wall_ms, "chatty");
    }
    cluster.nodes[0].logs.write(2, 1, "quiet");
    let request = LogsRequest {
        project: "shop".to_owned(),
        environment: "production".to_owned(),
        tail: 20_000,
        ..LogsRequest::default()
    };
    let client = cluster.client();
    let response = client.send(&request, Api::logs);
    let mut response = response.await.unwrap();
    let mut texts = Vec::new();
    while let Some(line) = response.message().await.unwrap() {
        texts.push(line.text);
    }
    assert_eq!(texts.iter().filter(|text| ***text == *b"quiet").count(), 1, "among {} lines", texts.len());
}

#[tokio::test]
async fn release_command_is_always_selectable() {
    let cluster = Cluster::start(1).await;
    deploy(&cluster.client(), "v1").await;
    start_instance(&cluster, 0, 1).await;
    cluster
        .apply_plan(vec![Action::Start {
            environment: EnvironmentId(1),
            deployment: Some(DeploymentId(1)),
            release: ReleaseId(1),
            process: RELEASE_PROCESS.to_owned(),
            slot: 0,
            node: NodeId(1),
            reason: None,
        }])
        .await;
    cluster.nodes[0].logs.write(1, 1, "of web");
    cluster.nodes[0].logs.write(2, 2, "of the command");
    let browser = Browser::sign_in(&cluster).await;
    let page = browser.get(&format!("{LOGS_PATH}?process=release&lines=")).await.text;
    assert_eq!((count_lines(&page, "of web"), count_lines(&page, "of the command")), (0, 1), "{page}");
    assert!(page.contains("<option value=\"release\" selected>"), "{page}");
    let page = browser.get(LOGS_PATH).await.text;
    assert!(page.contains("<option value=\"release\">") && page.contains("<option>web</option>"), "{page}");
}

#[tokio::test]
async fn truncated_build_log_shows_notice_and_cli_command() {
    let cluster = Cluster::start(1).await.with_containers().await;
    let number = deploy_build(&cluster.client(), "source").await;
    let id = DeploymentId(number);
    let build_action = Action::Build { deployment: id, node: NodeId(1) };
    cluster.apply_plan(vec![Action::Begin { deployment: id }, build_action]).await;
    let browser = Browser::sign_in(&cluster).await;
    let path = format!("/deployments/{number}/log");
    let cli_command = format!("temps deployments logs {number}");
    for wall_ms in 0..2_000 {
        cluster.nodes[0].build_logs.write(number, wall_ms, "step");
    }
    let page = browser.get(&path).await.text;
    assert!(
        count_lines(&page, "step") == 2_000 && !page.contains(&cli_command),
        "the log should not be truncated yet"
    );
    cluster.nodes[0].build_logs.write(number, 2_000, "last");
    let page = browser.get(&path).await.text;
    assert_eq!((count_lines(&page, "step"), count_lines(&page, "last")), (1_999, 1));
    assert!(
        page.contains("Showing the last 2000 lines") && page.contains(&cli_command),
        "{}",
        &page[..3_000]
    );
}

/// Returns the target of the last link before `text`.
fn link_to(page: &str, text: &str) -> String {
    let (_, link) = page.split_once(text).unwrap().0.rsplit_once("<a href=\"").unwrap();
    link.split('"').next().unwrap().replace("&#38;", "&")
}

#[tokio::test]
async fn failed_path_links_to_its_traceback_and_to_earlier_matches() {
    let cluster = Cluster::start(1).await;
    deploy(&cluster.client(), "v1").await;
    let yesterday = temps_ledger::wall_clock() - temps_core::model::DAY;
    for (at, text) in [(yesterday, "TypeError: first"), (yesterday + 9_000, "TypeError: second")] {
        cluster.nodes[0].logs.write(1, at, text);
        report_failure(&cluster, 0, at + 10);
    }
    let browser = Browser::sign_in(&cluster).await;
    let page = browser.get("/projects/shop/production/requests").await.text;
    let page = browser.get(&format!("{}&lines=1", link_to(&page, "<code>POST /checkout"))).await.text;
    assert_eq!(
        (count_lines(&page, "TypeError: first"), count_lines(&page, "TypeError: second")),
        (0, 1),
        "{page}"
    );
    let page = browser.get(&format!("{LOGS_PATH}{}", link_to(&page, "Show earlier ones"))).await.text;
    assert_eq!(
        (count_lines(&page, "TypeError: first"), count_lines(&page, "TypeError: second")),
        (1, 0),
        "{page}"
    );
    for tab in ["logs", "requests"] {
        let page = browser
            .get(&format!("/projects/shop/production/{tab}?since=soon&time_zone=Asia/Tokyo"))
            .await
            .text;
        assert!(page.contains("is not a time") && page.contains("value=\"soon\""), "{page}");
    }
}
