//! Builds a self-contained commit that includes the contents of submodules and Git LFS files. Git normally
//! stores both outside the commit.

use std::fs;
use std::path::{Path, PathBuf};

use super::{ExternalContent, LfsFile, MAX_SUBMODULE_DEPTH, ObjectStores, Submodule};

/// The content to put in place of a commit's references to it. Paths are relative to the commit's root.
#[derive(Debug, Default)]
pub struct Replacements {
    /// A submodule comes before those that it contains.
    pub submodules: Vec<Submodule>,
    /// Each Git LFS pointer, and the file with its content.
    pub lfs_files: Vec<(LfsFile, PathBuf)>,
}

/// Creates a copy of `commit` in which submodules and Git LFS files are ordinary files, and returns its hash.
/// Uses only content that is on this machine. Returns `None` if there is nothing to replace, or if git fails.
#[must_use]
pub fn flatten(stores: &ObjectStores, commit: &str) -> Option<String> {
    fs::create_dir_all(stores.scratch_dir.join("objects")).ok()?;
    let mut lfs_dirs = vec![PathBuf::from(stores.git_path("lfs").ok()?)];
    lfs_dirs.extend(stores.submodule_dirs.iter().map(|git_dir| git_dir.join("lfs")));
    let mut replacements = Replacements::default();
    let mut pending_commits = vec![(String::new(), commit.to_owned(), 0)];
    while let Some((prefix, commit, depth)) = pending_commits.pop() {
        let content = ExternalContent::find(stores, &commit, |_, _| Ok(())).ok()?;
        for submodule in content.submodules.into_iter().map(|submodule| submodule.below(&prefix)) {
            let object = format!("{}^{{commit}}", submodule.commit);
            if depth < MAX_SUBMODULE_DEPTH && stores.run(&["cat-file", "-e", &object], b"").is_ok() {
                pending_commits.push((format!("{}/", submodule.path), submodule.commit.clone(), depth + 1));
                replacements.submodules.push(submodule);
            }
        }
        for file in content.lfs_files.into_iter().map(|file| file.below(&prefix)) {
            let relative_path =
                Path::new("objects").join(&file.oid[..2]).join(&file.oid[2..4]).join(&file.oid);
            let path = lfs_dirs.iter().map(|dir| dir.join(&relative_path)).find(|path| path.is_file());
            replacements.lfs_files.extend(path.map(|path| (file, path)));
        }
    }
    replacements.apply(stores, commit).ok()?
}

impl Replacements {
    /// Creates a copy of `commit` that has the content, and returns its hash. Returns `None` if there is nothing
    /// to replace. Other submodules stay empty.
    ///
    /// # Errors
    /// Git's error message.
    pub fn apply(&self, stores: &ObjectStores, commit: &str) -> Result<Option<String>, String> {
        if self.submodules.is_empty() && self.lfs_files.is_empty() {
            return Ok(None);
        }
        let update_index = |entries: &[u8]| stores.run(&["update-index", "-z", "--index-info"], entries);
        stores.run(&["read-tree", commit], b"")?;
        for Submodule { path, commit } in &self.submodules {
            // Mode 0 removes the entry.
            update_index(format!("0 {commit}\t{path}\0").as_bytes())?;
            stores.run(&["read-tree", "-i", &format!("--prefix={path}/"), commit], b"")?;
        }
        let paths: Vec<_> = self.lfs_files.iter().map(|(_, path)| path.to_string_lossy()).collect();
        let arguments = ["hash-object", "-w", "--no-filters", "--stdin-paths"];
        let hashes = stores.run_with_scratch_store(&arguments, paths.join("\n").as_bytes())?;
        let mut entries = Vec::new();
        for ((file, _), hash) in self.lfs_files.iter().zip(hashes.lines()) {
            entries.extend([format!("{} {hash}\t", file.mode).as_bytes(), &file.path, b"\0"].concat());
        }
        update_index(&entries)?;
        let tree = stores.run_with_scratch_store(&["write-tree", "--missing-ok"], b"")?;
        let arguments = ["commit-tree", &tree, "-m", "Files of submodules and of Git LFS"];
        stores.run_with_scratch_store(&arguments, b"").map(Some)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::super::external::LFS_POINTER_HEADER;
    use super::super::run;
    use super::{ObjectStores, flatten};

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
        let commit = flatten(&stores, "HEAD").unwrap();
        let read_blob = |path: &str| {
            String::from_utf8(stores.run(&["cat-file", "blob", &format!("{commit}:{path}")], b"").unwrap())
                .unwrap()
        };
        assert_eq!((read_blob("lib/code").as_str(), read_blob("photo").as_str()), ("shared", "large"));
        assert!(read_blob("lost").starts_with(LFS_POINTER_HEADER));
        assert_eq!(flatten(&ObjectStores { repository: library, ..stores }, "HEAD"), None);
    }
}
