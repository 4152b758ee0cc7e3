use std::time::{Duration, Instant};

use serde_json::{Value, json};
use temps_core::model::EventKind;
use temps_wire::proto::{Deployment, EnvironmentStatus, Node, StageDurations};

use super::{TestUser, detail, event};
use crate::screen::testing::CapturedOutput;

const LIVE_LINES: &str = "\
r7 is live at http://my-app.localhost:8081/ after 26s
14:31:01  All containers replaced, watching for 2m
";

/// Returns a user whose deployment has gone live, and is now in `phase`.
async fn user_with_live_release(phase: &str) -> TestUser {
    let user = TestUser::new().await;
    user.write_file("temps.toml", "[project]\nname = \"my-app\"\n[processes.web]\ncommand = \"./server\"\n");
    let mut cluster = user.cluster();
    cluster.events = vec![event(1, "watching", &EventKind::Watching { duration: 120_000 })];
    cluster.deployment_detail.events = cluster.events.clone();
    cluster.deployment_detail.deployment = Some(Deployment {
        ended: phase != "watching",
        created_ms: 52_237_000,
        duration_ms: 144_000,
        live_after_ms: Some(26_000),
        stages: Some(StageDurations {
            upload_ms: Some(2_000),
            queue_ms: Some(0),
            build_ms: Some(15_000),
            copy_ms: Some(1_000),
            release_command_ms: None,
            rollout_ms: Some(8_000),
        }),
        path_prefix: Some("/".to_owned()),
        ..detail(phase).deployment.unwrap()
    });
    cluster.keep_stream_open = phase == "watching";
    let hosts = vec!["my-app.localhost".to_owned()];
    cluster.environments = vec![EnvironmentStatus { hosts, ..EnvironmentStatus::default() }];
    let (status, edge_http) = ("up".to_owned(), "0.0.0.0:8081".to_owned());
    cluster.nodes = vec![Node { status, edge_http, runtime: "process".to_owned(), ..Node::default() }];
    drop(cluster);
    user
}

#[tokio::test]
async fn prints_url_when_release_goes_live_and_keeps_watching() {
    let user = user_with_live_release("watching").await;
    let time_out_once_live = async |stderr: CapturedOutput| {
        let start = Instant::now();
        while !stderr.text().contains(LIVE_LINES) {
            assert!(start.elapsed() < Duration::from_secs(120), "{}", stderr.text());
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(3_600)).await;
        tokio::time::resume();
    };
    let output = user.run_beside(&["deploy", "-y", "--timeout", "1h"], time_out_once_live).await;
    assert!(output.code == 5 && output.stderr.contains(LIVE_LINES), "{output:?}");
    assert!(user.cluster().deploys[0].upload_ms.is_some());
}

#[tokio::test]
async fn until_live_returns_during_the_watch_period() {
    let user = user_with_live_release("watching").await;
    for command in ["deploy -y", "deployments rollback -y", "deployments redeploy 41 -y"] {
        let output = user.run(&format!("{command} --until-live")).await;
        assert_eq!(
            (output.code, output.stdout.as_str()),
            (0, "Deployment #42 of my-app (production) is watching. r7 is live after 26s.\n")
        );
        assert!(output.stderr.contains(LIVE_LINES) && output.stderr.contains("keeps watching"), "{output:?}");
    }
    for (command, field) in [("deploy -y", "phase"), ("deployments watch 42", "kind")] {
        let output = user.run(&format!("{command} --until-live --json")).await;
        let value: Value = serde_json::from_str(&output.stdout).unwrap();
        assert_eq!((output.code, &value[field]), (0, &json!("watching")));
    }
}

#[tokio::test]
async fn until_live_reports_a_release_that_is_no_longer_live() {
    let user = user_with_live_release("rolled_back").await;
    let output = user.run("deployments watch 42 --until-live").await;
    assert!(output.code == 3 && !output.stderr.contains("r7 is live"), "{output:?}");
}

#[tokio::test]
async fn summary_splits_the_time_and_excludes_the_watch_period() {
    let user = user_with_live_release("succeeded").await;
    let stages = "upload 2s, build 15s, copy 1s, rollout 8s\n";
    let output = user.run("deploy -y").await;
    assert!(
        output.stdout.ends_with("r7 is live after 26s.\n") && output.stderr.contains(stages),
        "{output:?}"
    );
    assert!(user.run("deployments show 42").await.stdout.contains(stages));
    let value: Value = serde_json::from_str(&user.run("deployments show 42 --json").await.stdout).unwrap();
    assert_eq!(
        json!([value["duration_ms"], value["live_after_ms"], value["stages"]["copy_ms"]]),
        json!([144_000, 26_000, 1_000])
    );

    // An older cluster records no timings.
    if let Some(deployment) = &mut user.cluster().deployment_detail.deployment {
        (deployment.live_after_ms, deployment.stages) = (None, None);
    }
    let output = user.run("deploy -y").await;
    assert!(
        output.stdout.ends_with("r7 is live after 24s.\n") && !output.stderr.contains("rollout"),
        "{output:?}"
    );
}
