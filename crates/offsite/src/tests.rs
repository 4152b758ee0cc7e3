//! Saves images to a directory, and downloads them into an empty store. The `storage` suite does so with Garage.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde_json::json;
use sha2::{Digest, Sha256};
use tempfile::TempDir;
use temps_agent::store::{Store, StoreError};
use temps_core::backups::images::RETENTION;
use temps_core::model::{Artifact, ArtifactKind, BackupTarget, ClusterState, NodeId};
use temps_identity::NodeIdentity;
use temps_identity::seal::Seal;
use temps_ledger::{MemoryLedger, wall_clock};

use crate::files::{collect, stream_of};
use crate::pass::Pass;
use crate::{EncryptedFiles, ImageSources, is_lost};

const MIB: usize = 1 << 20;

struct Fixture {
    dir: TempDir,
    files: EncryptedFiles,
    sources: ImageSources,
}

fn open(dir: &Path) -> EncryptedFiles {
    let seal = Seal::from_identity(&NodeIdentity::bootstrap("test", NodeId(1)).unwrap());
    EncryptedFiles::images(&BackupTarget::Directory { path: dir.display().to_string() }, &seal)
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let sources = ImageSources {
            ledger: Arc::new(MemoryLedger::new(NodeId(1), ClusterState::default())),
            store: Arc::new(Store::open(dir.path().join("node")).unwrap()),
            peers: Arc::new(open(dir.path())),
        };
        Self { files: open(dir.path()), dir, sources }
    }

    async fn add_file(&self, content: Vec<u8>) -> Artifact {
        let file = Artifact::bundle(hex::encode(Sha256::digest(&content)), content.len() as u64);
        self.sources.store.store(&file, stream_of(content)).await.unwrap();
        file
    }

    /// Stores an image with a chunk of 1,000 bytes for each letter.
    async fn add_image(&self, letters: &str) -> Artifact {
        let mut chunks = Vec::new();
        for letter in letters.bytes() {
            chunks.push(json!({ "digest": self.add_file(vec![letter; 1_000]).await.digest, "bytes": 1_000, "size": 1_000 }));
        }
        let (id, total_bytes) = (format!("sha256:{}", "0".repeat(64)), 1_000 * letters.len() as u64);
        let entry = json!({ "name": "layer", "kind": "file", "mode": 420, "mtime": 0, "size": total_bytes, "chunks": chunks });
        let manifest =
            self.add_file(json!({ "version": 1, "image": id, "entries": [entry] }).to_string().into()).await;
        Artifact { kind: ArtifactKind::Image { id, total_bytes, architecture: None }, ..manifest }
    }

    async fn pass(&self) -> Pass {
        Pass::begin(self.files.clone()).await.unwrap()
    }

    async fn upload(&self, artifact: &Artifact) -> u64 {
        self.pass().await.upload(artifact, &self.sources).await.unwrap()
    }

    async fn download(&self, artifact: &Artifact) -> Result<(), StoreError> {
        let dir = tempfile::tempdir().unwrap();
        Store::open(dir.path().to_owned()).unwrap().fetch(artifact, &[NodeId(1)], &self.files).await
    }

    fn chunk_path(&self, letter: u8) -> PathBuf {
        let name =
            self.files.object_names(&hex::encode(Sha256::digest([letter; 1_000])), 1_000).next().unwrap();
        fs::read_dir(self.dir.path().join("images")).unwrap().next().unwrap().unwrap().path().join(name)
    }
}

#[tokio::test]
async fn offsite_files_of_any_size_are_read_from_any_offset() {
    let fixture = Fixture::new();
    for size in [1, MIB - 1, MIB, 2 * MIB + 7] {
        let content: Vec<_> = (0..size).map(|n| (n % 251) as u8).collect();
        let bundle = fixture.add_file(content.clone()).await;
        fixture.upload(&bundle).await;
        fixture.download(&bundle).await.unwrap();
        for offset in [size / 2, size] {
            assert!(
                collect(fixture.files.read(&bundle.digest, offset as u64)).await.unwrap()
                    == content[offset..]
            );
        }
    }
}

#[tokio::test]
async fn offsite_images_share_encrypted_chunks_until_none_uses_them() {
    let fixture = Fixture::new();
    let (old, new) = (fixture.add_image("abc").await, fixture.add_image("abd").await);
    assert_eq!(fixture.upload(&old).await, old.bytes + 3_000);
    assert_eq!(fixture.upload(&new).await, new.bytes + 1_000);
    assert!(!fs::read(fixture.chunk_path(b'a')).unwrap().windows(8).any(|bytes| bytes == b"aaaaaaaa"));

    let (mut pass, later) = (fixture.pass().await, wall_clock() + RETENTION);
    assert!(pass.unused_objects([&new.digest].into_iter(), later).is_empty(), "its chunks are not known yet");
    assert!(pass.is_complete(&new).await.unwrap());
    assert!(pass.unused_objects([&new.digest].into_iter(), wall_clock()).is_empty());
    for name in pass.unused_objects([&new.digest].into_iter(), later) {
        fixture.files.delete_object(&name).await.unwrap();
    }
    assert_eq!(fixture.files.list_objects().await.unwrap().len(), 4);
    fixture.download(&new).await.unwrap();
}

#[tokio::test]
async fn offsite_chunks_that_are_missing_or_exchanged_are_noticed() {
    let fixture = Fixture::new();
    let image = fixture.add_image("ab").await;
    fixture.upload(&image).await;
    fs::remove_file(fixture.chunk_path(b'a')).unwrap();
    assert!(!fixture.pass().await.is_complete(&image).await.unwrap());
    assert_eq!(fixture.upload(&image).await, image.bytes + 1_000);
    fixture.download(&image).await.unwrap();

    fs::copy(fixture.chunk_path(b'b'), fixture.chunk_path(b'a')).unwrap();
    assert!(matches!(fixture.download(&image).await, Err(StoreError::Io(error)) if is_lost(&error)));
}

#[tokio::test]
async fn offsite_copy_of_a_damaged_file_is_never_complete() {
    let fixture = Fixture::new();
    let bundle = fixture.add_file(vec![1; MIB + 1]).await;
    fs::write(fixture.sources.store.path(&bundle.digest), vec![2; MIB + 1]).unwrap();
    let error = fixture.pass().await.upload(&bundle, &fixture.sources).await.unwrap_err();
    assert!(error.to_string().contains("is damaged"), "{error}");
    assert!(!fixture.pass().await.is_complete(&bundle).await.unwrap());
}
