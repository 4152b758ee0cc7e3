//! Reads commit information by running `git`. Lookups return `None` if git is not installed or the directory
//! is not in a repository.

mod external;
mod flatten;
mod history;
mod object_format;
mod stores;

use std::path::Path;
use std::process::{Command, Stdio};

use temps_core::model::Commit;

pub use external::{ExternalContent, LfsFile, Submodule};
pub use flatten::{Replacements, flatten};
pub use history::{accepted_harms, origin};
pub use object_format::ObjectFormat;
pub use stores::ObjectStores;

/// Ref prefix for the extra commit that holds a branch's submodule and Git LFS files. That commit is pushed
/// together with the branch.
pub const FILES_REF_PREFIX: &str = "refs/temps/files/";
/// Prefix of the git push option that carries the idempotency key.
pub const IDEMPOTENCY_KEY_OPTION: &str = "temps-key=";
/// The git push option by which the remote helper says that git has seen the hash of every tag.
pub const LISTED_OPTION: &str = "temps-listed";
/// Separates the entries of `GIT_ALTERNATE_OBJECT_DIRECTORIES`.
pub const PATH_LIST_SEPARATOR: &str = if cfg!(windows) { ";" } else { ":" };
/// Maximum number of levels of nested submodules.
pub const MAX_SUBMODULE_DEPTH: usize = 8;
/// Maximum length of a commit's subject, author or branch name, in characters.
const MAX_TEXT_CHARS: usize = 200;

/// Returns the commit checked out in a directory.
#[must_use]
pub fn head_commit(directory: &Path) -> Option<Commit> {
    if !is_in_checkout(directory) {
        return None;
    }
    let mut commit = find_commit(directory, "HEAD")?;
    commit.reference =
        run_for_single_line(directory, &["symbolic-ref", "--short", "-q", "HEAD"]).unwrap_or_default();
    // Ignore untracked files, which may not be part of the application.
    let changes = run(directory, &["status", "--porcelain", "--untracked-files=no", "--", "."]);
    commit.dirty = changes.is_none_or(|changes| !changes.is_empty());
    Some(commit)
}

/// Returns whether the directory belongs to a repository that the user checked out. A branch can contain files
/// that look like a bare repository, whose configuration would make git run the branch's commands.
pub(crate) fn is_in_checkout(directory: &Path) -> bool {
    run(directory, &["-c", "safe.bareRepository=explicit", "rev-parse", "--git-dir"]).is_some()
}

/// Returns whether `path`, relative to `directory`, is a symbolic link in git's index.
pub(crate) fn tracks_as_link(directory: &Path, path: &Path) -> bool {
    let arguments = ["--literal-pathspecs", "ls-files", "--stage", "--", &path.to_string_lossy()];
    is_in_checkout(directory) && run(directory, &arguments).is_some_and(|entry| entry.starts_with("120000 "))
}

/// Looks up a commit by hash or name in the directory's repository.
#[must_use]
pub fn find_commit(directory: &Path, name: &str) -> Option<Commit> {
    let output =
        run(directory, &["log", "-1", "--no-show-signature", "--format=%H%x00%ct%x00%an%x00%s", name, "--"])?;
    let [hash, time, author, subject] = output.trim_end().split('\0').collect::<Vec<_>>()[..] else {
        return None;
    };
    Some(Commit {
        hash: hash.to_owned(),
        subject: sanitize(subject),
        author: sanitize(author),
        time: time.parse().ok(),
        ancestors: history::ancestors(directory, hash),
        ..Commit::default()
    })
}

/// Strips control characters from a commit metadata field and truncates the result.
#[must_use]
pub fn sanitize(text: &str) -> String {
    temps_core::text::sanitize(text, MAX_TEXT_CHARS)
}

fn run_for_single_line(directory: &Path, arguments: &[&str]) -> Option<String> {
    run(directory, arguments).map(|text| sanitize(text.trim_end())).filter(|text| !text.is_empty())
}

/// Runs git and returns its standard output, or `None` if it fails.
#[must_use]
pub fn run(directory: &Path, arguments: &[&str]) -> Option<String> {
    let directory = if directory.as_os_str().is_empty() { Path::new(".") } else { directory };
    let output = Command::new("git")
        .current_dir(directory)
        // Git before 2.38 does not know `safe.bareRepository`, and a file system monitor is a command.
        .args(["-c", "core.fsmonitor=false"])
        .args(arguments)
        // Never prompt for a password, and avoid locks that would block other users of the repository.
        .env("GIT_TERMINAL_PROMPT", "0")
        .env("GIT_OPTIONAL_LOCKS", "0")
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .output()
        .ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{find_commit, head_commit, run};

    #[test]
    fn reads_commit_branch_and_dirty_state() {
        let repo = tempfile::tempdir().unwrap();
        assert_eq!(head_commit(repo.path()), None, "outside of a repository");
        let git = |args: &[&str]| run(repo.path(), args).unwrap_or_else(|| panic!("{args:?}"));
        git(&["init", "-q", "-b", "trunk"]);
        fs::write(repo.path().join("app"), "1").unwrap();
        git(&["add", "app"]);
        let identity = ["-c", "user.name=Ann", "-c", "user.email=ann@example.com"];
        git(&[&identity[..], &["commit", "-q", "-m", "Begin\n\nwith care"]].concat());
        let head = head_commit(repo.path()).unwrap();
        assert_eq!(
            (head.subject.as_str(), head.author.as_str(), head.reference.as_str()),
            ("Begin", "Ann", "trunk")
        );
        assert!(!head.dirty && head.summary() == format!("{} Begin (Ann)", &head.hash[..7]));
        fs::write(repo.path().join("notes"), "").unwrap();
        assert!(!head_commit(repo.path()).unwrap().dirty);
        fs::write(repo.path().join("app"), "2").unwrap();
        assert!(head_commit(repo.path()).unwrap().dirty);
        assert_eq!(find_commit(repo.path(), &head.hash).unwrap().hash, head.hash);
        assert_eq!(find_commit(repo.path(), "nothing"), None);
    }
}
