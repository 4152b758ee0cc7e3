//! Finds the content that a commit only refers to: submodules and Git LFS files.

use std::io::{BufRead, BufReader, Read};
use std::ops::Range;
use std::process::Stdio;

use super::ObjectStores;

/// First line of a Git LFS pointer file.
pub(super) const LFS_POINTER_HEADER: &str = "version https://git-lfs.github.com/spec/v1";
/// Sizes that a pointer can have. Its three lines take more than 120 bytes, and the specification of Git LFS
/// sets the upper limit.
const LFS_POINTER_BYTES: Range<u64> = 120..1_024;
/// Number of possible pointers that are read at a time.
const BATCH_SIZE: usize = 8_192;
/// Maximum length of an entry of `git ls-tree`. No file system accepts a path of this length.
const MAX_ENTRY_BYTES: u64 = 64 << 10;

/// The submodules and Git LFS files of one commit. Paths are relative to the commit's root.
#[derive(Debug, Default)]
pub struct ExternalContent {
    pub submodules: Vec<Submodule>,
    pub lfs_files: Vec<LfsFile>,
}

#[derive(Clone, Debug)]
pub struct Submodule {
    pub path: String,
    pub commit: String,
}

#[derive(Clone, Debug)]
pub struct LfsFile {
    pub path: Vec<u8>,
    pub(super) mode: String,
    /// SHA-256 of the content, as 64 hexadecimal digits.
    pub oid: String,
    /// Size of the content, in bytes.
    pub size: u64,
}

/// A file that has the size of a pointer.
struct SmallFile {
    path: Vec<u8>,
    mode: String,
    hash: String,
}

impl ExternalContent {
    /// Lists a commit. `visit` receives the path and size of every entry, and can stop the listing.
    ///
    /// # Errors
    /// The error of `visit`, or the reason why the commit cannot be read.
    pub fn find(
        stores: &ObjectStores,
        commit: &str,
        visit: impl FnMut(&[u8], u64) -> Result<(), String>,
    ) -> Result<Self, String> {
        let mut git = stores.command(&["ls-tree", "--full-tree", "-r", "-t", "-l", "-z", commit]);
        let mut child =
            git.stdin(Stdio::null()).stderr(Stdio::null()).spawn().map_err(|error| error.to_string())?;
        // Git exits when `read_listing` closes the pipe.
        let listing = child.stdout.take().map(|stdout| read_listing(BufReader::new(stdout), visit));
        let has_succeeded = child.wait().is_ok_and(|status| status.success());
        let Some((submodules, small_files)) = listing.transpose()?.filter(|_| has_succeeded) else {
            return Err(format!("git cannot read the files of commit {commit}"));
        };
        let mut lfs_files = Vec::new();
        for batch in small_files.chunks(BATCH_SIZE) {
            let hashes: Vec<_> = batch.iter().map(|file| file.hash.as_str()).collect();
            let output = stores.run(&["cat-file", "--batch=%(objectsize)"], hashes.join("\n").as_bytes())?;
            let mut rest = &output[..];
            for file in batch {
                let content = next_blob(&mut rest).ok_or_else(|| format!("git cannot read {}", file.hash))?;
                if let Some((oid, size)) = parse_pointer(content) {
                    lfs_files.push(LfsFile { path: file.path.clone(), mode: file.mode.clone(), oid, size });
                }
            }
        }
        Ok(Self { submodules, lfs_files })
    }
}

impl Submodule {
    /// Prepends `prefix`, which is empty or ends with a slash, to the path.
    #[must_use]
    pub fn below(self, prefix: &str) -> Self {
        Self { path: format!("{prefix}{}", self.path), ..self }
    }
}

impl LfsFile {
    /// Prepends `prefix`, which is empty or ends with a slash, to the path.
    #[must_use]
    pub fn below(self, prefix: &str) -> Self {
        Self { path: [prefix.as_bytes(), &self.path].concat(), ..self }
    }
}

/// Reads entries of the form `MODE TYPE HASH SIZE<tab>PATH`.
fn read_listing(
    mut listing: impl BufRead,
    mut visit: impl FnMut(&[u8], u64) -> Result<(), String>,
) -> Result<(Vec<Submodule>, Vec<SmallFile>), String> {
    let (mut submodules, mut small_files) = (Vec::new(), Vec::new());
    loop {
        let mut entry = Vec::new();
        listing
            .by_ref()
            .take(MAX_ENTRY_BYTES)
            .read_until(0, &mut entry)
            .map_err(|error| error.to_string())?;
        match entry.pop() {
            None => return Ok((submodules, small_files)),
            Some(0) => {}
            Some(_) => return Err("a path in the commit is too long".to_owned()),
        }
        let path = entry.split_off(entry.iter().position(|byte| *byte == b'\t').map_or(0, |tab| tab + 1));
        let header = String::from_utf8_lossy(&entry);
        let [mode, _, hash, size] = header.split_whitespace().collect::<Vec<_>>()[..] else {
            return Err(format!("git listed an invalid entry: {header}"));
        };
        let size = size.parse().unwrap_or(0);
        visit(&path, size)?;
        if mode == "160000" {
            let path = String::from_utf8(path).map_err(|_| "the path of a submodule is not valid UTF-8")?;
            submodules.push(Submodule { path, commit: hash.to_owned() });
        } else if mode.starts_with("100") && LFS_POINTER_BYTES.contains(&size) {
            small_files.push(SmallFile { path, mode: mode.to_owned(), hash: hash.to_owned() });
        }
    }
}

/// Splits `SIZE<newline>CONTENT<newline>` off the output of `git cat-file`, and returns the content.
fn next_blob<'a>(output: &mut &'a [u8]) -> Option<&'a [u8]> {
    let mut size = String::new();
    output.read_line(&mut size).ok()?;
    let (content, rest) = output.split_at_checked(size.trim().parse().ok()?)?;
    *output = rest.get(1..)?;
    Some(content)
}

/// Returns the hash and size that a pointer states.
fn parse_pointer(content: &[u8]) -> Option<(String, u64)> {
    let text = std::str::from_utf8(content).ok().filter(|text| text.starts_with(LFS_POINTER_HEADER))?;
    let value = |key: &str| text.lines().find_map(|line| line.strip_prefix(key)).map(str::trim);
    let oid =
        value("oid sha256:").filter(|oid| oid.len() == 64 && oid.bytes().all(|b| b.is_ascii_hexdigit()))?;
    Some((oid.to_ascii_lowercase(), value("size ")?.parse().ok()?))
}
