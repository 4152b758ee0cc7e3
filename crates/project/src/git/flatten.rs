//! Builds a self-contained commit that includes the contents of submodules and Git LFS files. Git normally
//! stores both outside the commit.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::PATH_LIST_SEPARATOR;

/// First line of a Git LFS pointer file.
const LFS_POINTER_HEADER: &str = "version https://git-lfs.github.com/spec/v1";
/// The file mode that git uses for a submodule (gitlink).
const SUBMODULE_MODE: &str = "160000";
const MAX_SUBMODULE_DEPTH: usize = 8;

/// A commit with its submodule and Git LFS files inlined.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FlattenedCommit {
    /// The new commit's hash, or `None` if there was nothing to inline.
    pub commit: Option<String>,
    /// Paths whose contents are not available on this machine.
    pub missing_paths: Vec<String>,
}

/// The locations where git reads existing objects and writes new ones.
pub struct ObjectStores {
    pub repository: PathBuf,
    /// Scratch directory for the temporary index and new objects.
    pub scratch_dir: PathBuf,
    /// The submodules' `.git` directories, which hold their objects and Git LFS files.
    pub submodule_dirs: Vec<PathBuf>,
}

impl ObjectStores {
    /// Returns the `GIT_ALTERNATE_OBJECT_DIRECTORIES` value that git needs to read the objects created here.
    #[must_use]
    pub fn alternates(&self) -> String {
        let submodule_object_dirs = self.submodule_dirs.iter().map(|module| module.join("objects"));
        let directories = [self.scratch_dir.join("objects")].into_iter().chain(submodule_object_dirs);
        directories.map(|path| path.display().to_string()).collect::<Vec<_>>().join(PATH_LIST_SEPARATOR)
    }

    fn git_command(&self) -> Command {
        let mut git = Command::new("git");
        git.arg("-C")
            .arg(&self.repository)
            .env("GIT_INDEX_FILE", self.scratch_dir.join("whole"))
            .env("GIT_TERMINAL_PROMPT", "0")
            .stdin(Stdio::null())
            .stderr(Stdio::null());
        git
    }

    fn run(&self, arguments: &[&str]) -> Option<String> {
        let output = self
            .git_command()
            .args(arguments)
            .env("GIT_ALTERNATE_OBJECT_DIRECTORIES", self.alternates())
            .output();
        let output = output.ok().filter(|output| output.status.success())?;
        Some(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Runs git so that new objects go to the scratch directory instead of the repository.
    fn run_with_scratch_store(&self, arguments: &[&str]) -> Option<String> {
        let repo_objects = self.run(&["rev-parse", "--path-format=absolute", "--git-path", "objects"])?;
        let output = self
            .git_command()
            .args(arguments)
            .env("GIT_OBJECT_DIRECTORY", self.scratch_dir.join("objects"))
            .env(
                "GIT_ALTERNATE_OBJECT_DIRECTORIES",
                [repo_objects.trim(), &self.alternates()].join(PATH_LIST_SEPARATOR),
            )
            .envs([("GIT_AUTHOR_NAME", "temps"), ("GIT_AUTHOR_EMAIL", "temps@localhost")])
            .envs([("GIT_COMMITTER_NAME", "temps"), ("GIT_COMMITTER_EMAIL", "temps@localhost")])
            .output();
        let output = output.ok().filter(|output| output.status.success())?;
        Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    /// Finds the Git LFS object that a pointer refers to.
    fn find_lfs_object(&self, common_dir: &Path, pointer: &str) -> Option<PathBuf> {
        let digest = pointer.lines().find_map(|line| line.strip_prefix("oid sha256:"))?.trim();
        let is_valid = digest.len() == 64 && digest.bytes().all(|b| b.is_ascii_hexdigit());
        let relative_path =
            is_valid.then(|| Path::new("lfs/objects").join(&digest[..2]).join(&digest[2..4]).join(digest))?;
        let git_dirs = [common_dir.to_owned()].into_iter().chain(self.submodule_dirs.iter().cloned());
        git_dirs.map(|git_dir| git_dir.join(&relative_path)).find(|path| path.is_file())
    }
}

/// Creates a commit that inlines the submodule and Git LFS files available on this machine.
#[must_use]
pub fn flatten(stores: &ObjectStores, commit: &str) -> Option<FlattenedCommit> {
    fs::create_dir_all(stores.scratch_dir.join("objects")).ok()?;
    stores.run(&["read-tree", commit])?;
    let mut missing_paths = BTreeSet::new();
    let mut changed = false;
    for _ in 0..MAX_SUBMODULE_DEPTH {
        let index = stores.run(&["ls-files", "-s", "-z"])?;
        let submodules =
            index.split('\0').filter_map(|line| line.split_once('\t')).filter_map(|(fields, path)| {
                let mut fields = fields.split(' ');
                (fields.next()? == SUBMODULE_MODE)
                    .then(|| Some((fields.next()?.to_owned(), path.to_owned())))?
            });
        let pending_submodules: Vec<_> =
            submodules.filter(|(_, path)| !missing_paths.contains(path)).collect();
        if pending_submodules.is_empty() {
            break;
        }
        for (hash, path) in pending_submodules {
            if stores.run(&["cat-file", "-e", &format!("{hash}^{{commit}}")]).is_none() {
                missing_paths.insert(path);
                continue;
            }
            stores.run(&["update-index", "--force-remove", &path])?;
            stores.run(&["read-tree", &format!("--prefix={path}/"), &hash])?;
            changed = true;
        }
    }
    let common_dir = stores.run(&["rev-parse", "--path-format=absolute", "--git-common-dir"])?;
    let common_dir = PathBuf::from(common_dir.trim());
    let pattern = format!("^{LFS_POINTER_HEADER}$");
    let lfs_pointer_paths =
        stores.run(&["grep", "--cached", "-l", "-z", "-I", "-e", &pattern]).unwrap_or_default();
    for path in lfs_pointer_paths.split('\0').filter(|path| !path.is_empty()) {
        let content = stores.run(&["cat-file", "blob", &format!(":{path}")]).unwrap_or_default();
        if !content.starts_with(LFS_POINTER_HEADER) {
            continue;
        }
        let Some(file) = stores.find_lfs_object(&common_dir, &content) else {
            missing_paths.insert(path.to_owned());
            continue;
        };
        let file = file.display().to_string();
        let hash = stores.run_with_scratch_store(&["hash-object", "-w", "--no-filters", &file])?;
        let mode = stores.run(&["ls-files", "-s", "--", path])?;
        let mode = mode.split(' ').next().unwrap_or("100644").to_owned();
        stores.run_with_scratch_store(&["update-index", "--cacheinfo", &format!("{mode},{hash},{path}")])?;
        changed = true;
    }
    let missing_paths = missing_paths.into_iter().collect();
    if !changed {
        return Some(FlattenedCommit { commit: None, missing_paths });
    }
    // Unavailable submodules stay empty.
    let tree = stores.run_with_scratch_store(&["write-tree", "--missing-ok"])?;
    let commit =
        stores.run_with_scratch_store(&["commit-tree", &tree, "-m", "Files of submodules and of Git LFS"])?;
    Some(FlattenedCommit { commit: Some(commit), missing_paths })
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::super::run;
    use super::{LFS_POINTER_HEADER, ObjectStores, flatten};

    fn git(directory: &Path, args: &[&str]) -> String {
        let identity =
            ["-c", "user.name=Ann", "-c", "user.email=ann@example.com", "-c", "protocol.file.allow=always"];
        run(directory, &[&identity[..], args].concat()).unwrap_or_else(|| panic!("{args:?}"))
    }

    #[test]
    fn inlines_submodules_and_lfs_files() {
        let temp_dir = tempfile::tempdir().unwrap();
        let [library, app] = ["library", "app"].map(|name| temp_dir.path().join(name));
        for directory in [&library, &app] {
            fs::create_dir(directory).unwrap();
            git(directory, &["init", "-q", "-b", "main"]);
        }
        fs::write(library.join("code"), "shared").unwrap();
        git(&library, &["add", "."]);
        git(&library, &["commit", "-q", "-m", "Begin"]);
        git(&app, &["submodule", "-q", "add", &library.display().to_string(), "lib"]);
        let digest = "ab".repeat(32);
        for (file, digest) in [("photo", digest.clone()), ("lost", "cd".repeat(32))] {
            fs::write(app.join(file), format!("{LFS_POINTER_HEADER}\noid sha256:{digest}\nsize 5\n"))
                .unwrap();
        }
        let lfs_dir = app.join(".git/lfs/objects/ab/ab");
        fs::create_dir_all(&lfs_dir).unwrap();
        fs::write(lfs_dir.join(&digest), "large").unwrap();
        git(&app, &["add", "."]);
        git(&app, &["commit", "-q", "-m", "Use it"]);
        let scratch_dir = temp_dir.path().join("place");
        let stores = ObjectStores {
            repository: app.clone(),
            scratch_dir,
            submodule_dirs: vec![app.join(".git/modules/lib")],
        };
        let flattened_commit = flatten(&stores, "HEAD").unwrap();
        assert_eq!(flattened_commit.missing_paths, ["lost"]);
        let commit = flattened_commit.commit.unwrap();
        let read_blob =
            |path: &str| stores.run(&["cat-file", "blob", &format!("{commit}:{path}")]).unwrap_or_default();
        assert_eq!((read_blob("lib/code").as_str(), read_blob("photo").as_str()), ("shared", "large"));
        assert!(read_blob("lost").starts_with(LFS_POINTER_HEADER));
        let library_result = flatten(&ObjectStores { repository: library, ..stores }, "HEAD").unwrap();
        assert_eq!((library_result.commit, library_result.missing_paths.len()), (None, 0));
    }
}
