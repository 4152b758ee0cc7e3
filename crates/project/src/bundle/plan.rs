//! Decides which files are excluded from a bundle and which generated files are added.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use super::dockerignore::{self, DockerIgnore};
use super::git_filter::GitFilter;
use super::gitignore::GitIgnore;
use super::left_out::GitIgnored;
use super::patterns::PathKind;
use super::tempsignore::{self, TempsIgnore};
use super::{BundleError, Entry, EntryKind};
use crate::file::PathFilter;
use crate::{Directory, text_file};

const MAX_IGNORE_FILE_BYTES: u64 = 1 << 20;

/// Describes which files to pack.
#[derive(Clone, Debug, Default)]
pub struct PackPlan {
    /// Whether the directory is an image's build context, in which case `.dockerignore` applies.
    is_build_context: bool,
    /// Files that are packed even if an ignore file excludes them, relative to the root.
    required_files: Vec<PathBuf>,
    /// Paths that are packed even if Git ignores them, relative to the root. They may have wildcards.
    named_paths: Vec<String>,
    /// Default exclusions in `.dockerignore` syntax, applied before the project's own patterns.
    default_excludes: String,
    /// Generated files and their contents. They replace existing files at the same path.
    generated_files: Vec<(PathBuf, Vec<u8>)>,
    /// The path of the root in its repository, and `[push] paths`.
    watched: Option<(String, Vec<String>)>,
}

impl PackPlan {
    /// Returns the plan for a directory that is deployed as is, without a build.
    #[must_use]
    pub fn bundle() -> Self {
        Self::default()
    }

    /// Returns the plan for a build context that contains its own Dockerfile.
    #[must_use]
    pub fn build_context(dockerfile: &str) -> Self {
        let required_files = vec![
            PathBuf::from(dockerfile),
            PathBuf::from(dockerignore::FILE_NAME),
            dockerfile_ignore_path(dockerfile),
        ];
        Self { is_build_context: true, required_files, ..Self::default() }
    }

    /// Returns the plan for a build context whose Dockerfile has not been generated yet.
    pub(super) fn with_default_excludes(patterns: &[&str]) -> Self {
        Self { is_build_context: true, default_excludes: patterns.join("\n"), ..Self::default() }
    }

    /// Packs these paths even if Git ignores them.
    pub(crate) fn naming(mut self, paths: impl IntoIterator<Item = String>) -> Self {
        self.named_paths.extend(paths);
        self
    }

    /// Makes the bundle have a digest of the files that `patterns` select. `root` is the path of the packed directory
    /// in its repository.
    #[must_use]
    pub fn watching(self, root: String, patterns: &[String]) -> Self {
        Self { watched: (!patterns.is_empty()).then(|| (root, patterns.to_vec())), ..self }
    }

    /// Returns the test for watched entries. Returns `None` if a pattern selects nothing, because it may have a typo
    /// that would hide every change.
    pub(super) fn watch_filter(&self, entries: &[Entry]) -> Option<impl Fn(&Entry) -> bool> {
        let (root, patterns) = self.watched.as_ref()?;
        let selects = move |filter: &PathFilter, entry: &Entry| {
            entry.kind != EntryKind::Directory
                && filter.matches(&Path::new(root).join(&entry.path).to_string_lossy())
        };
        let selects_any = |filter: &PathFilter| {
            entries.iter().any(|entry| selects(filter, entry) && !self.is_recipe(entry))
        };
        let mut selections = patterns.iter().filter(|pattern| !pattern.starts_with('!'));
        let filter = PathFilter::new(patterns);
        let is_sound = selects_any(&filter)
            && selections.all(|pattern| {
                let single = PathFilter::new(std::slice::from_ref(pattern));
                entries.iter().any(|entry| selects(&single, entry))
            });
        is_sound.then_some(move |entry: &Entry| selects(&filter, entry) || self.is_recipe(entry))
    }

    /// Whether an entry says how to build, and so counts as watched whatever the patterns select.
    fn is_recipe(&self, entry: &Entry) -> bool {
        matches!(entry.kind, EntryKind::Generated(_)) || self.required_files.contains(&entry.path)
    }

    /// Makes the bundle contain `text` at `path`, instead of the file on disk.
    pub(crate) fn replacing(mut self, path: &str, text: &str) -> Self {
        self.generated_files.push((PathBuf::from(path), text.as_bytes().to_vec()));
        self
    }

    /// Returns the plan for a build context with a generated Dockerfile. The Dockerfile and `.dockerignore`
    /// are both excluded from the image.
    ///
    /// # Errors
    /// [`BundleError::Read`] if `.dockerignore` cannot be read.
    pub fn with_generated_dockerfile(
        root: &Directory,
        path: &str,
        dockerfile: &str,
        default_excludes: &[String],
    ) -> Result<Self, BundleError> {
        let mut ignore_file = read_patterns(root, dockerignore::FILE_NAME)?.unwrap_or_default();
        // The bundle must not depend on the line endings of the checkout.
        ignore_file.retain(|byte| *byte != b'\r');
        if !ignore_file.is_empty() && !ignore_file.ends_with(b"\n") {
            ignore_file.push(b'\n');
        }
        let top_level = path.split('/').next().unwrap_or(path);
        ignore_file.extend_from_slice(format!("{top_level}\n{}\n", dockerignore::FILE_NAME).as_bytes());
        let generated_files = vec![
            (PathBuf::from(path), dockerfile.as_bytes().to_vec()),
            (PathBuf::from(dockerignore::FILE_NAME), ignore_file),
        ];
        Ok(Self {
            is_build_context: true,
            default_excludes: default_excludes.join("\n"),
            generated_files,
            ..Self::default()
        })
    }

    pub(super) fn load_rules(&self, root: &Directory) -> Result<IgnoreRules, BundleError> {
        let temps_ignore =
            TempsIgnore::parse(root, &read_patterns(root, tempsignore::FILE_NAME)?.unwrap_or_default())?;
        let docker_ignore = if self.is_build_context { Some(self.docker_patterns(root)?) } else { None };
        // Git tracks every file of a pushed commit, so it ignores none.
        let git_filter =
            (!root.is_confined()).then(|| GitFilter::load(root, &self.named_paths, &temps_ignore));
        Ok(IgnoreRules {
            git_filter: git_filter.transpose()?,
            temps_ignore,
            temps_ignore_path: root.path().join(tempsignore::FILE_NAME),
            docker_ignore,
            required_files: self.required_files.clone(),
        })
    }

    /// Loads the Docker patterns. `<Dockerfile>.dockerignore` takes precedence over the root `.dockerignore`.
    fn docker_patterns(&self, root: &Directory) -> Result<DockerIgnore, BundleError> {
        let mut text = None;
        if let Some(dockerfile) = self.required_files.first().and_then(|path| path.to_str()) {
            text = read_patterns(root, &dockerfile_ignore_path(dockerfile).to_string_lossy())?;
        }
        if text.is_none() {
            text = read_patterns(root, dockerignore::FILE_NAME)?;
        }
        let defaults = DockerIgnore::parse(self.default_excludes.as_bytes());
        Ok(defaults.followed_by(DockerIgnore::parse(&text.unwrap_or_default())))
    }
}

fn dockerfile_ignore_path(dockerfile: &str) -> PathBuf {
    PathBuf::from(format!("{dockerfile}{}", dockerignore::FILE_NAME))
}

/// Reads an ignore file and strips any byte-order mark, which would break the first pattern.
pub(super) fn read_patterns(root: &Directory, name: &str) -> Result<Option<Vec<u8>>, BundleError> {
    let Some(text) = read_optional(root, name)? else { return Ok(None) };
    text_file::normalize_encoding(text)
        .map(Some)
        .map_err(|error| BundleError::invalid_file(root, name, error))
}

fn read_optional(root: &Directory, name: &str) -> Result<Option<Vec<u8>>, BundleError> {
    let path = root.path().join(name);
    match root.read(name, MAX_IGNORE_FILE_BYTES) {
        Ok(text) => Ok(Some(text)),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(BundleError::Read { path, source: error }),
    }
}

/// The combined exclusion rules for a directory.
#[derive(Debug)]
pub(super) struct IgnoreRules {
    /// `None` for a pushed commit.
    git_filter: Option<GitFilter>,
    temps_ignore: TempsIgnore,
    temps_ignore_path: PathBuf,
    docker_ignore: Option<DockerIgnore>,
    required_files: Vec<PathBuf>,
}

/// Whether an entry is packed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Inclusion {
    Include,
    Exclude,
    /// The entry is excluded only because Git ignores it.
    GitIgnored,
    /// The directory is excluded, but some of its contents may be included.
    Descend,
}

impl IgnoreRules {
    pub(super) fn classify(&self, path: &Path, kind: PathKind) -> Result<Inclusion, BundleError> {
        if self.required_files.iter().any(|required| required == path) {
            return Ok(Inclusion::Include);
        }
        let inclusion = match self.classify_by_ignore_files(path, kind) {
            Inclusion::Exclude => Inclusion::Exclude,
            inclusion => match self.classify_by_git(path, kind)? {
                Inclusion::Include => inclusion,
                by_git => by_git,
            },
        };
        let contains_required = || {
            kind == PathKind::Directory
                && self.required_files.iter().any(|required| required.starts_with(path))
        };
        Ok(if inclusion != Inclusion::Include && contains_required() {
            Inclusion::Descend
        } else {
            inclusion
        })
    }

    pub(super) fn classify_by_git(&self, path: &Path, kind: PathKind) -> Result<Inclusion, BundleError> {
        let filter = self.git_filter.as_ref();
        filter.map_or(Ok(Inclusion::Include), |filter| filter.classify(path, kind, &self.temps_ignore))
    }

    pub(super) fn git(&self) -> Option<&GitIgnore> {
        self.git_filter.as_ref().map(|filter| &filter.git)
    }

    /// Summarizes the entries that were classified as [`Inclusion::GitIgnored`].
    pub(super) fn git_ignored(&self, entries: &[(PathBuf, PathKind)]) -> GitIgnored {
        let knows_tracked_files =
            entries.is_empty() || self.git().is_some_and(GitIgnore::knows_tracked_files);
        GitIgnored::new(entries, self.temps_ignore_path.clone(), knows_tracked_files)
    }

    /// Applies `.tempsignore` and `.dockerignore`.
    fn classify_by_ignore_files(&self, path: &Path, kind: PathKind) -> Inclusion {
        // An excluded directory is still entered if it holds a required file, so check the ancestors to
        // exclude its other contents.
        let ancestors = || path.ancestors().skip(1).filter(|ancestors| !ancestors.as_os_str().is_empty());
        let in_tempsignore = self.temps_ignore.matches(path, kind)
            || ancestors().any(|ancestor| self.temps_ignore.matches(ancestor, PathKind::Directory));
        let in_dockerignore = self.docker_ignore.as_ref().is_some_and(|rules| rules.matches(path));
        if !in_tempsignore && !in_dockerignore {
            return Inclusion::Include;
        }
        let may_include = || {
            !in_tempsignore
                && self.docker_ignore.as_ref().is_some_and(|docker| docker.may_include_below(path))
        };
        if kind == PathKind::Directory && may_include() { Inclusion::Descend } else { Inclusion::Exclude }
    }
}

/// Adds the generated files to the directory's entries.
pub(super) fn add_generated_files(plan: &PackPlan, entries: &mut Vec<super::Entry>) {
    for (path, content) in &plan.generated_files {
        let is_on_path = |entry: &super::Entry| path.starts_with(&entry.path);
        // Remove any entry at the generated file's path, and any file that is in the way of the generated
        // file's parent directories.
        entries.retain(|entry| {
            !(is_on_path(entry) && (entry.kind != EntryKind::Directory || entry.path == *path))
        });
        let mut parents: Vec<&Path> =
            path.ancestors().skip(1).filter(|parent| !parent.as_os_str().is_empty()).collect();
        parents.reverse();
        for parent in parents {
            if !entries.iter().any(|entry| entry.path == parent) {
                entries.push(super::Entry { path: parent.to_owned(), kind: EntryKind::Directory });
            }
        }
        entries.push(super::Entry { path: path.clone(), kind: EntryKind::Generated(content.clone()) });
    }
}
