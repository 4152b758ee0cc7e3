use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use temps_core::model::{Artifact, ArtifactKind, NodeId};

use super::read_all;
use crate::store::{ByteStream, ChunkPin, ChunkRef, Entry, EntryKind, Fetch, Manifest, Store, StoreError};

fn temp_store() -> (tempfile::TempDir, Arc<Store>) {
    let dir = tempfile::tempdir().expect("a directory");
    let store = Store::open(dir.path().join("artifacts")).expect("opened");
    (dir, Arc::new(store))
}

fn digest(content: &[u8]) -> String {
    hex::encode(Sha256::digest(content))
}

fn manifest(chunks: &[&[u8]]) -> Manifest {
    let entry = |(i, chunk): (usize, &&[u8])| Entry {
        name: format!("layer{i}"),
        kind: EntryKind::File,
        mode: 0o644,
        mtime: 0,
        size: 3,
        link: None,
        headers: Vec::new(),
        chunks: vec![ChunkRef {
            digest: crate::store::ChunkId::of(chunk),
            bytes: chunk.len() as u64,
            size: 3,
        }],
    };
    let image = format!("sha256:{}", digest(&chunks.concat()));
    Manifest::new(image, chunks.iter().enumerate().map(entry).collect())
}

/// Stores an image that consists of the given chunks.
fn store_image(store: &Arc<Store>, chunks: &[&[u8]]) -> Artifact {
    let pin = ChunkPin::new(Arc::clone(store));
    for chunk in chunks {
        pin.put(chunk).expect("put");
    }
    pin.publish(&manifest(chunks)).expect("published")
}

/// Fake nodes backed by real stores. Each node fails once it has sent a given total number of bytes.
#[derive(Default)]
struct FakeNodes {
    stores: BTreeMap<NodeId, (Arc<Store>, Mutex<usize>)>,
    requests: Mutex<Vec<(NodeId, String, u64)>>,
}

impl FakeNodes {
    fn new<const N: usize>(stores: [(u64, &Arc<Store>, usize); N]) -> Self {
        let stores =
            stores.map(|(node, store, limit)| (NodeId(node), (Arc::clone(store), Mutex::new(limit))));
        Self { stores: BTreeMap::from(stores), requests: Mutex::default() }
    }

    fn requests(&self) -> Vec<(u64, String)> {
        self.requests.lock().iter().map(|(node, digest, _)| (node.0, digest.clone())).collect()
    }
}

#[async_trait]
impl Fetch for FakeNodes {
    async fn fetch(&self, from: &[NodeId], digest: &str, offset: u64) -> io::Result<ByteStream> {
        let reachable_node = from.iter().find_map(|node| Some((node, self.stores.get(node)?)));
        let (node, (store, limit)) =
            reachable_node.ok_or_else(|| io::Error::other("no node is reachable"))?;
        self.requests.lock().push((*node, digest.to_owned(), offset));
        let mut content = Vec::new();
        let mut reader = store.read(digest, offset).await?;
        while let Some(part) = reader.next().await {
            content.extend_from_slice(&part?);
        }
        let mut remaining_bytes = limit.lock();
        let send_len = content.len().min(*remaining_bytes);
        *remaining_bytes -= send_len;
        let mut response = vec![Ok(Bytes::copy_from_slice(&content[..send_len]))];
        if send_len < content.len() {
            response.push(Err(io::Error::other("connection lost")));
        }
        Ok(stream::iter(response).boxed())
    }
}

const SOURCE_NODES: [NodeId; 2] = [NodeId(2), NodeId(3)];

#[tokio::test]
async fn image_is_stored_only_with_all_chunks() {
    let (dir, store) = temp_store();
    let image = store_image(&store, &[b"aaaa", b"bbbb", b"aaaa"]);
    assert!(matches!(&image.kind, ArtifactKind::Image { total_bytes: 8, .. }), "{image:?}");
    assert_eq!(store.list(), [image.digest.clone()].into());
    assert_eq!(store.used_bytes(), image.size());
    assert!(!store.has(&digest(b"aaaa")), "a chunk is not an artifact");
    assert_eq!(read_all(&store, &digest(b"aaaa"), 0).await, b"aaaa");
    assert_eq!(read_all(&store, &digest(b"aaaa"), 3).await, b"a");
    assert_eq!(store.size_of(&digest(b"bbbb")), Some(4));
    assert_eq!(store.size_of(&image.digest), Some(image.bytes));
    assert!(store.find(&image.digest).expect("found").is_file());
    assert_eq!(store.find(&digest(b"cccc")), None);

    let reopened_store = Store::open(dir.path().join("artifacts")).expect("opened");
    assert_eq!(reopened_store.list(), store.list());
    assert_eq!(reopened_store.used_bytes(), store.used_bytes());
    std::fs::remove_file(store.find(&digest(b"bbbb")).expect("found")).expect("removed");
    let reopened_store = Store::open(dir.path().join("artifacts")).expect("opened");
    assert!(reopened_store.list().is_empty(), "an image without one of its chunks is not stored");
    assert_eq!(reopened_store.list_with_partial(), store.list());
}

#[tokio::test]
async fn keeps_chunks_while_referenced() {
    let (_dir, store) = temp_store();
    let image1 = store_image(&store, &[b"both", b"one"]);
    let image2 = store_image(&store, &[b"both", b"two"]);
    let pin = ChunkPin::for_image(Arc::clone(&store), &image2.digest).expect("read").expect("stored");
    store.delete(&image1.digest).await.expect("deleted");
    assert_eq!(store.list(), [image2.digest.clone()].into());
    assert!(store.find(&digest(b"both")).is_some());
    assert_eq!(store.find(&digest(b"one")), None);
    store.mark_unavailable(&image2.digest);
    assert!(!store.has(&image2.digest));
    store.delete(&image2.digest).await.expect("deleted");
    assert!(store.find(&digest(b"two")).is_some(), "the chunk is still pinned");
    drop(pin);
    assert_eq!(store.used_bytes(), 0);
    for dir in ["chunks", "images", "incoming", "partial"] {
        assert_eq!(std::fs::read_dir(store.dir.join(dir)).expect("listed").count(), 0, "{dir}");
    }
}

#[tokio::test]
async fn aborted_export_leaves_no_chunks() {
    let (dir, store) = temp_store();
    let image = store_image(&store, &[b"both"]);
    let pin = ChunkPin::new(Arc::clone(&store));
    pin.put(b"both").expect("put");
    pin.put(b"new").expect("put");
    // Reopen the store as if the process had been killed.
    let reopened_store = Store::open(dir.path().join("artifacts")).expect("opened");
    assert_eq!(
        (reopened_store.find(&digest(b"new")), reopened_store.list()),
        (None, [image.digest.clone()].into())
    );
    drop(pin);
    assert_eq!(store.used_bytes(), image.size());
}

#[tokio::test]
async fn image_fetch_resumes_from_another_holder() {
    let (_remote_dir, remote_store) = temp_store();
    let (dir, local_store) = temp_store();
    let chunks: [&[u8]; 4] = [b"chunk-one", b"chunk-two", b"chunk-three", b"chunk-four"];
    let image = store_image(&remote_store, &chunks);
    let byte_limit = usize::try_from(image.bytes).expect("the size fits in usize") + 12;
    let nodes = FakeNodes::new([(2, &remote_store, byte_limit)]);
    let result = local_store.fetch(&image, &SOURCE_NODES[..1], &nodes).await;
    assert!(result.is_err(), "the fetch fails in the second chunk");
    assert!(!local_store.has(&image.digest) && local_store.list().is_empty());
    drop(local_store);
    // Simulate a restart. The second node then serves the rest of the image.
    let local_store = Store::open(dir.path().join("artifacts")).expect("opened");
    let mut changes = local_store.subscribe();
    changes.mark_unchanged();
    let nodes = FakeNodes::new([(2, &remote_store, 0), (3, &remote_store, usize::MAX)]);
    local_store.fetch(&image, &SOURCE_NODES, &nodes).await.expect("fetched");
    assert!(local_store.has(&image.digest) && changes.has_changed().expect("the channel is open"));
    let requests = nodes.requests.lock().clone();
    let missing_bytes =
        |(_, name, offset): &(NodeId, String, u64)| remote_store.size_of(name).expect("stored") - offset;
    let fetched_bytes: u64 = requests.iter().filter(|(node, ..)| node.0 == 3).map(missing_bytes).sum();
    assert_eq!(fetched_bytes, chunks.concat().len() as u64 - 12, "nothing is fetched twice: {requests:?}");
    for chunk in chunks {
        assert_eq!(read_all(&local_store, &digest(chunk), 0).await, chunk);
    }
}

#[tokio::test]
async fn copies_chunks_while_the_image_is_being_stored() {
    let (_remote_dir, remote_store) = temp_store();
    let (_dir, local_store) = temp_store();
    let nodes = FakeNodes::new([(2, &remote_store, usize::MAX)]);
    let export = ChunkPin::for_export(Arc::clone(&remote_store), "image");
    let chunks: [&[u8]; 2] = [b"one", b"two"];
    let store_slowly = async {
        for chunk in chunks {
            export.put(chunk).expect("put");
            while local_store.find(&digest(chunk)).is_none() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
        let image = export.publish(&manifest(&chunks)).expect("published");
        drop(export);
        image
    };
    let both = async {
        tokio::join!(store_slowly, Arc::clone(&local_store).follow_export("image", NodeId(2), &nodes))
    };
    let (image, _pin) = tokio::time::timeout(Duration::from_secs(60), both).await.expect("both finish");
    nodes.requests.lock().clear();
    local_store.fetch(&image, &SOURCE_NODES, &nodes).await.expect("fetched");
    assert_eq!(nodes.requests(), [(2, image.digest)]);
}

#[tokio::test]
async fn fetches_only_missing_chunks() {
    let (_remote_dir, remote_store) = temp_store();
    let (_dir, local_store) = temp_store();
    let image1 = store_image(&remote_store, &[b"base", b"libs", b"one"]);
    let image2 = store_image(&remote_store, &[b"base", b"libs", b"two", b"two"]);
    let nodes = FakeNodes::new([(2, &remote_store, usize::MAX)]);
    local_store.fetch(&image1, &SOURCE_NODES, &nodes).await.expect("fetched");
    nodes.requests.lock().clear();
    let (result1, result2) = tokio::join!(
        local_store.fetch(&image2, &SOURCE_NODES, &nodes),
        local_store.fetch(&image2, &SOURCE_NODES, &nodes)
    );
    result1.and(result2).expect("fetched");
    assert_eq!(nodes.requests(), [(2, image2.digest.clone()), (2, digest(b"two"))]);
    assert_eq!(local_store.list(), remote_store.list());
}

#[tokio::test]
async fn detects_and_refetches_only_corrupt_chunk() {
    let (_remote_dir, remote_store) = temp_store();
    let (_dir, local_store) = temp_store();
    let image = store_image(&remote_store, &[b"good", b"evil"]);
    let nodes = FakeNodes::new([(2, &remote_store, usize::MAX)]);
    local_store.fetch(&image, &SOURCE_NODES, &nodes).await.expect("fetched");
    let path = local_store.find(&digest(b"evil")).expect("found");
    std::fs::write(path, b"EVIL").expect("written");
    // Another node requests the corrupt chunk.
    assert!(local_store.read(&digest(b"evil"), 0).await.is_err());
    assert!(!local_store.has(&image.digest), "the image is now incomplete");
    local_store.delete(&image.digest).await.expect("deleting an incomplete image is a no-op");
    nodes.requests.lock().clear();
    local_store.fetch(&image, &SOURCE_NODES, &nodes).await.expect("fetched");
    assert_eq!(nodes.requests(), [(2, digest(b"evil"))]);
    assert_eq!(read_all(&local_store, &digest(b"evil"), 0).await, b"evil");
}

#[tokio::test]
async fn fetch_skips_holder_with_corrupt_chunk() {
    let (_remote_dir, remote_store) = temp_store();
    let (_other_dir, other_store) = temp_store();
    let (_dir, local_store) = temp_store();
    let image = store_image(&remote_store, &[b"good", b"evil"]);
    assert_eq!(store_image(&other_store, &[b"good", b"evil"]), image);
    std::fs::write(remote_store.find(&digest(b"evil")).expect("found"), b"EV").expect("written");
    let nodes = FakeNodes::new([(2, &remote_store, usize::MAX), (3, &other_store, usize::MAX)]);
    local_store.fetch(&image, &SOURCE_NODES, &nodes).await.expect("fetched");
    assert!(!remote_store.has(&image.digest), "the holder also detected the corruption");
    remote_store.fetch(&image, &SOURCE_NODES[1..], &nodes).await.expect("the holder refetches the chunk");
}

#[tokio::test]
async fn rejects_and_discards_mismatched_manifest() {
    let (_remote_dir, remote_store) = temp_store();
    let (_dir, local_store) = temp_store();
    let image = store_image(&remote_store, &[b"good"]);
    let nodes = FakeNodes::new([(2, &remote_store, usize::MAX)]);
    let image_with = |total_bytes, id: &str| Artifact {
        kind: ArtifactKind::Image { id: id.to_owned(), total_bytes, architecture: None },
        ..image.clone()
    };
    let ArtifactKind::Image { id, .. } = &image.kind else { panic!("an image") };
    for mismatched_image in [image_with(3, id), image_with(u64::MAX, id), image_with(4, "sha256:beef")] {
        let result = local_store.fetch(&mismatched_image, &SOURCE_NODES, &nodes).await;
        assert!(matches!(result, Err(StoreError::InvalidManifest(_))), "{result:?}");
    }
    let huge_image = Artifact { bytes: 81 << 20, ..image.clone() };
    assert!(matches!(
        local_store.fetch(&huge_image, &SOURCE_NODES, &nodes).await,
        Err(StoreError::InvalidManifest(_))
    ));
    // An invalid manifest that matches its digest.
    let garbage_image = Artifact { digest: digest(b"garbage"), bytes: 7, kind: image_with(0, id).kind };
    let content = stream::iter([Ok(Bytes::from_static(b"garbage"))]);
    remote_store
        .store(&Artifact { kind: ArtifactKind::Bundle, ..garbage_image.clone() }, content)
        .await
        .expect("stored");
    let result = local_store.fetch(&garbage_image, &SOURCE_NODES, &nodes).await;
    assert!(matches!(result, Err(StoreError::InvalidManifest(_))), "{result:?}");
    assert!(local_store.list_with_partial().is_empty());
    local_store.fetch(&image, &SOURCE_NODES, &nodes).await.expect("the valid manifest is accepted");
    let result = local_store.store(&image, stream::empty()).await;
    assert!(result.is_ok(), "the image is already stored");
    let (_dir, empty_store) = temp_store();
    let result = empty_store.store(&image, stream::empty()).await;
    assert!(matches!(result, Err(StoreError::InvalidManifest(_))), "{result:?}");
}

#[tokio::test]
async fn prunes_abandoned_fetches() {
    let (_remote_dir, remote_store) = temp_store();
    let (_dir, local_store) = temp_store();
    let image = store_image(&remote_store, &[b"first-chunk", b"second-chunk"]);
    let byte_limit = usize::try_from(image.bytes).expect("the size fits in usize") + 15;
    let nodes = FakeNodes::new([(2, &remote_store, byte_limit)]);
    assert!(local_store.fetch(&image, &SOURCE_NODES, &nodes).await.is_err());
    local_store.prune_partial_downloads(&[image.digest.clone()].into()).expect("pruned");
    assert_eq!(local_store.list_with_partial(), [image.digest.clone()].into());
    assert!(local_store.used_bytes() > 0, "the complete chunk is kept");
    local_store.prune_partial_downloads(&BTreeSet::new()).expect("pruned");
    assert!(local_store.list_with_partial().is_empty());
    assert_eq!(local_store.used_bytes(), 0);
    assert_eq!(std::fs::read_dir(local_store.dir.join("partial-chunks")).expect("listed").count(), 0);
}

#[tokio::test]
async fn space_check_reports_full_disk() {
    let (_dir, local_store) = temp_store();
    let message = local_store.check_space(1 << 60).expect_err("no disk is that large").to_string();
    assert!(message.starts_with("no space on this node: ") && message.ends_with(" needed"), "{message}");
    local_store.check_space(0).expect("the disk has at least the safety margin free");
}
