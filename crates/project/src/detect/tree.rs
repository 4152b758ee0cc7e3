//! The files of a directory that detection looks at: their names down to a few levels, and the text of those
//! that say something about the project.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;

use crate::Directory;

/// How many levels of directories are read.
const LEVELS: usize = 3;
/// The most names that are read.
const NAMES_MAX: usize = 20_000;
/// The most that is read of a file, in bytes.
const TEXT_MAX: u64 = 1 << 20;
/// The most that is read of all files together, in bytes. Links can give one large file any number of names.
const TEXTS_MAX: usize = 64 << 20;
/// Directories of generated or downloaded files, which say nothing about the project.
const SKIPPED: [&str; 7] = ["node_modules", "target", "venv", "__pycache__", "dist", "build", "tmp"];
/// Names of files whose text is read, in any directory.
const TELLING: [&str; 30] = [
    "package.json",
    "pnpm-lock.yaml",
    ".node-version",
    ".nvmrc",
    "requirements.txt",
    "pyproject.toml",
    ".python-version",
    "runtime.txt",
    "manage.py",
    "Procfile",
    "go.mod",
    "Cargo.toml",
    "Cargo.lock",
    "rust-toolchain",
    "rust-toolchain.toml",
    "Gemfile",
    "Gemfile.lock",
    ".ruby-version",
    "config.ru",
    "__init__.py",
    "modules.txt",
    "angular.json",
    "composer.json",
    "pom.xml",
    "build.gradle",
    "build.gradle.kts",
    "system.properties",
    ".java-version",
    ".dockerignore",
    ".env.production",
];

/// Configuration files of build tools, without their extension.
const CONFIGURED: [&str; 4] = ["next.config.", "vite.config.", "svelte.config.", "astro.config."];

/// The names of the files of a directory, with the text of some. Paths are relative, with `/`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tree {
    paths: BTreeSet<String>,
    texts: BTreeMap<String, String>,
}

impl Tree {
    pub(crate) fn has(&self, path: &str) -> bool {
        self.paths.contains(path)
    }

    /// The text of a file; nothing where there is none, or it was not read.
    pub(super) fn text(&self, path: &str) -> &str {
        self.texts.get(path).map_or("", String::as_str)
    }

    /// The lines of a tool's configuration file, such as `vite.config.ts`, without comment lines.
    pub(super) fn config(&self, tool: &str) -> String {
        let stem = format!("{tool}.config.");
        let lines =
            self.paths().filter(|path| path.starts_with(&stem)).flat_map(|path| self.text(path).lines());
        let is_comment =
            |line: &str| ["//", "/*", "*"].iter().any(|start| line.trim_start().starts_with(start));
        lines.filter(|line| !is_comment(line)).collect::<Vec<_>>().join("\n")
    }

    /// The first line that says something, without a byte order mark.
    pub(super) fn first_line(&self, path: &str) -> Option<&str> {
        let lines = self.text(path).trim_start_matches('\u{feff}').lines().map(str::trim);
        lines.into_iter().find(|line| !line.is_empty() && !line.starts_with('#'))
    }

    pub(super) fn paths(&self) -> impl Iterator<Item = &str> {
        self.paths.iter().map(String::as_str)
    }

    /// Whether something is in a directory of this path.
    pub(super) fn has_directory(&self, path: &str) -> bool {
        let prefix = format!("{path}/");
        self.paths.range(prefix.clone()..).next().is_some_and(|first| first.starts_with(&prefix))
    }

    /// Those of the paths that are there.
    pub(super) fn present<'a>(&self, paths: &[&'a str]) -> Vec<&'a str> {
        paths.iter().copied().filter(|path| self.has(path)).collect()
    }

    #[cfg(test)]
    pub(super) fn of(files: &[(&str, &str)]) -> Self {
        let mut tree = Self::default();
        for (path, text) in files {
            tree.paths.insert((*path).to_owned());
            tree.texts.insert((*path).to_owned(), (*text).to_owned());
        }
        tree
    }
}

/// Reads a directory. Files that cannot be read are left out here; packing reports them.
pub(crate) fn gather(root: &Directory) -> Tree {
    let mut tree = gather_by(root, tells);
    // These are not sent, and so not read, unless `.dockerignore` includes them again.
    for name in tree.present(&[".env", ".env.local", ".env.production.local"]) {
        let includes = |line: &str| {
            let pattern = line.trim().strip_prefix('!').and_then(|path| path.rsplit('/').next());
            pattern.is_some_and(|p| p == name || p.strip_suffix('*').is_some_and(|p| name.starts_with(p)))
        };
        if tree.text(".dockerignore").lines().any(includes) {
            tree.texts.insert(name.to_owned(), text(root, name));
        }
    }
    tree
}

/// Reads a directory, with the text of the files that `tells` selects by name and depth.
pub(super) fn gather_by(root: &Directory, tells: fn(&str, usize) -> bool) -> Tree {
    let (mut tree, mut read) = (Tree::default(), 0);
    let mut open = vec![(String::new(), 0)];
    while let Some((directory, level)) = open.pop() {
        for name in root.names(&directory).unwrap_or_default() {
            let Ok(name) = name.into_string() else { continue };
            let path = if directory.is_empty() { name.clone() } else { format!("{directory}/{name}") };
            // Through links, as the files of many projects are.
            let Ok(metadata) = root.metadata(&path) else { continue };
            if metadata.is_dir() {
                let hidden = name.starts_with('.') || SKIPPED.contains(&name.as_str());
                if !hidden && level + 1 < LEVELS && root.read_link(&path).is_err() {
                    open.push((path, level + 1));
                }
            } else if metadata.is_file() && tree.paths.len() < NAMES_MAX {
                if tells(&name, level) && read < TEXTS_MAX {
                    let text = text(root, &path);
                    read += text.len();
                    tree.texts.insert(path.clone(), text);
                }
                tree.paths.insert(path);
            }
        }
    }
    tree
}

fn tells(name: &str, level: usize) -> bool {
    let code = [".py", ".go"].iter().any(|ending| name.ends_with(ending));
    let is_config = level == 0 && CONFIGURED.iter().any(|stem| name.starts_with(stem));
    TELLING.contains(&name) || (code && level < 2) || is_config
}

fn text(root: &Directory, path: &str) -> String {
    let mut bytes = Vec::new();
    if let Ok(file) = root.open(path) {
        // Errors are ignored here; packing reports them.
        let _ = file.take(TEXT_MAX).read_to_end(&mut bytes);
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::{Directory, Tree, gather};

    #[test]
    fn a_directory_is_looked_into_and_what_was_fetched_is_not() {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in [
            ("package.json", "{}"),
            ("src/app/server.js", "x"),
            ("src/app/deep/er.js", "x"),
            ("node_modules/left-pad/package.json", "{}"),
            (".git/config", "x"),
            (".node-version", "20\n"),
            ("app.py", "app = 1"),
        ] {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        std::fs::write(root.path().join("Procfile"), b"web: \xff").unwrap();
        std::os::unix::fs::symlink("..", root.path().join("src/loop")).unwrap();
        let tree = gather(&Directory::local(root.path()));
        let paths: Vec<&str> = tree.paths().collect();
        assert_eq!(paths, [".node-version", "Procfile", "app.py", "package.json", "src/app/server.js"]);
        assert_eq!((tree.text("package.json"), tree.first_line(".node-version")), ("{}", Some("20")));
        assert_eq!(tree.text("Procfile"), "web: \u{fffd}");
        assert!(
            tree.has_directory("src/app") && !tree.has_directory("src/ap") && !tree.has_directory("app.py")
        );
        assert_eq!(gather(&Directory::local(root.path().join("none"))).paths().count(), 0);
        assert_eq!(Tree::default().first_line("x"), None);
    }
}
