//! A preview cannot make the engine download from outside the firewall. A server on the loopback interface stands
//! for what the firewall closes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bollard::query_parameters::TagImageOptions;
use flate2::Compression;
use temps_agent::build::{Build, BuildError};
use temps_core::model::{Artifact, DeploymentId, Source};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use crate::registry::{ARCHITECTURE, Registry};
use crate::support::Fixture;

/// Returns the server's address, and the number of its connections.
async fn serve() -> (String, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bound");
    let address = listener.local_addr().expect("an address").to_string();
    let connections = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&connections);
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            counter.fetch_add(1, Ordering::SeqCst);
            let _ = stream.read(&mut [0; 4096]).await;
            let response = b"HTTP/1.1 200 OK\r\nContent-Length: 7\r\nConnection: close\r\n\r\nprivate";
            let _ = stream.write_all(response).await;
        }
    });
    (address, connections)
}

async fn build(fixture: &Fixture, dockerfile: &str, is_preview: bool) -> Result<Artifact, BuildError> {
    let mut task = fixture.build_task(&[("Dockerfile", dockerfile.as_bytes())]).await;
    task.is_preview = is_preview;
    fixture.builder.build(DeploymentId(1), &task, &drop).await
}

async fn check_refused(fixture: &Fixture, dockerfile: &str, advice: &str) {
    let result = build(fixture, dockerfile, true).await;
    let is_refusal = |reason: &str| reason.contains("preview") && reason.contains(advice);
    assert!(
        matches!(&result, Err(BuildError::Failed { reason, .. }) if is_refusal(reason)),
        "{dockerfile}: {result:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn dockerfile_of_a_preview_makes_the_engine_request_nothing() {
    let (fixture, (address, connections)) = (Fixture::new().await, serve().await);
    let add = format!("ADD http://{address}/file /file");
    for (dockerfile, advice) in [
        (format!("FROM scratch\n{add}"), "`RUN`"),
        (format!("FROM scratch\nADD http://{address}/shop.git /shop"), "`RUN`"),
        (format!("FROM scratch\nARG URL=http://{address}/file\nADD $URL /file"), "`RUN`"),
        (format!("FROM scratch AS base\nONBUILD {add}\nFROM base"), "`RUN`"),
        (format!("FROM scratch\nCOPY <<EOF /text\nline \\\nEOF\n{add}"), "`RUN`"),
        (format!("FROM scratch\nCOPY <<#x /text\nline \\\n#x\n{add}"), "plain name"),
        (format!("# syntax={address}/frontend\nFROM scratch"), "`RUN`"),
        (format!("FROM {address}/base"), "registry"),
        (format!("ARG BASE={address}/base\nFROM $BASE"), "registry"),
        (format!("FROM scratch\n{}{add}", "# A long comment\n".repeat(70_000)), "less than 1MB"),
    ] {
        check_refused(&fixture, &dockerfile, advice).await;
    }
    assert_eq!(connections.load(Ordering::SeqCst), 0);

    build(&fixture, "FROM scratch\nADD tool /tool", true).await.expect("a preview may add a local file");
    build(&fixture, &format!("FROM scratch\n{add}"), false).await.expect("production may download");
    assert_ne!(connections.load(Ordering::SeqCst), 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn base_image_cannot_download_for_a_preview() {
    let (mut fixture, (address, connections)) = (Fixture::new().await, serve().await);
    let dockerfile =
        format!("FROM scratch\nCOPY tool /\nENV URL=http://{address}/file\nONBUILD ADD $URL /file");
    let name = tag_base(&mut fixture, "downloads", &dockerfile).await;

    for dockerfile in [
        format!("FROM {name}"),
        format!("ARG BASE={name}\nFROM $BASE"),
        format!("FROM scratch\nCOPY --from={name} /tool /tool"),
        format!("FROM scratch\nRUN --mount=from={name},target=/base [\"/base/tool\"]"),
    ] {
        check_refused(&fixture, &dockerfile, "has an `ONBUILD` instruction").await;
    }
    assert_eq!(connections.load(Ordering::SeqCst), 0);

    build(&fixture, &format!("FROM {name}"), false).await.expect("production may download");
    assert_ne!(connections.swap(0, Ordering::SeqCst), 0);
    check_refused(&fixture, &format!("FROM {name}"), "`RUN`").await;
    assert_eq!(connections.load(Ordering::SeqCst), 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn preview_is_built_from_the_checked_base_image() {
    let mut fixture = Fixture::new().await;
    let name = tag_base(&mut fixture, "copies", "FROM scratch\nCOPY tool /\nONBUILD COPY Dockerfile /").await;
    // The engine would refuse the empty name in the unused stage, so this builds only in its rewritten form.
    let dockerfile = format!(
        "ARG BASE={name}\nFROM $UNSET AS unused\nFROM $BASE\nRUN [\"/tool\", \"print\", \"/Dockerfile\"]"
    );
    build(&fixture, &dockerfile, true).await.expect("built");
    let log = fixture.build_log(1).await;
    assert!(log.iter().any(|line| line.contains("FROM scratch AS unused")), "{log:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn preview_builds_an_ordinary_dockerfile() {
    let fixture = Fixture::new().await;
    let dockerfile =
        "FROM --platform=$BUILDPLATFORM scratch\nARG FILE=tool\nADD ${FILE} /tool\nRUN [\"/tool\"]";
    build(&fixture, dockerfile, true).await.expect("built");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn text_of_a_here_document_is_never_run_as_instructions() {
    let (fixture, (address, connections)) = (Fixture::new().await, serve().await);
    let text = format!("FROM users\nADD http://{address}/file /file\n");
    // No engine sees a here-document in the second one, and old engines see none in the first.
    for opening in ["COPY <<EOF /text", "COPY tool /text<<EOF"] {
        let dockerfile = format!("FROM scratch\n{opening}\n{text}EOF");
        let is_built = build(&fixture, &dockerfile, false).await.is_ok();
        let result = build(&fixture, &dockerfile, true).await;
        assert_eq!(result.is_ok(), is_built, "{opening}: {result:?}");
    }
    assert_eq!(connections.load(Ordering::SeqCst), 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn preview_is_built_from_a_registry_until_its_image_downloads() {
    let (mut fixture, (address, connections)) = (Fixture::new().await, serve().await);
    let (registry, add) = (Registry::start(&fixture).await, format!("ADD http://{address}/file /file"));
    let image = |trigger: &str| registry.add_image(&[trigger], Compression::fast());
    let mut foreign = image(&add);
    foreign["platform"]["architecture"] = "s390x".into();
    let name = registry.publish(&mut fixture, "1", &[foreign, image("COPY tool /tool")]);
    let dockerfile =
        format!("FROM {name}\nCOPY --from={name} /base /copy\nRUN [\"/tool\", \"print\", \"/copy\"]");
    build(&fixture, &dockerfile, true).await.expect("built");
    let log = fixture.build_log(1).await;
    assert!(log.iter().any(|line| line.contains(&fixture.cluster)), "{log:?}");

    registry.publish(&mut fixture, "1", &[image(&add)]);
    let mut task = fixture.build_task(&[("Dockerfile", dockerfile.as_bytes())]).await;
    task.is_preview = true;
    let Source::Build { options, .. } = &mut task.source else { unreachable!("the task is a build") };
    options.pull = true;
    let result = fixture.builder.build(DeploymentId(2), &task, &drop).await;
    assert!(
        matches!(&result, Err(BuildError::Failed { reason, .. }) if reason.contains("`ONBUILD`")),
        "{result:?}"
    );
    assert_eq!(connections.load(Ordering::SeqCst), 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn no_variant_of_an_image_can_download_for_a_preview() {
    let (mut fixture, (address, connections)) = (Fixture::new().await, serve().await);
    let (registry, add) = (Registry::start(&fixture).await, format!("ADD http://{address}/file /file"));
    let variant = if ARCHITECTURE == "amd64" { "v2" } else { "v8" };
    let mut outcomes = Vec::new();
    for case in 0..8 {
        let mut entries = [add.as_str(), "COPY tool /tool"]
            .map(|trigger| registry.add_image(&[trigger], Compression::fast()));
        match case / 2 {
            0 => entries[0]["platform"]["variant"] = variant.into(),
            1 => entries[1]["platform"]["variant"] = variant.into(),
            // An inspection takes such an entry for no image.
            2 => entries[0]["annotations"] = serde_json::json!({ "vnd.docker.reference.type": "other" }),
            _ => {}
        }
        entries.rotate_left(case % 2);
        let name = registry.publish(&mut fixture, &case.to_string(), &entries);
        let result = build(&fixture, &format!("FROM {name}"), true).await;
        assert_eq!(connections.load(Ordering::SeqCst), 0, "case {case}: {result:?}");
        outcomes.push(match result {
            Ok(_) => true,
            Err(BuildError::Failed { reason, .. }) if reason.contains("`ONBUILD`") => false,
            Err(error) => unreachable!("case {case}: {error:?}"),
        });
    }
    assert_eq!(outcomes[6..], [false, true], "of two equal entries, the first counts");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn image_with_skipped_layers_cannot_download_for_a_preview() {
    let (mut fixture, (address, connections)) = (Fixture::new().await, serve().await);
    let (registry, add) = (Registry::start(&fixture).await, format!("ADD http://{address}/file /file"));
    let mut publish = |tag: &str, triggers: &[&str], compression| {
        registry.publish(&mut fixture, tag, &[registry.add_image(triggers, compression)])
    };
    let first = publish("first", &[], Compression::none());
    let downloads = publish("downloads", &[&add], Compression::fast());
    let copies = publish("copies", &["COPY tool /tool"], Compression::best());
    // With containerd, the later pulls skip the layer that this one unpacks.
    fixture.images.find(&first, true).await.expect("pulled");
    check_refused(&fixture, &format!("FROM {downloads}"), "has an `ONBUILD` instruction").await;
    fixture.images.find(&downloads, true).await.expect("found");
    assert_eq!(connections.load(Ordering::SeqCst), 0);
    build(&fixture, &format!("FROM {copies}\nRUN [\"/tool\"]"), true).await.expect("built");
}

/// Builds an image, and tags it as an operator would. Returns its name.
async fn tag_base(fixture: &mut Fixture, prefix: &str, dockerfile: &str) -> String {
    let base = build(fixture, dockerfile, false).await.expect("built");
    let name = format!("{prefix}-{}", fixture.cluster);
    let options = TagImageOptions { repo: Some(name.clone()), tag: Some("latest".to_owned()) };
    fixture.docker.tag_image(&fixture.images.tag_for(&base.digest), Some(options)).await.expect("tagged");
    fixture.foreign_images.push(name.clone());
    name
}
