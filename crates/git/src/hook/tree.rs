//! Reads and exports the files of a commit in the hook's repository. Nothing is written until the tree is
//! known to be within the size limits.

use std::cell::Cell;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use temps_core::model::PREVIEW_ENVIRONMENT;
use temps_core::text;
use temps_deploy::{Failure, escape};
use temps_project::file::{self, ProjectFile};
use temps_project::git::{ExternalContent, ObjectStores};
use temps_project::{Directory, text_file};

use crate::limits::{MAX_PATH_BYTES, RESERVED_DISK_BYTES, TreeSize, free_space};

/// Maximum number of submodules listed in a warning.
const MAX_LISTED_SUBMODULES: usize = 20;
/// Maximum length of a git output line, in bytes. Git repeats the name of an object that it lacks.
const MAX_LINE_BYTES: u64 = 2 * MAX_PATH_BYTES as u64;

/// A commit's tree, verified to be within the size limits.
#[derive(Debug)]
pub(super) struct Tree {
    pub(super) commit: String,
    size: TreeSize,
    /// Warnings about content that git stores outside the commit: submodules and LFS files.
    pub(super) missing_content_warnings: Vec<String>,
}

impl Tree {
    /// Measures a commit's tree, failing at the first entry that exceeds a limit.
    pub(super) fn measure(commit: &str) -> Result<Self, Failure> {
        let (mut size, mut exceeded_limit) = (TreeSize::default(), None);
        let external = ExternalContent::find(&ObjectStores::of_bare(".".into()), commit, |path, bytes| {
            size.add(path, bytes).inspect_err(|limit| exceeded_limit = Some(limit.clone()))
        });
        let external = external.map_err(|error| match exceeded_limit {
            Some(limit) => Failure::usage(format!("the commit is too large to push: it has {limit}"))
                .help("remove files that the application does not need, or upload the directory with `temps deploy`"),
            None => Failure::usage(error),
        })?;
        Ok(Self {
            commit: commit.to_owned(),
            size,
            missing_content_warnings: missing_content_warnings(&external),
        })
    }

    /// Checks out the files under `destination`. Returns a handle to the application's `directory`; paths
    /// opened through the handle cannot escape the tree. Unlike `git archive`, this includes files marked
    /// `export-ignore`.
    pub(super) fn export(&self, destination: &Path, directory: &str) -> Result<Directory, Failure> {
        let needed_bytes = self.size.max_disk_usage() + RESERVED_DISK_BYTES;
        if let Some(free_bytes) = free_space(destination).filter(|free_bytes| *free_bytes < needed_bytes) {
            let [needed, free] = [needed_bytes, free_bytes].map(text::bytes);
            return Err(Failure::other(format!(
                "the commit needs {needed} of disk space, but this node has only {free}"
            ))
            .help("free some space, or push to another node"));
        }
        // Disable the `ident` and `working-tree-encoding` attributes, which could make a file 47 times larger
        // than its measured size.
        std::fs::create_dir_all("info")?;
        std::fs::write("info/attributes", "* -ident -working-tree-encoding\n")?;
        let tree_dir = destination.join("tree");
        std::fs::create_dir(&tree_dir)?;
        for arguments in [&["read-tree", &self.commit][..], &["checkout-index", "--all", "--force"]] {
            let mut git = Command::new("git");
            git.arg("--work-tree")
                .arg(&tree_dir)
                .args(arguments)
                .env("GIT_INDEX_FILE", destination.join("index"));
            if !git.stdin(Stdio::null()).stdout(Stdio::null()).status()?.success() {
                return Err(Failure::usage("git cannot check out the files of the commit"));
            }
        }
        Directory::confined(&tree_dir)?.join(directory).canonical().map_err(|error| {
            let detail =
                if error.kind() == io::ErrorKind::NotFound { String::new() } else { format!(": {error}") };
            Failure::usage(format!("there is no directory {} in the repository{detail}", escape(directory)))
        })
    }
}

fn missing_content_warnings(external: &ExternalContent) -> Vec<String> {
    let submodules: Vec<_> =
        external.submodules.iter().take(MAX_LISTED_SUBMODULES).map(|s| escape(&s.path)).collect();
    let mut warnings = Vec::new();
    if !submodules.is_empty() {
        warnings.push(format!("submodule files are missing ({})", submodules.join(", ")));
    }
    if !external.lfs_files.is_empty() {
        warnings.push("Git LFS files are missing".to_owned());
    }
    warnings
}

/// Reads `temps.toml` from a directory of a commit and resolves it for previews. Returns the defaults if the
/// file is missing. Git only follows symlinks that stay within the commit.
pub(super) fn read_project_file(commit: &str, directory: &str) -> Result<ProjectFile, Failure> {
    let path = Path::new(directory).join(file::NAME);
    let display_path = escape(&path.display().to_string());
    let read_error = |reason: &str| Failure::usage(format!("cannot read {display_path}: {reason}"));
    let (header, bytes) = read_object(&format!("{commit}:{}", path.display()))?;
    let size: u64 = match header.split(' ').collect::<Vec<_>>()[..] {
        [.., "missing"] | ["dangling" | "notdir", _] => return Ok(ProjectFile::default()),
        ["symlink", _] => return Err(read_error("a symbolic link points outside of the repository")),
        [_, "blob", size] => size.parse().unwrap_or(u64::MAX),
        _ => return Err(read_error("it is not a file")),
    };
    if size > file::MAX_BYTES {
        return Err(read_error(&format!("it is larger than {}", text::bytes(file::MAX_BYTES))));
    }
    let text = text_file::decode(bytes).map_err(|error| read_error(&error.to_string()))?;
    file::from_text(&path, &text, PREVIEW_ENVIRONMENT).map_err(Failure::usage)
}

/// Returns the text of a commit or an annotated tag, or an empty string if it cannot be read.
pub(super) fn object_text(name: &str) -> String {
    String::from_utf8_lossy(&read_object(name).unwrap_or_default().1).into_owned()
}

/// Returns the header that `git cat-file --batch` prints for an object, and at most [`file::MAX_BYTES`] of its content.
fn read_object(name: &str) -> io::Result<(String, Vec<u8>)> {
    thread_local! {
        // Reuse one git process, because a push can have thousands of tags.
        static IDLE_READER: Cell<Option<GitReader>> = const { Cell::new(None) };
    }
    let mut git = match IDLE_READER.take() {
        Some(git) => git,
        None => GitReader::start()?,
    };
    let stdin = git.child.stdin.as_mut().ok_or(io::ErrorKind::NotConnected)?;
    stdin.write_all(format!("{name}\n").as_bytes()).map_err(io::Error::other)?;
    let header = String::from_utf8_lossy(&git.read_line()?.unwrap_or_default()).into_owned();
    let mut bytes = Vec::new();
    let is_fully_read = match header.rsplit(' ').next().and_then(|word| word.parse::<u64>().ok()) {
        Some(size) => {
            (&mut git.stdout).take(size.min(file::MAX_BYTES)).read_to_end(&mut bytes)?;
            size <= file::MAX_BYTES && git.read_line()?.is_some()
        }
        None => header.ends_with(" missing"),
    };
    if is_fully_read && !name.contains('\n') {
        IDLE_READER.set(Some(git));
    }
    Ok((header, bytes))
}

/// A `git cat-file --batch` process. Killed on drop.
struct GitReader {
    child: Child,
    stdout: BufReader<ChildStdout>,
}

impl GitReader {
    fn start() -> io::Result<Self> {
        let mut git = Command::new("git");
        let mut child = git
            .args(["cat-file", "--batch", "--follow-symlinks"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()?;
        let stdout = BufReader::new(child.stdout.take().ok_or(io::ErrorKind::NotConnected)?);
        Ok(Self { child, stdout })
    }

    /// Returns the next line without its line break, or `None` at end of output.
    fn read_line(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut line = Vec::new();
        let length = (&mut self.stdout).take(MAX_LINE_BYTES).read_until(b'\n', &mut line)?;
        line.pop_if(|last| *last == b'\n');
        Ok((length > 0).then_some(line))
    }
}

impl Drop for GitReader {
    fn drop(&mut self) {
        // Ignore errors, because the process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
