//! Leaves out what Git ignores, unless the build names it.
//!
//! Naming an ignored directory includes everything in it. Naming a directory that Git does not ignore changes
//! nothing, so `COPY src src` does not bring in `src/.env`.

use std::cell::RefCell;
use std::collections::HashMap;
use std::path::{Path, PathBuf};

use super::BundleError;
use super::gitignore::GitIgnore;
use super::patterns::{Case, PathKind, Patterns};
use super::plan::Inclusion;
use super::tempsignore::{self, TempsIgnore};
use crate::Directory;

#[derive(Debug)]
pub(super) struct GitFilter {
    pub(super) git: GitIgnore,
    /// Matches the paths that the build names from the root.
    named: Patterns,
    /// Matches the directories that lead to a named path.
    parents: Patterns,
    /// Whether each directory seen so far is included with everything in it.
    whole_directories: RefCell<HashMap<PathBuf, bool>>,
}

impl GitFilter {
    /// `named_paths` are relative to the root, and may have wildcards.
    pub(super) fn load(
        root: &Directory,
        named_paths: &[String],
        temps_ignore: &TempsIgnore,
    ) -> Result<Self, BundleError> {
        let paths = named_paths.iter().filter_map(|path| without_catch_all(path));
        let named: Vec<String> = paths
            .chain(temps_ignore.anchored_exceptions())
            .map(|path| format!("/{}", path.trim_start_matches('/')))
            .collect();
        let parents = named.iter().flat_map(|path| {
            let slashes = path.trim_end_matches('/').match_indices('/').skip(1);
            slashes.map(|(end, _)| path[..=end].to_owned())
        });
        let compile = |lines| {
            Patterns::new(lines, Case::Sensitive)
                .map_err(|error| BundleError::invalid_file(root, tempsignore::FILE_NAME, error))
        };
        Ok(Self {
            git: GitIgnore::load(root)?,
            parents: compile(parents.collect())?,
            named: compile(named)?,
            whole_directories: RefCell::default(),
        })
    }

    pub(super) fn classify(
        &self,
        path: &Path,
        kind: PathKind,
        temps_ignore: &TempsIgnore,
    ) -> Result<Inclusion, BundleError> {
        if self.includes_whole(path.parent().unwrap_or(path), temps_ignore)?
            || !self.git.matches(path, kind)?
            || self.is_named(path, kind, temps_ignore)?
        {
            return Ok(Inclusion::Include);
        }
        let is_tracked = self.git.is_tracked(path)?;
        Ok(match kind {
            PathKind::Other if is_tracked => Inclusion::Include,
            PathKind::Directory
                if is_tracked || self.parents.find_match(&path.to_string_lossy(), kind).is_some() =>
            {
                Inclusion::Descend
            }
            PathKind::Other | PathKind::Directory => Inclusion::GitIgnored,
        })
    }

    fn includes_whole(&self, directory: &Path, temps_ignore: &TempsIgnore) -> Result<bool, BundleError> {
        if let Some(is_whole) = self.whole_directories.borrow().get(directory) {
            return Ok(*is_whole);
        }
        let is_whole = match directory.parent() {
            // Deploying a directory names it.
            None => self.git.ignores_whole(directory)?,
            Some(parent) => {
                self.includes_whole(parent, temps_ignore)?
                    || (self.is_named(directory, PathKind::Directory, temps_ignore)?
                        && self.git.ignores_whole(directory)?)
            }
        };
        self.whole_directories.borrow_mut().insert(directory.to_owned(), is_whole);
        Ok(is_whole)
    }

    fn is_named(&self, path: &Path, kind: PathKind, temps_ignore: &TempsIgnore) -> Result<bool, BundleError> {
        // As in Git, `!dist` does not reach into ignored directories, where it would match `node_modules/*/dist`.
        Ok(self.named.find_match(&path.to_string_lossy(), kind).is_some()
            || (temps_ignore.has_exception_for(path, kind)
                && !self.git.matches(path.parent().unwrap_or(path), PathKind::Directory)?))
    }
}

/// Turns `dist/*` into `dist`. Returns `None` for `.` and `*`, which name nothing in particular.
fn without_catch_all(mut path: &str) -> Option<&str> {
    loop {
        let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
        if !name.chars().all(|c| matches!(c, '*' | '?' | '.')) {
            return Some(path);
        }
        path = Some(parent).filter(|parent| !parent.is_empty())?;
    }
}
