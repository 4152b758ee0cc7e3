//! Builds that succeed, fail, time out or are cancelled.

use std::collections::BTreeSet;

use bollard::query_parameters::InspectImageOptions;
use futures_util::StreamExt;
use temps_agent::build::{Build, BuildError};
use temps_agent::logs::Until;
use temps_agent::runtime::docker::ImageSource;
use temps_core::model::{ArtifactKind, DeploymentId, NodeId, Redacted, Source};

use crate::support::{Fixture, HOUR_MS, WAIT_TIMEOUT, image_id, wait_until};

fn expect_failure(result: Result<temps_core::model::Artifact, BuildError>) -> (String, Vec<String>) {
    match result {
        Err(BuildError::Failed { reason, log_tail, .. }) => (reason, log_tail),
        other => unreachable!("expected a failure, got {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn builds_image_from_directory() {
    let fixture = Fixture::new().await;
    let dockerfile =
        format!("FROM scratch\nCOPY tool /\nRUN [\"/tool\", \"{}\"]\nCMD [\"/tool\"]\n", fixture.cluster);
    let image = fixture.build(42, &[("Dockerfile", dockerfile.as_bytes())]).await.expect("built");
    assert!(matches!(image.kind, ArtifactKind::Image { total_bytes, .. } if total_bytes > 0), "{image:?}");
    assert!(fixture.store.has(&image.digest));
    let details = fixture
        .docker
        .inspect_image(image_id(&image), None::<InspectImageOptions>)
        .await
        .expect("the image exists");
    let labels = details.config.and_then(|config| config.labels).expect("labels");
    for (label, value) in
        [("cluster", &*fixture.cluster), ("project", "shop"), ("release", "r3"), ("node", "n1")]
    {
        assert_eq!(labels.get(&format!("dev.temps.{label}")).map(String::as_str), Some(value), "{label}");
    }
    let log = fixture.build_log(42).await;
    assert!(log.iter().any(|line| line.contains("RUN [\"/tool\"")), "{log:?}");
    assert!(log.iter().any(|line| line.contains("stored the image")), "{log:?}");
    assert!(!log.iter().any(|line| line.contains("warning: the container engine")), "{log:?}");
    assert_eq!(fixture.count_running_steps(&fixture.cluster), 0, "no build step is left running");

    // Exporting the same image by reference, without its source, yields the same artifact.
    let id = image_id(&image).to_owned();
    let source = Source::Image { reference: "shop:1".to_owned(), id, node: NodeId(1) };
    let exported_image =
        fixture.builder.build(DeploymentId(43), &fixture.task_for(source), &drop).await.expect("stored");
    assert_eq!(exported_image, image);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn failed_build_names_step_and_keeps_log() {
    let fixture = Fixture::new().await;
    let dockerfile = b"FROM scratch\nCOPY tool /\nRUN [\"/tool\", \"exit\", \"3\"]\n";
    let (reason, tail) = expect_failure(fixture.build(7, &[("Dockerfile", dockerfile)]).await);
    assert_eq!(reason, "the step `RUN [\"/tool\", \"exit\", \"3\"]` failed with exit code 3");
    assert!(tail.len() <= 20 && tail.iter().any(|line| line == "about to fail"), "{tail:?}");
    let log = fixture.build_log(7).await;
    assert!(log.iter().any(|line| line.contains("about to fail")), "{log:?}");
    assert!(log.last().expect("lines").contains("exit code 3"), "{log:?}");
    assert!(fixture.store.list().len() == 1, "only the source is stored");
    assert_eq!(fixture.count_running_steps("exit 3"), 0);

    for (dockerfile, expected) in [
        (&b"FROM scratch\nNONSENSE\n"[..], "NONSENSE"),
        (b"FROM scratch\nCOPY missing /\n", "the step `COPY missing /` failed"),
        (b"FROM temps-there-is-no-such-image-anywhere:1\n", "temps-there-is-no-such-image-anywhere"),
    ] {
        let (reason, _) = expect_failure(fixture.build(8, &[("Dockerfile", dockerfile)]).await);
        assert!(reason.contains(expected), "{reason}");
    }
    let (reason, _) = expect_failure(fixture.build(9, &[("other", b"x")]).await);
    assert!(reason.contains("Dockerfile"), "{reason}");
    let id = format!("sha256:{}", "0".repeat(64));
    let source = Source::Image { reference: "shop:1".to_owned(), id, node: NodeId(1) };
    let (reason, _) =
        expect_failure(fixture.builder.build(DeploymentId(9), &fixture.task_for(source), &drop).await);
    assert!(
        reason.contains("does not have the image") && reason.contains("deploy `shop:1` again"),
        "{reason}"
    );

    let logs = fixture.builder.logs();
    fixture.builder.prune(&BTreeSet::from([DeploymentId(8)])).await;
    assert!(
        !logs.has_log(DeploymentId(7)) && logs.has_log(DeploymentId(8)) && !logs.has_log(DeploymentId(9))
    );
    fixture.builder.prune(&BTreeSet::new()).await;
    assert!(!logs.has_log(DeploymentId(8)));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn cancelled_build_stops_its_steps() {
    let fixture = Fixture::new().await;
    let step_command = format!("sleep {}", fixture.cluster);
    let dockerfile =
        format!("FROM scratch\nCOPY tool /\nRUN [\"/tool\", \"sleep\", \"{}\"]\n", fixture.cluster);
    let task = fixture.build_task(&[("Dockerfile", dockerfile.as_bytes())]).await;
    let builder = fixture.builder.clone();
    let build_task = tokio::spawn(async move { builder.build(DeploymentId(5), &task, &drop).await });
    wait_until("the step runs", async || fixture.count_running_steps(&step_command) == 1).await;
    // Follow the log while the build runs.
    let mut log_stream = fixture.builder.logs().lines(DeploymentId(5), usize::MAX, Until::Exited);
    let follow_task = tokio::spawn(async move {
        let mut last_line = None;
        while let Some(line) = log_stream.next().await {
            last_line = Some(line.expect("readable").bytes);
        }
        last_line
    });
    build_task.abort();
    assert!(build_task.await.expect_err("the build is cancelled").is_cancelled());
    wait_until("the step has exited", async || fixture.count_running_steps(&step_command) == 0).await;
    assert_eq!(follow_task.await.expect("the follower finished").as_deref(), Some(&b"cancelled"[..]));

    // A build timeout stops the running steps in the same way.
    let dockerfile = "Dockerfile".to_owned();
    let Source::Build { context, .. } =
        fixture.build_task(&[("Dockerfile", sleeping_dockerfile(&fixture).as_bytes())]).await.source
    else {
        panic!("expected a build source")
    };
    let source = Source::Build { context, dockerfile, timeout: 3_000, options: Default::default() };
    let (reason, _) =
        expect_failure(fixture.builder.build(DeploymentId(6), &fixture.task_for(source), &drop).await);
    assert_eq!(reason, "the build timed out after 3s");
    wait_until("the step has exited", async || fixture.count_running_steps(&step_command) == 0).await;
    assert!(fixture.build_log(6).await.last().expect("lines").contains("timed out"));
}

fn sleeping_dockerfile(fixture: &Fixture) -> String {
    format!("FROM scratch\nCOPY tool /\nRUN [\"/tool\", \"sleep\", \"{}\"]\n", fixture.cluster)
}

/// Uses newer Dockerfile features. The frontend image in the `# syntax=` line is unreachable, as in a cluster
/// without internet access.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn step_can_mount_secret_and_cache() {
    let fixture = Fixture::new().await;
    let dockerfile = b"# syntax=127.0.0.1:1/docker/dockerfile:1\nFROM scratch\nCOPY --chmod=755 tool /\n\
        RUN --mount=type=secret,id=TOKEN [\"/tool\", \"print\", \"/run/secrets/TOKEN\"]\n\
        RUN --mount=type=cache,target=/cache [\"/tool\"]\n";
    let mut task = fixture.build_task(&[("Dockerfile", dockerfile)]).await;
    let (reason, _) = expect_failure(fixture.builder.build(DeploymentId(1), &task, &drop).await);
    assert!(reason.contains("/run/secrets/TOKEN"), "{reason}");
    task.secrets = [("TOKEN".to_owned(), Redacted("CANARY-of-a-build".to_owned()))].into();
    let image = fixture.builder.build(DeploymentId(2), &task, &drop).await.expect("built");
    let log = fixture.build_log(2).await;
    assert!(log.iter().any(|line| line.contains("***")) && !log.concat().contains("CANARY"), "{log:?}");
    assert!(log.iter().any(|line| line.contains("`# syntax=` cannot be fetched")), "{log:?}");
    let history =
        format!("{:?}", fixture.docker.image_history(image_id(&image)).await.expect("the image exists"));
    assert!(!history.contains("CANARY"), "{history}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn pruned_build_leaves_nothing_behind() {
    let fixture = Fixture::new().await;
    let marker = fixture.cluster.clone();
    // Add a layer that contains the cluster name, so that no other test shares that layer.
    let dockerfile = format!("FROM scratch\nCOPY own /\nCOPY tool /\nENV X {marker}\n");
    let files = [("own", marker.as_bytes()), ("Dockerfile", dockerfile.as_bytes())];
    let image = fixture.build(1, &files).await.expect("built");
    let failing_dockerfile = format!("{dockerfile}COPY missing /\n");
    let files = [("own", marker.as_bytes()), ("Dockerfile", failing_dockerfile.as_bytes())];
    expect_failure(fixture.build(2, &files).await);
    let layers = fixture.layers(image_id(&image)).await;
    assert!(!layers.is_empty(), "the image has layers");
    fixture.builder.prune(&BTreeSet::from([DeploymentId(1)])).await;
    fixture.builder.prune(&BTreeSet::new()).await;
    assert_eq!(fixture.layers(image_id(&image)).await, layers, "the image still needs its layers");
    assert!(!fixture.builder.logs().has_log(DeploymentId(1)));

    fixture.images.discard(&image.digest).await.expect("discarded");
    let restarted_builder = fixture.reopen_builder();
    restarted_builder.prune(&BTreeSet::new()).await;
    for layer in layers {
        assert!(!fixture.has_image(&layer).await, "{layer} was not removed");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn corrupt_source_is_fetched_again() {
    let fixture = Fixture::new().await;
    let task = fixture.build_task(&[("Dockerfile", b"FROM scratch\nCOPY tool /\n")]).await;
    let Source::Build { context, .. } = &task.source else { panic!("expected a build source") };
    std::fs::write(fixture.store.path(&context.digest), b"damaged").expect("written");
    let result = fixture.builder.build(DeploymentId(1), &task, &drop).await;
    assert!(
        matches!(&result, Err(BuildError::Transient(reason)) if reason.contains("damaged")),
        "{result:?}"
    );
    assert!(!fixture.store.has(&context.digest), "the source is evicted, so that it is fetched again");
    let result = fixture.builder.build(DeploymentId(1), &task, &drop).await;
    assert!(
        matches!(&result, Err(BuildError::Transient(reason)) if reason.contains("not stored")),
        "{result:?}"
    );

    // A context that matches its digest but is not an archive is a user error.
    let garbage = b"no archive at all".repeat(100);
    let digest = hex::encode(<sha2::Sha256 as sha2::Digest>::digest(&garbage));
    let context =
        temps_core::model::Artifact { digest, bytes: garbage.len() as u64, kind: ArtifactKind::Bundle };
    let content = futures_util::stream::iter([Ok(bytes::Bytes::from(garbage))]);
    fixture.store.store(&context, content).await.expect("stored");
    let source = Source::Build {
        context,
        dockerfile: "Dockerfile".to_owned(),
        timeout: HOUR_MS,
        options: Default::default(),
    };
    expect_failure(fixture.builder.build(DeploymentId(2), &fixture.task_for(source), &drop).await);
}

#[tokio::test]
async fn build_error_is_transient_without_engine() {
    let fixture = Fixture::without_engine();
    let source = Source::Image { reference: "a".to_owned(), id: "b".to_owned(), node: NodeId(1) };
    let task = fixture.task_for(source);
    let build_future = fixture.builder.build(DeploymentId(1), &task, &drop);
    let result = tokio::time::timeout(WAIT_TIMEOUT, build_future).await.expect("the build returns promptly");
    assert!(matches!(&result, Err(BuildError::Transient(_))), "{result:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "started by tests/engines/run"]
async fn build_on_podman_fails_for_lack_of_buildkit_subprocess() {
    let socket = std::env::var("TEMPS_PODMAN").expect("the socket of Podman");
    let fixture = Fixture::connect(std::path::Path::new(&socket)).await;
    let dockerfile = b"FROM scratch\nCOPY missing /\n";
    let (reason, tail) = expect_failure(fixture.build(1, &[("Dockerfile", dockerfile)]).await);
    assert!(reason.contains("no BuildKit session (404 Not Found)"), "{reason}");
    assert!(tail.iter().any(|line| line.contains("is Podman")), "{tail:?}");
}
