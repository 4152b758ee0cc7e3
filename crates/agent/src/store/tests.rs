mod images;

use std::collections::BTreeMap;
use std::io;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use temps_core::model::{Artifact, ArtifactKind, NodeId};

use super::{ByteStream, Fetch, Store, StoreError};

fn artifact(content: &[u8]) -> Artifact {
    Artifact {
        digest: hex::encode(Sha256::digest(content)),
        bytes: content.len() as u64,
        kind: ArtifactKind::Bundle,
    }
}

fn temp_store() -> (tempfile::TempDir, Store) {
    let dir = tempfile::tempdir().expect("a directory");
    let store = Store::open(dir.path().join("artifacts")).expect("opened");
    (dir, store)
}

fn split_into_chunks(content: &[u8]) -> Vec<io::Result<Bytes>> {
    content.chunks(7).map(|c| Ok(Bytes::copy_from_slice(c))).collect()
}

async fn read_all(store: &Store, digest: &str, offset: u64) -> Vec<u8> {
    let reader = store.read(digest, offset).await.expect("stored");
    reader
        .try_fold(Vec::new(), |mut buf, c| async move {
            buf.extend_from_slice(&c);
            Ok(buf)
        })
        .await
        .expect("readable")
}

#[tokio::test]
async fn stored_artifact_survives_restart() {
    let (dir, store) = temp_store();
    let bundle = artifact(b"the whole content");
    let mut changes = store.subscribe();
    store.store(&bundle, stream::iter(split_into_chunks(b"the whole content"))).await.expect("stored");
    assert!(changes.has_changed().expect("the channel is open"));
    changes.mark_unchanged();
    let reopened_store = Store::open(dir.path().join("artifacts")).expect("opened");
    assert_eq!(reopened_store.list(), [bundle.digest.clone()].into());
    assert_eq!(read_all(&reopened_store, &bundle.digest, 0).await, b"the whole content");
    assert_eq!(read_all(&reopened_store, &bundle.digest, 10).await, b"content");
    reopened_store.delete(&bundle.digest).await.expect("removed");
    reopened_store.delete(&bundle.digest).await.expect("deleting twice succeeds");
    assert!(!reopened_store.has(&bundle.digest));
    assert!(reopened_store.read(&bundle.digest, 0).await.is_err());
}

#[tokio::test]
async fn rejects_content_that_does_not_match_digest_or_size() {
    let (dir, store) = temp_store();
    let bundle = artifact(b"good");
    let result = store.store(&bundle, stream::iter(split_into_chunks(b"evil"))).await;
    assert!(matches!(result, Err(StoreError::DigestMismatch(_))), "{result:?}");
    for wrong_size in [&b"goo"[..], b"good and more"] {
        let result = store.store(&bundle, stream::iter(split_into_chunks(wrong_size))).await;
        assert!(matches!(result, Err(StoreError::SizeMismatch { .. })), "{result:?}");
    }
    let failing_stream = stream::iter(vec![Ok(Bytes::from_static(b"go")), Err(io::Error::other("cut"))]);
    assert!(store.store(&bundle, failing_stream).await.is_err());
    for name in ["", "../../etc/passwd", &bundle.digest.to_uppercase(), &bundle.digest[1..]] {
        let invalid_artifact = Artifact { digest: name.to_owned(), bytes: 4, kind: ArtifactKind::Bundle };
        let result = store.store(&invalid_artifact, stream::iter(split_into_chunks(b"good"))).await;
        assert!(matches!(result, Err(StoreError::InvalidDigest(_))), "{name}: {result:?}");
    }
    assert!(store.list().is_empty());
    let incoming_entries = std::fs::read_dir(dir.path().join("artifacts/incoming")).expect("listed");
    assert_eq!(incoming_entries.count(), 0);
}

/// Fake nodes that send a limited number of bytes per response and then fail. If `stall` is set, they hang
/// instead of failing.
#[derive(Default)]
struct FakeNodes {
    stall: bool,
    content: BTreeMap<NodeId, (Vec<u8>, usize)>,
    requests: Mutex<Vec<(NodeId, u64)>>,
}

#[async_trait]
impl Fetch for FakeNodes {
    async fn fetch(&self, from: &[NodeId], _digest: &str, offset: u64) -> io::Result<ByteStream> {
        for node in from {
            let Some((content, limit)) = self.content.get(node) else { continue };
            self.requests.lock().push((*node, offset));
            let remaining_content = &content[usize::try_from(offset).expect("the offset fits in usize")..];
            let mut response = split_into_chunks(&remaining_content[..remaining_content.len().min(*limit)]);
            if remaining_content.len() > *limit {
                if self.stall {
                    return Ok(stream::iter(response).chain(stream::pending()).boxed());
                }
                response.push(Err(io::Error::other("connection lost")));
            }
            return Ok(stream::iter(response).boxed());
        }
        Err(io::Error::other("no node is reachable"))
    }
}

#[tokio::test]
async fn fetch_resumes_from_last_offset() {
    let (dir, store) = temp_store();
    let data = b"0123456789abcdefghij".to_vec();
    let bundle = artifact(&data);
    let nodes = FakeNodes {
        content: BTreeMap::from([(NodeId(2), (data.clone(), 7)), (NodeId(3), (data.clone(), 6))]),
        ..FakeNodes::default()
    };
    let source_nodes = [NodeId(1), NodeId(2), NodeId(3)];
    assert!(store.fetch(&bundle, &source_nodes[..2], &nodes).await.is_err());
    // The fetch resumes after a restart.
    let store = Store::open(dir.path().join("artifacts")).expect("opened");
    store.fetch(&bundle, &source_nodes[1..], &nodes).await.expect("fetched");
    assert_eq!(read_all(&store, &bundle.digest, 0).await, data);
    let requests = nodes.requests.lock().clone();
    assert_eq!(requests, [(NodeId(2), 0), (NodeId(2), 7), (NodeId(2), 14)]);
}

#[tokio::test]
async fn fetch_skips_holders_with_corrupt_content() {
    let (_dir, store) = temp_store();
    let data = b"0123456789".to_vec();
    let bundle = artifact(&data);
    let content = BTreeMap::from([
        (NodeId(1), (b"0123456666".to_vec(), 100)),
        (NodeId(2), (b"01234567890000".to_vec(), 100)),
        (NodeId(3), (data.clone(), 100)),
    ]);
    let nodes = FakeNodes { content, ..FakeNodes::default() };
    assert!(store.fetch(&bundle, &[], &nodes).await.is_err());
    store.fetch(&bundle, &[NodeId(1), NodeId(2), NodeId(3)], &nodes).await.expect("fetched");
    assert_eq!(self::read_all(&store, &bundle.digest, 0).await, data);
}

#[tokio::test]
async fn fetch_skips_stalled_holder() {
    let (_dir, store) = temp_store();
    let data = b"0123456789abcdefghij".to_vec();
    let bundle = artifact(&data);
    let content = BTreeMap::from([(NodeId(1), (data.clone(), 7)), (NodeId(2), (data.clone(), 100))]);
    let nodes = FakeNodes { content, stall: true, ..FakeNodes::default() };
    store.fetch(&bundle, &[NodeId(1), NodeId(2)], &nodes).await.expect("fetched");
    let requests = nodes.requests.lock().clone();
    assert_eq!(requests, [(NodeId(1), 0), (NodeId(2), 7)]);
}
