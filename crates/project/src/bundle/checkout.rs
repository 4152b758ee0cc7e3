//! Undoes what git and the operating system change when a project is checked out on Windows or macOS, so that
//! the project gives the same bundle as on Linux.
//!
//! The repository's configuration says what was changed. Nothing is guessed from file contents: outside a
//! repository, line endings stay as they are.

use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use icu_normalizer::ComposingNormalizerBorrowed;

use crate::{Directory, git};

const CONFIG_KEYS: &str = r"^core\.(filemode|symlinks|autocrlf|eol|precomposeunicode)$";

/// How the files on disk differ from those that git would commit.
#[derive(Debug, Default)]
pub(super) struct Checkout {
    config: GitConfig,
    /// Keyed by path relative to the packed directory. Empty if git changes nothing on this system.
    files: HashMap<PathBuf, GitFile>,
}

/// What git knows about one file.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct GitFile {
    /// The executable bit in git's index. `None` if the file is untracked, or if git uses the bit on disk.
    pub(super) executable: Option<bool>,
    /// Whether this is a symbolic link that git checked out as a regular file containing the target.
    pub(super) is_emulated_link: bool,
    /// Whether git replaces the file's CRLF line endings with LF when it is committed.
    pub(super) converts_crlf: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct GitConfig {
    ignores_modes: bool,
    emulates_links: bool,
    /// Whether all text files are checked out with CRLF.
    autocrlf: bool,
    /// Whether the files that `.gitattributes` marks as text are checked out with CRLF.
    eol_is_crlf: bool,
    precomposes_names: bool,
}

impl Checkout {
    pub(super) fn load(root: &Directory) -> Self {
        // A node checks commits out itself, and must not run git in an untrusted directory.
        if root.is_confined() {
            return Self::default();
        }
        let mut checkout = Self { config: GitConfig::load(root.path()), files: HashMap::new() };
        let config = checkout.config;
        if config.ignores_modes || config.emulates_links || config.uses_crlf() || config.precomposes_names {
            checkout.add_repository(root.path(), Path::new(""), 0);
        }
        checkout
    }

    pub(super) fn file(&self, path: &Path) -> GitFile {
        self.files.get(path).copied().unwrap_or_default()
    }

    /// Returns whether git has found, or was told, that this file system has no executable bits.
    pub(super) fn ignores_modes(&self) -> bool {
        self.config.ignores_modes
    }

    /// Returns the name that git would commit for the entry `name` of `directory`. macOS often stores `é` as
    /// `e` and a combining accent, which is another name on Linux.
    pub(super) fn committed_name(&self, directory: &Path, name: &OsStr) -> OsString {
        match name.to_str() {
            Some(text)
                if self.config.precomposes_names && !self.files.contains_key(&directory.join(name)) =>
            {
                ComposingNormalizerBorrowed::new_nfc().normalize(text).into_owned().into()
            }
            Some(_) | None => name.to_owned(),
        }
    }

    /// Adds the files of the repository or submodule at `prefix`.
    fn add_repository(&mut self, root: &Path, prefix: &Path, depth: usize) {
        if !git::is_in_checkout(&root.join(prefix)) {
            return;
        }
        let config = self.config;
        let mut arguments = vec!["ls-files", "-z", "--stage"];
        if config.uses_crlf() {
            arguments.extend(["--eol", "--cached", "--others", "--exclude-standard"]);
        }
        let listing = git::run(&root.join(prefix), &arguments).unwrap_or_default();
        for line in listing.split_terminator('\0') {
            // The columns are `MODE HASH STAGE` (tracked files only), line endings (with `--eol`), and path.
            let is_tracked = line.starts_with(|c: char| c.is_ascii_digit());
            let (stage, rest) = split_column(line, is_tracked.then_some('\t'));
            let (eol, path) = split_column(rest, config.uses_crlf().then_some('\t'));
            let (mode, path) = (stage.split(' ').next().unwrap_or_default(), prefix.join(path));
            if mode == "160000" && depth < git::MAX_SUBMODULE_DEPTH && root.join(&path).join(".git").exists()
            {
                self.add_repository(root, &path, depth + 1);
            }
            // Directories are recorded too, so that their names stay as they were committed.
            for directory in path.ancestors().skip(1) {
                if self.files.insert(directory.to_owned(), GitFile::default()).is_some() {
                    break;
                }
            }
            let file = GitFile {
                executable: (is_tracked && config.ignores_modes).then_some(mode == "100755"),
                is_emulated_link: config.emulates_links && mode == "120000",
                converts_crlf: config.converts_crlf(eol),
            };
            self.files.insert(path, file);
        }
    }
}

/// Splits off the first column, if there is a separator.
fn split_column(line: &str, separator: Option<char>) -> (&str, &str) {
    separator.and_then(|separator| line.split_once(separator)).unwrap_or(("", line))
}

impl GitConfig {
    fn load(directory: &Path) -> Self {
        let mut config = Self {
            eol_is_crlf: cfg!(windows),
            precomposes_names: cfg!(target_os = "macos"),
            ..Self::default()
        };
        // Later lines take precedence.
        for line in git::run(directory, &["config", "--get-regexp", CONFIG_KEYS]).unwrap_or_default().lines()
        {
            let (key, value) = line.split_once(' ').unwrap_or((line, "true"));
            let value = value.to_ascii_lowercase();
            let is_on = matches!(value.as_str(), "true" | "yes" | "on" | "1");
            match key {
                "core.filemode" => config.ignores_modes = !is_on,
                "core.symlinks" => config.emulates_links = !is_on,
                "core.autocrlf" => config.autocrlf = is_on,
                "core.eol" => config.eol_is_crlf = value == "crlf" || (value == "native" && cfg!(windows)),
                "core.precomposeunicode" => config.precomposes_names = is_on,
                _ => {}
            }
        }
        config
    }

    fn uses_crlf(self) -> bool {
        self.autocrlf || self.eol_is_crlf
    }

    /// Interprets the column that `git ls-files --eol` prints, such as `i/lf w/crlf attr/text=auto`: the line
    /// endings in the index and in the working tree, and the file's attributes.
    fn converts_crlf(self, column: &str) -> bool {
        let has_any = |words: &[&str]| column.split(' ').any(|word| words.contains(&word));
        let is_text = self.autocrlf || has_any(&["attr/text", "attr/text=auto"]);
        let keeps_crlf = has_any(&["i/crlf", "i/mixed", "i/-text", "attr/-text", "eol=crlf"]);
        is_text && has_any(&["w/crlf", "w/mixed"]) && !keeps_crlf
    }
}
