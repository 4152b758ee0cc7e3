//! Determines which paths Git ignores.
//!
//! Inside a repository, the patterns come from the user's global excludes, `info/exclude`, and every `.gitignore`
//! from the repository's top down. Outside one, only the `.gitignore` files in the directory count. The same
//! holds if Git ignores the directory itself, because the user has chosen to deploy it.

mod repository;

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::path::{Component, Path, PathBuf};
use std::rc::Rc;

use super::BundleError;
use super::patterns::{Case, PathKind, PatternMatch, Patterns, split_lines};
use super::plan::read_patterns;
use crate::Directory;
use repository::Repository;

const FILE_NAME: &str = ".gitignore";
/// Files whose only purpose is to keep a directory in Git.
const PLACEHOLDERS: [&str; 3] = [FILE_NAME, ".gitkeep", ".keep"];
/// A file name that only a catch-all pattern such as `dist/*` matches.
const ANY_NAME: &str = "\0\0\0\0\0\0\0\0";
/// Maximum total size of the `.gitignore` files that are read from a pushed commit, where they only guide
/// detection.
const MAX_PUSHED_BYTES: usize = 64 << 10;

/// Git's view of a directory. Paths are relative to that directory. Files are read on first use.
#[derive(Debug)]
pub(super) struct GitIgnore {
    root: Directory,
    /// The path from the repository's top to `root`: empty, or ending with `/`.
    offset: String,
    scopes: RefCell<HashMap<PathBuf, Rc<Scope>>>,
    remaining_bytes: Cell<usize>,
}

/// The rules for the entries of one directory.
#[derive(Clone, Debug, Default)]
struct Scope {
    /// In ascending order of precedence. Each file's patterns come with the length of its directory's path from
    /// the top, including the final `/`.
    layers: Vec<(usize, Rc<Patterns>)>,
    repository: Option<Rc<Repository>>,
    /// Whether the directory is ignored, and with it all entries.
    is_ignored: bool,
}

impl GitIgnore {
    pub(super) fn load(root: &Directory) -> Result<Self, BundleError> {
        let remaining_bytes = Cell::new(if root.is_confined() { MAX_PUSHED_BYTES } else { usize::MAX });
        let mut this =
            Self { root: root.clone(), offset: String::new(), scopes: RefCell::default(), remaining_bytes };
        let mut scope = Scope::default();
        if let Some((mut directory, path_to_root)) = find_top(root) {
            if !root.is_confined() {
                scope = Scope::of_repository(Repository::open(directory.path(), root.path(), ""), 0)?;
            }
            for name in &path_to_root {
                this.add_file(&mut scope, &directory, this.offset.len())?;
                this.offset.push_str(&name.to_string_lossy());
                let is_ignored = scope.matches(&this.offset, PathKind::Directory);
                this.offset.push('/');
                if is_ignored {
                    scope.layers.clear();
                    break;
                }
                directory = directory.join(name);
            }
        }
        this.add_file(&mut scope, root, this.offset.len())?;
        this.scopes.get_mut().insert(PathBuf::new(), Rc::new(scope));
        Ok(this)
    }

    /// Returns whether a pattern matches the path or one of its parents. The path need not exist. Git still
    /// does not ignore it if it [is tracked](Self::is_tracked).
    pub(super) fn matches(&self, path: &Path, kind: PathKind) -> Result<bool, BundleError> {
        let Some(parent) = path.parent() else { return Ok(false) };
        Ok(self.scope(parent)?.matches(&self.path_from_top(path), kind))
    }

    /// Returns whether the directory is ignored, or a pattern such as `dist/*` matches whatever is put into it.
    pub(super) fn matches_any_entry(&self, directory: &Path) -> Result<bool, BundleError> {
        self.matches(&directory.join(ANY_NAME), PathKind::Other)
    }

    /// Returns whether Git ignores the directory, or everything in it but a placeholder.
    pub(super) fn ignores_whole(&self, directory: &Path) -> Result<bool, BundleError> {
        if self.matches(directory, PathKind::Directory)? {
            return Ok(true);
        }
        if !self.matches_any_entry(directory)? {
            return Ok(false);
        }
        // A file that starts with `*` and then lists exceptions also matches any entry, but selects among them.
        for name in self.root.entry_names(directory).unwrap_or_default() {
            let path = directory.join(&name);
            let kind = if self.root.join(&path).is_dir() { PathKind::Directory } else { PathKind::Other };
            let is_kept = name == ".git" || !self.matches(&path, kind)? || self.is_tracked(&path)?;
            if is_kept && !PLACEHOLDERS.iter().any(|placeholder| name == *placeholder) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns whether Git tracks the path, or something below it.
    pub(super) fn is_tracked(&self, path: &Path) -> Result<bool, BundleError> {
        Ok(self.scope(path.parent().unwrap_or(path))?.tracks(path))
    }

    /// Returns whether Git has listed the tracked files. It has not outside a repository, or if it cannot run.
    pub(super) fn knows_tracked_files(&self) -> bool {
        let scope = self.scope(Path::new(""));
        scope.is_ok_and(|scope| scope.repository.as_ref().is_some_and(|repository| repository.is_readable()))
    }

    /// Returns the text of the excluding patterns that apply in a directory.
    pub(super) fn exclusions(&self, directory: &Path) -> Result<Vec<String>, BundleError> {
        let scope = self.scope(directory)?;
        Ok(scope
            .layers
            .iter()
            .rev()
            .flat_map(|(_, patterns)| patterns.exclusions())
            .map(str::to_owned)
            .collect())
    }

    fn scope(&self, directory: &Path) -> Result<Rc<Scope>, BundleError> {
        if let Some(scope) = self.scopes.borrow().get(directory) {
            return Ok(Rc::clone(scope));
        }
        let Some(parent) = directory.parent() else { return Ok(Rc::default()) };
        let mut scope = Scope::clone(&*self.scope(parent)?);
        let (path, on_disk) = (self.path_from_top(directory), self.root.join(directory));
        scope.is_ignored = scope.matches(&path, PathKind::Directory);
        // A submodule or another nested repository has only its own rules.
        if is_top(&on_disk) && (!scope.is_ignored || scope.tracks(directory)) {
            let prefix = format!("{}/", to_text(directory));
            let repository = Repository::open(on_disk.path(), on_disk.path(), &prefix);
            scope = Scope::of_repository(repository, path.len() + 1)?;
        }
        if !scope.is_ignored {
            self.add_file(&mut scope, &on_disk, path.len() + 1)?;
        }
        let scope = Rc::new(scope);
        self.scopes.borrow_mut().insert(directory.to_owned(), Rc::clone(&scope));
        Ok(scope)
    }

    /// Adds the directory's `.gitignore`, if it has one.
    fn add_file(&self, scope: &mut Scope, directory: &Directory, start: usize) -> Result<(), BundleError> {
        let Ok(size) = directory.metadata(FILE_NAME).map(|metadata| metadata.len()) else { return Ok(()) };
        let size = usize::try_from(size).unwrap_or(usize::MAX);
        let Some(remaining) = self.remaining_bytes.get().checked_sub(size) else { return Ok(()) };
        self.remaining_bytes.set(remaining);
        scope.add_layer(directory, FILE_NAME, start)
    }

    fn path_from_top(&self, path: &Path) -> String {
        format!("{}{}", self.offset, to_text(path))
    }
}

impl Scope {
    fn of_repository(repository: Repository, start: usize) -> Result<Self, BundleError> {
        let files = repository.exclude_files.clone();
        let mut scope = Self { repository: Some(Rc::new(repository)), ..Self::default() };
        for file in &files {
            scope.add_layer(&Directory::local(""), &file.to_string_lossy(), start)?;
        }
        Ok(scope)
    }

    fn add_layer(&mut self, directory: &Directory, name: &str, start: usize) -> Result<(), BundleError> {
        if directory.has_file(name)
            && let Some(text) = read_patterns(directory, name)?
        {
            let case = self.repository.as_ref().map_or(Case::Sensitive, |repository| repository.case);
            let patterns = Patterns::new(split_lines(&text), case)
                .map_err(|error| BundleError::invalid_file(directory, name, error))?;
            self.layers.push((start, Rc::new(patterns)));
        }
        Ok(())
    }

    fn matches(&self, path_from_top: &str, kind: PathKind) -> bool {
        let mut layers = self.layers.iter().rev();
        self.is_ignored
            || layers.find_map(|(start, patterns)| patterns.find_match(path_from_top.get(*start..)?, kind))
                == Some(PatternMatch::Excluded)
    }

    fn tracks(&self, path: &Path) -> bool {
        self.repository.as_ref().is_some_and(|repository| repository.tracks(&to_text(path)))
    }
}

/// Returns the top of the repository that contains `root`, and the path from there to `root`.
fn find_top(root: &Directory) -> Option<(Directory, PathBuf)> {
    let root = root.canonical().ok()?;
    if root.is_confined() {
        // A pushed commit has no `.git`. Its top is the directory to which access is confined.
        let names = root.path().components().filter(|part| matches!(part, Component::Normal(_)));
        return Some((root.join(PathBuf::from_iter(names.clone().map(|_| ".."))), names.collect()));
    }
    let top = root.path().ancestors().map(Directory::local).find(is_top)?;
    let path_to_root = root.path().strip_prefix(top.path()).ok()?.to_owned();
    Some((top, path_to_root))
}

/// In a worktree or a submodule, `.git` is a file.
fn is_top(directory: &Directory) -> bool {
    !directory.is_confined() && directory.metadata(".git").is_ok()
}

fn to_text(path: &Path) -> String {
    crate::directory::with_forward_slashes(path.to_owned()).to_string_lossy().into_owned()
}
