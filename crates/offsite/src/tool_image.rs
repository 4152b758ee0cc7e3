//! Saves restic's container image next to the volume backups, so that restoring a volume needs no registry.

use std::collections::BTreeSet;
use std::io;

use serde::{Deserialize, Serialize};
use temps_agent::images::{ImageManager, ToolImage};
use temps_core::model::BackupTarget;
use temps_identity::seal::Seal;

use crate::files::{EncryptedFiles, collect, is_lost, stream_of};

/// Describes the most recently saved copy of restic's image for one CPU architecture.
#[derive(Serialize, Deserialize)]
struct Index {
    image: ToolImage,
    /// The name of the file that holds the exported image. The name is random, so that two nodes that save
    /// the image at once do not overwrite each other's file.
    archive: String,
    bytes: u64,
}

/// Saves restic's image to the backup destination, unless the destination already has it.
///
/// # Errors
/// Fails if the engine or the destination is unavailable or refuses a request.
pub async fn save(
    images: &ImageManager,
    reference: &str,
    target: &BackupTarget,
    seal: &Seal,
) -> io::Result<()> {
    let files = EncryptedFiles::tools(target, seal);
    let listed: BTreeSet<_> = files.list_objects().await?.into_iter().map(|object| object.name).collect();
    let previous = match read_index(&files).await {
        Err(error) if is_lost(&error) => None,
        index => Some(index?),
    };
    let old_objects: BTreeSet<_> =
        previous.iter().flat_map(|index| files.object_names(&index.archive, index.bytes)).collect();
    if previous.is_some_and(|index| index.image.reference == reference) && old_objects.is_subset(&listed) {
        return Ok(());
    }
    let (image, content) = images.save_tool_archive(reference).await.map_err(io::Error::other)?;
    let archive = hex::encode(rand::random::<[u8; 16]>());
    let bytes = files.write(&archive, content, None).await?;
    let index = serde_json::to_vec(&Index { image, archive, bytes })?;
    files.write(&index_name(), stream_of(index), None).await?;
    for name in &old_objects & &listed {
        files.delete_object(&name).await?;
    }
    Ok(())
}

/// Loads restic's image from the backup destination into the container engine, and returns the image's ID.
///
/// # Errors
/// Fails if the destination has no image for this machine, or if the engine or the destination fails.
pub async fn load(images: &ImageManager, target: &BackupTarget, seal: &Seal) -> io::Result<String> {
    let files = EncryptedFiles::tools(target, seal);
    let index = read_index(&files).await?;
    if let Ok(id) = find(images, &index).await {
        return Ok(id);
    }
    images.load_tool_archive(index.image.clone(), files.read(&index.archive, 0)).await?;
    find(images, &index).await
}

/// Looks up the loaded image by its reference, and falls back to its ID. Both are needed: a reference of the
/// form `name@digest` is lost when an image is exported, and the ID can differ between container engines.
async fn find(images: &ImageManager, index: &Index) -> io::Result<String> {
    match images.find(&index.image.reference, false).await {
        Ok(image) => Ok(image.id),
        Err(_) => Ok(images.find(&index.image.id, false).await.map_err(io::Error::other)?.id),
    }
}

async fn read_index(files: &EncryptedFiles) -> io::Result<Index> {
    Ok(serde_json::from_slice(&collect(files.read(&index_name(), 0)).await?)?)
}

fn index_name() -> String {
    format!("restic for {}", std::env::consts::ARCH)
}
