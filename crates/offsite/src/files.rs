//! Stores encrypted files in a backup destination.
//!
//! A file is split into parts of a fixed size. The last part is always shorter, possibly empty, and is
//! written last, so it marks the file as complete. Each part is an object named by a keyed hash, so that the
//! destination cannot tell which public image it stores.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{TryStreamExt, stream};
use sha2::{Digest, Sha256};
use temps_agent::store::{ByteStream, Fetch, free_space};
use temps_bucket::{ObjectStore, StoredObject};
use temps_core::model::{BackupTarget, NodeId};
use temps_core::text;
use temps_core::volumes::prepare::DISK_RESERVE;
use temps_identity::seal::Seal;
use tokio::io::AsyncReadExt;
use tokio::time::timeout;
use tokio_util::io::StreamReader;

/// The size of each part of a file except the last. Most image chunks fit into one part. This size belongs to
/// the stored format, and must not change.
const PART_BYTES: u64 = 1 << 20;
const MAX_OBJECT_BYTES: usize = 2 << 20;
/// Timeout for uploading or downloading one part.
const PART_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone, Debug)]
pub struct EncryptedFiles {
    objects: ObjectStore,
    seal: Seal,
    /// The files' directory within the destination, with a trailing slash.
    dir: String,
}

/// Returns whether `error` means that a file is missing or damaged, in which case a retry cannot help.
#[must_use]
pub fn is_lost(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidData)
}

impl EncryptedFiles {
    /// Opens the directory that holds a cluster's images: bundles, manifests and chunks. Each file is
    /// identified by its digest.
    #[must_use]
    pub fn images(target: &BackupTarget, seal: &Seal) -> Self {
        let dir = format!("images/{}/", hex::encode(&seal.derive("the directory of images, format 1")[..6]));
        Self { objects: ObjectStore::new(target.clone()), seal: seal.clone(), dir }
    }

    pub(crate) fn tools(target: &BackupTarget, seal: &Seal) -> Self {
        let images = Self::images(target, seal);
        Self { dir: format!("{}tools/", images.dir), ..images }
    }

    /// Returns the names of the objects that store `file`, one per part. `bytes` is the file's size.
    pub(crate) fn object_names(&self, file: &str, bytes: u64) -> impl Iterator<Item = String> {
        (0..=bytes / PART_BYTES).map(move |part| self.object_name(file, part))
    }

    fn object_name(&self, file: &str, part: u64) -> String {
        hex::encode(self.seal.derive(&format!("part {part} of the off-site file {file}")))
    }

    pub(crate) async fn list_objects(&self) -> io::Result<Vec<StoredObject>> {
        self.objects.list(&self.dir).await.map_err(io::Error::other)
    }

    pub(crate) async fn delete_object(&self, name: &str) -> io::Result<()> {
        let key = format!("{}{name}", self.dir);
        with_timeout(self.objects.delete(&key)).await
    }

    /// Fails if the destination is a file system path that lacks this cluster's directory. The path may be an
    /// unmounted network share, and uploading the files again could then fill the local disk.
    pub(crate) async fn check_mounted(&self) -> io::Result<()> {
        let BackupTarget::Directory { path } = self.objects.target() else { return Ok(()) };
        let dir = Path::new(path).join(&self.dir);
        tokio::fs::metadata(&dir).await.map(drop).map_err(|error| {
            io::Error::other(format!(
                "{}: {error}. Mount it, or create it to save the images again",
                dir.display()
            ))
        })
    }

    /// Writes a file and returns its size. If the content does not match the SHA-256 `digest`, fails and
    /// leaves the file incomplete.
    pub(crate) async fn write(
        &self,
        file: &str,
        content: ByteStream,
        digest: Option<&str>,
    ) -> io::Result<u64> {
        let mut reader = StreamReader::new(content);
        let mut hash = Sha256::new();
        let mut written = 0;
        loop {
            let name = self.object_name(file, written / PART_BYTES);
            let mut part = Vec::new();
            let length =
                timeout(PART_TIMEOUT, (&mut reader).take(PART_BYTES).read_to_end(&mut part)).await?? as u64;
            hash.update(&part);
            written += length;
            let is_last = length < PART_BYTES;
            if is_last && digest.is_some_and(|digest| digest != hex::encode(hash.finalize_reset())) {
                return Err(io::Error::other(format!("a node's copy of {file} is damaged")));
            }
            self.check_space().await?;
            let key = format!("{}{name}", self.dir);
            let sealed = self.seal.seal_bytes(&name, part);
            let sealed =
                Bytes::from(sealed.ok_or_else(|| io::Error::other("the system has no random numbers"))?);
            with_timeout(self.objects.put(&key, sealed)).await?;
            if is_last {
                return Ok(written);
            }
        }
    }

    async fn check_space(&self) -> io::Result<()> {
        let BackupTarget::Directory { path } = self.objects.target().clone() else { return Ok(()) };
        let check = move || match free_space(Path::new(&path)) {
            Ok(free) if free < DISK_RESERVE => {
                Err(io::Error::other(format!("{path} is full: it has only {} free", text::bytes(free))))
            }
            _ => Ok(()),
        };
        timeout(PART_TIMEOUT, tokio::task::spawn_blocking(check)).await??
    }

    pub(crate) fn read(&self, file: &str, offset: u64) -> ByteStream {
        let start = Some((self.clone(), file.to_owned(), offset));
        Box::pin(stream::try_unfold(start, |position| async move {
            let Some((files, file, offset)) = position else { return Ok(None) };
            let number = offset / PART_BYTES;
            let part = files.read_part(&file, number).await?;
            let next = (part.len() as u64 == PART_BYTES).then(|| (files, file, (number + 1) * PART_BYTES));
            Ok(Some((part.slice(part.len().min((offset % PART_BYTES) as usize)..), next)))
        }))
    }

    async fn read_part(&self, file: &str, number: u64) -> io::Result<Bytes> {
        let name = self.object_name(file, number);
        let key = format!("{}{name}", self.dir);
        let sealed = with_timeout(self.objects.get(&key, MAX_OBJECT_BYTES)).await?;
        let sealed =
            sealed.ok_or_else(|| io::Error::new(ErrorKind::NotFound, format!("{key} is missing")))?;
        let part = self.seal.open_bytes(&name, sealed).map(Bytes::from);
        part.ok_or_else(|| io::Error::new(ErrorKind::InvalidData, format!("{key} is damaged")))
    }
}

/// Lets a node's artifact store download from a backup destination in the same way as from another node.
#[async_trait]
impl Fetch for EncryptedFiles {
    async fn fetch(&self, _: &[NodeId], digest: &str, offset: u64) -> io::Result<ByteStream> {
        Ok(self.read(digest, offset))
    }
}

/// Reads a small file into memory.
pub(crate) async fn collect(content: ByteStream) -> io::Result<Vec<u8>> {
    timeout(PART_TIMEOUT, content.map_ok(Vec::from).try_concat()).await?
}

pub(crate) fn stream_of(content: Vec<u8>) -> ByteStream {
    Box::pin(stream::iter([Ok(content.into())]))
}

/// Applies a timeout, because a request to an unreachable network share can block forever.
async fn with_timeout<T>(request: impl Future<Output = Result<T, temps_bucket::Error>>) -> io::Result<T> {
    let silence = |_| io::Error::new(ErrorKind::TimedOut, "the destination does not respond");
    Ok(timeout(PART_TIMEOUT, request).await.map_err(silence)??)
}
