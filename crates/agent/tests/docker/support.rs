//! Fixture and helpers for tests against a real engine.

use std::collections::HashMap;
use std::future::Future;
use std::io;
use std::panic::resume_unwind;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bollard::Docker;
use bollard::query_parameters::{
    CreateImageOptionsBuilder, InspectImageOptions, ListContainersOptionsBuilder, ListNetworksOptionsBuilder,
    ListVolumesOptionsBuilder, RemoveContainerOptionsBuilder, RemoveImageOptionsBuilder, RemoveVolumeOptions,
};
use futures_util::TryStreamExt;
use temps_agent::logs::{LogLine, Until};
use temps_agent::runtime::docker::{
    DockerOptions, DockerRuntime, Engine, EngineError, ImageSource, NetworkOptions,
};
use temps_agent::runtime::{InstanceJob, ListedInstance, RunInfo, RunState, Runtime, StartError};
use temps_core::model::{
    Artifact, ArtifactKind, EnvironmentId, Exit, Instance, InstanceId, NodeId, Redacted, ReleaseId,
};
use temps_core::nodes::assignment::InstanceTask;

pub(crate) use crate::common::wait_until;
use crate::common::web_task;
use crate::shared_engine::{engine_socket, unique_id};

/// Only guards against hangs.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);
pub(crate) const NODE: NodeId = NodeId(1);
pub(crate) const I7: InstanceId = InstanceId(7);
pub(crate) const STOP_GRACE: Duration = WAIT_TIMEOUT;

/// The port that the test image exposes.
pub(crate) const EXPOSED_PORT: u16 = 3000;

/// An image source for images that the engine already has.
struct LocalImages(Docker);

#[async_trait]
impl ImageSource for LocalImages {
    async fn ensure(&self, artifact: &Artifact) -> Result<String, StartError> {
        let ArtifactKind::Image { id, .. } = &artifact.kind else {
            return Err(StartError::Refused("not an image".to_owned()));
        };
        let inspect_result = self.0.inspect_image(id, None::<InspectImageOptions>).await;
        inspect_result.map(|_| id.clone()).map_err(|error| StartError::Unavailable(error.to_string()))
    }

    async fn sync(&self) {}

    async fn ensure_empty(&self, _: &str) -> Result<(), EngineError> {
        Ok(())
    }

    async fn discard(&self, _digest: &str) -> io::Result<()> {
        Ok(())
    }
}

/// An isolated test cluster on one engine.
#[derive(Clone)]
pub(crate) struct Fixture {
    pub(crate) docker: Docker,
    pub(crate) engine: Arc<Engine>,
    pub(crate) cluster: String,
    pub(crate) image: String,
    dir: Arc<tempfile::TempDir>,
}

/// Runs a test against the shared engine and cleans up afterwards.
pub(crate) async fn with_engine<F: Future<Output = ()> + Send + 'static>(test: impl FnOnce(Fixture) -> F) {
    let engine = Arc::new(Engine::new(engine_socket()));
    let docker = engine.docker().await.expect("the engine in DOCKER_HOST responds");
    run_on_engine(docker, engine, test).await;
}

/// Runs a test against the given engine and cleans up afterwards.
pub(crate) async fn run_on_engine<F: Future<Output = ()> + Send + 'static>(
    docker: Docker,
    engine: Arc<Engine>,
    test: impl FnOnce(Fixture) -> F,
) {
    let cluster = unique_id();
    let image = import_image(&docker, &cluster, "root").await;
    let dir = Arc::new(tempfile::tempdir().expect("a directory"));
    let fixture = Fixture { docker: docker.clone(), engine: Arc::clone(&engine), cluster, image, dir };
    let result = tokio::spawn(test(fixture.clone())).await;
    // Reconnect in case the engine was restarted. The timeout covers a hung engine.
    let docker = engine.docker().await.unwrap_or(docker);
    let _ = tokio::time::timeout(WAIT_TIMEOUT, clean_up(&docker, &fixture)).await;
    if let Err(error) = result {
        resume_unwind(error.into_panic());
    }
}

async fn clean_up(docker: &Docker, fixture: &Fixture) {
    let filters = HashMap::from([("name", vec![format!("temps-{}-", fixture.cluster)])]);
    let options = ListContainersOptionsBuilder::new().all(true).filters(&filters).build();
    for container in docker.list_containers(Some(options)).await.unwrap_or_default() {
        let options = RemoveContainerOptionsBuilder::new().force(true).v(true).build();
        let _ = docker.remove_container(&container.id.unwrap_or_default(), Some(options)).await;
    }
    let options = ListNetworksOptionsBuilder::new().filters(&filters).build();
    for network in docker.list_networks(Some(options)).await.unwrap_or_default() {
        let _ = docker.remove_network(&network.id.unwrap_or_default()).await;
    }
    let options = ListVolumesOptionsBuilder::new().filters(&filters).build();
    for volume in docker.list_volumes(Some(options)).await.ok().and_then(|v| v.volumes).unwrap_or_default() {
        let _ = docker.remove_volume(&volume.name, None::<RemoveVolumeOptions>).await;
    }
    let options = RemoveImageOptionsBuilder::new().force(true).build();
    let _ = docker.remove_image(&fixture.image, Some(options), None).await;
}

/// Returns the path of the `examples/contained.rs` binary, which cargo builds with these tests.
pub(crate) fn app_path() -> PathBuf {
    if let Some(path) = std::env::var_os("TESTAPP") {
        return path.into();
    }
    let test_binary = std::env::current_exe().expect("the test binary has a path");
    let mut paths = test_binary.ancestors().map(|dir| dir.join("examples/contained"));
    paths.find(|path| path.is_file()).expect("`cargo test -p temps-agent` builds the example")
}

/// Imports a minimal image that contains a passwd file and the test application, installed as both `/app` and
/// `/bin/sh`.
async fn import_image(docker: &Docker, cluster: &str, user: &str) -> String {
    let bytes = std::fs::read(app_path()).expect("the test application is built");
    let mut tar = tar::Builder::new(Vec::new());
    for name in ["app", "bin/sh"] {
        let mut header = tar::Header::new_gnu();
        header.set_mode(0o755);
        header.set_size(bytes.len() as u64);
        header.set_cksum();
        tar.append_data(&mut header, name, bytes.as_slice()).expect("appended");
    }
    // Include the cluster name in the image, so that each test gets a distinct image.
    let passwd = "root:x:0:0::/:/bin/sh\nweb:x:1000:1000::/:/bin/sh\n";
    for (name, content) in [("cluster", cluster), ("etc/passwd", passwd)] {
        let mut header = tar::Header::new_gnu();
        header.set_mode(0o644);
        header.set_size(content.len() as u64);
        header.set_cksum();
        tar.append_data(&mut header, name, content.as_bytes()).expect("appended");
    }
    let changes = [
        "CMD [\"/app\", \"serve\"]".to_owned(),
        format!("EXPOSE {EXPOSED_PORT}/tcp"),
        format!("USER {user}"),
    ];
    let options = CreateImageOptionsBuilder::new()
        .from_src("-")
        .repo(&format!("temps-{cluster}-test"))
        .changes(changes.to_vec())
        .build();
    let body = bollard::body_full(tar.into_inner().expect("finished").into());
    let progress: Vec<_> =
        docker.create_image(Some(options), Some(body), None).try_collect().await.expect("imported");
    progress.into_iter().filter_map(|info| info.status).find(|s| s.starts_with("sha256:")).expect("an id")
}

impl Fixture {
    pub(crate) fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// Opens a new runtime, as a freshly started server would.
    pub(crate) fn runtime(&self) -> DockerRuntime {
        let options = DockerOptions {
            engine: Arc::clone(&self.engine),
            cluster: self.cluster.clone(),
            node: NODE,
            data_dir: self.data_dir(),
            images: Arc::new(LocalImages(self.docker.clone())),
            capabilities: ["SYS_ADMIN".to_owned()].into(),
            host_name_config: None,
            networks: NetworkOptions::default(),
            ledger: None,
        };
        DockerRuntime::open(options).expect("opened")
    }

    /// Returns a copy of the fixture whose image runs as `user`.
    pub(crate) async fn as_user(&self, user: &str) -> Self {
        Self { image: import_image(&self.docker, &self.cluster, user).await, ..self.clone() }
    }

    pub(crate) fn container_name(&self, id: InstanceId) -> String {
        format!("temps-{}-{id}", self.cluster)
    }

    /// Returns a job that runs `command` in the test image.
    pub(crate) fn job(&self, id: InstanceId, command: &str) -> InstanceJob {
        let instance = Instance::new(id, EnvironmentId(1), ReleaseId(3), "web", NODE);
        let kind = ArtifactKind::Image { id: self.image.clone(), total_bytes: 1, architecture: None };
        let artifact = Artifact { digest: "ab".repeat(32), bytes: 1, kind };
        let task = InstanceTask { stop_grace: 10_000, ..web_task(instance, artifact, command) };
        InstanceJob { task, node_name: NODE.to_string(), artifact_path: PathBuf::new(), mtime: None }
    }

    /// Starts instance 7 and waits until it logs `ready`.
    pub(crate) async fn start_and_wait_ready(&self, runtime: &DockerRuntime, command: &str) -> RunInfo {
        let run_info = runtime.start(&self.job(I7, command)).await.expect("started");
        wait_for_line(runtime, I7, "ready").await;
        run_info
    }

    pub(crate) async fn inspect(&self, id: InstanceId) -> bollard::models::ContainerInspectResponse {
        self.docker.inspect_container(&self.container_name(id), None).await.expect("the container exists")
    }
}

pub(crate) fn set_variable(job: &mut InstanceJob, name: &str, value: &str) {
    job.task.variables.insert(name.to_owned(), Redacted(value.to_owned()));
}

/// Calls [`Runtime::wait`] with a guard against hangs.
pub(crate) async fn wait_for_exit(runtime: &DockerRuntime, id: InstanceId) -> Exit {
    tokio::time::timeout(WAIT_TIMEOUT, runtime.wait(id)).await.expect("the instance exits")
}

pub(crate) async fn read_log(runtime: &DockerRuntime, id: InstanceId) -> Vec<LogLine> {
    runtime.logs(id, usize::MAX, Until::Now).try_collect().await.expect("a log")
}

/// Returns the log as text lines, joining partial lines.
pub(crate) async fn log_text(runtime: &DockerRuntime, id: InstanceId) -> Vec<String> {
    let mut lines = vec![String::new()];
    for line in read_log(runtime, id).await {
        let last_line = lines.last_mut().expect("never empty");
        last_line.push_str(&String::from_utf8_lossy(&line.bytes));
        if line.is_complete {
            lines.push(String::new());
        }
    }
    lines.pop();
    lines
}

/// Waits until the instance has logged `line`.
pub(crate) async fn wait_for_line(runtime: &DockerRuntime, id: InstanceId, line: &str) {
    wait_until(line, || async {
        let lines = log_text(runtime, id).await;
        if lines.iter().any(|l| l == line) { Ok(()) } else { Err(lines) }
    })
    .await;
}

pub(crate) async fn find_instance(runtime: &DockerRuntime, id: InstanceId) -> Option<ListedInstance> {
    let instances = runtime.list().await.expect("listed");
    instances.into_iter().find(|f| f.instance == id)
}

pub(crate) async fn run_state(runtime: &DockerRuntime, id: InstanceId) -> Option<RunState> {
    find_instance(runtime, id).await.map(|f| f.state)
}

pub(crate) async fn listed_exit(runtime: &DockerRuntime, id: InstanceId) -> Option<Exit> {
    match run_state(runtime, id).await? {
        RunState::Exited(exit) => Some(exit),
        RunState::Running(_) | RunState::Unstarted => None,
    }
}
