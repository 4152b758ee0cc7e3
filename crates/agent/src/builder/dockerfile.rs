//! Reads the Dockerfile of a stored build context, and checks that of a preview.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use temps_core::model::BuildOptions;
use temps_core::nodes::assignment::BuildTask;
use temps_project::dockerfile::engine_requests;

use crate::compression::decompress;

/// Maximum number of bytes read from a Dockerfile.
const MAX_BYTES: usize = 1 << 20;

/// Reads the Dockerfile from a stored context. Returns an empty string on error; the build itself reports the
/// error.
pub(super) async fn read(context: &Path, name: &str) -> String {
    let (context, name) = (context.to_owned(), join(PathBuf::new(), Path::new(name)));
    let result = tokio::task::spawn_blocking(move || read_from_archive(&context, name)).await;
    result.ok().and_then(Result::ok).unwrap_or_default()
}

/// Refuses a preview whose Dockerfile would pass the firewall for containers, or could not be read in full.
pub(super) fn check_preview(
    task: &BuildTask,
    name: &str,
    text: &str,
    options: &BuildOptions,
) -> Result<(), String> {
    if !task.is_preview {
        return Ok(());
    }
    if text.is_empty() || text.len() >= MAX_BYTES {
        return Err(format!(
            "the preview's Dockerfile cannot be checked for downloads; make `{name}` a file of less than 1MB, whose \
             directory is not a symbolic link"
        ));
    }
    engine_requests::check(text, &options.args).map_err(|request| request.to_string())
}

fn read_from_archive(context: &Path, mut name: PathBuf) -> io::Result<String> {
    // Each iteration follows one symbolic link.
    'links: for _ in 0..4 {
        let mut archive = tar::Archive::new(decompress(File::open(context)?)?);
        for entry in archive.entries()? {
            let entry = entry?;
            if join(PathBuf::new(), &entry.path()?) != name {
                continue;
            }
            let Some(target) = entry.link_name()?.map(|target| target.into_owned()) else {
                let mut bytes = Vec::new();
                entry.take(MAX_BYTES as u64).read_to_end(&mut bytes)?;
                return Ok(String::from_utf8_lossy(&bytes).into_owned());
            };
            name.pop();
            name = join(name, &target);
            continue 'links;
        }
        break;
    }
    Ok(String::new())
}

/// Appends `path` to `directory`, and resolves `.` and `..`.
fn join(mut directory: PathBuf, path: &Path) -> PathBuf {
    for component in path.iter().filter(|component| *component != ".") {
        if component == ".." {
            directory.pop();
        } else {
            directory.push(component);
        }
    }
    directory
}
