//! Finds the data that a container has written outside `[volumes]`, and saves it when the container is
//! removed.
//!
//! Uses only the engine's API, because the server lacks permission to read the engine's directories, and the
//! image might have no shell.

mod archive;
mod keep;
mod progress;
mod records;

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use bollard::query_parameters::InspectContainerOptionsBuilder;
use temps_core::container_data::layer::{self, Changes, Finding};
use temps_core::container_data::{is_disposable, printable_path};
use temps_core::model::{InstanceId, UnsavedData, UnsavedKind};

use self::progress::Scan;
use crate::runtime::docker::DockerRuntime;
use crate::runtime::docker::container::{Container, DISPOSABLE_LABEL};

pub(in crate::runtime::docker) use self::progress::Progress;
pub use self::records::KeptRecords;

const SCAN_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum size of the engine's list of changes. This allows about 200,000 changed files.
const MAX_CHANGES_BYTES: usize = 16 << 20;
/// Values of the `Kind` field in the engine's list of a container's file changes.
const ADDED: u64 = 1;
const DELETED: u64 = 2;

impl DockerRuntime {
    /// Returns the `VOLUME` paths of an instance's image, except those that `temps.toml` lists in `[volumes]`
    /// or marks as disposable.
    ///
    /// # Errors
    /// Fails if the engine is unavailable, or the instance has no container.
    pub async fn image_volumes(&self, instance: InstanceId) -> io::Result<Vec<UnsavedData>> {
        let container = self.inspect(instance).await?.ok_or(io::ErrorKind::NotFound)?;
        let disposable = disposable_paths(&container);
        let paths = anonymous_volumes(&container).filter(|(path, _)| !is_disposable(&disposable, path));
        Ok(paths.map(|(path, _)| place(path, UnsavedKind::ImageVolume)).collect())
    }

    /// Returns the database files and uploads in the writable layer of an instance's container.
    ///
    /// # Errors
    /// Fails if the engine is unavailable, or the instance has no container.
    pub async fn layer_data(&self, instance: InstanceId) -> io::Result<Vec<UnsavedData>> {
        let container = self.inspect(instance).await?.ok_or(io::ErrorKind::NotFound)?;
        let size = self.layer_size(&container, SCAN_TIMEOUT).await;
        let known = self.unsaved.last_scan(instance).filter(|scan| size.is_some() && scan.size == size);
        let findings = match known {
            Some(scan) => scan.findings,
            None if size == Some(0) => Vec::new(),
            None => self.scan_changes(&container).await?,
        };
        let places = findings.iter().map(|finding| place(&finding.path, finding.kind)).collect();
        self.unsaved.record_scan(instance, Scan { size, findings });
        Ok(places)
    }

    /// Returns the size of the container's writable layer, or 0 if `temps.toml` marks the whole file system
    /// as disposable. Reading the size is much cheaper than listing the changed files, for which the engine
    /// visits every file of the image.
    async fn layer_size(&self, container: &Container, timeout: Duration) -> Option<i64> {
        if is_disposable(&disposable_paths(container), "/") {
            return Some(0);
        }
        let options = InspectContainerOptionsBuilder::new().size(true).build();
        let request = self.engine.call(SCAN_TIMEOUT, |docker| async move {
            docker.inspect_container(&container.id, Some(options)).await
        });
        tokio::time::timeout(timeout, request).await.ok()?.ok()?.size_rw.filter(|size| *size >= 0)
    }

    async fn scan_changes(&self, container: &Container) -> io::Result<Vec<Finding>> {
        // Bypass bollard, which does not limit the size of a response.
        let path = format!("/containers/{}/changes", container.id);
        let response = self.engine.get_json(&path, MAX_CHANGES_BYTES, SCAN_TIMEOUT).await?;
        let mut changes = Changes::default();
        for change in response.as_array().into_iter().flatten() {
            changes.written.extend(change["Path"].as_str().filter(|_| change["Kind"] != DELETED));
            changes.added.extend(change["Path"].as_str().filter(|_| change["Kind"] == ADDED));
        }
        let mut ignored = disposable_paths(container);
        ignored.extend(container.mounts.keys().cloned());
        let mut findings = Vec::new();
        for finding in layer::find_data(&changes, &ignored) {
            // Report a directory of uploads only if it may contain data. This needs a separate check, because
            // the engine's list of changes does not distinguish files from empty directories.
            if finding.kind != UnsavedKind::Uploads
                || archive::may_have_data(&self.engine, &container.id, &finding.path).await
            {
                findings.push(finding);
            }
        }
        Ok(findings)
    }
}

fn place(path: &str, kind: UnsavedKind) -> UnsavedData {
    UnsavedData { path: printable_path(path), kind }
}

/// Returns the paths that `temps.toml` marks as disposable, which are recorded in a label on the container.
/// Returns no paths for a container created before Temps 0.16, which lacks that label.
fn disposable_paths(container: &Container) -> BTreeSet<String> {
    container.label(DISPOSABLE_LABEL).lines().map(str::to_owned).collect()
}

/// Returns the mount path and name of each anonymous volume. The engine creates these for the image's
/// `VOLUME` instructions, and names each with 64 hex digits.
fn anonymous_volumes(container: &Container) -> impl Iterator<Item = (&String, &String)> {
    let volumes = container.mounts.iter().filter_map(|(path, name)| Some((path, name.as_ref()?)));
    volumes.filter(|(_, name)| name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit()))
}
