//! Serves a directory by restic's REST protocol, version 2. The directory has the layout of a local repository, so
//! restic can also open it directly.
//!
//! Each request is one blocking task. With a task for each chunk, as in `tokio::fs`, a busy machine keeps adding threads.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use aws_lc_rs::digest::{Context, SHA256};
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use futures_util::TryStreamExt;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, RANGE};
use http::{HeaderMap, HeaderName, Method, Request, StatusCode};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use serde::{Deserialize, Serialize};
use temps_agent::store::free_space;
use temps_core::text;
use temps_core::volumes::prepare::DISK_RESERVE;
use temps_identity::files::{AtomicWrite, TempFile, sync_dir};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio_stream::wrappers::ReceiverStream;

const FILE_TYPES: [&str; 5] = ["data", "index", "keys", "locks", "snapshots"];
const LIST_CONTENT_TYPE: &str = "application/vnd.x.restic.rest.v2";
const READ_BUFFER_BYTES: u64 = 64 << 10;
/// Asks for a file's SHA-256 in place of its content, and carries it in the response. Buckets, and nodes of version
/// 0.17, ignore it.
pub(crate) const CHECKSUM: HeaderName = HeaderName::from_static("temps-sha256");
/// Holds files while they are written.
const TEMPORARY_DIR: &str = "tmp";
const MAX_WRITE_TIME: Duration = Duration::from_secs(3_600);

#[derive(Serialize, Deserialize)]
pub(crate) struct ListedFile {
    pub(crate) name: String,
    pub(crate) size: u64,
}

/// `path` is relative to the repository.
pub(crate) async fn respond(dir: &Path, path: &str, request: Request<Body>) -> Response {
    let dir = dir.to_owned();
    let path = path.to_owned();
    let result =
        spawn_blocking(move || handle(&dir, &path, request)).await.map_err(io::Error::other).flatten();
    result.unwrap_or_else(|error| {
        let status = match error.kind() {
            io::ErrorKind::NotFound => StatusCode::NOT_FOUND,
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => StatusCode::INSUFFICIENT_STORAGE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        (status, error.to_string()).into_response()
    })
}

fn handle(dir: &Path, path: &str, request: Request<Body>) -> io::Result<Response> {
    let (head, body) = request.into_parts();
    match (&head.method, parse_path(path)) {
        (&Method::POST, Some(Resource::Repository)) => create(dir),
        (&Method::GET, Some(Resource::List(file_type))) => list(dir, file_type),
        (&Method::GET, Some(Resource::File(file))) if head.headers.contains_key(CHECKSUM) => {
            Ok([(CHECKSUM, checksum(&dir.join(file))?)].into_response())
        }
        (&Method::GET | &Method::HEAD, Some(Resource::File(file))) => {
            read(&dir.join(file), &head.method, &head.headers)
        }
        (&Method::POST, Some(Resource::File(file))) => write(dir, &file, body),
        (&Method::DELETE, Some(Resource::File(file))) => {
            fs::remove_file(dir.join(file)).map(|()| ().into_response())
        }
        _ => Ok(StatusCode::BAD_REQUEST.into_response()),
    }
}

pub(crate) enum Resource<'a> {
    Repository,
    List(&'a str),
    File(PathBuf),
}

pub(crate) fn is_id(name: &str) -> bool {
    name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Parses a request path. Returns `None` unless the path is inside a repository.
pub(crate) fn parse_path(path: &str) -> Option<Resource<'_>> {
    match path.split_once('/') {
        None if path.is_empty() => Some(Resource::Repository),
        None if path == "config" => Some(Resource::File(path.into())),
        Some((file_type, "")) if FILE_TYPES.contains(&file_type) => Some(Resource::List(file_type)),
        Some(("data", name)) if is_id(name) => {
            Some(Resource::File(["data", &name[..2], name].iter().collect()))
        }
        Some((file_type, name)) if FILE_TYPES.contains(&file_type) && is_id(name) => {
            Some(Resource::File(path.into()))
        }
        _ => None,
    }
}

fn create(dir: &Path) -> io::Result<Response> {
    for name in FILE_TYPES {
        fs::create_dir_all(dir.join(name))?;
    }
    for parent in dir.ancestors().take(4) {
        try_sync_dir(parent);
    }
    Ok(().into_response())
}

fn list(dir: &Path, file_type: &str) -> io::Result<Response> {
    if file_type == "locks" {
        let _ = clear_temporary_files(dir);
    }
    let mut dirs = vec![dir.join(file_type)];
    let mut files = Vec::new();
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            match entry.metadata() {
                Ok(metadata) if metadata.is_dir() => dirs.push(entry.path()),
                Ok(metadata) => files.push(ListedFile {
                    name: entry.file_name().to_string_lossy().into_owned(),
                    size: metadata.len(),
                }),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(list_response(&files))
}

pub(crate) fn list_response(files: &[ListedFile]) -> Response {
    let body = serde_json::to_string(files).expect("names and sizes are valid JSON");
    ([(CONTENT_TYPE, LIST_CONTENT_TYPE)], body).into_response()
}

fn read(path: &Path, method: &Method, headers: &HeaderMap) -> io::Result<Response> {
    let mut file = File::open(path)?;
    let size = file.metadata()?.len();
    let (status, start, end) = match headers.get(RANGE).map(|range| parse_range(range.to_str().ok()?, size)) {
        None => (StatusCode::OK, 0, size),
        Some(Some((start, end))) => (StatusCode::PARTIAL_CONTENT, start, end),
        Some(None) => return Ok(StatusCode::RANGE_NOT_SATISFIABLE.into_response()),
    };
    file.seek(SeekFrom::Start(start))?;
    let body = match *method {
        Method::HEAD => Body::empty(),
        _ => stream(file.take(end - start)),
    };
    Ok((status, [(CONTENT_LENGTH, end - start)], body).into_response())
}

fn checksum(path: &Path) -> io::Result<String> {
    let (mut file, mut hash) = (File::open(path)?, Context::new(&SHA256));
    let mut chunk = vec![0; READ_BUFFER_BYTES as usize];
    while let length @ 1.. = file.read(&mut chunk)? {
        hash.update(&chunk[..length]);
    }
    Ok(hex::encode(hash.finish()))
}

fn stream(mut file: io::Take<File>) -> Body {
    let (sender, chunks) = mpsc::channel(2);
    spawn_blocking(move || {
        while file.limit() > 0 {
            let mut chunk = vec![0; file.limit().min(READ_BUFFER_BYTES) as usize];
            let result = file.read_exact(&mut chunk).map(|()| chunk);
            let has_failed = result.is_err();
            if sender.blocking_send(result).is_err() || has_failed {
                break;
            }
        }
    });
    Body::from_stream(ReceiverStream::new(chunks))
}

/// Returns the first byte of a range, and the one after its last.
fn parse_range(range: &str, size: u64) -> Option<(u64, u64)> {
    let (start, last) = range.strip_prefix("bytes=")?.split_once('-')?;
    let end = if last.is_empty() { size } else { last.parse::<u64>().ok()?.saturating_add(1).min(size) };
    Some((start.parse().ok()?, end)).filter(|(start, end)| start < end)
}

fn write(dir: &Path, file: &Path, body: Body) -> io::Result<Response> {
    // Locks and indexes may use the reserve, because deleting data needs them.
    let free_bytes = free_space(dir)?;
    if file.starts_with("data") && free_bytes < DISK_RESERVE {
        let message = format!("{} has {} free", dir.display(), text::bytes(free_bytes));
        return Err(io::Error::new(io::ErrorKind::StorageFull, message));
    }
    let path = dir.join(file);
    let temporary_dir = dir.join(TEMPORARY_DIR);
    let parent = path.parent().unwrap_or(dir);
    if !parent.try_exists()? {
        fs::create_dir_all(parent)?;
        try_sync_dir(parent.parent().unwrap_or(dir));
    }
    fs::create_dir_all(&temporary_dir)?;
    let mut chunks = body.into_data_stream();
    let options = AtomicWrite { temp_file: TempFile::UniqueIn(&temporary_dir), ..AtomicWrite::default() };
    let output = options.write_with(&path, |output| {
        while let Some(chunk) = Handle::current().block_on(chunks.try_next()).map_err(io::Error::other)? {
            output.write_all(&chunk)?;
        }
        Ok(())
    })?;
    // The backup is then read back from the disk, and not from memory.
    let _ = posix_fadvise(&output, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
    Ok(().into_response())
}

/// Deletes the files that a killed server has left incomplete.
fn clear_temporary_files(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir.join(TEMPORARY_DIR))? {
        let entry = entry?;
        if entry.metadata()?.modified()?.elapsed().is_ok_and(|age| age > MAX_WRITE_TIME) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Some network file systems cannot sync a directory.
fn try_sync_dir(dir: &Path) {
    let _ = sync_dir(dir);
}

#[cfg(test)]
mod tests {
    use super::{parse_path, parse_range};

    #[test]
    fn paths_stay_inside_the_repository() {
        let id = "a".repeat(64);
        assert!(parse_path(&format!("data/{id}")).is_some());
        for path in [
            "..",
            "../config",
            "/config",
            "data/../config",
            "tmp/",
            &format!("../{id}"),
            &format!("data/{id}/"),
        ] {
            assert!(parse_path(path).is_none(), "{path}");
        }
    }

    #[test]
    fn ranges_end_with_the_file() {
        let ranges = ["bytes=0-3", "bytes=4-", "bytes=8-99", "bytes=10-", "bytes=5-2", "bytes=-4"];
        assert_eq!(
            ranges.map(|range| parse_range(range, 10)),
            [Some((0, 4)), Some((4, 10)), Some((8, 10)), None, None, None]
        );
    }
}
