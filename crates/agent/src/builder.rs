//! Builds images with the node's Docker engine.
//!
//! A build is a single request to the engine: the context streams in and the log streams out. If the request
//! is dropped, the engine cancels the build and removes its container. Build logs are stored like instance
//! logs until the cluster prunes the deployment. This module does not know what the image is used for.

mod base_images;
mod buildkit;
mod cache;
mod context;
mod dockerfile;
mod log;
mod nextjs;
mod resources;
mod steps;

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use temps_core::model::{Artifact, BuildOptions, DeploymentId, Millis, NodeId, Redacted, Source};
use temps_core::nodes::assignment::BuildTask;
use temps_core::text;

pub(crate) use buildkit::{Triggers, fetch_base_layers, read_triggers};
pub use log::BuildLogs;
pub use nextjs::ClusterKeys;

use crate::build::{Build, BuildError, OnBuilt};
use crate::images::{
    CLUSTER_LABEL, ExportError, FailedPulls, ImageManager, NODE_LABEL, classify_error, with_watchdog,
};
use crate::mask::SecretMask;
use crate::runtime::docker::{Advice, DockerRuntime, Engine, EngineError, Limitation};
use crate::store::{FREE_SPACE_MARGIN, Store};
use buildkit::{BuildRequest, Session, SessionCredentials};
use cache::CacheKeys;
use context::{BuildContext, DockerfileEdit};
use log::BuildLog;

/// The node's architecture, as images name it.
const ARCHITECTURE: &str = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
const OUTDATED_BASE_WARNING: &str = "warning: cannot pull a base image; this node's copy may be outdated";

pub struct DockerBuilder {
    engine: Arc<Engine>,
    images: Arc<ImageManager>,
    store: Arc<Store>,
    logs: BuildLogs,
    cluster: String,
    node: NodeId,
    keys: ClusterKeys,
    /// The runtime in which to start the limiter container, which sets resource limits on build steps. If
    /// `None`, the steps have no limits.
    limiter_runtime: Option<Arc<DockerRuntime>>,
}

/// Internal build error, before the log tail is attached.
enum BuildFailure {
    Failed(String),
    OutOfMemory(String),
    Transient(String),
}

impl DockerBuilder {
    /// Creates a builder that reads contexts from `store` and adds the results to `images`. Logs go under
    /// `dir`, usually `<data>/builds`. See [`ImageManager::open`] for `cluster` and `node`.
    ///
    /// # Errors
    /// Fails if `dir` is unusable.
    pub fn new(
        engine: Arc<Engine>,
        images: Arc<ImageManager>,
        store: Arc<Store>,
        dir: PathBuf,
        cluster: &str,
        node: NodeId,
        keys: ClusterKeys,
    ) -> io::Result<Self> {
        let logs = BuildLogs::open(dir)?;
        Ok(Self {
            engine,
            images,
            store,
            logs,
            cluster: cluster.to_owned(),
            node,
            keys,
            limiter_runtime: None,
        })
    }

    /// Enables memory, process and CPU limits for build steps. A container in `limiter_runtime` applies them.
    #[must_use]
    pub fn with_limits(self, limiter_runtime: Option<Arc<DockerRuntime>>) -> Self {
        Self { limiter_runtime, ..self }
    }

    #[must_use]
    pub fn logs(&self) -> BuildLogs {
        self.logs.clone()
    }

    async fn build_artifact(
        &self,
        task: &BuildTask,
        on_built: OnBuilt<'_>,
        log: &mut BuildLog,
    ) -> Result<Artifact, BuildFailure> {
        self.engine.ping().await.map_err(transient_failure)?;
        if let Ok(Some(limitation)) = Limitation::detect(&self.engine).await {
            log.write_status(&format!("warning: {limitation}"));
        }
        match &task.source {
            Source::Bundle { .. } => {
                Err(BuildFailure::Failed("cannot build an image from a bundle".to_owned()))
            }
            Source::Image { reference, id, .. } => {
                log.write_status(&format!("storing {reference} ({id})"));
                self.images.repair(FailedPulls::Skip).await.map_err(transient_failure)?;
                // Sync the engine's disks before the export, because an operator may have just loaded the
                // image, and its layers may not be on disk yet.
                self.images.sync_engine_disks().await;
                self.export_image(id, task, on_built, log).await
            }
            Source::Build { context, dockerfile, timeout, options } => {
                if let Some(Advice { text, fix }) = Advice::for_builds(&self.engine).await {
                    log.write_status(&format!("warning: {text}; {fix}"));
                }
                self.images.repair(FailedPulls::Retry).await.map_err(transient_failure)?;
                self.images.remove_unused_images().await;
                let _build_guard = self.images.protect_untagged_images().await;
                let result =
                    self.build_with_timeout(task, context, (dockerfile, options), *timeout, log).await;
                // Sync the engine's disks after a failed build too, because it also leaves layers in the
                // cache.
                self.images.sync_engine_disks().await;
                let image_id = result?;
                log.write_status(&format!("built {image_id}"));
                let result = self.export_image(&image_id, task, on_built, log).await;
                let base_images = std::mem::take(&mut log.steps.base_images);
                let was_refreshed = options.pull || options.last_rebuild == Some(task.release);
                // Do this in the background, so that a slow registry does not delay the deployment.
                tokio::spawn(Arc::clone(&self.images).keep_base_images(base_images, was_refreshed));
                result
            }
        }
    }

    async fn export_image(
        &self,
        id: &str,
        task: &BuildTask,
        on_built: OnBuilt<'_>,
        log: &mut BuildLog,
    ) -> Result<Artifact, BuildFailure> {
        let result = self
            .images
            .export_with_report(id, &task.cache_scope, on_built, |message| log.write_status(message))
            .await;
        result.map_err(|error| match (error, &task.source) {
            (ExportError::Transient(reason), _) => BuildFailure::Transient(reason),
            (
                error @ (ExportError::NotFound(_) | ExportError::Failed(_)),
                Source::Image { reference, .. },
            ) => BuildFailure::Failed(format!(
                "{error}; deploy `{reference}` again to look up its current image"
            )),
            (error, _) => BuildFailure::Failed(error.to_string()),
        })
    }

    async fn build_with_timeout(
        &self,
        task: &BuildTask,
        context: &Artifact,
        (dockerfile, source_options): (&str, &BuildOptions),
        timeout_ms: Millis,
        log: &mut BuildLog,
    ) -> Result<String, BuildFailure> {
        let to_failure = |error: crate::store::InsufficientSpace| BuildFailure::Failed(error.to_string());
        self.images.trim_build_cache(context.bytes.saturating_add(FREE_SPACE_MARGIN)).await;
        self.images.check_engine_space(context.bytes).await.map_err(to_failure)?;
        self.store.check_space(0).map_err(to_failure)?;
        let Some(path) = self.store.find(&context.digest) else {
            return Err(BuildFailure::Transient(
                "the build context is not stored on this node yet".to_owned(),
            ));
        };
        let _write_guard = self
            .images
            .record_build()
            .map_err(|error| BuildFailure::Transient(format!("the build cannot be recorded: {error}")))?;
        let labels = self.labels(task);
        let dockerfile_text = dockerfile::read(task, &path, dockerfile).await;
        let dockerfile_text =
            match dockerfile::check_preview(task, dockerfile, dockerfile_text, source_options) {
                Ok(text) => text,
                Err(reason) => {
                    // A damaged context is not the Dockerfile's fault.
                    self.open_context(&path, &context.digest, DockerfileEdit::default()).await?;
                    return Err(BuildFailure::Failed(reason));
                }
            };
        let options = self.keys.options(task, source_options, &context.digest, &dockerfile_text);
        let request = BuildRequest {
            dockerfile,
            labels: &labels,
            options: &options,
            cache: CacheKeys::new(self.images.key(), task),
            is_preview: task.is_preview,
            no_cache: options.last_rebuild == Some(task.release),
            // Always pull base images if the environment was ever deployed with `--rebuild`. A rebuild does
            // not update the engine's local tag of the base image, so without a pull, later builds would go
            // back to the old base image.
            pull: options.pull || options.last_rebuild.is_some(),
            remote_context: self.images.uses_containerd().await,
        };
        let secrets = self.keys.secrets(task, &options);
        let create_mask = move || SecretMask::with_fragments(secrets.values().map(Redacted::file_content));
        log.mask = tokio::task::spawn_blocking(create_mask)
            .await
            .map_err(|error| interrupted_failure(&error.to_string()))?;
        let limiter = self.start_limiter(&dockerfile_text, &options, log).await;
        let build_future =
            self.build_with_retries(request, task, &dockerfile_text, (&path, &context.digest), log);
        let result = tokio::time::timeout(Duration::from_millis(timeout_ms), build_future)
            .await
            .unwrap_or_else(|_| {
                Err(BuildFailure::Failed(format!("the build timed out after {}", text::duration(timeout_ms))))
            });
        log.flush_output(None);
        resources::finish_limiter(limiter, result, log).await
    }

    /// Runs the build, and retries it after three kinds of failure. If the frontend named by `# syntax=`
    /// cannot be fetched, the retry uses the built-in frontend. If an optional pull of a base image fails,
    /// the retry uses the local image. If the disk fills up, the build is retried only if emptying the build
    /// cache frees more space.
    async fn build_with_retries(
        &self,
        mut request: BuildRequest<'_>,
        task: &BuildTask,
        dockerfile_text: &str,
        (path, digest): (&Path, &str),
        log: &mut BuildLog,
    ) -> Result<String, BuildFailure> {
        let mut edit = DockerfileEdit { path: request.dockerfile.to_owned(), ..DockerfileEdit::default() };
        let _base_guard =
            if task.is_preview { Some(self.images.protect_pulled_images().await) } else { None };
        if task.is_preview {
            edit.replacement = Some(self.pin_base_images(&request, dockerfile_text, log).await?);
            // A pull could replace a checked image that has no digest.
            request.pull = false;
        }
        let mut has_emptied_cache = false;
        loop {
            let context = self.open_context(path, digest, edit.clone()).await?;
            let disk = self.images.engine_disk().await;
            let outcome = tokio::select! {
                result = self.build_image(&request, task, context, log) => Ok(result),
                reason = self.wait_for_full_disk(task, disk) => Err(reason),
            };
            match outcome {
                Ok(Err(_)) if log.steps.frontend_missing && !edit.strip_syntax => {
                    edit.strip_syntax = true;
                    log.write_status(
                        "the frontend named by `# syntax=` cannot be fetched; using the engine's built-in frontend",
                    );
                }
                Ok(Err(_)) if log.steps.base_missing && request.pull && !request.must_pull() => {
                    request.pull = false;
                    log.write_status(OUTDATED_BASE_WARNING);
                }
                Ok(result) => return result,
                Err(reason) => {
                    if !self.reclaim_space(disk).await || has_emptied_cache {
                        return Err(BuildFailure::Failed(reason));
                    }
                    has_emptied_cache = true;
                    log.write_status("low on disk space; building again with an empty build cache");
                }
            }
        }
    }

    async fn open_context(
        &self,
        path: &Path,
        digest: &str,
        edit: DockerfileEdit,
    ) -> Result<BuildContext, BuildFailure> {
        context::open(path.to_owned(), digest, edit).await.map_err(|error| match error {
            context::OpenError::Damaged => {
                self.store.mark_unavailable(digest);
                BuildFailure::Transient(
                    "the stored build context is damaged and will be fetched again".to_owned(),
                )
            }
            context::OpenError::Io(error) => {
                BuildFailure::Transient(format!("the stored build context cannot be read: {error}"))
            }
        })
    }

    async fn build_image(
        &self,
        request: &BuildRequest<'_>,
        task: &BuildTask,
        context: BuildContext,
        log: &mut BuildLog,
    ) -> Result<String, BuildFailure> {
        let context_error = Arc::clone(&context.archive_error);
        let logins = self.images.logins();
        let secrets = self.keys.secrets(task, request.options);
        let build_future = async {
            let session = Session::open(&self.engine, SessionCredentials { logins, secrets }).await?;
            buildkit::build(&self.engine, &self.images, &session, request, context, log).await
        };
        let result = with_watchdog(&self.engine, build_future).await;
        let error = match result.map_err(transient_failure)? {
            Ok(()) => {
                let image = log.steps.image.clone();
                return image
                    .ok_or_else(|| interrupted_failure("the container engine did not report an image ID"));
            }
            Err(error) => classify_error(&self.engine, error),
        };
        if let Some(reason) = context_error.get() {
            return Err(BuildFailure::Failed(reason.clone()));
        }
        // An engine that is shutting down may fail its builds with an ordinary build error.
        if error.is_unavailable() || self.engine.ping().await.is_err() {
            return Err(interrupted_failure(&error.to_string()));
        }
        Err(BuildFailure::Failed(log.steps.describe_error(&error.into_reason())))
    }

    fn labels(&self, task: &BuildTask) -> HashMap<String, String> {
        HashMap::from([
            (CLUSTER_LABEL.to_owned(), self.cluster.clone()),
            (NODE_LABEL.to_owned(), self.node.to_string()),
            ("dev.temps.project".to_owned(), task.project.clone()),
            ("dev.temps.environment".to_owned(), task.environment.clone()),
            ("dev.temps.release".to_owned(), task.release.to_string()),
        ])
    }
}

fn transient_failure(error: EngineError) -> BuildFailure {
    BuildFailure::Transient(error.to_string())
}

fn interrupted_failure(reason: &str) -> BuildFailure {
    BuildFailure::Transient(format!("the build was interrupted: {reason}"))
}

#[async_trait]
impl Build for DockerBuilder {
    async fn build(
        &self,
        deployment: DeploymentId,
        task: &BuildTask,
        on_built: OnBuilt<'_>,
    ) -> Result<Artifact, BuildError> {
        let to_build_error =
            |error: io::Error| BuildError::Transient(format!("the build log cannot be written: {error}"));
        let mut log = self.logs.start(deployment).map_err(to_build_error)?;
        match self.build_artifact(task, on_built, &mut log).await {
            Ok(artifact) => {
                log.finish("done");
                Ok(artifact)
            }
            Err(BuildFailure::Transient(reason)) => {
                let reason = log.mask.apply(&reason);
                log.finish(&reason);
                Err(BuildError::Transient(reason))
            }
            Err(ref failure @ (BuildFailure::Failed(ref reason) | BuildFailure::OutOfMemory(ref reason))) => {
                let out_of_memory = matches!(failure, BuildFailure::OutOfMemory(_));
                // Read the log tail before logging the failure reason, because the reason is reported
                // separately.
                let reason = log.mask.apply(reason);
                let log_tail = log.tail();
                log.finish(&format!("failed: {reason}"));
                Err(BuildError::Failed { reason, log_tail, out_of_memory })
            }
        }
    }

    async fn prune(&self, keep: &BTreeSet<DeploymentId>) {
        self.images.record_cleanup("the removal of pulled images", self.images.remove_pulled_images().await);
        self.images.record_cleanup("the removal of build logs", self.logs.prune(keep));
    }
}
