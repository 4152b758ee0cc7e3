//! The handle through which every file of a project is read.

use std::ffi::OsString;
use std::fs::File;
use std::io::{Error, ErrorKind, Read, Result};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cap_std::ambient_authority;
use cap_std::fs::{Dir, Metadata};
use temps_core::text;

/// A directory of a project. A confined one cannot leave its root, by `..` or by symbolic links, and neither can any
/// directory derived from it.
#[derive(Clone, Debug)]
pub struct Directory {
    /// Relative to `root` if there is one, so that messages show no path of a node.
    path: PathBuf,
    root: Option<Arc<Dir>>,
}

impl Directory {
    /// A directory on the user's own machine, where the user may name any file.
    #[must_use]
    pub fn local(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into(), root: None }
    }

    /// The root of a tree that somebody else has written.
    ///
    /// # Errors
    /// The directory cannot be opened.
    pub fn confined(root: &Path) -> Result<Self> {
        let root = Dir::open_ambient_dir(root, ambient_authority())?;
        Ok(Self { path: PathBuf::from("."), root: Some(Arc::new(root)) })
    }

    /// Its path, for messages.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Another directory, relative to this one and with the same root.
    #[must_use]
    pub fn join(&self, path: impl AsRef<Path>) -> Self {
        Self { path: self.full(path), root: self.root.clone() }
    }

    /// The same directory without links and `..` in its path.
    ///
    /// # Errors
    /// It does not exist, is not a directory, or is outside the root.
    pub fn canonical(&self) -> Result<Self> {
        let path =
            self.at("", |root, path| Ok(Path::new(".").join(root.canonicalize(path)?)), Path::canonicalize)?;
        let found = Self { path: path.components().collect(), root: self.root.clone() };
        if found.is_dir() {
            Ok(found)
        } else {
            Err(Error::new(ErrorKind::NotADirectory, "it is not a directory"))
        }
    }

    /// Whether it exists, and is a directory.
    #[must_use]
    pub fn is_dir(&self) -> bool {
        self.metadata("").is_ok_and(|found| found.is_dir())
    }

    /// Whether a path leads to a regular file.
    #[must_use]
    pub fn has_file(&self, path: impl AsRef<Path>) -> bool {
        self.metadata(path).is_ok_and(|found| found.is_file())
    }

    /// Reads a file of at most `limit` bytes.
    ///
    /// # Errors
    /// It cannot be read, is larger, or is outside the root.
    pub fn read(&self, path: impl AsRef<Path>, limit: u64) -> Result<Vec<u8>> {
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
        self.at(path, |root, path| Ok(root.open(path)?.into_std()), |path| File::open(path))
    }

    pub(crate) fn metadata(&self, path: impl AsRef<Path>) -> Result<Metadata> {
        self.at(
            path,
            |root, path| root.metadata(path),
            |path| path.metadata().map(Metadata::from_just_metadata),
        )
    }

    pub(crate) fn symlink_metadata(&self, path: impl AsRef<Path>) -> Result<Metadata> {
        let local = |path: &Path| path.symlink_metadata().map(Metadata::from_just_metadata);
        self.at(path, |root, path| root.symlink_metadata(path), local)
    }

    /// The target of a link as it is written, wherever it leads.
    pub(crate) fn read_link(&self, path: impl AsRef<Path>) -> Result<PathBuf> {
        self.at(path, |root, path| root.read_link_contents(path), Path::read_link)
    }

    /// The names in a directory, in no order.
    pub(crate) fn names(&self, path: impl AsRef<Path>) -> Result<Vec<OsString>> {
        self.at(
            path,
            |root, path| root.read_dir(path)?.map(|entry| Ok(entry?.file_name())).collect(),
            |path| path.read_dir()?.map(|entry| Ok(entry?.file_name())).collect(),
        )
    }

    fn full(&self, path: impl AsRef<Path>) -> PathBuf {
        let path = path.as_ref();
        if path.as_os_str().is_empty() { self.path.clone() } else { self.path.join(path) }
    }

    fn at<T>(
        &self,
        path: impl AsRef<Path>,
        confined: impl FnOnce(&Dir, &Path) -> Result<T>,
        local: impl FnOnce(&Path) -> Result<T>,
    ) -> Result<T> {
        let path = self.full(path);
        let Some(root) = &self.root else { return local(&path) };
        confined(root, &path).map_err(|error| match (error.kind(), error.raw_os_error()) {
            // This is how cap-std reports an escape.
            (ErrorKind::PermissionDenied, None) => {
                Error::new(ErrorKind::InvalidInput, "it leads outside of the repository")
            }
            _ => error,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::ops::ControlFlow;
    use std::os::unix::fs::symlink;

    use super::Directory;
    use crate::bundle::{Plan, pack};
    use crate::{context, detect, file};

    #[test]
    fn no_reader_leaves_a_confined_root_and_links_inside_it_work() {
        let machine = tempfile::tempdir().unwrap();
        let (outside, tree) = (machine.path().join("outside"), machine.path().join("tree"));
        for directory in [&outside, &tree.join("apps/web"), &tree.join("shared")] {
            fs::create_dir_all(directory).unwrap();
        }
        fs::write(outside.join("key"), "CANARY").unwrap();
        fs::write(tree.join("shared/temps.toml"), "[build]\ncontext = \"../..\"\n").unwrap();
        fs::write(tree.join("apps/web/Dockerfile"), "FROM scratch\n").unwrap();
        symlink("../../shared/temps.toml", tree.join("apps/web/temps.toml")).unwrap();
        let root = Directory::confined(&tree).unwrap();
        let web = root.join("apps/web");
        let mut build = file::load(&web, "production").unwrap().build;
        let top = context::of(&web, &mut build).unwrap();
        assert_eq!(build.dockerfile.as_deref(), Some("apps/web/Dockerfile"));
        let packed =
            |top: &Directory| pack(top, &Plan::source("Dockerfile"), |_, _| ControlFlow::Continue(()));
        assert_eq!(packed(&top).unwrap().files, 3);

        let is_refused = |why: String| why.contains("outside of the") && !why.contains("CANARY");
        symlink(&outside, tree.join("absolute")).unwrap();
        for path in ["../../..", "../../../outside", "../../absolute", "../../../tree"] {
            build.context = Some(path.to_owned());
            assert!(is_refused(context::of(&web, &mut build).unwrap_err().to_string()), "{path}");
        }
        assert!(is_refused(packed(&root).unwrap_err().to_string()));
        for name in ["temps.toml", "package.json", ".dockerignore"] {
            symlink("../outside/key", tree.join(name)).unwrap();
        }
        assert!(is_refused(file::load(&root, "production").unwrap_err().to_string()));
        assert!(packed(&root).unwrap_err().to_string().contains(".dockerignore: it leads outside"));
        assert!(!detect::gather(&root).has("package.json"));
        let files = [("/key".to_owned(), "absolute/key".to_owned())].into();
        assert!(is_refused(file::read_files(&root, &files).unwrap_err()));
        assert!(file::read_files(&Directory::local(&tree), &files).is_ok(), "on the user's own machine");
    }
}
