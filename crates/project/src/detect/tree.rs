//! A view of a directory for project detection: file names down to a limited depth, and file contents on
//! demand.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::io::Read;
use std::rc::Rc;

use crate::bundle::{GitIgnored, PathKind, UploadFilter};
use crate::parse_cost::{self, MAX_PARSED_BYTES};
use crate::{Directory, text_file};

/// Number of directory levels to scan.
const MAX_DEPTH: usize = 8;
/// Maximum number of directory entries to examine. The scan is breadth-first, so it drops the deepest ones.
const MAX_ENTRIES: usize = 20_000;
/// Maximum number of entries from one subdirectory, so that a directory of data cannot crowd out the others.
const MAX_SUBDIRECTORY_ENTRIES: usize = 2_000;
/// Maximum number of bytes to read from a file.
const MAX_FILE_BYTES: u64 = 1 << 20;
/// The limit for lock files, which are the largest files that matter.
const MAX_LOCK_FILE_BYTES: u64 = 8 << 20;
const LOCK_FILE_ENDINGS: [&str; 3] = [".lock", "-lock.json", "-lock.yaml"];
/// Maximum total bytes read from all files. Without this limit, many links to one large file could exhaust
/// memory.
const MAX_TOTAL_BYTES: u64 = 64 << 20;
/// Directories of generated or downloaded files, which are irrelevant to detection.
const SKIPPED_DIRS: [&str; 7] = ["node_modules", "target", "venv", "__pycache__", "dist", "build", "tmp"];
/// The only hidden directories that are scanned.
const HIDDEN_CONFIG_DIRS: [&str; 7] =
    [".cargo", ".config", ".mvn", ".streamlit", ".vitepress", ".vuepress", ".yarn"];

/// The files of a directory. Paths are relative and use `/`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tree {
    /// Each file's path, and its contents once they have been read. Subtrees share the contents.
    files: BTreeMap<String, Rc<OnceCell<String>>>,
    /// The path of this tree within the scanned directory: empty, or ending with `/`.
    prefix: String,
    source: Option<Rc<Source>>,
    /// The upload rules of the scanned directory, which are loaded on first use.
    filter: Rc<OnceCell<UploadFilter>>,
}

#[derive(Debug)]
struct Source {
    root: Directory,
    remaining_bytes: Cell<u64>,
    remaining_parsed_bytes: Cell<usize>,
    first_skipped_manifest: OnceCell<String>,
    unread_files: RefCell<BTreeMap<String, String>>,
}

impl Tree {
    pub(crate) fn has_file(&self, path: &str) -> bool {
        self.files.contains_key(path)
    }

    /// Returns a file's contents with LF line endings and no byte-order mark, or an empty string if the file
    /// is missing, unreadable or too expensive to parse.
    pub(crate) fn text(&self, path: &str) -> &str {
        let read = || self.source.as_ref().map(|source| source.read(&self.full_path(path)));
        self.files.get(path).map_or("", |text| text.get_or_init(|| read().unwrap_or_default()))
    }

    /// Returns a warning if a manifest was skipped because parsing it would need too much memory.
    pub(crate) fn skipped_manifest_warning(&self) -> Option<String> {
        let path = self.source.as_ref()?.first_skipped_manifest.get()?;
        Some(format!(
            "{path} was not read, because parsing the project's manifests needs more than {} MiB; if the build depends on it, add a Dockerfile",
            MAX_PARSED_BYTES >> 20
        ))
    }

    /// Returns the files that [`Self::text`] has failed to read so far, with the reasons.
    pub(crate) fn unread_files(&self) -> BTreeMap<String, String> {
        self.source.as_ref().map(|source| source.unread_files.borrow().clone()).unwrap_or_default()
    }

    /// Returns the text of all files whose path starts with `prefix`, such as `vite.config.`, without comment
    /// lines.
    pub(super) fn code(&self, prefix: &str) -> String {
        let lines = self.paths_with_prefix(prefix).flat_map(|path| code_lines(self.text(path)));
        lines.collect::<Vec<_>>().join("\n")
    }

    /// Returns the first line that is not blank or a comment.
    pub(super) fn first_line(&self, path: &str) -> Option<&str> {
        self.text(path).lines().map(str::trim).find(|line| !line.is_empty() && !line.starts_with('#'))
    }

    pub(crate) fn paths(&self) -> impl Iterator<Item = &str> {
        self.files.keys().map(String::as_str)
    }

    pub(crate) fn paths_with_prefix(&self, prefix: &str) -> impl Iterator<Item = &str> + use<'_> {
        let prefix = prefix.to_owned();
        let later_paths = self.files.range(prefix.clone()..).map(|(path, _)| path.as_str());
        later_paths.take_while(move |path| path.starts_with(&prefix))
    }

    /// Returns whether a non-empty directory exists at `path`.
    pub(super) fn has_directory(&self, path: &str) -> bool {
        self.paths_with_prefix(&format!("{path}/")).next().is_some()
    }

    /// Returns whether a file exists and reaches the build. It does not if Git or an ignore file excludes it, or if it
    /// is a `.env` file that `.dockerignore` does not include with `!`.
    pub(crate) fn is_uploaded(&self, path: &str) -> bool {
        self.has_file(path) && self.filter().is_none_or(|filter| filter.includes(&self.full_path(path)))
    }

    /// Returns whether a file is not uploaded because Git ignores it.
    pub(crate) fn is_left_out_by_git(&self, path: &str) -> bool {
        self.filter().is_some_and(|filter| filter.is_left_out_by_git(&self.full_path(path)))
    }

    /// Returns the tree without the files that Git ignores, apart from the build's `output`.
    pub(crate) fn without_git_ignored(&self, output: Option<String>) -> Self {
        let mut tree = self.clone();
        if let (Some(source), Some(output)) = (&self.source, output) {
            tree.filter =
                Rc::new(UploadFilter::load(&source.root, &super::DOTENV_FILES, vec![output]).into());
        }
        let mut files = std::mem::take(&mut tree.files);
        files.retain(|path, _| !tree.is_left_out_by_git(path));
        Self { files, ..tree }
    }

    pub(crate) fn git_ignored(&self) -> GitIgnored {
        let paths = Vec::from_iter(self.paths().map(|path| self.full_path(path)));
        self.filter().map(|filter| filter.git_ignored(paths.iter().map(String::as_str))).unwrap_or_default()
    }

    /// Returns whether Git's patterns match a path, which need not exist. The result is the same for a
    /// checkout and for its pushed commit.
    pub(crate) fn matches_gitignore(&self, path: &str, kind: PathKind) -> bool {
        self.filter().is_some_and(|filter| filter.matches_gitignore(&self.full_path(path), kind))
    }

    /// Returns the text of Git's excluding patterns that apply in a directory, for guessing unknown paths.
    pub(super) fn gitignore_patterns(&self, directory: &str) -> Vec<String> {
        self.filter()
            .map(|filter| filter.gitignore_patterns(self.full_path(directory).trim_end_matches('/')))
            .unwrap_or_default()
    }

    fn filter(&self) -> Option<&UploadFilter> {
        let Some(source) = &self.source else { return self.filter.get() };
        Some(self.filter.get_or_init(|| UploadFilter::load(&source.root, &super::DOTENV_FILES, Vec::new())))
    }

    fn full_path(&self, path: &str) -> String {
        format!("{}{path}", self.prefix)
    }

    /// Returns the entries of `paths` that a `COPY` instruction can name.
    pub(super) fn uploaded_files<'a>(&self, paths: &[&'a str]) -> Vec<&'a str> {
        paths.iter().copied().filter(|path| self.is_uploaded(path)).collect()
    }

    /// Returns the tree of a subdirectory. An empty `directory` gives the same tree.
    pub(crate) fn subtree(&self, directory: &str) -> Self {
        let prefix = if directory.is_empty() { String::new() } else { format!("{directory}/") };
        let entry = |path: &str| (path[prefix.len()..].to_owned(), Rc::clone(&self.files[path]));
        Self {
            files: self.paths_with_prefix(&prefix).map(entry).collect(),
            prefix: format!("{}{prefix}", self.prefix),
            source: self.source.clone(),
            filter: Rc::clone(&self.filter),
        }
    }

    #[cfg(test)]
    pub(super) fn from_files(files: &[(&str, &str)]) -> Self {
        let filter = Rc::new(OnceCell::new());
        if let Some((path, text)) = files.iter().find(|(path, _)| path.ends_with(".gitignore")) {
            let (root, directory) = (tempfile::tempdir().unwrap(), super::split_path(path).0);
            std::fs::create_dir_all(root.path().join(directory)).unwrap();
            std::fs::write(root.path().join(path), text).unwrap();
            // Make the filter read the file before it is deleted.
            let load = || UploadFilter::load(&Directory::local(root.path()), &[], Vec::new());
            filter.get_or_init(load).gitignore_patterns(directory);
        }
        let files = files
            .iter()
            .map(|(path, text)| ((*path).to_owned(), Rc::new(OnceCell::from((*text).to_owned()))));
        Self { files: files.collect(), filter, ..Self::default() }
    }
}

/// Omits line comments, and block comments that begin a line.
pub(crate) fn code_lines(text: &str) -> impl Iterator<Item = &str> {
    let mut is_in_block = false;
    text.lines().filter_map(move |line| {
        if is_in_block || line.trim_start().starts_with("/*") {
            let rest = line.split_once("*/").map(|(_, rest)| rest);
            is_in_block = rest.is_none();
            return rest.filter(|rest| !rest.is_empty());
        }
        (!["//", "*", "#"].iter().any(|start| line.trim_start().starts_with(start))).then_some(line)
    })
}

impl Source {
    fn read(&self, path: &str) -> String {
        let is_lock_file = LOCK_FILE_ENDINGS.iter().any(|ending| path.ends_with(ending));
        let limit = if is_lock_file { MAX_LOCK_FILE_BYTES } else { MAX_FILE_BYTES };
        let mut bytes = Vec::new();
        let skip = |reason: String| drop(self.unread_files.borrow_mut().insert(path.to_owned(), reason));
        let limit = limit.min(self.remaining_bytes.get());
        match self.root.open(path).and_then(|file| file.take(limit).read_to_end(&mut bytes)) {
            Ok(length) if length as u64 == limit => skip("it is too large".to_owned()),
            Ok(_) => {}
            Err(error) => skip(error.to_string()),
        }
        self.remaining_bytes.set(self.remaining_bytes.get().saturating_sub(bytes.len() as u64));
        let bytes =
            text_file::normalize_encoding(bytes).map_err(|error| skip(error.to_string())).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes).replace("\r\n", "\n").replace('\r', "\n");
        let cost = parse_cost::estimate(super::split_path(path).1, &text);
        let Some(remaining) = self.remaining_parsed_bytes.get().checked_sub(cost) else {
            self.first_skipped_manifest.get_or_init(|| path.to_owned());
            skip("the project's manifests are too large".to_owned());
            return String::new();
        };
        self.remaining_parsed_bytes.set(remaining);
        text
    }
}

/// Scans a directory. Skips unreadable files, because the packing step reports them later.
pub(crate) fn scan(root: &Directory) -> Tree {
    scan_to_depth(root, MAX_DEPTH)
}

pub(super) fn scan_to_depth(root: &Directory, depth: usize) -> Tree {
    let (mut files, mut remaining_entries) = (BTreeMap::new(), MAX_ENTRIES);
    // Vendored packages come last, so that they cannot crowd out the project's own files.
    let mut queues = [VecDeque::from([(String::new(), 1)]), VecDeque::new()];
    while remaining_entries > 0
        && let Some((prefix, level)) = queues.iter_mut().find_map(VecDeque::pop_front)
    {
        let mut names = root.entry_names(prefix.trim_end_matches('/')).unwrap_or_default();
        names.sort();
        // Entry files come first, in case the directory has too many files.
        names.sort_by_key(|name| !name.as_encoded_bytes().starts_with(b"index."));
        names.truncate(if level == 1 {
            MAX_ENTRIES
        } else {
            MAX_SUBDIRECTORY_ENTRIES.min(remaining_entries)
        });
        remaining_entries -= names.len();
        for name in names.iter().filter_map(|name| name.to_str()) {
            let path = format!("{prefix}{name}");
            // Follow symbolic links to files, because many projects use them.
            let Ok(metadata) = root.metadata(&path) else { continue };
            if metadata.is_file() {
                files.insert(path, Rc::default());
            } else if metadata.is_dir() && level < depth && is_scanned(name) && root.read_link(&path).is_err()
            {
                let is_vendored = path.starts_with("vendor/");
                queues[usize::from(is_vendored)].push_back((format!("{path}/"), level + 1));
            }
        }
    }
    let source = Source {
        root: root.clone(),
        remaining_bytes: Cell::new(MAX_TOTAL_BYTES),
        remaining_parsed_bytes: Cell::new(MAX_PARSED_BYTES),
        first_skipped_manifest: OnceCell::new(),
        unread_files: RefCell::default(),
    };
    Tree { files, prefix: String::new(), source: Some(Rc::new(source)), filter: Rc::default() }
}

fn is_scanned(directory: &str) -> bool {
    HIDDEN_CONFIG_DIRS.contains(&directory)
        || !(directory.starts_with('.') || SKIPPED_DIRS.contains(&directory))
}

#[cfg(test)]
mod tests {
    use super::{Directory, MAX_ENTRIES, Tree, scan};

    #[test]
    fn a_large_directory_does_not_hide_the_others() {
        let root = tempfile::tempdir().unwrap();
        for directory in ["images", "src"] {
            std::fs::create_dir(root.path().join(directory)).unwrap();
        }
        for path in (0..MAX_ENTRIES).map(|n| format!("images/{n}")).chain(["src/main.rs".to_owned()]) {
            std::fs::write(root.path().join(path), "").unwrap();
        }
        assert!(scan(&Directory::local(root.path())).has_file("src/main.rs"));
    }

    #[test]
    fn reads_a_file_once_and_only_lock_files_at_length() {
        let root = tempfile::tempdir().unwrap();
        for name in ["package.json", "yarn.lock"] {
            std::fs::write(root.path().join(name), vec![b' '; 2 << 20]).unwrap();
        }
        let tree = scan(&Directory::local(root.path()));
        assert_eq!(tree.text("package.json").len(), 1 << 20);
        assert!((0..40).all(|_| tree.subtree("").text("yarn.lock").len() == 2 << 20));
    }

    #[test]
    fn manifests_share_one_memory_limit() {
        let count_readable = |name: &str, text: &str| {
            let root = tempfile::tempdir().unwrap();
            for directory in (0..500).map(|n| root.path().join(n.to_string())) {
                std::fs::create_dir(&directory).unwrap();
                std::fs::write(directory.join(name), text).unwrap();
            }
            let tree = scan(&Directory::local(root.path()));
            let count = tree.paths().filter(|path| !tree.text(path).is_empty()).count();
            assert_eq!(tree.skipped_manifest_warning().is_some(), count < 500);
            count
        };
        assert_eq!(count_readable("Cargo.toml", &"library = { version = '1.2.3' }\n".repeat(80)), 500);
        assert!(count_readable("Cargo.toml", &"{a.b.c.d=1},".repeat(1_000)) < 50);
        assert!(count_readable("package.json", &"{},".repeat(4_000)) < 50);
    }

    #[test]
    fn code_omits_comments() {
        let tree = Tree::from_files(&[("a.js", "/*\nold\n*/\n// no\n/** @type {T} */ b\nc('/*')\nd")]);
        assert_eq!(tree.code("a."), " b\nc('/*')\nd");
    }

    #[test]
    fn scans_directory_and_skips_dependencies() {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in [
            ("package.json", "\u{feff}{}\r\n"),
            ("crates/api/src/main.rs", "x"),
            ("node_modules/left-pad/package.json", "{}"),
            (".git/config", "x"),
            (".yarn/releases/y.cjs", "x"),
        ] {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        std::fs::write(root.path().join("Procfile"), b"web: \xff").unwrap();
        std::fs::write(root.path().join("requirements.txt"), b"\xff\xfea\0\r\0b\0\r\0\n\0").unwrap();
        std::os::unix::fs::symlink("..", root.path().join("crates/loop")).unwrap();
        let tree = scan(&Directory::local(root.path()));
        assert_eq!(
            Vec::from_iter(tree.paths()),
            [
                ".yarn/releases/y.cjs",
                "Procfile",
                "crates/api/src/main.rs",
                "package.json",
                "requirements.txt"
            ]
        );
        assert_eq!((tree.text("package.json"), tree.text("requirements.txt")), ("{}\n", "a\nb\n"));
        assert_eq!(tree.text("Procfile"), "web: \u{fffd}");
        assert_eq!(tree.subtree("crates/api").text("src/main.rs"), "x");
        assert!(tree.has_directory("crates/api") && !tree.has_directory("crates/ap"));
        assert_eq!(scan(&Directory::local(root.path().join("none"))).paths().count(), 0);
    }

    #[test]
    fn knows_which_files_reach_the_build() {
        let root = tempfile::tempdir().unwrap();
        let names = [".npmrc", ".env", ".env.local", "yarn.lock", "package.json"];
        names.iter().for_each(|name| std::fs::write(root.path().join(name), "").unwrap());
        std::fs::write(root.path().join(".dockerignore"), ".npmrc\n!.env\n").unwrap();
        std::fs::write(root.path().join(".tempsignore"), "*.lock\n").unwrap();
        assert_eq!(scan(&Directory::local(root.path())).uploaded_files(&names), [".env", "package.json"]);
    }
}
