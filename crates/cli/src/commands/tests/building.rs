//! Tests for deploying images, either built from a directory or given by reference.

use temps_core::model::{EventKind, NodeId, Source, Spec};
use temps_wire::codec;
use temps_wire::proto::{LogLine, Node, ResolveImageResponse};

use super::{TestUser, detail, event, success_events};

const PACKAGE_JSON: &str = r#"{ "scripts": { "start": "node server.js" } }"#;

fn node(name: &str, runtime: &str) -> Node {
    Node { name: name.to_owned(), status: "up".to_owned(), runtime: runtime.to_owned(), ..Node::default() }
}

async fn user_with_container_cluster() -> TestUser {
    let user = TestUser::new().await;
    user.cluster().nodes = vec![node("n1", "docker"), node("n2", "docker")];
    user.cluster().events = success_events();
    user.cluster().deployment_detail = detail("succeeded");
    user
}

fn last_deploy(user: &TestUser) -> (Source, Spec) {
    let deploy = user.cluster().deploys.last().cloned().unwrap();
    (codec::decode(&deploy.source).unwrap(), codec::decode(&deploy.spec).unwrap())
}

fn log_lines(texts: &[&str]) -> Vec<LogLine> {
    let to_line = |(i, text): (usize, &&str)| LogLine {
        wall_ms: 52_260_000 + i as u64 / 2,
        node: "n1".to_owned(),
        stream: "out".to_owned(),
        text: text.as_bytes().to_vec().into(),
        ..LogLine::default()
    };
    texts.iter().enumerate().map(to_line).collect()
}

#[tokio::test]
async fn builds_image_from_dockerfile_on_container_cluster() {
    let user = user_with_container_cluster().await;
    user.write_file("app/deploy/Dockerfile", "FROM scratch\n");
    user.write_file("app/temps.toml", "[build]\ndockerfile = \"deploy/Dockerfile\"\ntimeout = \"5m\"\n");
    let output = user.run("deploy my-app app -y").await;
    assert_eq!(output.code, 0, "{output:?}");
    let (source, spec) = last_deploy(&user);
    let Source::Build { context, dockerfile, timeout, options: _ } = source else { panic!("{source:?}") };
    assert_eq!((dockerfile.as_str(), timeout), ("deploy/Dockerfile", 300_000));
    assert!(user.cluster().bundles.contains(&context.digest), "the source was uploaded intact");
    let web_process = &spec.processes["web"];
    assert_eq!((web_process.http, web_process.instances, web_process.command.as_str()), (true, 1, ""));
    assert!(output.stderr.contains("Source sent ("), "{output:?}");

    let second_run = user.run("deploy my-app app -e staging").await;
    assert!(second_run.stderr.contains("The cluster already has this source ("), "{second_run:?}");

    user.write_file("app/temps.toml", "[build]\ndockerfile = \"Dockerfile.prod\"\n");
    let output = user.run("deploy my-app app -y").await;
    assert_eq!(output.code, 2);
    assert!(output.stderr.starts_with("error: there is no Dockerfile.prod in "), "{output:?}");
}

#[tokio::test]
async fn dry_run_shows_generated_dockerfile() {
    let user = user_with_container_cluster().await;
    user.write_file("package.json", PACKAGE_JSON);
    user.write_file("server.js", "x");
    user.write_file("node_modules/left-pad/index.js", "x");
    let output = user.run("deploy my-app --dry-run").await;
    assert_eq!(output.code, 0, "{output:?}");
    assert!(output.stdout.contains(", built with .temps/Dockerfile\n"), "{}", output.stdout);
    assert!(output.stdout.contains("\n# start            node server.js  ("), "{}", output.stdout);
    assert!(output.stdout.contains("\nFROM node:24 AS build\n"), "{}", output.stdout);
    assert!(
        output.stderr.contains("There is no Dockerfile, so one was generated (package.json, Node 24, npm)\n"),
        "{output:?}"
    );
    assert!(
        output.stderr.contains("Packed 4 files ("),
        "two project files and two generated files: {output:?}"
    );
    assert!(user.cluster().mutating_calls.is_empty());
    let json = user.run("deploy my-app --dry-run --json").await.stdout;
    let value: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert!(value["source"]["written"].as_str().unwrap().starts_with("# Written by temps"), "{value}");
    assert_eq!(value["source"]["detected"], "package.json, Node 24, npm");
    assert_eq!(value["source"]["decisions"][0]["reason"], "package.json");

    assert_eq!(user.run("deploy my-app -y").await.code, 0);
    let (Source::Build { dockerfile, context, .. }, _) = last_deploy(&user) else { panic!("no build") };
    assert_eq!(dockerfile, ".temps/Dockerfile");
    assert_eq!(value["source"]["digest"], context.digest.as_str(), "the dry run shows the deployed digest");

    user.write_file("Dockerfile", "FROM node");
    user.write_file("temps.toml", "[build]\nbuilder = 'node'");
    let output = user.run("deploy my-app --dry-run").await;
    assert!(output.stderr.contains("Generated a Dockerfile, because `builder` is set"), "{output:?}");
}

#[tokio::test]
async fn unbuildable_directory_error_lists_expected_files() {
    let user = user_with_container_cluster().await;
    user.write_file("notes.txt", "x");
    let output = user.run("deploy my-app -y").await;
    assert_eq!(output.code, 2);
    assert!(
        output.stderr.starts_with("error: there is no Dockerfile, and the project type could not be detected\n  looked for: Dockerfile, index.html or "),
        "{output:?}"
    );
    assert!(user.cluster().mutating_calls.is_empty());
}

#[tokio::test]
async fn bundle_builder_requires_node_with_process_runtime() {
    let user = user_with_container_cluster().await;
    user.write_file("Dockerfile", "FROM scratch\n");
    user.write_file("temps.toml", "[build]\nbuilder = \"bundle\"\n[processes.web]\ncommand = \"./x\"\n");
    let output = user.run("deploy my-app -y").await;
    assert_eq!(output.code, 2);
    assert!(output.stderr.contains("needs a node that runs local processes"), "{output:?}");
    user.cluster().nodes.push(node("n3", "process"));
    assert_eq!(user.run("deploy my-app -y").await.code, 0);
    assert!(matches!(last_deploy(&user).0, Source::Bundle { .. }));

    user.write_file(
        "temps.toml",
        "[build]\nbuilder = \"bundle\"\n[processes.web]\nmemory = \"1G\"\n[volumes]\ndata = \"/data\"\n",
    );
    let output = user.run("deploy my-app -y").await;
    assert_eq!(output.code, 2);
    for line in [
        "  process `web` has no command: add a line such as `command = \"./server\"` to [processes.web]\n",
        "  the `memory` limit is not supported for local processes: remove it from [processes.web]\n",
        "  local processes cannot have volumes: remove [volumes]\n",
    ] {
        assert!(output.stderr.contains(line), "{output:?}");
    }
}

#[tokio::test]
async fn rejects_dockerfile_when_no_node_runs_containers() {
    let user = user_with_container_cluster().await;
    user.cluster().nodes = vec![node("n1", "process")];
    user.write_file("Dockerfile", "FROM scratch\n");
    let output = user.run("deploy my-app -y").await;
    assert_eq!(output.code, 2);
    assert!(
        output.stderr.starts_with("error: the directory has a Dockerfile, but no node of this cluster runs containers\n  check the nodes with  temps nodes list\n"),
        "{output:?}"
    );
    user.write_file("temps.toml", "[processes.web]\ncommand = \"./x\"\n");
    assert_eq!(user.run("deploy my-app -y").await.code, 0);
    assert!(matches!(last_deploy(&user).0, Source::Bundle { .. }));
}

#[tokio::test]
async fn resolves_image_reference_once_and_deploys_its_id() {
    let user = user_with_container_cluster().await;
    let id = format!("sha256:{}", "ab".repeat(32));
    let response = ResolveImageResponse {
        id: id.clone(),
        node: 2,
        node_name: "n2".to_owned(),
        warning: "the registry did not answer\x1b[2J".to_owned(),
    };
    user.cluster().images.insert("app:latest".to_owned(), response);
    let output = user.run("deploy my-app --image app:latest -y").await;
    assert_eq!(output.code, 0, "{output:?}");
    assert!(output.stderr.starts_with("warning: the registry did not answer\\x1b[2J\n"), "{output:?}");
    assert!(output.stderr.contains(&format!("app:latest resolves to {id} on n2\n")), "{output:?}");
    let (source, spec) = last_deploy(&user);
    assert_eq!(source, Source::Image { reference: "app:latest".to_owned(), id, node: NodeId(2) });
    assert_eq!((spec.processes.len(), spec.processes["web"].http), (1, true));
    assert!(user.cluster().bundles.is_empty(), "nothing is packed");

    // The directory's temps.toml still applies, except for its `[build]` section.
    user.write_file(
        "temps.toml",
        "[project]\nname = \"my-app\"\n[build]\nbuilder = \"bundle\"\n[processes.web]\ninstances = 3\n",
    );
    user.cluster().no_change = true;
    let output = user.run("deploy --image app:latest -y").await;
    assert_eq!(
        output.stdout,
        "my-app (production) already runs this release (deployment #42). No new deployment was started.\n"
    );
    assert_eq!(self::last_deploy(&user).1.processes["web"].instances, 3);

    let output = user.run("deploy my-app --image app:none -y").await;
    assert_eq!(
        (output.code, output.stderr.lines().next()),
        (1, Some("error: no node has an image app:none"))
    );
    let output = user.run("deploy my-app --image app:\u{202e}x -y").await;
    assert_eq!(
        (output.code, output.stderr.lines().next()),
        (2, Some("error: \"app:\\u{202e}x\" is not a valid image name"))
    );
}

#[tokio::test]
async fn streams_build_log_during_deploy() {
    let user = user_with_container_cluster().await;
    user.write_file("Dockerfile", "FROM scratch\n");
    let mut events = vec![event(1, "building", &EventKind::Building { node: NodeId(1) })];
    events.extend(success_events().into_iter().enumerate().map(|(i, mut event)| {
        event.id.as_mut().unwrap().index = 2 + i as u64;
        event
    }));
    user.cluster().events = events;
    user.cluster().build_log_lines = log_lines(&["Step 1/2", "\x1b[2Jowned", "Step 2/2", "done"]);
    let reset_watch = |user: &TestUser| {
        let mut cluster = user.cluster();
        cluster.hold_events_after = Some(1);
        cluster.build_log_requests.clear();
    };
    let expected = "build | Step 1/2\nbuild | \\x1b[2Jowned\nbuild | Step 2/2\nbuild | done\n";
    reset_watch(&user);
    let output = user.run("deploy my-app -y").await;
    assert_eq!(output.code, 0, "{output:?}");
    assert!(output.stderr.contains(expected), "{}", output.stderr);

    // The first log requests arrive before the build starts, and later log streams disconnect midway. Each
    // log line must still appear exactly once.
    reset_watch(&user);
    user.cluster().build_log_disconnects = vec![1, 3, 0];
    user.cluster().build_log_not_found_count = 2;
    let output = user.run("deploy my-app -y").await;
    assert!(output.stderr.contains(expected), "{}", output.stderr);
    assert_eq!(output.stderr.matches("build | ").count(), 4, "{}", output.stderr);
    assert_eq!(user.cluster().build_log_requests.len(), 6);
    assert!(
        user.cluster().build_log_requests.iter().all(|request| request.deployment == 42 && request.follow)
    );

    reset_watch(&user);
    user.cluster().build_log_not_found_count = 0;
    let output = user.run("deploy my-app -y --json --watch").await;
    let log_events: Vec<serde_json::Value> = output
        .stdout
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .filter(|value: &serde_json::Value| value["kind"] == "build_log")
        .collect();
    assert_eq!(log_events.len(), 4, "{}", output.stdout);
    assert_eq!(
        (log_events[1]["text"].as_str(), log_events[1]["deployment"].as_u64()),
        (Some("\x1b[2Jowned"), Some(42))
    );
}

#[tokio::test]
async fn shows_full_log_once_when_build_restarts_on_another_node() {
    let user = user_with_container_cluster().await;
    let mut events = vec![
        event(1, "building", &EventKind::Building { node: NodeId(1) }),
        event(2, "building", &EventKind::Building { node: NodeId(2) }),
    ];
    events.push(event(
        3,
        "built",
        &EventKind::Built { node: NodeId(2), id: "sha256:x".to_owned(), bytes: 1_000 },
    ));
    user.cluster().events = events;
    user.cluster().hold_events_after = Some(2);
    let restarted_lines = log_lines(&["Step 1/2", "Step 2/2"])
        .into_iter()
        .map(|line| LogLine { node: "n2".to_owned(), ..line });
    user.cluster().build_log_lines = log_lines(&["Step 1/2"]).into_iter().chain(restarted_lines).collect();
    user.write_file("Dockerfile", "FROM scratch\n");
    let output = user.run("deploy my-app -y").await;
    let build_lines: Vec<&str> = output.stderr.lines().filter(|line| line.starts_with("build | ")).collect();
    assert_eq!(build_lines, ["build | Step 1/2", "build | Step 1/2", "build | Step 2/2"], "{output:?}");
    assert!(output.stderr.ends_with("14:31:03  Build completed (image: 1.0kB)\n"), "{output:?}");
    assert_eq!(user.cluster().build_log_requests.len(), 1);
}

#[tokio::test]
async fn reads_log_of_finished_build() {
    let user = user_with_container_cluster().await;
    user.cluster().build_log_lines = log_lines(&["Step 1/2", "Step 2/2", "done"]);
    let output = user.run("deployments logs 42").await;
    assert_eq!(
        (output.code, output.stdout.as_str()),
        (0, "14:31:00  Step 1/2\n14:31:00  Step 2/2\n14:31:00  done\n"),
        "{output:?}"
    );
    assert_eq!(user.run("deployments logs #42 --tail 1").await.stdout, "14:31:00  done\n");
    let json = user.run("deployments logs 42 -f --tail 1 --json").await.stdout;
    assert_eq!(
        json,
        "{\"deployment\":42,\"kind\":\"build_log\",\"node\":\"n1\",\"stream\":\"out\",\"text\":\"done\",\"time\":\"1970-01-01T14:31:00.001Z\"}\n"
    );
    // Watching a finished deployment does not replay its build log.
    user.cluster().events.insert(0, event(0, "building", &EventKind::Building { node: NodeId(1) }));
    let request_count = user.cluster().build_log_requests.len();
    assert_eq!(user.run("deployments watch 42").await.code, 0);
    assert_eq!(user.cluster().build_log_requests.len(), request_count);

    user.cluster().build_log_not_found_count = 99;
    let output = user.run("deployments logs 42").await;
    assert_eq!((output.code, output.stderr.as_str()), (1, "error: the build has not begun\n"));
}

#[tokio::test]
async fn failed_build_reports_that_nothing_changed() {
    let user = user_with_container_cluster().await;
    user.write_file("Dockerfile", "FROM scratch\n");
    for (phase, from_release, code, headline) in [
        (
            "rolled_back",
            Some(6),
            3,
            "Deployment #42 of my-app (production) failed to build; r6 is still live.\n",
        ),
        (
            "failed",
            None,
            4,
            "Deployment #42 of my-app (production) failed to build; there is no previous release.\n",
        ),
    ] {
        let mut failed_detail = detail(phase);
        let deployment = failed_detail.deployment.as_mut().unwrap();
        deployment.from_release = from_release;
        deployment.reason = "the build on n1 failed: `RUN make` ended with exit code 2".to_owned();
        deployment.log_tail = vec!["make: *** No rule".to_owned()];
        let events = vec![event(1, "building", &EventKind::Building { node: NodeId(1) })];
        failed_detail.events.clone_from(&events);
        user.cluster().events = events;
        user.cluster().deployment_detail = failed_detail;
        let output = user.run("deploy my-app -y").await;
        assert_eq!(output.code, code, "{output:?}");
        assert!(output.stderr.contains(headline), "{output:?}");
        assert!(
            output.stderr.contains("Log       the last line of the build:\n    | make: *** No rule\n"),
            "{output:?}"
        );
        assert!(output.stderr.contains("Next      temps deployments logs 42\n"), "{output:?}");
        let current_state = if from_release.is_some() {
            "r6 is serving as before; nothing was changed"
        } else {
            "no release is serving"
        };
        assert!(output.stderr.contains(&format!("Now       {current_state}\n")), "{output:?}");
    }
}

#[tokio::test]
async fn deployment_history_shows_source_and_image() {
    let user = user_with_container_cluster().await;
    let mut deployment_detail = detail("succeeded");
    let deployment = deployment_detail.deployment.as_mut().unwrap();
    deployment.source = "image app:latest\x1b[2J".to_owned();
    deployment.image = format!("sha256:{}", "0123456789abcdef".repeat(4));
    user.cluster().deployment_detail = deployment_detail;
    let list_output = user.run("deployments list").await.stdout;
    assert!(list_output.contains("image app:latest\\x1b[2J  0123456789ab\n"), "{list_output}");
    let show_output = user.run("deployments show 42").await.stdout;
    assert!(
        show_output.contains("  Source    image app:latest\\x1b[2J\n  Image     sha256:0123456789abcdef"),
        "{show_output}"
    );
    let json = user.run("deployments show 42 --json").await.stdout;
    let value: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(value["source"], "image app:latest\x1b[2J");
}
