//! Copies configured files into a container before it starts.

use bollard::query_parameters::UploadToContainerOptionsBuilder;
use bytes::Bytes;
use tar::{Builder, Header};
use temps_core::model::InjectedFiles;

use crate::runtime::docker::engine::{Engine, EngineError, SLOW_TIMEOUT};

/// Copies files into a container that has not started yet. All users in the container can read them.
pub(in crate::runtime::docker) async fn upload(
    engine: &Engine,
    container: &str,
    files: &InjectedFiles,
) -> Result<(), EngineError> {
    if files.is_empty() {
        return Ok(());
    }
    let archive = build_archive(files).map_err(|error| EngineError::Refused(error.to_string()))?;
    let options = UploadToContainerOptionsBuilder::new().path("/").build();
    let request = engine.call(SLOW_TIMEOUT, |docker| async move {
        docker.upload_to_container(container, Some(options), bollard::body_full(archive)).await
    });
    request.await
}

fn build_archive(files: &InjectedFiles) -> std::io::Result<Bytes> {
    let mut archive = Builder::new(Vec::new());
    for (path, content) in files {
        let mut header = Header::new_gnu();
        header.set_mode(0o644);
        header.set_mtime(temps_ledger::wall_clock() / 1_000);
        header.set_size(content.0.len() as u64);
        archive.append_data(&mut header, path.trim_start_matches('/'), content.0.as_bytes())?;
    }
    Ok(archive.into_inner()?.into())
}
