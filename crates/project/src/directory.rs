//! The handle through which all project files are read.

use std::ffi::OsString;
use std::fs::File;
use std::io::{Error, ErrorKind, Read, Result};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cap_std::ambient_authority;
use cap_std::fs::{Dir, Metadata};
use temps_core::text;

use crate::git;

const MAX_EMULATED_LINKS: usize = 8;

/// A project directory. If it is opened with [`Directory::confined`], no path can escape the root through
/// `..` or symbolic links. The same holds for directories derived from it.
#[derive(Clone, Debug)]
pub struct Directory {
    /// The directory's path. For a confined directory, the path is relative to `root`, so that messages do
    /// not reveal the node's file system layout.
    path: PathBuf,
    root: Option<Arc<Dir>>,
}

impl Directory {
    /// Opens an unconfined directory on the user's own machine, where any file may be read.
    #[must_use]
    pub fn local(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into(), root: None }
    }

    /// Opens an untrusted directory, confining all access to `root`.
    ///
    /// # Errors
    /// The directory cannot be opened.
    pub fn confined(root: &Path) -> Result<Self> {
        let root = Dir::open_ambient_dir(root, ambient_authority())?;
        Ok(Self { path: PathBuf::from("."), root: Some(Arc::new(root)) })
    }

    /// Returns the path to show in messages.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the directory at `path` relative to this one, with the same root.
    #[must_use]
    pub fn join(&self, path: impl AsRef<Path>) -> Self {
        Self { path: self.full_path(path), root: self.root.clone() }
    }

    /// Returns this directory with symbolic links and `..` resolved.
    ///
    /// # Errors
    /// The path does not exist, is not a directory, or is outside the root.
    pub fn canonical(&self) -> Result<Self> {
        let path = self.with_resolved_path(
            "",
            |root, path| Ok(Path::new(".").join(root.canonicalize(path)?)),
            Path::canonicalize,
        )?;
        let resolved = Self { path: path.components().collect(), root: self.root.clone() };
        if resolved.is_dir() {
            Ok(resolved)
        } else {
            Err(Error::new(ErrorKind::NotADirectory, "it is not a directory"))
        }
    }

    #[must_use]
    pub fn is_dir(&self) -> bool {
        self.metadata("").is_ok_and(|metadata| metadata.is_dir())
    }

    /// Returns whether `path` resolves to a regular file.
    #[must_use]
    pub fn has_file(&self, path: impl AsRef<Path>) -> bool {
        self.metadata(path).is_ok_and(|metadata| metadata.is_file())
    }

    /// Reads a file of at most `limit` bytes. Also follows the symbolic links that git checks out as text files
    /// on Windows.
    ///
    /// # Errors
    /// The file cannot be read, exceeds the limit, or is outside the root.
    pub fn read(&self, path: impl AsRef<Path>, limit: u64) -> Result<Vec<u8>> {
        let mut path = path.as_ref().to_owned();
        for _ in 0..MAX_EMULATED_LINKS {
            let bytes = self.read_verbatim(&path, limit)?;
            match self.emulated_link_target(&path, &bytes) {
                Some(target) => path = target,
                None => return Ok(bytes),
            }
        }
        Err(Error::other("too many levels of symbolic links"))
    }

    /// Returns the file that `path` points to, if git checked out a symbolic link as a file with this content.
    fn emulated_link_target(&self, path: &Path, content: &[u8]) -> Option<PathBuf> {
        let text =
            std::str::from_utf8(content).ok().filter(|text| !self.is_confined() && !text.contains('\n'))?;
        let target = path.parent()?.join(text);
        // Git runs only for the rare file whose whole content is the path of another.
        let is_link = self.has_file(&target)
            && !self.symlink_metadata(path).ok()?.is_symlink()
            && git::tracks_as_link(&self.path, path);
        is_link.then_some(target)
    }

    pub(crate) fn read_verbatim(&self, path: impl AsRef<Path>, limit: u64) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.open(path)?.take(limit.saturating_add(1)).read_to_end(&mut bytes)?;
        if bytes.len() as u64 > limit {
            return Err(Error::new(
                ErrorKind::FileTooLarge,
                format!("it is larger than {}", text::bytes(limit)),
            ));
        }
        Ok(bytes)
    }

    pub(crate) fn is_confined(&self) -> bool {
        self.root.is_some()
    }

    pub(crate) fn open(&self, path: impl AsRef<Path>) -> Result<File> {
        self.with_resolved_path(path, |root, path| Ok(root.open(path)?.into_std()), |path| File::open(path))
    }

    pub(crate) fn metadata(&self, path: impl AsRef<Path>) -> Result<Metadata> {
        self.with_resolved_path(
            path,
            |root, path| root.metadata(path),
            |path| path.metadata().map(Metadata::from_just_metadata),
        )
    }

    pub(crate) fn symlink_metadata(&self, path: impl AsRef<Path>) -> Result<Metadata> {
        let unconfined_op = |path: &Path| path.symlink_metadata().map(Metadata::from_just_metadata);
        self.with_resolved_path(path, |root, path| root.symlink_metadata(path), unconfined_op)
    }

    /// Returns a symbolic link's target verbatim, even if the target is outside the root.
    pub(crate) fn read_link(&self, path: impl AsRef<Path>) -> Result<PathBuf> {
        self.with_resolved_path(path, |root, path| root.read_link_contents(path), Path::read_link)
    }

    /// Returns the entry names in a directory, in arbitrary order.
    pub(crate) fn entry_names(&self, path: impl AsRef<Path>) -> Result<Vec<OsString>> {
        self.with_resolved_path(
            path,
            |root, path| root.read_dir(path)?.map(|entry| Ok(entry?.file_name())).collect(),
            |path| path.read_dir()?.map(|entry| Ok(entry?.file_name())).collect(),
        )
    }

    fn full_path(&self, path: impl AsRef<Path>) -> PathBuf {
        let path = path.as_ref();
        if path.as_os_str().is_empty() { self.path.clone() } else { self.path.join(path) }
    }

    fn with_resolved_path<T>(
        &self,
        path: impl AsRef<Path>,
        confined_op: impl FnOnce(&Dir, &Path) -> Result<T>,
        unconfined_op: impl FnOnce(&Path) -> Result<T>,
    ) -> Result<T> {
        let path = self.full_path(path);
        let Some(root) = &self.root else { return unconfined_op(&path) };
        confined_op(root, &path).map_err(|error| match (error.kind(), error.raw_os_error()) {
            // cap-std reports a path outside the root as `PermissionDenied` without an OS error code.
            (ErrorKind::PermissionDenied, None) => {
                Error::new(ErrorKind::InvalidInput, "the path points outside of the repository")
            }
            _ => error,
        })
    }
}

/// Returns a relative path in the form that nodes use.
pub(crate) fn with_forward_slashes(path: PathBuf) -> PathBuf {
    match path.to_str() {
        Some(text) if cfg!(windows) => text.replace('\\', "/").into(),
        Some(_) | None => path,
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::ops::ControlFlow;
    use std::os::unix::fs::symlink;

    use super::Directory;
    use crate::bundle::{PackPlan, pack};
    use crate::{context, detect, file};

    #[test]
    fn confined_root_blocks_escapes_and_allows_internal_links() {
        let temp_dir = tempfile::tempdir().unwrap();
        let (outside_dir, tree_dir) = (temp_dir.path().join("outside"), temp_dir.path().join("tree"));
        for directory in [&outside_dir, &tree_dir.join("apps/web"), &tree_dir.join("shared")] {
            fs::create_dir_all(directory).unwrap();
        }
        fs::write(outside_dir.join("key"), "CANARY").unwrap();
        fs::write(tree_dir.join("shared/temps.toml"), "[build]\ncontext = \"../..\"\n").unwrap();
        fs::write(tree_dir.join("apps/web/Dockerfile"), "FROM scratch\n").unwrap();
        symlink("../../shared/temps.toml", tree_dir.join("apps/web/temps.toml")).unwrap();
        let root = Directory::confined(&tree_dir).unwrap();
        let web_dir = root.join("apps/web");
        let mut build = file::load(&web_dir, "production").unwrap().build;
        let context_dir = context::resolve(&web_dir, &mut build).unwrap();
        assert_eq!(build.dockerfile.as_deref(), Some("apps/web/Dockerfile"));
        let pack_dir = |context_dir: &Directory| {
            pack(context_dir, &PackPlan::build_context("Dockerfile"), |_, _| ControlFlow::Continue(()))
        };
        assert_eq!(pack_dir(&context_dir).unwrap().files, 3);

        let is_escape_error = |error: String| error.contains("outside of the") && !error.contains("CANARY");
        symlink(&outside_dir, tree_dir.join("absolute")).unwrap();
        for path in ["../../..", "../../../outside", "../../absolute", "../../../tree"] {
            build.context = Some(path.to_owned());
            assert!(
                is_escape_error(context::resolve(&web_dir, &mut build).unwrap_err().to_string()),
                "{path}"
            );
        }
        assert!(is_escape_error(pack_dir(&root).unwrap_err().to_string()));
        for name in ["temps.toml", "package.json", ".dockerignore"] {
            symlink("../outside/key", tree_dir.join(name)).unwrap();
        }
        assert!(is_escape_error(file::load(&root, "production").unwrap_err().to_string()));
        assert!(pack_dir(&root).unwrap_err().to_string().contains(".dockerignore: the path points outside"));
        assert!(!detect::scan(&root).has_file("package.json"));
        let files = [("/key".to_owned(), "absolute/key".to_owned())].into();
        assert!(is_escape_error(file::read_files(&root, &files).unwrap_err()));
        assert!(
            file::read_files(&Directory::local(&tree_dir), &files).is_ok(),
            "local directories are not confined"
        );
    }
}
