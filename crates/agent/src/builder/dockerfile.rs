//! Reads the Dockerfile of a stored build context, and checks that of a preview.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Component, Path, PathBuf};

use temps_core::model::BuildOptions;
use temps_core::nodes::assignment::BuildTask;
use temps_project::dockerfile::{engine_requests, local_sources};

use crate::compression::decompress;

/// Maximum number of bytes read from a Dockerfile.
const MAX_BYTES: usize = 1 << 20;
/// Maximum length of a path in a preview's context.
const MAX_PATH_BYTES: usize = 4 << 10;
/// Maximum total length of the names of the links in a preview's context.
const MAX_LINK_NAME_BYTES: usize = 16 << 20;

/// Reads the Dockerfile from a stored context. Returns an empty string on error; the build itself reports the
/// error. For a preview, it is also an error if the engine might read another file.
pub(super) async fn read(task: &BuildTask, context: &Path, name: &str) -> String {
    let (context, name, is_preview) = (context.to_owned(), PathBuf::from(name), task.is_preview);
    let result = tokio::task::spawn_blocking(move || {
        let found = find(&context, &name).ok()??;
        (!is_preview || found.is_certain(&context).ok()?).then_some(found.text)
    });
    result.await.ok().flatten().unwrap_or_default()
}

/// Refuses a preview whose Dockerfile would pass the firewall for containers, or could not be read in full. Returns
/// the text that has passed the check.
pub(super) fn check_preview(
    task: &BuildTask,
    name: &str,
    text: String,
    options: &BuildOptions,
) -> Result<String, String> {
    if !task.is_preview {
        return Ok(text);
    }
    if text.is_empty() || text.len() >= MAX_BYTES {
        return Err(format!(
            "the preview's Dockerfile cannot be checked for downloads; make `{name}` a file of less than 1MB that is \
             not reached through a link, in an archive that has each path only once"
        ));
    }
    let text = local_sources::mark(&text, &options.args);
    engine_requests::check(&text, &options.args).map_err(|request| request.to_string())?;
    Ok(text)
}

/// A file in a context, and how it was reached.
struct Found {
    text: String,
    /// The links that were followed, and the file itself.
    names: Vec<PathBuf>,
    /// Whether all paths on the way were [plain](is_plain).
    has_plain_paths: bool,
}

fn find(context: &Path, name: &Path) -> io::Result<Option<Found>> {
    let mut has_plain_paths = is_plain(Path::new(""), name);
    let (mut name, mut names) = (join(PathBuf::new(), name), Vec::new());
    // Each iteration follows one symbolic link.
    'links: for _ in 0..4 {
        names.push(name.clone());
        let mut archive = tar::Archive::new(decompress(File::open(context)?)?);
        for entry in archive.entries()? {
            let entry = entry?;
            if join(PathBuf::new(), &entry.path()?) != name {
                continue;
            }
            let kind = entry.header().entry_type();
            let Some(target) =
                entry.link_name()?.filter(|_| !kind.is_file()).map(|target| target.into_owned())
            else {
                let mut bytes = Vec::new();
                entry.take(MAX_BYTES as u64).read_to_end(&mut bytes)?;
                let text = String::from_utf8_lossy(&bytes).into_owned();
                return Ok(Some(Found { text, names, has_plain_paths }));
            };
            name.pop();
            has_plain_paths &= is_plain(&name, &target);
            name = join(name, &target);
            continue 'links;
        }
        break;
    }
    Ok(None)
}

impl Found {
    /// Whether the engine gets the same file after it has unpacked the whole context.
    fn is_certain(&self, context: &Path) -> io::Result<bool> {
        let (mut links, mut link_name_bytes, mut seen) = (BTreeSet::<PathBuf>::new(), 0, BTreeSet::new());
        let mut archive = tar::Archive::new(decompress(File::open(context)?)?);
        for entry in archive.entries()? {
            let mut entry = entry?;
            let kind = entry.header().entry_type();
            if kind.is_pax_global_extensions() {
                continue;
            }
            let path = entry.path()?.into_owned();
            if path.as_os_str().len() > MAX_PATH_BYTES || !is_plain(Path::new(""), &path) {
                return Ok(false);
            }
            let path = join(PathBuf::new(), &path);
            let is_as_expected = if self.names.contains(&path) {
                (kind.is_file() || kind.is_symlink()) && seen.insert(path.clone())
            } else {
                kind.is_dir() || !self.names.iter().any(|name| name.starts_with(&path))
            };
            // An entry that is written through a link can replace any file.
            let is_behind_link = path.ancestors().any(|ancestor| links.contains(ancestor));
            if !is_as_expected || is_behind_link || is_ambiguous(&mut entry)? {
                return Ok(false);
            }
            if kind.is_symlink() || kind.is_hard_link() {
                link_name_bytes += path.as_os_str().len();
                if link_name_bytes > MAX_LINK_NAME_BYTES {
                    return Ok(false);
                }
                links.insert(path);
            }
        }
        Ok(self.has_plain_paths)
    }
}

/// Whether readers of tar archives can disagree about the entry's names or about where it ends.
fn is_ambiguous(entry: &mut tar::Entry<'_, impl Read>) -> io::Result<bool> {
    let (kind, size) = (entry.header().entry_type(), entry.size());
    let header_size = entry.header().entry_size()?;
    let path = entry.path_bytes().into_owned();
    let target = entry.link_name_bytes().map(|name| name.into_owned());
    let has_content = (kind.is_file() || kind.is_gnu_sparse()) && !path.ends_with(b"/");
    if size > 0 && !has_content {
        return Ok(true);
    }
    for extension in entry.pax_extensions()?.into_iter().flatten() {
        let extension = extension?;
        let value = extension.value_bytes();
        let differs = match extension.key_bytes() {
            b"path" => value != path.as_slice(),
            b"linkpath" => Some(value) != target.as_deref(),
            b"size" => value != header_size.to_string().as_bytes(),
            key => key.starts_with(b"GNU.sparse."),
        };
        if differs {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether `path` stays inside the context, and has `..` only at its start. Elsewhere, `..` could follow a link,
/// which [`join`] does not know about.
fn is_plain(directory: &Path, path: &Path) -> bool {
    let components = || path.components().filter(|component| *component != Component::CurDir);
    let steps_up = components().take_while(|component| *component == Component::ParentDir).count();
    steps_up <= directory.iter().count()
        && components().skip(steps_up).all(|component| matches!(component, Component::Normal(_)))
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

#[cfg(test)]
mod tests {
    use std::path::Path;

    use tar::EntryType::{self, Directory, Link, Regular, Symlink};
    use tar::{Builder, Header};

    use super::find;

    /// Each entry has a type, a name, and its content or target.
    fn certain_text(entries: &[(EntryType, &str, &str)]) -> Option<String> {
        let mut builder = Builder::new(Vec::new());
        for &(kind, name, value) in entries {
            let mut header = Header::new_gnu();
            header.set_entry_type(kind);
            let content = if kind == Regular { value } else { "" };
            if kind == Symlink || kind == Link {
                header.set_link_name_literal(value).unwrap();
            }
            header.set_size(content.len() as u64);
            builder.append_data(&mut header, name, content.as_bytes()).unwrap();
        }
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), builder.into_inner().unwrap()).unwrap();
        let found = find(file.path(), Path::new("./Dockerfile")).unwrap()?;
        found.is_certain(file.path()).unwrap().then_some(found.text)
    }

    #[test]
    fn follows_links_between_real_directories() {
        let entries = [
            (Symlink, "Dockerfile", "docker/web"),
            (Directory, "docker", ""),
            (Symlink, "docker/web", "../real"),
            (Symlink, "other", "docker"),
            (Regular, "real", "FROM a"),
            (Link, "copy", "real"),
        ];
        assert_eq!(certain_text(&entries).as_deref(), Some("FROM a"));
    }

    #[test]
    fn is_not_certain_if_the_engine_could_read_another_file() {
        let (file, real) = ((Regular, "Dockerfile", "FROM a"), (Regular, "real", "FROM a"));
        let cases: [&[_]; 7] = [
            &[
                (Symlink, "a", "x/y"),
                (Symlink, "Dockerfile", "a/../real"),
                real,
                (Regular, "x/real", "FROM b"),
            ],
            &[(Symlink, "Dockerfile", "../real"), real],
            &[file, (Regular, "Dockerfile", "FROM b")],
            &[real, (Link, "Dockerfile", "real")],
            &[file, (Symlink, "a", "."), (Regular, "a/Dockerfile", "FROM b")],
            &[file, (Symlink, "a", "."), (Link, "b", "a"), (Regular, "b/Dockerfile", "FROM b")],
            &[(Symlink, "Dockerfile", "a/real"), (Regular, "a/real", "FROM a"), (Symlink, "a", "x")],
        ];
        for entries in cases {
            assert_eq!(certain_text(entries), None, "{entries:?}");
        }
    }
}
