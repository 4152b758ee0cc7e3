//! Runs git on the objects of a repository and its submodules, without changing them or needing a work tree.

use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use super::PATH_LIST_SEPARATOR;

/// The locations where git reads existing objects and writes new ones.
pub struct ObjectStores {
    pub repository: PathBuf,
    /// Scratch directory for the temporary index and new objects.
    pub scratch_dir: PathBuf,
    /// The submodules' `.git` directories, which hold their objects and Git LFS files.
    pub submodule_dirs: Vec<PathBuf>,
}

impl ObjectStores {
    /// Returns the stores of a temporary bare repository, which is its own scratch directory.
    #[must_use]
    pub fn of_bare(repository: PathBuf) -> Self {
        Self { scratch_dir: repository.clone(), repository, submodule_dirs: Vec::new() }
    }

    /// Returns the `GIT_ALTERNATE_OBJECT_DIRECTORIES` value that git needs to read the objects created here.
    #[must_use]
    pub fn alternates(&self) -> String {
        let submodule_object_dirs = self.submodule_dirs.iter().map(|module| module.join("objects"));
        let directories = [self.scratch_dir.join("objects")].into_iter().chain(submodule_object_dirs);
        directories.map(|path| path.display().to_string()).collect::<Vec<_>>().join(PATH_LIST_SEPARATOR)
    }

    /// Runs git with the temporary index, and returns its standard output.
    ///
    /// # Errors
    /// Git's error message.
    pub fn run(&self, arguments: &[&str], input: &[u8]) -> Result<Vec<u8>, String> {
        output_of(&mut self.command(arguments), input)
    }

    /// Runs git so that new objects go to the scratch directory instead of the repository.
    pub(super) fn run_with_scratch_store(&self, arguments: &[&str], input: &[u8]) -> Result<String, String> {
        let alternates = [self.git_path("objects")?, self.alternates()].join(PATH_LIST_SEPARATOR);
        let mut git = self.command(arguments);
        git.env("GIT_OBJECT_DIRECTORY", self.scratch_dir.join("objects"))
            .env("GIT_ALTERNATE_OBJECT_DIRECTORIES", alternates)
            .envs([("GIT_AUTHOR_NAME", "temps"), ("GIT_AUTHOR_EMAIL", "temps@localhost")])
            .envs([("GIT_COMMITTER_NAME", "temps"), ("GIT_COMMITTER_EMAIL", "temps@localhost")]);
        output_of(&mut git, input).map(|output| String::from_utf8_lossy(&output).trim().to_owned())
    }

    /// Returns the absolute path of an entry of the repository's `.git` directory.
    pub(super) fn git_path(&self, name: &str) -> Result<String, String> {
        let common_dir = self.run(&["rev-parse", "--path-format=absolute", "--git-common-dir"], b"")?;
        Ok(format!("{}/{name}", String::from_utf8_lossy(&common_dir).trim()))
    }

    pub(super) fn command(&self, arguments: &[&str]) -> Command {
        let mut git = Command::new("git");
        git.arg("-C")
            .arg(&self.repository)
            .args(arguments)
            .env("GIT_INDEX_FILE", self.scratch_dir.join("whole"))
            .env("GIT_ALTERNATE_OBJECT_DIRECTORIES", self.alternates())
            .env("GIT_TERMINAL_PROMPT", "0")
            .stdout(Stdio::piped());
        git
    }
}

fn output_of(git: &mut Command, input: &[u8]) -> Result<Vec<u8>, String> {
    let map_error = |error: std::io::Error| format!("cannot run git: {error}");
    let mut child = git.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().map_err(map_error)?;
    let stdin = child.stdin.take();
    let output = std::thread::scope(|scope| {
        // Ignore write errors, because git itself reports missing input.
        scope.spawn(move || stdin.is_some_and(|mut stdin| stdin.write_all(input).is_ok()));
        child.wait_with_output().map_err(map_error)
    })?;
    if output.status.success() {
        Ok(output.stdout)
    } else {
        Err(String::from_utf8_lossy(&output.stderr).trim().to_owned())
    }
}
