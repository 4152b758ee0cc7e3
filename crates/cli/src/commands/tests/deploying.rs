use std::time::Duration;

use temps_core::model::{EventKind, Source, Spec};
use temps_wire::client::Client;
use temps_wire::codec;
use temps_wire::proto::{DeploymentPreview, EventId, ProcessPreview};
use tonic::Status;

use super::{SUCCESS_TIMELINE, TestUser, detail, event, fake_cluster, success_events};
use crate::exit::Code;
use crate::screen::OutputOptions;
use crate::screen::testing::screen;
use crate::watch::{EventOutput, FollowOptions, follow};

const TEMPS_TOML: &str =
    "[project]\nname = \"my-app\"\n[processes.web]\ncommand = \"./server\"\ninstances = 3\n";

async fn user_with_app() -> TestUser {
    let user = TestUser::new().await;
    user.write_file("temps.toml", TEMPS_TOML);
    user.write_file("server", "#!/bin/sh\n");
    user.write_file("big", &"0123456789abcdef".repeat(40_000));
    user.cluster().events = success_events();
    user.cluster().deployment_detail = detail("succeeded");
    user
}

#[tokio::test]
async fn deploys_directory_end_to_end() {
    let user = user_with_app().await;
    let output = user.run("deploy -y").await;
    assert_eq!(output.code, 0, "{output:?}");
    assert_eq!(output.stdout, "Deployment #42 of my-app (production) succeeded: r7 is live after 6s.\n");
    let (preamble, timeline) = output.stderr.split_once("Deployment #42 accepted\n").unwrap();
    assert_eq!(timeline, SUCCESS_TIMELINE);
    assert!(preamble.starts_with("Packed 3 files ("), "{preamble}");
    assert!(preamble.contains("stored on n1, n2"), "{preamble}");

    let deploy = user.cluster().deploys[0].clone();
    assert_eq!((deploy.project.as_str(), deploy.environment.as_str()), ("my-app", "production"));
    let source: Source = codec::decode(&deploy.source).unwrap();
    let Source::Bundle { bundle } = &source else { panic!("{source:?}") };
    assert!(user.cluster().bundles.contains(&bundle.digest), "the bundle was uploaded intact");
    let spec: Spec = codec::decode(&deploy.spec).unwrap();
    assert_eq!((spec.processes["web"].command.as_str(), spec.processes["web"].instances), ("./server", 3));

    // Deploying the same content again uploads nothing, and each request has its own idempotency key.
    let output = user.run("deploy . -e staging").await;
    assert_eq!(output.code, 0, "staging needs no confirmation: {output:?}");
    assert!(output.stderr.contains("The cluster already has this bundle"), "{}", output.stderr);
    let changes: Vec<(&str, String)> = user.cluster().mutating_calls.clone();
    assert_eq!(
        changes.iter().map(|(method, _)| *method).collect::<Vec<_>>(),
        ["put_bundle", "deploy", "deploy"]
    );
    assert!(changes.iter().all(|(_, key)| key.len() == 32) && changes[1].1 != changes[2].1, "{changes:?}");
}

#[tokio::test]
async fn production_changes_require_yes_flag_without_terminal() {
    let user = user_with_app().await;
    for line in ["deploy", "deployments rollback", "deployments cancel 42"] {
        let output = user.run(line).await;
        assert_eq!((output.code, output.stdout.as_str()), (2, ""), "{line}: {output:?}");
        assert!(output.stderr.contains("add -y (or set TEMPS_YES=1)"), "{line}: {output:?}");
    }
    assert!(user.cluster().mutating_calls.is_empty());
}

#[tokio::test]
async fn prompts_for_confirmation_on_terminal() {
    let mut user = user_with_app().await;
    user.is_terminal = true;
    user.stdin = "n\n".to_owned();
    let output = user.run("deployments rollback -p my-app --to 41").await;
    assert_eq!(output.code, 1);
    assert!(
        output
            .stderr
            .starts_with("Roll my-app (production) back to the release of deployment #41? (cluster at"),
        "{output:?}"
    );
    assert!(user.cluster().mutating_calls.is_empty());
    user.stdin = "y\n".to_owned();
    assert_eq!(user.run("deployments rollback -p my-app --to 41").await.code, 0);
    assert_eq!(user.cluster().rollbacks[0].to, Some(41));
}

#[tokio::test]
async fn exit_code_reflects_final_phase() {
    let user = user_with_app().await;
    for (phase, code) in
        [("succeeded", 0), ("rolled_back", 3), ("cancelled", 3), ("failed", 4), ("superseded", 6)]
    {
        user.cluster().deployment_detail = detail(phase);
        for line in ["deploy -y", "deployments rollback -y", "deployments watch 42"] {
            let output = user.run(line).await;
            assert_eq!(output.code, code, "{line} {phase}: {output:?}");
            if phase == "rolled_back" {
                assert!(output.stderr.contains("failed and was rolled back to r6."), "{output:?}");
                assert!(output.stderr.contains("Next      temps logs --deployment 42"), "{output:?}");
            }
        }
    }
}

#[tokio::test]
async fn watch_resumes_after_losing_its_node() {
    let user = TestUser::with_cluster(fake_cluster::start(2).await);
    user.cluster().events = success_events();
    user.cluster().deployment_detail = detail("succeeded");
    user.cluster().event_disconnects = vec![2, 0, 3];
    let output = user.run("deployments watch 42").await;
    assert_eq!(output.code, 0, "{output:?}");
    assert_eq!(
        output.stdout,
        format!("{SUCCESS_TIMELINE}Deployment #42 of my-app (production) succeeded: r7 is live after 6s.\n")
    );
    let event_id = |index| Some(EventId { index, place: 0 });
    assert_eq!(user.cluster().watch_cursors, [None, event_id(2), event_id(2), event_id(5)]);
}

#[tokio::test]
async fn json_output_is_one_object_or_one_event_per_line() {
    let user = user_with_app().await;
    let output = user.run("deploy -y --json").await;
    let value: serde_json::Value = serde_json::from_str(&output.stdout).unwrap();
    assert_eq!((value["deployment"].as_u64(), value["phase"].as_str()), (Some(42), Some("succeeded")));
    assert_eq!(output.stdout.lines().count(), 1);

    for line in ["deploy -y --json --watch", "deployments watch 42 --json"] {
        let output = user.run(line).await;
        let kinds: Vec<String> = output
            .stdout
            .lines()
            .map(|line| {
                serde_json::from_str::<serde_json::Value>(line).unwrap()["kind"].as_str().unwrap().to_owned()
            })
            .collect();
        assert_eq!(
            kinds,
            ["starting", "healthy", "admitted", "draining", "drained", "removed", "ended"],
            "{line}"
        );
    }
    let first_line = user.run("deployments watch 42 --json").await.stdout.lines().next().unwrap().to_owned();
    assert_eq!(
        first_line,
        r#"{"deployment":42,"id":{"index":1,"place":0},"instance":"i7","kind":"starting","node":"n2","text":"New container starting","time":"1970-01-01T14:31:01Z"}"#
    );
}

#[tokio::test]
async fn watch_timeout_leaves_deployment_running() {
    let user = user_with_app().await;
    user.cluster().events.truncate(2);
    user.cluster().keep_stream_open = true;
    let output = user.run("deployments watch 42 --timeout 300ms").await;
    assert_eq!(output.code, 5);
    assert_eq!(
        output.stderr,
        "deployment #42 did not finish within 300ms; it is still running\n  follow it with  temps deployments watch 42\n  cancel it with  temps deployments cancel 42\n"
    );
}

#[tokio::test]
async fn interrupt_detaches_and_prints_next_steps() {
    let user = user_with_app().await;
    user.cluster().keep_stream_open = true;
    let client =
        Client::new(user.cluster_handle.endpoints.clone(), &user.cluster_handle.token.parse().unwrap());
    let (mut screen, stdout, _) = screen("", OutputOptions::default());
    let options = FollowOptions {
        number: 42,
        mode: EventOutput::Text,
        timeout: Duration::from_secs(3_600),
        until_live: false,
        show_build_log: false,
        site: None,
    };
    let watched_stdout = stdout.clone();
    // Simulate Ctrl-C after the last line is printed.
    let interrupt_future = async move {
        while !watched_stdout.text().contains("Deployment complete") {
            tokio::task::yield_now().await;
        }
    };
    let failure = follow(&client, &mut screen, options, interrupt_future).await.unwrap_err();
    assert_eq!(failure.code, Code::Interrupted);
    assert_eq!(
        failure.to_string(),
        "stopped watching; deployment #42 is still running\n  follow it with  temps deployments watch 42\n  cancel it with  temps deployments cancel 42"
    );
    assert_eq!(stdout.text(), SUCCESS_TIMELINE);
}

#[tokio::test]
async fn detach_returns_without_watching() {
    let user = user_with_app().await;
    let output = user.run("deploy -y --detach").await;
    assert_eq!((output.code, output.stdout.as_str()), (0, "Deployment #42 accepted.\n"));
    assert!(user.cluster().watch_cursors.is_empty());
    let output = user.run("deploy -y --detach --json").await;
    assert_eq!(output.stdout, "{\"covered\":[],\"deployment\":42,\"detached\":true}\n");
}

#[tokio::test]
async fn deploying_live_release_is_a_no_op() {
    let user = user_with_app().await;
    user.cluster().no_change = true;
    let output = user.run("deploy -y").await;
    assert_eq!(output.code, 0);
    assert_eq!(
        output.stdout,
        "my-app (production) already runs this release (deployment #42). No new deployment was started.\n"
    );
}

#[tokio::test]
async fn maps_cluster_refusals_to_exit_codes() {
    let mut user = user_with_app().await;
    user.patience = "1h";
    for (status, code, expected) in [
        (Status::already_exists("deployment #41 is under way"), 6, "error: deployment #41 is under way"),
        (Status::permission_denied("a viewer may not deploy"), 7, "error: a viewer may not deploy"),
        (Status::not_found("there is no such thing"), 1, "error: there is no such thing"),
        (Status::invalid_argument("bad \x1b[2J"), 1, "error: bad \\x1b[2J"),
    ] {
        user.cluster().queued_errors = vec![status];
        let output = user.run("deployments rollback -y -p my-app").await;
        assert_eq!(output.code, code, "{output:?}");
        assert!(output.stderr.starts_with(expected), "{output:?}");
    }
    // A brief leader outage: the request is retried with the same idempotency key.
    user.cluster().mutating_calls.clear();
    user.cluster().queued_errors = vec![Status::unavailable("no leader")];
    assert_eq!(user.run("deployments rollback -y -p my-app").await.code, 0);
    let changes = user.cluster().mutating_calls.clone();
    assert_eq!(changes.len(), 2);
    assert_eq!(changes[0], changes[1]);
    // A longer outage exhausts the retries.
    user.patience = "500ms";
    user.cluster().queued_errors = vec![Status::unavailable("no leader"); 50];
    assert_eq!(user.run("deployments rollback -y -p my-app").await.code, 8);
}

#[tokio::test]
async fn unreachable_cluster_exits_with_code_8() {
    let mut user = user_with_app().await;
    let closed_socket = super::closed_port();
    let closed_addr = closed_socket.local_addr().unwrap();
    user.cluster_handle.endpoints = vec![closed_addr.to_string()];
    let output = user.run("deploy -y").await;
    assert_eq!(output.code, 8, "{output:?}");
    assert!(
        output.stderr.contains("no node can be reached") && output.stderr.contains(&closed_addr.to_string()),
        "{output:?}"
    );
}

#[tokio::test]
async fn dry_run_prints_full_spec_without_cluster() {
    let mut user = user_with_app().await;
    user.logged_in = false;
    let output = user.run("deploy other --dry-run").await;
    assert_eq!(output.code, 0, "{output:?}");
    assert!(output.stdout.starts_with("# environment: production\n# bundle: sha256 "), "{}", output.stdout);
    assert!(output.stdout.contains("[project]\nname = \"other\"\n"), "{}", output.stdout);
    assert!(output.stdout.contains("start_period = \"30s\"\n"), "{}", output.stdout);
    let json = user.run("deploy other --dry-run --json").await.stdout;
    let value: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(value["spec"]["processes"]["web"]["instances"], 3);
    assert!(output.stdout.contains(value["bundle"]["digest"].as_str().unwrap()));
}

#[tokio::test]
async fn dry_run_prints_cluster_plan() {
    let user = user_with_app().await;
    let web_process =
        ProcessPreview { name: "web".to_owned(), peak: 4, least_serving: 3, ..ProcessPreview::default() };
    let preview = DeploymentPreview { processes: vec![web_process], ..DeploymentPreview::default() };
    user.cluster().preview = Some(preview);
    let output = user.run("deploy my-app --dry-run").await;
    assert!(
        output.stdout.contains("#   Capacity  at most 4 instances at once, at least 3 serving"),
        "{}",
        output.stdout
    );
    let json: serde_json::Value =
        serde_json::from_str(&user.run("deploy my-app --dry-run --json").await.stdout).unwrap();
    assert_eq!(json["plan"]["processes"][0]["peak_instances"], 4);
    assert!(user.cluster().mutating_calls.is_empty(), "nothing was changed");
}

#[tokio::test]
async fn missing_temps_toml_error_shows_example() {
    let user = TestUser::new().await;
    let output = user.run("deploy my-app -y").await;
    assert_eq!(output.code, 2);
    let expected = format!(
        "error: there is no {}\n  temps.toml specifies what to run, for example:\n\n    [project]\n    name = \"my-app\"\n\n    [processes.web]\n",
        user.dir().join("temps.toml").display()
    );
    assert!(output.stderr.starts_with(&expected), "{}", output.stderr);
}

#[tokio::test]
async fn escapes_control_characters_in_events() {
    let user = user_with_app().await;
    let mut malicious_event =
        event(1, "crashed", &temps_core::model::EventKind::NodeLost { node: temps_core::model::NodeId(1) });
    malicious_event.text = "Container ended by itself (\x1b[2J\u{202e})".to_owned();
    user.cluster().events = vec![malicious_event];
    let output = user.run("deployments watch 42").await;
    assert!(
        output.stdout.starts_with("14:31:01  Container ended by itself (\\x1b[2J\\u{202e})\n"),
        "{output:?}"
    );
}

#[tokio::test]
async fn pauses_resumes_and_promotes_deployment() {
    let user = user_with_app().await;
    for (no_change, line, expected) in [
        (false, "pause 42", "will pause after its current step"),
        (true, "pause 42", "is already paused"),
        (false, "resume 42", "continues"),
        (true, "resume 42", "is not paused"),
        (false, "promote 42", "continues with its next step"),
        (false, "promote 42 --all", "continues and skips all remaining hold times"),
        (true, "promote 42", "is not waiting between steps"),
    ] {
        user.cluster().no_change = no_change;
        let output = user.run(&format!("deployments {line}")).await;
        assert_eq!(
            (output.code, output.stdout),
            (0, format!("Deployment #42 of my-app (production) {expected}.\n")),
            "{line}"
        );
    }
    let promotions: Vec<_> =
        user.cluster().promotions.iter().map(|request| (request.deployment, request.all)).collect();
    assert_eq!(promotions, [(42, false), (42, true), (42, false)]);
    let output = user.run("deployments resume 42 --json").await;
    assert_eq!(output.stdout, "{\"deployment\":42,\"no_change\":true}\n");
}

#[tokio::test]
async fn watching_paused_deployment_prints_resume_command() {
    let user = user_with_app().await;
    let pause_event = EventKind::Paused { actor: "bob".to_owned() };
    user.cluster().events = vec![
        event(1, "paused", &pause_event),
        event(2, "resumed", &pause_event),
        event(3, "paused", &pause_event),
    ];
    user.cluster().keep_stream_open = true;
    user.cluster().deployment_detail = detail("stepping");
    let set_paused_by = |actor: &str| {
        if let Some(deployment) = &mut user.cluster().deployment_detail.deployment {
            (deployment.ended, deployment.paused) = (false, actor.to_owned());
        }
    };
    set_paused_by("bob");
    let output = user.run("deployments watch 42").await;
    assert_eq!(output.code, 4, "{output:?}");
    assert!(
        output.stderr.contains("deployment #42 is paused\n  resume it with  temps deployments resume 42"),
        "{output:?}"
    );
    // A deployment that was paused but has since resumed is watched as usual.
    set_paused_by("");
    let output = user.run("deployments watch 42 --timeout 300ms").await;
    assert_eq!(output.code, 5, "{output:?}");
}
