//! Fetches the submodules and Git LFS files of a connected repository's commit. This runs in the hook.
//!
//! A commit names the addresses to fetch from, and the token may be able to read far more than the commit's
//! author. The token is therefore sent only to addresses that the default branch uses too, at the same level
//! of nesting. A fork may use no other address at all, except its own Git LFS files at the forge.

use std::cell::Cell;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use temps_core::text;
use temps_deploy::{Code, Failure, escape};
use temps_project::git::{
    ExternalContent, LfsFile, MAX_SUBMODULE_DEPTH, ObjectStores, Replacements, Submodule,
};
use tokio::process::Command;
use url::Url;

use super::address::{resolve, without_suffix};
use super::errors::cannot_fetch;
use super::remote::{REMOTE_NAME, Remote};
use super::{config, lfs};
use crate::limits::{RESERVED_DISK_BYTES, TreeSize, free_space};
use crate::process::remove_dir;
use crate::protocol::FetchedCommit;

/// Maximum number of submodules of a commit, including nested ones.
const MAX_SUBMODULES: usize = 256;
/// Directory in the hook's repository that receives the content of Git LFS files.
const LFS_DIR: &str = "lfs";
/// Total timeout for downloading submodules and Git LFS files from untrusted URLs, meaning URLs that the
/// default branch does not use. The timeout is short, because these downloads delay the deployment of the
/// repository's other commits, including those for production.
const UNTRUSTED_TIME: Duration = Duration::from_secs(120);
const UNTRUSTED_HELP: &str = "the default branch does not use this address; add it there first";

/// A commit of the connected repository or of a submodule.
struct Level {
    /// The submodule's path followed by a slash, or empty.
    prefix: String,
    depth: usize,
    commit: String,
    /// The repository's URL as originally written. Relative submodule URLs are resolved against it.
    url: Url,
    remote: Remote,
    /// The default branch's version of this repository or submodule, as a commit hash, if there is one. The
    /// submodule and Git LFS URLs listed in that commit are trusted.
    trusted_commit: Option<String>,
}

/// The Git LFS files of one repository or submodule, and the servers to download them from.
struct LfsDownload {
    files: Vec<LfsFile>,
    servers: Vec<Remote>,
    is_trusted: bool,
}

struct Contents<'a> {
    fetched: &'a FetchedCommit,
    /// The connected repository.
    root: Remote,
    stores: ObjectStores,
    size: TreeSize,
    replacements: Replacements,
    lfs_downloads: Vec<LfsDownload>,
    untrusted_time_left: Cell<Duration>,
}

/// Returns a commit that has the files of the fetched commit, of its submodules and of Git LFS.
pub(crate) async fn complete(fetched: &FetchedCommit) -> Result<String, Failure> {
    let stores = ObjectStores::of_bare(std::env::current_dir()?);
    let (root, commit) = (Remote::open(&fetched.access)?, &fetched.update.commit);
    let mut levels = vec![Level {
        prefix: String::new(),
        depth: 0,
        commit: commit.clone(),
        url: root.url.clone(),
        remote: root.clone(),
        trusted_commit: fetched.default_branch.as_ref().map(|branch| branch.commit.clone()),
    }];
    let (size, replacements, lfs_downloads) = Default::default();
    let untrusted_time_left = Cell::new(UNTRUSTED_TIME);
    let mut contents =
        Contents { fetched, root, stores, size, replacements, lfs_downloads, untrusted_time_left };
    while let Some(level) = levels.pop() {
        levels.extend(contents.add(level).await?);
    }
    // Download last, because forges charge for it and a submodule may fail.
    contents.download_lfs_files().await?;
    let flattened = contents.replacements.apply(&contents.stores, commit);
    let flattened = flattened.map_err(|error| {
        Failure::other(format!("cannot add the files of submodules and Git LFS: {error}"))
    })?;
    remove_dir(&contents.lfs_dir()).await;
    Ok(flattened.unwrap_or_else(|| commit.clone()))
}

impl Contents<'_> {
    /// Fetches and returns the submodules of one commit, and finds its Git LFS files.
    async fn add(&mut self, mut level: Level) -> Result<Vec<Level>, Failure> {
        let mut is_too_large = false;
        let content = ExternalContent::find(&self.stores, &level.commit, |path, bytes| {
            self.size.add(path, bytes).map_err(too_large).inspect_err(|_| is_too_large = true)
        });
        let ExternalContent { submodules, lfs_files } = content
            .map_err(|error| if is_too_large { Failure::usage(error) } else { Failure::other(error) })?;
        let lfs_files = config::wanted_lfs_files(&self.stores, &level.commit, lfs_files)?;
        if submodules.is_empty() && lfs_files.is_empty() {
            return Ok(Vec::new());
        }
        if let Some(trusted) =
            level.trusted_commit.as_ref().filter(|hash| level.depth > 0 && **hash != level.commit)
        {
            let subject = format!("the default branch's commit of {}", escape(&level.prefix));
            fetch_commit(&mut level.remote, trusted)
                .await
                .map_err(|failure| cannot_fetch(&subject, failure))?;
        }
        if !lfs_files.is_empty() {
            self.add_lfs_files(&level, lfs_files).await?;
        }
        if submodules.is_empty() {
            return Ok(Vec::new());
        }
        let modules = config::modules(&self.stores, &level.commit)?;
        let trusted_modules = self.trusted_modules(&level)?;
        let mut levels = Vec::new();
        for submodule in submodules {
            let module = modules.get(&submodule.path);
            if module.is_some_and(|module| module.is_skipped) {
                continue;
            }
            let (address, submodule) =
                (module.map(|module| module.address.as_str()), submodule.below(&level.prefix));
            let result = self.fetch_submodule(&level, &submodule, address, &trusted_modules).await;
            let subject = format!("the submodule {}", escape(&submodule.path));
            levels.push(result.map_err(|failure| cannot_fetch(&subject, failure))?);
            self.replacements.submodules.push(submodule);
        }
        Ok(levels)
    }

    /// Returns the address and path of each submodule that the default branch fetches at this level.
    fn trusted_modules(&self, level: &Level) -> Result<Vec<(Url, String)>, Failure> {
        let Some(commit) = &level.trusted_commit else { return Ok(Vec::new()) };
        let modules =
            config::modules(&self.stores, commit)?.into_iter().filter(|(_, module)| !module.is_skipped);
        Ok(modules
            .filter_map(|(path, module)| Some((self.resolve(&module.address, level).ok()?, path)))
            .collect())
    }

    async fn fetch_submodule(
        &self,
        parent: &Level,
        submodule: &Submodule,
        address: Option<&str>,
        trusted_modules: &[(Url, String)],
    ) -> Result<Level, Failure> {
        if parent.depth >= MAX_SUBMODULE_DEPTH || self.replacements.submodules.len() >= MAX_SUBMODULES {
            return Err(Failure::usage(format!(
                "a commit may have at most {MAX_SUBMODULES} submodules, on at most {MAX_SUBMODULE_DEPTH} levels"
            )));
        }
        let address = address.ok_or_else(|| {
            Failure::usage(".gitmodules has no address for it; add one, or remove it with `git rm --cached`")
        })?;
        let url = self.resolve(address, parent)?;
        let mut candidates =
            trusted_modules.iter().filter(|(trusted, _)| without_suffix(trusted) == without_suffix(&url));
        let trusted_commit = candidates.find_map(|(_, path)| {
            config::submodule_commit(&self.stores, parent.trusted_commit.as_ref()?, path)
        });
        let mut remote = match trusted_commit {
            Some(_) => self.root.at(url.clone()).await?,
            None => self.untrusted_remote(url.clone()).await?,
        };
        let fetch = fetch_commit(&mut remote, &submodule.commit);
        let result = if trusted_commit.is_some() { fetch.await } else { self.limit_time(fetch).await };
        result.map_err(|failure| match &trusted_commit {
            _ if failure.code != Code::Usage => failure,
            _ if url.origin() != self.root.url.origin() => {
                failure.help("(a submodule on another server must be public, and have this commit)")
            }
            Some(_) => failure
                .help("(push the submodule's commit and let the token read it, then push a new commit here)"),
            None => failure.help(format!("(the token was not sent, because {UNTRUSTED_HELP})")),
        })?;
        let (prefix, commit) = (format!("{}/", submodule.path), submodule.commit.clone());
        Ok(Level { prefix, depth: parent.depth + 1, commit, url, remote, trusted_commit })
    }

    async fn add_lfs_files(&mut self, level: &Level, files: Vec<LfsFile>) -> Result<(), Failure> {
        let files: Vec<_> = files.into_iter().map(|file| file.below(&level.prefix)).collect();
        for file in &files {
            self.size.add(&file.path, file.size).map_err(|limit| Failure::usage(too_large(limit)))?;
        }
        let (servers, is_trusted) = self.lfs_servers(level).await.map_err(|failure| {
            cannot_fetch(&format!("from the server in {}.lfsconfig", escape(&level.prefix)), failure)
        })?;
        self.lfs_downloads.push(LfsDownload { files, servers, is_trusted });
        Ok(())
    }

    async fn download_lfs_files(&mut self) -> Result<(), Failure> {
        let (downloads, directory) = (std::mem::take(&mut self.lfs_downloads), self.lfs_dir());
        let bytes: u64 = downloads.iter().flat_map(|download| &download.files).map(|file| file.size).sum();
        // Git stores a second copy of each file.
        let needed = 2 * bytes + RESERVED_DISK_BYTES;
        if let Some(free) = free_space(&self.stores.repository).filter(|free| bytes > 0 && *free < needed) {
            let [needed, free] = [needed, free].map(text::bytes);
            return Err(Failure::other(format!(
                "the Git LFS files need {needed} of disk space, but this node has only {free}"
            )));
        }
        for LfsDownload { files, servers, is_trusted } in downloads {
            let download = lfs::download(&servers, &files, &directory);
            let result = if is_trusted { download.await } else { self.limit_time(download).await };
            result?;
            let paths: Vec<_> = files.iter().map(|file| directory.join(&file.oid)).collect();
            self.replacements.lfs_files.extend(files.into_iter().zip(paths));
        }
        Ok(())
    }

    /// Runs a transfer from an address that the default branch does not use.
    async fn limit_time(&self, transfer: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
        let (started_at, time_left) = (Instant::now(), self.untrusted_time_left.get());
        let result = tokio::time::timeout(time_left, transfer).await;
        self.untrusted_time_left.set(time_left.saturating_sub(started_at.elapsed()));
        result.map_err(|_| {
            Failure::usage(format!(
                "a download may take only {} s if {UNTRUSTED_HELP}",
                UNTRUSTED_TIME.as_secs()
            ))
        })?
    }

    /// Returns the servers to ask, and whether the default branch uses the first one.
    async fn lfs_servers(&self, level: &Level) -> Result<(Vec<Remote>, bool), Failure> {
        if let Some(address) = config::lfs_address(&self.stores, &level.commit)? {
            let trusted_address =
                level.trusted_commit.as_ref().map(|commit| config::lfs_address(&self.stores, commit));
            let url = self.resolve(&address, level)?;
            let is_trusted = trusted_address.transpose()?.flatten() == Some(address);
            let server =
                if is_trusted { self.root.at(url).await? } else { self.untrusted_remote(url).await? };
            return Ok((vec![server], is_trusted));
        }
        // Some forges keep the objects that a fork has added in the fork only.
        let fork_url = self.fetched.fork_url.as_deref().and_then(|url| Url::parse(url).ok());
        let fork_url = fork_url.filter(|url| level.depth == 0 && url.origin() == self.root.url.origin());
        let mut servers = Vec::new();
        for url in [&level.remote.url].into_iter().chain(&fork_url) {
            let url = Url::parse(&format!("{}.git/info/lfs", without_suffix(url))).map_err(Failure::usage)?;
            servers.push(level.remote.at(url).await?);
        }
        Ok((servers, level.depth == 0 || level.trusted_commit.is_some()))
    }

    /// Returns the remote at an address that the default branch does not use.
    async fn untrusted_remote(&self, url: Url) -> Result<Remote, Failure> {
        if self.fetched.from_fork {
            return Err(Failure::usage(format!("a fork may not use {url}, because {UNTRUSTED_HELP}")));
        }
        self.root.at(url).await.map(Remote::without_token)
    }

    fn resolve(&self, address: &str, parent: &Level) -> Result<Url, Failure> {
        resolve(address, &parent.url, &self.root.url, &self.fetched.access.server_path).ok_or_else(|| {
            Failure::usage("its address is not supported; use a relative, HTTPS or SSH address")
        })
    }

    fn lfs_dir(&self) -> PathBuf {
        self.stores.repository.join(LFS_DIR)
    }
}

async fn fetch_commit(remote: &mut Remote, commit: &str) -> Result<(), Failure> {
    let mut git = Command::new("git");
    git.args(["fetch", "-q", "--depth=1", "--no-tags", "--no-auto-gc", REMOTE_NAME, commit]);
    remote.run(&mut git, None).await.map(drop)
}

fn too_large(limit: String) -> String {
    format!("with its submodules and Git LFS files, the commit has {limit}")
}
