//! The memory and disk space in which the edge buffers the bodies of slow clients. Files have no names, so a
//! crash leaves none behind.

mod budget;

use std::fs::File;
use std::io::{self, Write};
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use self::budget::Budget;
pub(in crate::client) use self::budget::Reservation;
use crate::assets::body::FileBody;

/// Maximum memory that all buffered uploads of an edge may use in total.
const MAX_MEMORY_BYTES: u64 = 128 << 20;
/// Maximum disk space of all buffered uploads, and that of all buffered downloads.
const MAX_DISK_BYTES: u64 = 1 << 30;
/// Disk space that must stay free for the replicated log and for container images.
const MIN_FREE_BYTES: u64 = 2 << 30;

/// The space that all workers share. Downloads have their own budget, because an upload may fail for lack of
/// space.
#[derive(Debug)]
pub(crate) struct SpoolSpace {
    directory: Arc<Path>,
    memory: Arc<Budget>,
    uploads: Arc<Budget>,
    downloads: Arc<Budget>,
}

impl SpoolSpace {
    pub(crate) fn new(directory: &Path) -> Self {
        let [memory, uploads, downloads] =
            [MAX_MEMORY_BYTES, MAX_DISK_BYTES, MAX_DISK_BYTES].map(|limit| Arc::new(Budget::new(limit)));
        Self { directory: directory.into(), memory, uploads, downloads }
    }

    pub(in crate::client) fn upload_memory(&self, client: IpAddr) -> Reservation {
        Reservation::new(&self.memory, client)
    }

    pub(in crate::client) fn upload_file(&self, client: IpAddr) -> SpoolFile {
        self.file(&self.uploads, client)
    }

    pub(in crate::client) fn download_file(&self, client: IpAddr) -> SpoolFile {
        self.file(&self.downloads, client)
    }

    fn file(&self, budget: &Arc<Budget>, client: IpAddr) -> SpoolFile {
        let reservation = Reservation::new(budget, client);
        SpoolFile { directory: Arc::clone(&self.directory), file: None, length: 0, reservation }
    }
}

/// One body's file, and its share of the [`SpoolSpace`]. The first write creates the file.
#[derive(Debug)]
pub(in crate::client) struct SpoolFile {
    directory: Arc<Path>,
    file: Option<Arc<File>>,
    length: u64,
    reservation: Reservation,
}

impl SpoolFile {
    /// Do not call this again after an error, because a part of `data` may have been written.
    pub(in crate::client) async fn append(&mut self, data: Bytes) -> io::Result<()> {
        let size = data.len() as u64;
        let directory = Arc::clone(&self.directory);
        let file = self.file.clone();
        if !self.reservation.try_grow(size) {
            return Err(io::ErrorKind::QuotaExceeded.into());
        }
        let write = move || -> io::Result<_> {
            let disk = rustix::fs::statvfs(&*directory)?;
            if disk.f_bavail.saturating_mul(disk.f_frsize) < MIN_FREE_BYTES {
                return Err(io::ErrorKind::StorageFull.into());
            }
            let file = file.map_or_else(|| tempfile::tempfile_in(&directory).map(Arc::new), Ok)?;
            file.as_ref().write_all(&data)?;
            Ok(file)
        };
        self.file = Some(tokio::task::spawn_blocking(write).await??);
        self.length += size;
        Ok(())
    }

    /// Returns a reader of what has been written so far, or `None` if that is nothing.
    pub(in crate::client) fn reader(&self) -> Option<FileBody> {
        self.file.as_ref().map(|file| FileBody::new(Arc::clone(file), 0, self.length))
    }
}
