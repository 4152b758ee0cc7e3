//! Lists the remote's refs for git, which applies its rules for fast-forwards, leases and tags to that list.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use temps_core::pushed_refs::{BRANCH_PREFIX, DEFAULT_BRANCHES, LISTING_STREAM, ListedRef, RefListing};
use temps_project::git::{self, ObjectFormat};
use temps_wire::client::{Api, ClientError};
use temps_wire::proto::StartCommand;

use super::MAX_ATTEMPTS;
use crate::commands::Console;
use crate::commands::deployments::exec::open_stream;
use crate::exit::Failure;

/// The refs as git sees them. Git can name a ref without a hash, but applies no rule to it.
#[derive(Debug, Default)]
pub(super) struct RemoteRefs {
    hashes: BTreeMap<String, Option<String>>,
    /// The refs whose hash only the helper checks.
    hidden: BTreeSet<String>,
    format: ObjectFormat,
}

impl RemoteRefs {
    /// Lists the refs for `git ls-remote` and `git fetch`.
    pub(super) fn for_fetch(listing: RefListing) -> Self {
        let mut hashes: BTreeMap<_, _> = listing.refs.into_iter().map(|(name, r)| (name, r.hash)).collect();
        let first_format = || hashes.values().flatten().next().map(|hash| ObjectFormat::of_hash(hash));
        let format = local_format().or_else(first_format).unwrap_or_default();
        hashes.retain(|_, hash| hash.as_ref().is_some_and(|hash| ObjectFormat::of_hash(hash) == format));
        Self { hashes, hidden: BTreeSet::new(), format }
    }

    /// Lists the refs for `git push`. Leaves out a branch's hash where it would stop a push that must deploy.
    pub(super) fn for_push(listing: RefListing) -> Self {
        let format = local_format().unwrap_or_default();
        let is_shallow =
            run_git(&["rev-parse", "--is-shallow-repository"]).is_some_and(|text| text == "true");
        let (head, has_parent) = (resolve("HEAD"), resolve("HEAD^").is_some());
        let local = run_git(&["for-each-ref", "--format=%(refname) %(objectname)", BRANCH_PREFIX])
            .unwrap_or_default();
        let local: BTreeMap<_, _> = local.lines().filter_map(|line| line.split_once(' ')).collect();
        // Without history, git cannot tell whether the push is a fast-forward.
        let lacks_history = |hash: &str| {
            if is_shallow {
                run_git(&["merge-base", hash, "HEAD"]).is_none()
            } else {
                !has_parent && resolve(hash).is_none()
            }
        };
        let is_detached = is_detached();
        let mut refs = Self { format, ..Self::default() };
        for (name, ListedRef { hash, is_redeployable }) in listing.refs {
            let hash = hash
                .filter(|hash| ObjectFormat::of_hash(hash) == format)
                .filter(|hash| !name.starts_with(BRANCH_PREFIX) || !lacks_history(hash));
            // Git would report "up to date" for a commit that the environment does not run.
            // A lease needs the hash, so show it if the likely source is another commit.
            let source = local.get(name.as_str()).copied().or(head.as_deref().filter(|_| is_detached));
            let may_push_again = hash == head || source.is_none() || source == hash.as_deref();
            if is_redeployable && may_push_again {
                refs.hidden.insert(name.clone());
            }
            refs.hashes.insert(name, hash);
        }
        refs
    }

    /// Returns the response to git's `list` command.
    pub(super) fn render(&self, with_format: bool) -> String {
        let mut text =
            if with_format { format!(":object-format {}\n", self.format.name()) } else { String::new() };
        for (name, hash) in &self.hashes {
            let hash = hash.as_deref().filter(|_| !self.hidden.contains(name));
            text.push_str(&format!("{} {name}\n", hash.unwrap_or("?")));
        }
        text + "\n"
    }

    /// Returns whether moving `name` to `source` keeps its commits. Git leaves this check to the helper if the
    /// local repository lacks the ref's commit.
    pub(super) fn is_fast_forward(&self, source: &str, name: &str) -> bool {
        self.hash(name).is_none_or(|hash| run_git(&["merge-base", "--is-ancestor", hash, source]).is_some())
    }

    /// Returns whether the local repository has the commit of `name`.
    pub(super) fn has_commit(&self, name: &str) -> bool {
        self.hash(name).and_then(resolve).is_some()
    }

    /// If `name` is one of the default branches, returns the commit of the other one if it contains `source`.
    pub(super) fn default_branch_ahead(&self, source: &str, name: &str) -> Option<&str> {
        let branch = name.strip_prefix(BRANCH_PREFIX).filter(|branch| DEFAULT_BRANCHES.contains(branch))?;
        let other = DEFAULT_BRANCHES.into_iter().find(|other| *other != branch)?;
        let hash = self.hash(&format!("{BRANCH_PREFIX}{other}"))?;
        run_git(&["merge-base", "--is-ancestor", source, hash]).map(|_| hash)
    }

    /// Returns a ref that cannot be in one repository with `name`, as with `fix` and `fix/login`.
    pub(super) fn conflict(&self, name: &str) -> Option<&str> {
        let directory = format!("{name}/");
        let above = name.match_indices('/').filter_map(|(end, _)| self.hashes.get_key_value(&name[..end]));
        let below =
            self.hashes.range(directory.clone()..).take_while(|(other, _)| other.starts_with(&directory));
        above.chain(below).find(|(_, hash)| hash.is_some()).map(|(other, _)| other.as_str())
    }

    /// Returns the lines that follow `ok`, without which git reports a hidden branch as new.
    pub(super) fn status_options(&self, source: &str, name: &str) -> String {
        let Some(hash) = self.hash(name).filter(|_| !source.is_empty() && self.hidden.contains(name)) else {
            return String::new();
        };
        let is_forced = !self.is_fast_forward(source.trim_start_matches('+'), name);
        format!("option old-oid {hash}\n{}", if is_forced { "option forced-update\n" } else { "" })
    }

    /// Returns a hidden branch whose commit is checked out. Git rejects every lease on it.
    pub(super) fn hidden_at_head(&self) -> Option<&str> {
        let head = resolve("HEAD")?;
        self.hidden.iter().map(String::as_str).find(|name| self.hash(name) == Some(head.as_str()))
    }

    fn hash(&self, name: &str) -> Option<&str> {
        self.hashes.get(name)?.as_deref()
    }
}

/// Asks a node for the remote's refs.
pub(super) async fn request_listing(
    console: &Console,
    mut start: StartCommand,
) -> Result<RefListing, Failure> {
    start.words.push(LISTING_STREAM.to_owned());
    let client = console.client()?;
    let (mut attempts, rpc) = (0, |mut api: Api, input| async move { api.push(input).await });
    loop {
        attempts += 1;
        let (mut responses, _input_tx) = open_stream(&client, start.clone(), rpc).await?;
        let mut json = Vec::new();
        let error = loop {
            match responses.message().await {
                Ok(Some(output)) if output.stream == LISTING_STREAM => json.extend_from_slice(&output.text),
                Ok(_) => {
                    return serde_json::from_slice(&json).map_err(|error| {
                        Failure::other(format!("cannot read the node's list of refs: {error}"))
                    });
                }
                Err(status) => break ClientError::from(status),
            }
        };
        if attempts == MAX_ATTEMPTS || !matches!(error, ClientError::Unreachable { .. }) {
            return Err(error.into());
        }
    }
}

fn is_detached() -> bool {
    run_git(&["symbolic-ref", "-q", "HEAD"]).is_none()
}

fn local_format() -> Option<ObjectFormat> {
    ObjectFormat::from_name(&run_git(&["rev-parse", "--show-object-format"])?)
}

/// Returns the hash of a local commit.
fn resolve(name: &str) -> Option<String> {
    run_git(&["rev-parse", "-q", "--verify", &format!("{name}^{{commit}}")])
}

fn run_git(arguments: &[&str]) -> Option<String> {
    git::run(Path::new("."), arguments).map(|text| text.trim_end().to_owned())
}
