//! Decides whether a commit's message or `paths` in `[push]` excludes the commit from being deployed.

use std::collections::BTreeSet;
use std::path::Path;

use temps_cli::{Failure, escape};
use temps_core::model::{Commit, short_hash};
use temps_project::file::{PathFilter, PushRules};
use temps_project::git;
use temps_project::push::{SKIP_MARKER, has_skip_marker};

use super::Hook;
use super::tree::Tree;

impl Hook {
    /// Returns the reason to skip a commit, if any. Fails if `paths` would skip every commit.
    pub(super) async fn skip_reason(
        &self,
        commit: &Commit,
        environment: &str,
        rules: &PushRules,
    ) -> Result<Option<String>, Failure> {
        let message = git::run(Path::new("."), &["log", "-1", "--format=%B", &commit.hash, "--"]);
        if has_skip_marker(&message.unwrap_or_default()) {
            return Ok(Some(format!("the commit message contains {SKIP_MARKER}")));
        }
        if rules.paths.is_empty() {
            return Ok(None);
        }
        let filter = PathFilter::new(&rules.paths);
        let mut history = self.deployer.history(&self.request.project, environment).await?;
        history.retain(|past| !past.has_failed);
        // Compare with the last successful deployment, and with those that may yet replace it.
        let Some(position) = history.iter().position(|past| past.has_succeeded) else { return Ok(None) };
        let submodules = submodule_paths(&commit.hash);
        // Git lists a submodule as one entry, without its files.
        let is_watched =
            |path: &str| filter.matches(path) || submodules.contains(path) && filter.may_match_below(path);
        // The same commit is pushed again to apply changed variables or settings.
        if history[position].commit == commit.hash
            || history[..=position].iter().any(|past| may_differ(&is_watched, &past.commit, &commit.hash))
        {
            return Ok(None);
        }
        let paths = escape(&rules.paths.join(", "));
        if any_file_matches(&is_watched, &["ls-tree", "-r", "--name-only", "-z", &commit.hash]) == Some(false)
        {
            return Err(Failure::usage(format!("`paths` in [push] ({paths}) matches no file of the commit"))
                .help(
                    "write the paths from the top of the repository, such as \"apps/shop\" or \"**/*.js\"",
                ));
        }
        let since = short_hash(&history[position].commit);
        Ok(Some(format!("nothing in the watched paths ({paths}) changed since {since}")))
    }
}

/// Returns whether a watched file differs between two commits, or this node cannot tell.
fn may_differ(is_watched: &dyn Fn(&str) -> bool, deployed: &str, pushed: &str) -> bool {
    // Without `--no-renames`, git would list only the new path of a file that moved.
    let diff = ["diff", "--name-only", "--no-renames", "-z", deployed, pushed, "--"];
    deployed.is_empty()
        || Tree::measure(deployed).is_err()
        || any_file_matches(is_watched, &diff) != Some(false)
}

fn submodule_paths(commit: &str) -> BTreeSet<String> {
    let listing = git::run(Path::new("."), &["ls-tree", "-r", "-d", "-z", commit]).unwrap_or_default();
    let entries = listing.split('\0').filter(|entry| entry.starts_with("160000 "));
    entries.filter_map(|entry| Some(entry.split_once('\t')?.1.to_owned())).collect()
}

/// Runs a git command that lists files. Returns `None` if it fails.
fn any_file_matches(is_watched: &dyn Fn(&str) -> bool, arguments: &[&str]) -> Option<bool> {
    Some(git::run(Path::new("."), arguments)?.split_terminator('\0').any(is_watched))
}
