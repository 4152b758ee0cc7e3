//! Fixture for image tests: one node of an isolated cluster on the shared engine.

use std::collections::HashMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bollard::Docker;
use bollard::query_parameters::{InspectImageOptions, ListImagesOptions, RemoveImageOptions};
use futures_util::{StreamExt, TryStreamExt, stream};
use sha2::{Digest, Sha256};
use temps_agent::build::{Build, BuildError};
use temps_agent::builder::{ClusterKeys, DockerBuilder};
use temps_agent::images::ImageManager;
use temps_agent::runtime::docker::Engine;
use temps_agent::store::Store;
use temps_core::model::{Artifact, ArtifactKind, DeploymentId, NodeId, ReleaseId, Source};
use temps_core::nodes::assignment::BuildTask;

use crate::shared_engine::{engine_socket, unique_id};

/// Only guards against hangs.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
/// For timeouts that must not expire.
pub(crate) const HOUR_MS: u64 = 3_600_000;

/// Source of a small program to run in `FROM scratch` images.
const TOOL_SOURCE: &str = r#"
fn main() {
    let mut args = std::env::args().skip(1);
    match args.next().as_deref() {
        Some("exit") => {
            println!("about to fail");
            std::process::exit(args.next().and_then(|code| code.parse().ok()).unwrap_or(1));
        }
        Some("print") => print!("{}", std::fs::read_to_string(args.next().unwrap()).unwrap()),
        Some("sleep") => std::thread::sleep(std::time::Duration::from_secs(600)),
        _ => {}
    }
}
"#;

/// Returns the statically linked program. The first test that needs it compiles it for all others.
fn tool_binary() -> Vec<u8> {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR"))
        .join(format!("tool-{}", hex::encode(Sha256::digest(TOOL_SOURCE))));
    std::fs::create_dir_all(&dir).expect("a directory");
    let lock = File::open(&dir).expect("opened");
    lock.lock().expect("locked");
    let [source, unfinished, program] = ["tool.rs", "unfinished", "tool"].map(|name| dir.join(name));
    if !program.exists() {
        std::fs::write(&source, TOOL_SOURCE).expect("written");
        let mut rustc = Command::new("rustc");
        rustc.args(["--edition=2024", "-Ctarget-feature=+crt-static", "-Cstrip=symbols", "-O", "-o"]);
        let output = rustc.arg(&unfinished).arg(&source).output().expect("this test needs rustc");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "this test needs a static C library: {errors}");
        std::fs::rename(unfinished, &program).expect("renamed");
    }
    std::fs::read(program).expect("read")
}

/// A test node with its store, images and builder.
pub(crate) struct Fixture {
    dir: tempfile::TempDir,
    pub(crate) docker: Docker,
    pub(crate) docker_socket: PathBuf,
    pub(crate) cluster: String,
    pub(crate) store: Arc<Store>,
    pub(crate) images: Arc<ImageManager>,
    pub(crate) builder: Arc<DockerBuilder>,
    /// Images that Temps does not manage, to be removed when the fixture is dropped.
    pub(crate) foreign_images: Vec<String>,
    has_engine: bool,
}

impl Fixture {
    pub(crate) async fn new() -> Self {
        Self::connect(&engine_socket()).await
    }

    /// Creates a fixture for the engine at `socket`, which must be running.
    pub(crate) async fn connect(socket: &Path) -> Self {
        let engine = Arc::new(Engine::new(socket.to_owned()));
        let docker = engine.docker().await.expect("the engine responds");
        Self::with_engine(engine, docker)
    }

    /// Creates a fixture whose engine socket does not exist.
    pub(crate) fn without_engine() -> Self {
        Self::with_socket(Path::new("/nonexistent/engine.sock"))
    }

    /// Creates a fixture for `socket` without checking that an engine listens there.
    pub(crate) fn with_socket(socket: &Path) -> Self {
        let engine = Arc::new(Engine::new(socket.to_owned()));
        let docker = Docker::connect_with_http("127.0.0.1:9", 1, bollard::API_DEFAULT_VERSION)
            .expect("creating a client does not connect");
        let mut fixture = Self::with_engine(engine, docker);
        fixture.has_engine = false;
        fixture
    }

    fn with_engine(engine: Arc<Engine>, docker: Docker) -> Self {
        let cluster = unique_id();
        let dir = tempfile::tempdir().expect("a directory");
        let store = Arc::new(Store::open(dir.path().join("artifacts")).expect("opened"));
        let node = NodeId(1);
        let images = Arc::new(
            ImageManager::open(engine.clone(), store.clone(), dir.path(), &cluster, node).expect("opened"),
        );
        let (logs, docker_socket) = (dir.path().join("builds"), engine.socket().to_owned());
        let builder =
            DockerBuilder::new(engine, images.clone(), store.clone(), logs, &cluster, node, cluster_keys())
                .expect("opened");
        Self {
            dir,
            docker,
            docker_socket,
            cluster,
            store,
            images,
            builder: Arc::new(builder),
            foreign_images: Vec::new(),
            has_engine: true,
        }
    }

    /// Opens a new image manager, simulating a restart after a power loss during the import of `image`.
    pub(crate) fn reopen_during_import(&self, image: &Artifact) -> ImageManager {
        let (dir, engine) = (self.dir.path(), Arc::new(Engine::new(self.docker_socket.clone())));
        let tag = self.images.tag_for(&image.digest);
        let import = serde_json::json!({ "tag": tag, "image_id": image_id(image), "layers": [] });
        let records = serde_json::json!({ "1": { "boot_id": "earlier", "operation": { "import": import } } });
        std::fs::write(dir.join("unsynced-images.json"), records.to_string()).expect("written");
        ImageManager::open(engine, self.store.clone(), dir, &self.cluster, NodeId(1)).expect("opened")
    }

    /// Opens a new builder, as a restarted server would.
    pub(crate) fn reopen_builder(&self) -> DockerBuilder {
        let engine = Arc::new(Engine::new(self.docker_socket.clone()));
        let (images, store, logs) = (self.images.clone(), self.store.clone(), self.dir.path().join("builds"));
        DockerBuilder::new(engine, images, store, logs, &self.cluster, NodeId(1), cluster_keys())
            .expect("opened")
    }

    /// Returns the IDs of an image and its parent images.
    pub(crate) async fn layers(&self, id: &str) -> Vec<String> {
        let history = self.docker.image_history(id).await.expect("the image exists");
        history.into_iter().map(|layer| layer.id).filter(|id| id.starts_with("sha256:")).collect()
    }

    /// Stores a build context with `files` and the `tool_bytes` program.
    pub(crate) async fn store_context(&self, files: &[(&str, &[u8])]) -> Artifact {
        let mut archive = tar::Builder::new(zstd::Encoder::new(Vec::new(), 3).expect("an encoder"));
        // Make the layer unique, because a layer shared with another test could not be removed.
        let tool_bytes = [tool_binary().as_slice(), self.cluster.as_bytes()].concat();
        for (name, content) in files.iter().chain(&[("tool", &*tool_bytes)]) {
            let mut header = tar::Header::new_gnu();
            header.set_mode(0o755);
            header.set_size(content.len() as u64);
            archive.append_data(&mut header, name, *content).expect("appended");
        }
        let compressed_archive = archive.into_inner().and_then(zstd::Encoder::finish).expect("packed");
        let digest = hex::encode(Sha256::digest(&compressed_archive));
        let artifact =
            Artifact { digest, bytes: compressed_archive.len() as u64, kind: ArtifactKind::Bundle };
        let content = stream::iter([Ok(bytes::Bytes::from(compressed_archive))]);
        self.store.store(&artifact, content).await.expect("stored");
        artifact
    }

    /// Returns a build task whose context contains `files`.
    pub(crate) async fn build_task(&self, files: &[(&str, &[u8])]) -> BuildTask {
        let context = self.store_context(files).await;
        let dockerfile = "Dockerfile".to_owned();
        self.task_for(Source::Build { context, dockerfile, timeout: HOUR_MS, options: Default::default() })
    }

    pub(crate) fn task_for(&self, source: Source) -> BuildTask {
        BuildTask {
            secrets: Default::default(),
            cache_scope: String::new(),
            key_scope: String::new(),
            is_preview: false,
            release: ReleaseId(3),
            project: "shop".to_owned(),
            environment: "production".to_owned(),
            source,
        }
    }

    pub(crate) async fn build(
        &self,
        deployment: u64,
        files: &[(&str, &[u8])],
    ) -> Result<Artifact, BuildError> {
        self.builder.build(DeploymentId(deployment), &self.build_task(files).await, &drop).await
    }

    /// Returns the complete build log.
    pub(crate) async fn build_log(&self, deployment: u64) -> Vec<String> {
        let logs = self.builder.logs();
        let lines = logs.lines(DeploymentId(deployment), usize::MAX, temps_agent::logs::Until::Exited);
        let lines: Vec<_> = lines.try_collect().await.expect("readable");
        lines.iter().map(|line| String::from_utf8_lossy(&line.bytes).into_owned()).collect()
    }

    pub(crate) async fn has_image(&self, name: &str) -> bool {
        self.docker.inspect_image(name, None::<InspectImageOptions>).await.is_ok()
    }

    /// Force-removes an image from the engine.
    pub(crate) async fn remove_image(&self, id: &str) {
        let options = RemoveImageOptions { force: true, ..RemoveImageOptions::default() };
        self.docker.remove_image(id, Some(options), None).await.expect("removed");
        assert!(!self.has_image(id).await, "{id} still exists");
    }

    /// Counts the running build steps whose command line contains `command`.
    pub(crate) fn count_running_steps(&self, command: &str) -> usize {
        let processes = std::fs::read_dir("/proc").expect("readable").flatten();
        let lines = processes.filter_map(|process| std::fs::read(process.path().join("cmdline")).ok());
        let lines = lines.map(|line| String::from_utf8_lossy(&line).replace('\0', " "));
        lines.filter(|line| line.starts_with("/tool") && line.contains(command)).count()
    }

    /// Returns the IDs of the images with this label, including untagged images.
    pub(crate) async fn images_with_label(&self, label: &str, value: &str) -> Vec<String> {
        images_with_label(&self.docker, label, value).await
    }

    pub(crate) fn artifacts_dir(&self) -> PathBuf {
        self.dir.path().join("artifacts")
    }

    /// Returns the digests of an image's chunks, in manifest order.
    pub(crate) async fn chunk_digests(&self, image: &Artifact) -> Vec<String> {
        let reader = self.store.read(&image.digest, 0).await.expect("stored");
        let bytes = reader.map(|part| part.expect("readable").to_vec()).concat().await;
        let manifest: serde_json::Value = serde_json::from_slice(&bytes).expect("JSON");
        let entries = manifest["entries"].as_array().expect("entries");
        let lists = entries.iter().flat_map(|entry| [&entry["headers"], &entry["chunks"]]);
        let chunks = lists.filter_map(serde_json::Value::as_array).flatten();
        chunks.map(|chunk| chunk["digest"].as_str().expect("a digest").to_owned()).collect()
    }
}

async fn images_with_label(docker: &Docker, label: &str, value: &str) -> Vec<String> {
    let filters = HashMap::from([("label".to_owned(), vec![format!("{label}={value}")])]);
    let options = ListImagesOptions { filters: Some(filters), ..ListImagesOptions::default() };
    let summaries = docker.list_images(Some(options)).await.expect("listed");
    summaries.into_iter().map(|image| image.id).collect()
}

impl Drop for Fixture {
    fn drop(&mut self) {
        if !self.has_engine {
            return;
        }
        let (docker, cluster, foreign_images) =
            (self.docker.clone(), self.cluster.clone(), self.foreign_images.clone());
        let cleanup_thread = std::thread::spawn(move || {
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(async {
                let Ok(docker) = Docker::negotiate_version(docker).await else { return };
                let cluster_images = images_with_label(&docker, "dev.temps.cluster", &cluster).await;
                for id in cluster_images.into_iter().chain(foreign_images) {
                    let options = RemoveImageOptions { force: true, ..RemoveImageOptions::default() };
                    let _ = docker.remove_image(&id, Some(options), None).await;
                }
            });
        });
        let _ = cleanup_thread.join();
    }
}

/// Polls until `check` returns `true`. Panics after [`WAIT_TIMEOUT`].
pub(crate) async fn wait_until<F: Future<Output = bool>>(description: &str, mut check: impl FnMut() -> F) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !check().await {
        assert!(Instant::now() < deadline, "{description}: timed out");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Returns the engine's ID for the image.
pub(crate) fn image_id(image: &Artifact) -> &str {
    match &image.kind {
        ArtifactKind::Image { id, .. } => id,
        ArtifactKind::Bundle => unreachable!("{image:?} is not an image"),
    }
}

/// Returns deterministic, incompressible bytes.
pub(crate) fn random_bytes(seed: u64, len: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(len + 32);
    for block in 0_u64.. {
        if out.len() >= len {
            break;
        }
        out.extend_from_slice(&Sha256::digest([seed.to_le_bytes(), block.to_le_bytes()].concat()));
    }
    out.truncate(len);
    out
}

fn cluster_keys() -> ClusterKeys {
    ClusterKeys::new(|purpose| Sha256::digest(purpose).into())
}
