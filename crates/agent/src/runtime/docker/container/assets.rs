//! Lists the files of a container through the engine's API, so that the image needs no shell.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use bollard::query_parameters::DownloadFromContainerOptionsBuilder;
use futures_util::StreamExt;
use temps_core::text::docker::DockerMessage;

use crate::runtime::Asset;
use crate::runtime::docker::engine::{Engine, QUICK_TIMEOUT};
use crate::stream;

/// See [`crate::runtime::Runtime::assets`].
pub(in crate::runtime::docker) async fn list(
    engine: &Engine,
    container: &str,
    directory: Option<&str>,
) -> io::Result<Vec<Asset>> {
    let container_info = engine.inspect_container(container, QUICK_TIMEOUT).await?;
    let working_dir = container_info.config.and_then(|config| config.working_dir).unwrap_or_default();
    let directory: PathBuf =
        Path::new("/").join(working_dir).join(directory.unwrap_or("/")).components().collect();
    let mount_paths: Vec<_> =
        container_info.mounts.into_iter().flatten().filter_map(|mount| mount.destination).collect();
    if mount_paths.iter().any(|mount| directory.starts_with(mount)) {
        return Ok(Vec::new());
    }
    // If volumes are mounted below the directory, export the container instead, because downloading the
    // directory would include the volumes.
    let needs_export = directory.parent().is_none()
        || mount_paths.iter().any(|mount| Path::new(mount).starts_with(&directory));
    let docker = engine.docker().await?;
    let (chunks, prefix) = if needs_export {
        (docker.export_container(container).boxed(), directory.components().skip(1).collect())
    } else {
        let options = DownloadFromContainerOptionsBuilder::new().path(&directory.to_string_lossy()).build();
        let name = PathBuf::from(directory.file_name().unwrap_or_default());
        (docker.download_from_container(container, Some(options)).boxed(), name)
    };
    let mut assets = match stream::consume(chunks, move |tar| read_assets(tar, &prefix)).await {
        Ok(assets) => assets?,
        // The path does not exist, or one of its parents is a file.
        Err(bollard::errors::Error::DockerResponseServerError { status_code, message })
            if status_code == 404 || DockerMessage::NotADirectory.matches(&message) =>
        {
            Vec::new()
        }
        Err(error) => return Err(io::Error::other(error)),
    };
    // Omit files of the container image that a volume mount hides.
    assets.retain(|asset| !mount_paths.iter().any(|mount| directory.join(&asset.path).starts_with(mount)));
    Ok(assets)
}

fn read_assets(tar: impl Read, prefix: &Path) -> io::Result<Vec<Asset>> {
    let mut assets = Vec::new();
    let mut listed_bytes = 0;
    for entry in tar::Archive::new(tar).entries()? {
        let entry = entry?;
        let path = entry.path()?;
        let path = path
            .strip_prefix(prefix)
            .ok()
            .and_then(Path::to_str)
            .filter(|_| entry.header().entry_type().is_file());
        assets.extend(
            path.and_then(|path| Asset::new(path, entry.size()))
                .inspect(|asset| listed_bytes += asset.listed_bytes()),
        );
        if listed_bytes >= Asset::MAX_LISTING_BYTES {
            break;
        }
    }
    Ok(assets)
}
