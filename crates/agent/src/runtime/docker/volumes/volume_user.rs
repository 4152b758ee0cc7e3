//! Sets the owner of new volumes.
//!
//! The engine makes root the owner of a volume, unless the mount path exists in the image. An application
//! that runs as another user could not write to such a volume. An empty volume is therefore assigned to the
//! container's user before the application starts. Volumes with content are left unchanged.

use std::io::Read;

use bollard::query_parameters::{DownloadFromContainerOptionsBuilder, UploadToContainerOptionsBuilder};
use bytes::Bytes;
use futures_util::TryStreamExt;
use tar::{Archive, Builder, EntryType, Header};

use crate::runtime::docker::engine::{Engine, EngineError, SLOW_TIMEOUT};

/// Number of archive bytes needed to determine whether a directory is empty.
const EMPTY_CHECK_BYTES: usize = 16 * 1024;
/// Maximum number of bytes read from `/etc/passwd`.
const MAX_PASSWD_BYTES: usize = 4 * 1024 * 1024;
/// Permissions of a new volume. Root's group has write access because an earlier release may run as root, and
/// root without capabilities cannot bypass file permissions.
const VOLUME_MODE: u32 = 0o775;

/// Makes `user` (a name or UID) the owner of the empty volumes of a container that has not started yet.
pub(in crate::runtime::docker) async fn chown_new_volumes(
    engine: &Engine,
    container: &str,
    user: &str,
    targets: impl Iterator<Item = &String>,
) -> Result<(), EngineError> {
    let name = user.split(':').next().unwrap_or_default();
    if matches!(name, "" | "0" | "root") {
        return Ok(());
    }
    let mut uid = name.parse::<u64>().ok();
    for target in targets {
        let archive_prefix = download(engine, container, target, EMPTY_CHECK_BYTES).await?;
        if !is_new_volume(&archive_prefix) {
            continue;
        }
        if uid.is_none() {
            uid = find_uid(&download(engine, container, "/etc/passwd", MAX_PASSWD_BYTES).await?, name);
        }
        // If the user does not exist, the engine reports the error when the container starts.
        let Some(uid) = uid else { return Ok(()) };
        chown(engine, container, target, uid).await?;
    }
    Ok(())
}

/// Downloads a container path as a tar archive, stopping once `max_bytes` have been read.
pub(super) async fn download(
    engine: &Engine,
    container: &str,
    path: &str,
    max_bytes: usize,
) -> Result<Vec<u8>, EngineError> {
    let options = DownloadFromContainerOptionsBuilder::new().path(path).build();
    let request = engine.call(SLOW_TIMEOUT, |docker| async move {
        let mut bytes = Vec::new();
        let mut chunks = docker.download_from_container(container, Some(options));
        while let Some(chunk) = chunks.try_next().await? {
            bytes.extend_from_slice(&chunk);
            if bytes.len() >= max_bytes {
                break;
            }
        }
        Ok(bytes)
    });
    match request.await {
        Err(EngineError::NotFound(_)) => Ok(Vec::new()),
        other => other,
    }
}

/// Returns whether the archive holds just an empty directory owned by root.
fn is_new_volume(archive: &[u8]) -> bool {
    let mut archive = Archive::new(archive);
    let Ok(mut entries) = archive.entries() else { return false };
    let is_root_owned_dir =
        |header: &Header| header.entry_type().is_dir() && header.uid().is_ok_and(|uid| uid == 0);
    let starts_with_root_owned_dir = entries.next().is_some_and(|starts_with_root_owned_dir| {
        starts_with_root_owned_dir
            .is_ok_and(|starts_with_root_owned_dir| is_root_owned_dir(starts_with_root_owned_dir.header()))
    });
    starts_with_root_owned_dir && entries.next().is_none()
}

/// Looks up a user's UID in an archive that contains `/etc/passwd`.
fn find_uid(archive: &[u8], name: &str) -> Option<u64> {
    let mut archive = Archive::new(archive);
    let mut passwd = String::new();
    archive.entries().ok()?.next()?.ok()?.read_to_string(&mut passwd).ok()?;
    let mut lines = passwd.lines().map(|line| line.split(':'));
    lines.find_map(|mut fields| (fields.next()? == name).then(|| fields.nth(1)?.parse().ok()).flatten())
}

pub(super) async fn chown(
    engine: &Engine,
    container: &str,
    target: &str,
    uid: u64,
) -> Result<(), EngineError> {
    let Some((parent, name)) = target.trim_end_matches('/').rsplit_once('/') else { return Ok(()) };
    let to_engine_error = |error: std::io::Error| EngineError::Refused(error.to_string());
    let archive = directory_archive(name, uid).map_err(to_engine_error)?;
    let parent = if parent.is_empty() { "/" } else { parent };
    let options = UploadToContainerOptionsBuilder::new().path(parent).build();
    let request = engine.call(SLOW_TIMEOUT, |docker| async move {
        docker.upload_to_container(container, Some(options), bollard::body_full(archive)).await
    });
    request.await
}

/// Builds an archive of one empty directory.
fn directory_archive(name: &str, uid: u64) -> std::io::Result<Bytes> {
    let mut header = Header::new_gnu();
    header.set_entry_type(EntryType::Directory);
    header.set_mode(VOLUME_MODE);
    header.set_uid(uid);
    header.set_gid(0);
    header.set_mtime(temps_ledger::wall_clock() / 1000);
    header.set_size(0);
    let mut archive = Builder::new(Vec::new());
    archive.append_data(&mut header, format!("{name}/"), std::io::empty())?;
    Ok(archive.into_inner()?.into())
}

#[cfg(test)]
mod tests {
    use tar::{Builder, Header};

    use super::{directory_archive, find_uid, is_new_volume};

    fn file_archive(name: &str, content: &str) -> Vec<u8> {
        let mut header = Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o644);
        let mut archive = Builder::new(Vec::new());
        archive.append_data(&mut header, name, content.as_bytes()).expect("append entry");
        archive.into_inner().expect("finish archive")
    }

    #[test]
    fn only_empty_root_owned_directory_is_new() {
        assert!(is_new_volume(&directory_archive("data", 0).expect("build archive")));
        assert!(!is_new_volume(&directory_archive("data", 1000).expect("build archive")));
        assert!(
            !is_new_volume(&file_archive("data", "x")) && !is_new_volume(b"") && !is_new_volume(&[7; 600])
        );
        // Drop the first archive's trailer, so that the two archives form one.
        let mut non_empty_archive = directory_archive("data", 0).expect("build archive")[..512].to_vec();
        non_empty_archive.extend(file_archive("data/page", "x"));
        assert!(!is_new_volume(&non_empty_archive));
    }

    #[test]
    fn finds_uid_in_passwd() {
        let passwd_archive = file_archive(
            "passwd",
            "root:x:0:0:root:/root:/bin/sh\nweb:x:1000:1001::/:/bin/sh\nodd\nbad:x:y:1\n",
        );
        for (name, uid) in
            [("web", Some(1000)), ("root", Some(0)), ("odd", None), ("bad", None), ("we", None)]
        {
            assert_eq!(find_uid(&passwd_archive, name), uid, "{name}");
        }
        assert_eq!(find_uid(b"", "web"), None);
    }
}
