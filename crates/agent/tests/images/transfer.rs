//! Exporting images from the engine, transferring them between nodes, and loading them again.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use bollard::query_parameters::{InspectImageOptions, TagImageOptions};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use temps_agent::runtime::StartError;
use temps_agent::runtime::docker::ImageSource;
use temps_agent::store::{ByteStream, Fetch, Store};
use temps_core::model::{Artifact, NodeId};

use crate::support::{Fixture, WAIT_TIMEOUT, image_id, random_bytes, wait_until};

const MIB: usize = 1024 * 1024;

/// Builds two images that share a large layer.
async fn build_two_images(fixture: &Fixture, seed: u64) -> [Artifact; 2] {
    let base_layer = random_bytes(seed, 9 * MIB);
    let mut images = Vec::new();
    for name in ["one", "two"] {
        let dockerfile = format!("FROM scratch\nCOPY base /\nCOPY {name} /\nCMD [\"/{name}\"]\n");
        let files = [("Dockerfile", dockerfile.as_bytes()), ("base", &base_layer), (name, name.as_bytes())];
        images.push(fixture.build(1, &files).await.expect("built"));
    }
    images.try_into().expect("exactly two images")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn removed_image_is_restored_from_store() {
    let fixture = Fixture::new().await;
    let [image1, image2] = build_two_images(&fixture, 1).await;
    let tag = fixture.images.tag_for(&image1.digest);
    assert!(fixture.has_image(&tag).await, "a built image is tagged");
    let exported_image = fixture.images.export(image_id(&image1)).await.expect("exported");
    assert_eq!(exported_image, image1, "exporting the same image should yield the same artifact");
    fixture.remove_image(image_id(&image1)).await;
    fixture.remove_image(image_id(&image2)).await;
    let load = || fixture.images.ensure(&image1);
    let (a, b, c) = tokio::join!(load(), load(), load());
    a.and(b).and(c).expect("loaded");
    assert!(fixture.has_image(image_id(&image1)).await && fixture.has_image(&tag).await);
    assert!(!fixture.has_image(image_id(&image2)).await);
    load().await.expect("already loaded");
    // Discarding removes the image from the engine but not from the store, so the image can be loaded again.
    fixture.images.discard(&image1.digest).await.expect("discarded");
    assert!(!fixture.has_image(&tag).await && !fixture.has_image(image_id(&image1)).await);
    fixture.images.discard(&image1.digest).await.expect("discarding twice succeeds");
    load().await.expect("loaded again");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn shared_layers_are_stored_once_and_survive_deletion() {
    let fixture = Fixture::new().await;
    let [image1, image2] = build_two_images(&fixture, 2).await;
    let [chunks1, chunks2] = [&image1, &image2].map(|image| fixture.chunk_digests(image));
    let (chunks1, chunks2): (BTreeSet<_>, BTreeSet<_>) =
        (chunks1.await.into_iter().collect(), chunks2.await.into_iter().collect());
    let shared_bytes: u64 =
        chunks1.intersection(&chunks2).map(|chunk| fixture.store.size_of(chunk).expect("stored")).sum();
    assert!(shared_bytes > 8 * MIB as u64, "{shared_bytes} bytes are shared");
    let context_bytes = fixture.store.used_bytes() - (image1.size() + image2.size() - shared_bytes);
    assert!(context_bytes > 0, "shared chunks are counted once");
    fixture.remove_image(image_id(&image2)).await;
    fixture.store.delete(&image1.digest).await.expect("deleted");
    assert!(!fixture.store.has(&image1.digest) && fixture.store.has(&image2.digest));
    fixture.images.ensure(&image2).await.expect("no chunk is missing");
    assert!(fixture.has_image(image_id(&image2)).await);
}

/// Two peers that serve the same store. Node 2 fails after a limited number of bytes, and node 3 never fails.
pub(crate) struct FakePeers {
    store: Arc<Store>,
    remaining_bytes: Mutex<usize>,
    requests: Mutex<Vec<(u64, String)>>,
}

impl FakePeers {
    pub(crate) fn new(node: &Fixture, bytes_until_failure: usize) -> Self {
        Self {
            store: node.store.clone(),
            remaining_bytes: Mutex::new(bytes_until_failure),
            requests: Mutex::default(),
        }
    }
}

#[async_trait]
impl Fetch for FakePeers {
    async fn fetch(&self, from: &[NodeId], digest: &str, offset: u64) -> io::Result<ByteStream> {
        let node = from[0].0;
        self.requests.lock().push((node, digest.to_owned()));
        let mut reader = self.store.read(digest, offset).await?;
        let mut parts = Vec::new();
        while let Some(part) = reader.next().await {
            let part = part?;
            let mut remaining_bytes = self.remaining_bytes.lock();
            if node == 2 && *remaining_bytes < part.len() {
                parts.push(Err(io::Error::other("connection lost")));
                break;
            }
            if node == 2 {
                *remaining_bytes -= part.len();
            }
            parts.push(Ok::<Bytes, io::Error>(part));
        }
        Ok(stream::iter(parts).boxed())
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn fetches_only_missing_chunks_from_two_nodes() {
    let (remote_node, local_node) = (Fixture::new().await, Fixture::new().await);
    let [image1, image2] = build_two_images(&remote_node, 3).await;
    for image in [&image1, &image2] {
        remote_node.remove_image(image_id(image)).await;
    }
    let peers = FakePeers::new(&remote_node, 6 * MIB);
    let source_nodes = [NodeId(2), NodeId(3)];
    local_node.store.fetch(&image1, &source_nodes, &peers).await.expect("fetched");
    let requests = std::mem::take(&mut *peers.requests.lock());
    assert!(requests[0].0 == 2 && requests.last().expect("at least one request").0 == 3, "{requests:?}");
    local_node.images.ensure(&image1).await.expect("loaded");
    assert!(local_node.has_image(image_id(&image1)).await);

    let stored_chunks: BTreeSet<_> = local_node.chunk_digests(&image1).await.into_iter().collect();
    local_node.store.fetch(&image2, &source_nodes[1..], &peers).await.expect("fetched");
    let requests: BTreeSet<_> = peers.requests.lock().iter().map(|(_, digest)| digest.clone()).collect();
    let missing_chunks: BTreeSet<_> =
        local_node.chunk_digests(&image2).await.into_iter().filter(|c| !stored_chunks.contains(c)).collect();
    assert_eq!(requests, missing_chunks.into_iter().chain([image2.digest.clone()]).collect());
    local_node.images.ensure(&image2).await.expect("loaded");
}

/// Builds two images on `builder` and runs both on `runner`. The chunks of their shared layer are unreadable on both
/// nodes while the second image is exported and imported, so that neither may touch them.
async fn check_shared_layer_is_not_moved_again(builder: &Fixture, runner: &Fixture, base_layer: &[u8]) {
    let peers = FakePeers::new(builder, 0);
    let mut damaged_paths = Vec::new();
    for (deployment, word, expected_log) in
        [(1, "one", "new layers: 2 of 2"), (2, "two", "new layers: 1 of 2")]
    {
        let dockerfile = b"FROM scratch\nCOPY base /\nCOPY word /\nCMD [\"/word\"]\n";
        let files = [("Dockerfile", &dockerfile[..]), ("base", base_layer), ("word", word.as_bytes())];
        let image = builder.build(deployment, &files).await.expect("built");
        let log = builder.build_log(deployment).await.join("\n");
        assert!(log.contains(expected_log) && !log.contains("whole image"), "{log}");
        let tag = builder.images.tag_for(&image.digest);
        wait_until("the temporary name to be removed", || async {
            let names =
                builder.docker.inspect_image(&tag, None::<InspectImageOptions>).await.expect("tagged");
            let mut names = [names.repo_tags, names.repo_digests].into_iter().flatten().flatten();
            !names.any(|name| name.contains("127.0.0.1"))
        })
        .await;
        runner.store.fetch(&image, &[NodeId(3)], &peers).await.expect("fetched");
        if builder.docker_socket == runner.docker_socket {
            builder.remove_image(image_id(&image)).await;
        }
        let name = runner.images.ensure(&image).await.expect("loaded");
        let body = bollard::models::ContainerCreateBody { image: Some(name), ..Default::default() };
        let container = runner.docker.create_container(None, body).await.expect("a container");
        runner.docker.remove_container(&container.id, None).await.expect("removed");
        if damaged_paths.is_empty() {
            let chunks = builder.chunk_digests(&image).await;
            let chunk = chunks.iter().max_by_key(|chunk| builder.store.size_of(chunk)).expect("a chunk");
            damaged_paths.extend([builder, runner].map(|node| node.store.find(chunk).expect("stored")));
            damaged_paths.iter().for_each(|path| std::fs::write(path, "damaged").expect("written"));
        }
    }
    for path in damaged_paths {
        assert_eq!(
            std::fs::read(path).expect("not evicted by an import"),
            b"damaged",
            "not rewritten by an export"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn shared_layer_is_neither_exported_nor_imported_again() {
    let (builder, runner) = (Fixture::new().await, Fixture::new().await);
    check_shared_layer_is_not_moved_again(&builder, &runner, &random_bytes(5, 3 * MIB)).await;
}

/// A large first image is read from the engine's archive, which the engine does not remember.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn large_shared_layer_is_not_exported_again() {
    let (builder, runner) = (Fixture::new().await, Fixture::new().await);
    let base_layer = [random_bytes(7, 3 * MIB), vec![0; 50 * MIB]].concat();
    check_shared_layer_is_not_moved_again(&builder, &runner, &base_layer).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn new_layer_with_the_size_of_a_known_layer_is_exported() {
    let fixture = Fixture::new().await;
    let (a, b) = (vec![1; 50 * MIB], vec![2; 50 * MIB]);
    for (deployment, steps) in [(1, "COPY a /"), (2, "COPY a /\nCOPY b /")] {
        let dockerfile = format!("FROM scratch\n{steps}\n");
        let files = [("Dockerfile", dockerfile.as_bytes()), ("a", &a), ("b", &b)];
        let image = fixture.build(deployment, &files).await.expect("built");
        let log = fixture.build_log(deployment).await.join("\n");
        assert!(log.contains(&format!("new layers: 1 of {deployment}")), "{log}");
        fixture.remove_image(image_id(&image)).await;
        assert_eq!(fixture.images.ensure(&image).await.expect("loaded"), image_id(&image));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn unnamed_image_of_an_operator_is_exported_whole_and_kept() {
    let (operator, node) = (Fixture::new().await, Fixture::new().await);
    let [image, other_image] = build_two_images(&operator, 6).await;
    // Moving the only tag leaves the image without a name.
    let tag = operator.images.tag_for(&image.digest);
    let (repo, tag) = tag.split_once(':').expect("a tag");
    let options = TagImageOptions { repo: Some(repo.to_owned()), tag: Some(tag.to_owned()) };
    operator.docker.tag_image(image_id(&other_image), Some(options)).await.expect("tagged");
    assert_eq!(
        node.images.export(image_id(&image)).await.expect("exported"),
        image,
        "both ways store the same"
    );
    assert!(node.has_image(image_id(&image)).await);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn corrupt_chunk_never_reaches_engine() {
    let (remote_node, local_node) = (Fixture::new().await, Fixture::new().await);
    let [image, _] = build_two_images(&remote_node, 4).await;
    let peers = FakePeers::new(&remote_node, 0);
    let source_nodes = [NodeId(3)];
    local_node.store.fetch(&image, &source_nodes, &peers).await.expect("fetched");
    remote_node.remove_image(image_id(&image)).await;
    let chunks = local_node.chunk_digests(&image).await;
    let chunk = chunks.iter().max_by_key(|chunk| local_node.store.size_of(chunk)).expect("a chunk");
    let path = local_node.store.find(chunk).expect("stored");
    let mut bytes = std::fs::read(&path).expect("read");
    let middle_index = bytes.len() / 2;
    bytes[middle_index] ^= 1;
    std::fs::write(&path, bytes).expect("written");
    let result = local_node.images.ensure(&image).await;
    assert!(matches!(result, Err(StartError::Damaged)), "{result:?}");
    assert!(!local_node.has_image(image_id(&image)).await && !local_node.store.has(&image.digest));
    let retry_result = local_node.images.ensure(&image).await;
    assert!(matches!(retry_result, Err(StartError::Unavailable(_))), "{retry_result:?}");
    peers.requests.lock().clear();
    drop(local_node.images.clone());
    local_node.store.fetch(&image, &source_nodes, &peers).await.expect("fetched");
    assert_eq!(*peers.requests.lock(), [(3, chunk.clone())]);
    local_node.images.ensure(&image).await.expect("loaded");
    assert!(Store::open(local_node.artifacts_dir()).expect("opened").has(&image.digest));
}

#[tokio::test]
async fn missing_or_hung_engine_is_reported_as_unavailable() {
    let fixture = Fixture::without_engine();
    let image = Artifact {
        digest: "a".repeat(64),
        bytes: 1,
        kind: temps_core::model::ArtifactKind::Image {
            id: format!("sha256:{}", "b".repeat(64)),
            total_bytes: 0,
            architecture: None,
        },
    };
    let result = fixture.images.ensure(&image).await;
    assert!(
        matches!(&result, Err(StartError::Unavailable(reason)) if reason.contains("engine.sock")),
        "{result:?}"
    );
    assert!(fixture.images.discard(&image.digest).await.is_err());
    // An engine that accepts connections but never responds.
    let dir = tempfile::tempdir().expect("a directory");
    let socket = dir.path().join("engine.sock");
    let _listener = std::os::unix::net::UnixListener::bind(&socket).expect("bound");
    let hung_fixture = Fixture::with_socket(&socket);
    let load_future = tokio::time::timeout(WAIT_TIMEOUT, hung_fixture.images.ensure(&image));
    let result = load_future.await.expect("the call returns in time");
    assert!(matches!(&result, Err(StartError::Unavailable(_))), "{result:?}");
    let bundle = Artifact { kind: temps_core::model::ArtifactKind::Bundle, ..image };
    assert!(matches!(fixture.images.ensure(&bundle).await, Err(StartError::Refused(_))));
}

/// Transfers an image in both directions between an engine with the classic image store and an engine with
/// the containerd image store. The image must be identical on both.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "started by tests/engines/run"]
async fn an_image_travels_between_engines_of_two_kinds_subprocess() {
    let socket = std::env::var("TEMPS_OTHER_ENGINE").expect("the socket of another engine");
    let socket = std::path::Path::new(&socket);
    for (seed, remote_node, local_node) in [
        (7, Fixture::new().await, Fixture::connect(socket).await),
        (8, Fixture::connect(socket).await, Fixture::new().await),
    ] {
        let [image, _] = build_two_images(&remote_node, seed).await;
        let peers = FakePeers::new(&remote_node, 0);
        local_node.store.fetch(&image, &[NodeId(3)], &peers).await.expect("fetched");
        let name = local_node.images.ensure(&image).await.expect("loaded");
        assert_eq!(local_node.images.ensure(&image).await.expect("already loaded"), name);
        let details = local_node
            .docker
            .inspect_image(&name, None::<InspectImageOptions>)
            .await
            .expect("the image exists");
        assert_eq!(details.config.and_then(|config| config.cmd), Some(vec!["/one".to_owned()]));
        // Exporting the image again yields the same image and stores no additional layers.
        let size_before = dir_size(&local_node.artifacts_dir());
        let exported_image = local_node.images.export(&name).await.expect("exported");
        assert_eq!(image_id(&exported_image), image_id(&image));
        let added_bytes = dir_size(&local_node.artifacts_dir()) - size_before;
        assert!(
            size_before > 1 << 20 && added_bytes < 64 << 10,
            "the store grew by {added_bytes} bytes from {size_before}"
        );
        local_node.images.discard(&image.digest).await.expect("discarded");
        assert!(!local_node.has_image(&local_node.images.tag_for(&image.digest)).await);
        local_node.images.ensure(&image).await.expect("loaded again");
        let body = bollard::models::ContainerCreateBody { image: Some(name), ..Default::default() };
        let container = local_node.docker.create_container(None, body).await.expect("a container");
        local_node.docker.remove_container(&container.id, None).await.expect("removed");
        check_shared_layer_is_not_moved_again(&remote_node, &local_node, &random_bytes(seed + 10, 3 * MIB))
            .await;
    }
    let builder = Fixture::new().await;
    crate::patch::check_patches(&builder, &Fixture::connect(socket).await).await;
    crate::patch::check_patches(&Fixture::connect(socket).await, &builder).await;
}

/// Returns the total size in bytes of the files in a directory tree.
fn dir_size(directory: &std::path::Path) -> u64 {
    let entries =
        std::fs::read_dir(directory).expect("a directory").map(|entry| entry.expect("an entry").path());
    entries
        .map(|path| match path.is_dir() {
            true => dir_size(&path),
            false => path.metadata().map_or(0, |metadata| metadata.len()),
        })
        .sum()
}
