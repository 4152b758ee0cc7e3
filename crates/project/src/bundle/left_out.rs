//! Lists the paths that are not uploaded because Git ignores them.

use std::path::{Path, PathBuf};

use super::patterns::PathKind;
use crate::git;

/// Maximum number of paths in a message.
const MAX_LISTED_PATHS: usize = 10;

#[derive(Clone, Debug, Default)]
pub struct GitIgnored {
    /// The top-most paths, shallowest first. Directories end with `/`.
    pub paths: Vec<String>,
    /// The `.tempsignore` that can include them.
    ignore_file: PathBuf,
    knows_tracked_files: bool,
}

impl GitIgnored {
    pub(super) fn new(
        entries: &[(PathBuf, PathKind)],
        ignore_file: PathBuf,
        knows_tracked_files: bool,
    ) -> Self {
        let mut entries = Vec::from_iter(entries);
        // Build output and dependencies are directories, and are the likeliest to be missed.
        entries.sort_by_key(|(path, kind)| (path.iter().count(), *kind == PathKind::Other, path));
        let paths = entries.into_iter().map(|(path, kind)| display(path, *kind)).collect();
        Self { paths, ignore_file, knows_tracked_files }
    }

    /// Returns lines that say what was left out and how to include it, or none if nothing was.
    #[must_use]
    pub fn explain(&self) -> Vec<String> {
        if self.paths.is_empty() {
            return Vec::new();
        }
        let (listed, rest) = self.paths.split_at(self.paths.len().min(MAX_LISTED_PATHS));
        let listed = Vec::from_iter(listed.iter().map(|path| git::sanitize(path)));
        let more = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
        let mut lines = vec![
            format!("Git ignores these paths, so they are not uploaded: {}{more}", listed.join(", ")),
            format!("To upload one, add the line `!/PATH` to {}", self.ignore_file.display()),
        ];
        if !self.knows_tracked_files {
            lines.push(
                "Git cannot list the tracked files here, so the paths may include committed files".to_owned(),
            );
        }
        lines
    }
}

fn display(path: &Path, kind: PathKind) -> String {
    format!("{}{}", path.display(), if kind == PathKind::Directory { "/" } else { "" })
}
