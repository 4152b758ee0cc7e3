//! Removes an application's container, after saving the data that it has written outside `[volumes]`.
//!
//! The data is saved in "kept" volumes. Each of these is recorded before the container is removed, so the
//! removal can safely be retried after any failure.

use std::io;
use std::time::Duration;

use bollard::models::{ContainerCreateBody, HostConfig, Mount, MountType};
use bollard::query_parameters::RemoveContainerOptionsBuilder;
use futures_util::{FutureExt, TryFutureExt};
use temps_core::container_data::layer::{Finding, JOURNAL_SUFFIXES, split};
use temps_core::container_data::{budget, is_disposable};
use temps_core::model::{InstanceId, KeptData, ReleaseId, UnsavedData, UnsavedKind, is_one_off_process};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{anonymous_volumes, archive, disposable_paths, place};
use crate::runtime::docker::DockerRuntime;
use crate::runtime::docker::container::{
    Container, ENVIRONMENT_LABEL, PREVIEW_LABEL, PROCESS_LABEL, PROJECT_LABEL, RELEASE_LABEL, State,
};
use crate::runtime::docker::defaults::base_host_config;
use crate::runtime::docker::engine::{EngineError, SLOW_TIMEOUT};
use crate::runtime::docker::volumes::volume_user;

/// Time limit for copying one path from a container into a volume. It can be long, because rollouts do not
/// wait for the copy.
const COPY_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// Lets a brief error of the engine pass before a failed scan is repeated.
const SCAN_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Time limit for checking whether a container's writable layer or anonymous volumes are empty. It is short,
/// because a rollout waits for this check.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// The directory under which a temporary container mounts the new volume that receives the saved data.
const RECEIVING_DIR: &str = "/.temps-kept";

impl DockerRuntime {
    /// Kills and removes a container. Keeps its named volumes, and saves any data that it has outside them.
    pub(in crate::runtime::docker) async fn remove_keeping_data(
        &self,
        container: &Container,
    ) -> Result<(), EngineError> {
        let has_run_application =
            container.state != State::Unstarted && !container.label(RELEASE_LABEL).is_empty();
        let disposable = disposable_paths(container);
        let id = container.id.as_str();
        let mut unneeded_volumes = Vec::new();
        let mut keeps_volume = false;
        let deadline = Instant::now() + PROBE_TIMEOUT;
        for (path, name) in anonymous_volumes(container).collect::<Vec<_>>() {
            if has_run_application
                && !is_disposable(&disposable, path)
                && timeout_at(deadline, archive::may_have_data(&self.engine, id, path)).await.unwrap_or(true)
            {
                self.record_kept(&describe(container, name, place(path, UnsavedKind::ImageVolume)));
                keeps_volume = true;
            } else {
                unneeded_volumes.push(name);
            }
        }
        if let Some(instance) =
            container.instance.filter(|_| has_run_application && process(container).is_some())
            && self.layer_size(container, PROBE_TIMEOUT).await != Some(0)
        {
            // Report the instance as gone while its data is copied, so that its replacement can start. Do
            // this only if the container has exited. If someone has restarted the container, the replacement
            // would run alongside it, and some applications must never run twice at once.
            let _guard = (container.state == State::Exited).then(|| self.unsaved.begin_keeping(instance));
            self.keep_layer_data(container, instance).await?;
        }
        self.watch.expect_events(id, &["destroy"]);
        let options = RemoveContainerOptionsBuilder::new().v(!keeps_volume).force(true).build();
        self.engine
            .call(SLOW_TIMEOUT, |docker| async move { docker.remove_container(id, Some(options)).await })
            .await?;
        for name in unneeded_volumes {
            if keeps_volume && let Err(error) = self.delete_volume(name).await {
                tracing::warn!(volume = name, %error, "failed to delete an empty or disposable volume");
            }
        }
        Ok(())
    }

    /// Records a volume that holds data saved from a removed container. A failure is only logged, so that a
    /// full disk cannot block the container's removal, which frees space.
    fn record_kept(&self, record: &KeptData) {
        let KeptData { project, environment, engine_name: volume, .. } = record;
        if !self.kept.contains(volume)
            && let Err(error) = self.kept.write(record)
        {
            tracing::warn!(project, environment, volume, %error, "failed to record a kept volume; it is listed only until the server exits, unless a later attempt succeeds");
        }
    }

    /// Copies the data in a container's writable layer into volumes. Fails only if the engine is unavailable.
    /// Other errors are not returned, because they would recur on each retry and block the rollout.
    async fn keep_layer_data(&self, container: &Container, instance: InstanceId) -> Result<(), EngineError> {
        // Try twice, because the last scan of the running container may be up to a day old.
        let scan = || self.scan_changes(container);
        let findings = match scan().or_else(|_| sleep(SCAN_RETRY_DELAY).then(|()| scan())).await {
            Ok(findings) => findings,
            Err(error) => {
                tracing::warn!(container = container.id, %error, "failed to scan a container for data");
                self.engine.ping().await?;
                let name = format!("temps-kept-{:.12}", container.id);
                let unknown = describe(container, &name, place("/", UnsavedKind::Uploads));
                self.record_kept(&KeptData { is_missing: true, ..unknown });
                self.unsaved.last_scan(instance).map(|scan| scan.findings).unwrap_or_default()
            }
        };
        let unless_refused = |result: Result<(), EngineError>| {
            result.or_else(|e| if e.is_unavailable() { Err(e) } else { Ok(()) })
        };
        for (number, finding) in findings.iter().enumerate() {
            let name = format!("temps-kept-{:.12}-{number}", container.id);
            if self.kept.contains(&name) {
                continue;
            }
            let mut record = describe(container, &name, place(&finding.path, finding.kind));
            let _turn = self.unsaved.copy_lock.lock().await;
            // Remove any leftover container with this name here, not as part of the copy. If the removal
            // times out here, the caller retries. Inside the copy, the timeout would lose the data, because a
            // failed copy is never retried.
            unless_refused(self.engine.free_container_name(&name).await)?;
            let result = timeout(COPY_TIMEOUT, self.copy_to_volume(container, finding, &record)).await;
            unless_refused(self.engine.discard_container(&name).await)?;
            match result.map_err(io::Error::from).flatten() {
                Ok(bytes) => {
                    self.images.sync().await;
                    record.bytes = Some(bytes);
                }
                Err(error) => {
                    tracing::warn!(project = record.project, path = record.source.path, %error, "failed to keep a container's data");
                    unless_refused(self.delete_volume(&name).await)?;
                    record.is_missing = true;
                }
            }
            self.record_kept(&record);
        }
        Ok(())
    }

    /// Copies the files of `finding` into the volume `record.engine_name`, and returns the number of bytes
    /// copied. The volume is mounted in a temporary container, which has the same name as the volume.
    async fn copy_to_volume(
        &self,
        container: &Container,
        finding: &Finding,
        record: &KeptData,
    ) -> io::Result<u64> {
        let name = record.engine_name.as_str();
        // Name the mount point after the path's last segment. The archive's entries start with that name, so
        // a directory is unpacked straight into the volume.
        let mount_path = format!("{RECEIVING_DIR}/{}", split(&finding.path).1);
        self.create_mounting_container(name, &container.image, (name, &mount_path)).await?;
        let mut paths = vec![finding.path.clone()];
        let mut directory = RECEIVING_DIR;
        if finding.kind.is_file() {
            paths.extend(finding.siblings.iter().cloned());
            for file in paths.clone() {
                paths.extend(JOURNAL_SUFFIXES.map(|suffix| format!("{file}{suffix}")));
            }
            directory = &mount_path;
            // Make the database file's owner the owner of the volume's directory, so that the application can
            // create a journal file next to the database.
            let owner = archive::owner(&self.engine, &container.id, &finding.path).await?;
            volume_user::chown(&self.engine, name, directory, owner).await?;
        }
        let max_bytes = budget::max_copy_bytes(record, self.free_volume_space().await?);
        let mut bytes = 0;
        for path in &paths {
            let limits = (max_bytes - bytes, COPY_TIMEOUT);
            bytes += archive::copy(&self.engine, (&container.id, path), (name, directory), limits).await?;
        }
        if bytes == 0 { Err(io::ErrorKind::NotFound.into()) } else { Ok(bytes) }
    }

    /// Creates a container that only mounts a volume, and is never started. No other container may have this
    /// `name`.
    async fn create_mounting_container(
        &self,
        name: &str,
        image: &str,
        (volume, mount_path): (&str, &str),
    ) -> Result<(), EngineError> {
        let mount = Mount {
            typ: Some(MountType::VOLUME),
            source: Some(volume.to_owned()),
            target: Some(mount_path.to_owned()),
            ..Mount::default()
        };
        let body = ContainerCreateBody {
            image: Some(image.to_owned()),
            entrypoint: Some(vec!["never-started".to_owned()]),
            labels: Some(self.tool_labels()),
            host_config: Some(HostConfig {
                network_mode: Some("none".to_owned()),
                mounts: Some(vec![mount]),
                ..base_host_config()
            }),
            ..ContainerCreateBody::default()
        };
        self.engine.create_container(Some(name), body).await.map(drop)
    }
}

/// Returns the container's process type, or `None` for a job or a one-off command.
fn process(container: &Container) -> Option<&str> {
    Some(container.label(PROCESS_LABEL))
        .filter(|name| container.instance.is_some() && !is_one_off_process(name))
}

fn describe(container: &Container, engine_name: &str, source: UnsavedData) -> KeptData {
    KeptData {
        engine_name: engine_name.to_owned(),
        project: container.label(PROJECT_LABEL).to_owned(),
        environment: container.label(ENVIRONMENT_LABEL).to_owned(),
        environment_id: None,
        preview: container.label(PREVIEW_LABEL) == "1",
        release: ReleaseId(container.label(RELEASE_LABEL).trim_start_matches('r').parse().unwrap_or(0)),
        process: process(container).map(str::to_owned),
        source,
        run_time: container.run_time(),
        removed_at: temps_ledger::wall_clock(),
        expires_at: None,
        bytes: None,
        is_missing: false,
    }
}
