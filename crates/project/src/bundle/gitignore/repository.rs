//! Asks `git` for a repository's exclude files and tracked paths. If it cannot run, the exclude files are
//! expected in their usual places, and no path counts as tracked.

use std::cell::OnceCell;
use std::collections::HashSet;
use std::path::{Path, PathBuf};

use crate::bundle::patterns::Case;
use crate::git;

#[derive(Debug)]
pub(super) struct Repository {
    /// The user's global excludes and the repository's `info/exclude`, which need not exist.
    pub(super) exclude_files: Vec<PathBuf>,
    pub(super) case: Case,
    /// The directory whose tracked files matter. `None` if git cannot run there.
    directory: Option<PathBuf>,
    /// The path of `directory` in the upload: empty, or ending with `/`.
    prefix: String,
    /// The tracked files and all of their parents.
    tracked: OnceCell<Option<HashSet<String>>>,
}

impl Repository {
    /// `directory` is `top` or a directory below it.
    pub(super) fn open(top: &Path, directory: &Path, prefix: &str) -> Self {
        let can_run = git::is_in_checkout(directory);
        let ask = |arguments: &[&str]| {
            let output = can_run.then(|| git::run(directory, arguments))??;
            Some(output.trim_end_matches(['\r', '\n']).to_owned())
        };
        let global = ask(&["config", "--path", "core.excludesFile"]).map(|path| top.join(path));
        let local = ask(&["rev-parse", "--git-path", "info/exclude"])
            .map_or_else(|| top.join(".git/info/exclude"), |path| directory.join(path));
        let ignores_case = ask(&["config", "--bool", "core.ignoreCase"]).is_some_and(|value| value == "true");
        Self {
            exclude_files: global
                .or_else(ignore::gitignore::gitconfig_excludes_path)
                .into_iter()
                .chain([local])
                .collect(),
            case: if ignores_case { Case::Insensitive } else { Case::Sensitive },
            directory: can_run.then(|| directory.to_owned()),
            prefix: prefix.to_owned(),
            tracked: OnceCell::new(),
        }
    }

    pub(super) fn is_readable(&self) -> bool {
        self.tracked().is_some()
    }

    /// Returns whether Git tracks the path in the upload, or something below it.
    pub(super) fn tracks(&self, path: &str) -> bool {
        let path = self.fold_case(path.strip_prefix(&self.prefix).unwrap_or(path));
        self.tracked().is_some_and(|tracked| tracked.contains(&path))
    }

    fn tracked(&self) -> Option<&HashSet<String>> {
        let list = || {
            let listing = self.fold_case(&git::run(self.directory.as_ref()?, &["ls-files", "-z"])?);
            let mut paths = HashSet::new();
            for mut path in listing.split_terminator('\0') {
                while paths.insert(path.to_owned())
                    && let Some((parent, _)) = path.rsplit_once('/')
                {
                    path = parent;
                }
            }
            Some(paths)
        };
        self.tracked.get_or_init(list).as_ref()
    }

    fn fold_case(&self, text: &str) -> String {
        match self.case {
            Case::Sensitive => text.to_owned(),
            Case::Insensitive => text.to_ascii_lowercase(),
        }
    }
}
