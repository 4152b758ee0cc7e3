//! Predicts for project detection which files a build with a generated Dockerfile receives.

use std::collections::BTreeMap;
use std::path::Path;

use super::gitignore::GitIgnore;
use super::left_out::GitIgnored;
use super::patterns::PathKind;
use super::plan::{IgnoreRules, Inclusion, PackPlan};
use crate::Directory;

/// Maximum depth of a path that is matched. The paths come from the project's files, so they can be very long.
const MAX_DEPTH: usize = 32;

/// An unreadable ignore file excludes nothing here, because packing reports it.
#[derive(Debug)]
pub(crate) struct UploadFilter {
    rules: Option<IgnoreRules>,
    /// The patterns of a pushed commit, which exclude nothing but show what is build output.
    pushed: Option<GitIgnore>,
}

impl UploadFilter {
    pub(crate) fn load(root: &Directory, default_excludes: &[&str], named_paths: Vec<String>) -> Self {
        let plan = PackPlan::with_default_excludes(default_excludes).naming(named_paths);
        let pushed = root.is_confined().then(|| GitIgnore::load(root).ok()).flatten();
        Self { rules: plan.load_rules(root).ok(), pushed }
    }

    pub(crate) fn includes(&self, file: &str) -> bool {
        let inclusion =
            self.rules.as_ref().and_then(|rules| rules.classify(Path::new(file), PathKind::Other).ok());
        inclusion.is_none_or(|inclusion| inclusion == Inclusion::Include)
    }

    /// Returns whether the file is left out because Git ignores it, whatever other rules say.
    pub(crate) fn is_left_out_by_git(&self, file: &str) -> bool {
        self.is_git_ignored(Path::new(file), PathKind::Other)
    }

    /// Summarizes those of `files` that are left out because Git ignores them.
    pub(crate) fn git_ignored<'a>(&self, files: impl Iterator<Item = &'a str>) -> GitIgnored {
        let top_most = |file: &'a str| {
            let parents = file.match_indices('/').map(|(end, _)| (&file[..end], PathKind::Directory));
            let mut paths = parents.chain([(file, PathKind::Other)]);
            paths.find(|(path, kind)| self.is_git_ignored(Path::new(path), *kind))
        };
        let entries = BTreeMap::from_iter(files.filter_map(top_most));
        let entries = Vec::from_iter(entries.into_iter().map(|(path, kind)| (path.into(), kind)));
        self.rules.as_ref().map(|rules| rules.git_ignored(&entries)).unwrap_or_default()
    }

    /// Returns whether Git's patterns match the path, or all entries of a directory. The path need not exist.
    pub(crate) fn matches_gitignore(&self, path: &str, kind: PathKind) -> bool {
        let path = Path::new(path);
        self.git().filter(|_| path.iter().count() <= MAX_DEPTH).is_some_and(|git| {
            let matches = match kind {
                PathKind::Directory => git.matches_any_entry(path),
                PathKind::Other => git.matches(path, kind),
            };
            matches.unwrap_or(false)
        })
    }

    /// Returns the text of Git's excluding patterns that apply in a directory.
    pub(crate) fn gitignore_patterns(&self, directory: &str) -> Vec<String> {
        self.git().and_then(|git| git.exclusions(Path::new(directory)).ok()).unwrap_or_default()
    }

    fn is_git_ignored(&self, path: &Path, kind: PathKind) -> bool {
        let inclusion = self.rules.as_ref().and_then(|rules| rules.classify_by_git(path, kind).ok());
        inclusion == Some(Inclusion::GitIgnored)
    }

    fn git(&self) -> Option<&GitIgnore> {
        self.pushed.as_ref().or_else(|| self.rules.as_ref()?.git())
    }
}
