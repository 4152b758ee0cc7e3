//! Reads `restic diff --metadata`, to find the paths that a restore must visit.
//!
//! The diff lists every directory above a change, before its contents. Selecting a directory would select all that is in
//! it. That is needed only if nothing below it is restored, because restic then neither sets the directory's metadata nor
//! deletes in it.

use super::patterns::{MAX_PATTERNS, Patterns};

#[derive(Default)]
pub(super) struct Changes {
    /// All that must be restored or deleted.
    pub(super) paths: Patterns,
    pub(super) modified_files: Patterns,
    /// Paths that have changed between a file, a directory and a link.
    pub(super) retyped_paths: Vec<String>,
    /// The latest changed directory, with its trailing slash, while nothing below it is restored.
    unvisited_dir: Option<String>,
}

impl Changes {
    pub(super) fn add(&mut self, modifier: &str, listed_path: &str) {
        let path = listed_path.trim_end_matches('/');
        if modifier != "-" {
            self.unvisited_dir.take_if(|dir| path.starts_with(dir.as_str()));
            self.select_unvisited_dir();
        }
        if modifier == "U" && listed_path.ends_with('/') {
            self.unvisited_dir = Some(listed_path.to_owned());
            return;
        }
        self.paths.add(path);
        if modifier.contains('T') && self.retyped_paths.len() < MAX_PATTERNS {
            self.retyped_paths.push(path.to_owned());
        } else if modifier.contains(['M', '?']) {
            self.modified_files.add(path);
        }
    }

    pub(super) fn finish(mut self) -> Self {
        self.select_unvisited_dir();
        self
    }

    fn select_unvisited_dir(&mut self) {
        if let Some(dir) = self.unvisited_dir.take() {
            self.paths.add(dir.trim_end_matches('/'));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Changes;

    #[test]
    fn directory_is_selected_only_if_nothing_below_it_is_restored() {
        let mut changes = Changes::default();
        for (modifier, path) in [
            ("U", "/volumes/"),
            ("U", "/volumes/data/"),
            ("-", "/volumes/data/app.pid"),
            ("U", "/volumes/data/emptied/"),
            ("-", "/volumes/data/emptied/file"),
            ("M", "/volumes/data/emptied.db"),
            ("U", "/volumes/data/uploads/"),
            ("+", "/volumes/data/uploads/new"),
            ("U", "/volumes/private/"),
        ] {
            changes.add(modifier, path);
        }
        let changes = changes.finish();
        let paths: Vec<_> = changes.paths.iter().filter_map(|path| path.strip_prefix("/volumes/")).collect();
        assert_eq!(
            paths,
            [
                "data/app.pid",
                "data/emptied",
                "data/emptied.db",
                "data/emptied/file",
                "data/uploads/new",
                "private"
            ]
        );
        assert_eq!(Vec::from_iter(changes.modified_files.iter()), ["/volumes/data/emptied.db"]);
    }
}
