//! Decides whether a commit's message or `paths` in `[push]` excludes the commit from being deployed.

use std::collections::BTreeSet;
use std::path::Path;

use temps_core::model::{Commit, short_hash};
use temps_deploy::{Failure, escape};
use temps_project::file::{PathFilter, PushRules};
use temps_project::git;
use temps_project::push::{SKIP_MARKER, has_skip_marker};

use super::Hook;
use super::tree::{Tree, object_text};

impl Hook {
    /// Returns the reason to skip a commit, if any. Fails if `paths` would skip every commit.
    pub(super) async fn skip_reason(
        &mut self,
        commit: &Commit,
        environment: &str,
        rules: &PushRules,
    ) -> Result<Option<String>, Failure> {
        if is_marked(&commit.hash) {
            return Ok(Some(format!("the commit message contains {SKIP_MARKER}")));
        }
        if rules.paths.is_empty() {
            return Ok(None);
        }
        let submodules = submodule_paths(&commit.hash);
        // Git lists a submodule as one entry, without its files.
        let selects = |filter: &PathFilter, path: &str| {
            filter.matches(path) || submodules.contains(path) && filter.may_match_below(path)
        };
        let files = git::run(Path::new("."), &["ls-tree", "-r", "--name-only", "-z", &commit.hash]);
        let selects_nothing = |filter: &PathFilter| {
            files
                .as_ref()
                .is_some_and(|files| !files.split_terminator('\0').any(|path| selects(filter, path)))
        };
        for pattern in rules.paths.iter().filter(|pattern| !pattern.starts_with('!')) {
            if selects_nothing(&PathFilter::new(std::slice::from_ref(pattern))) {
                self.warn_once(&format!(
                    "{pattern:?} in `paths` under [push] matches no file; paths start at the top of the repository"
                ));
            }
        }
        let filter = PathFilter::new(&rules.paths);
        let mut history = self.deployer.history(&self.request.project, environment).await?;
        history.retain(|past| !past.has_failed);
        // Compare with the last successful deployment, and with those that may yet replace it.
        let Some(position) = history.iter().position(|past| past.has_succeeded) else { return Ok(None) };
        let is_watched = |path: &str| selects(&filter, path);
        // The same commit is pushed again to apply changed variables or settings.
        if history[position].commit == commit.hash
            || history[..=position].iter().any(|past| may_differ(&is_watched, &past.commit, &commit.hash))
        {
            return Ok(None);
        }
        let paths = escape(&rules.paths.join(", "));
        if selects_nothing(&filter) {
            return Err(Failure::usage(format!("`paths` in [push] ({paths}) matches no file of the commit"))
                .help(
                    "write the paths from the top of the repository, such as \"apps/shop\" or \"**/*.js\"",
                ));
        }
        self.deployer.note_skipped(&self.request.project, environment, &commit.hash).await;
        let since = short_hash(&history[position].commit);
        Ok(Some(format!("nothing in the watched paths ({paths}) changed since {since}")))
    }
}

/// Returns whether the message of a commit, or of a tag's commit, asks not to deploy it.
pub(super) fn is_marked(hash: &str) -> bool {
    object_text(&format!("{hash}^{{commit}}"))
        .split_once("\n\n")
        .is_some_and(|(_, message)| has_skip_marker(message))
}

/// Returns whether a watched file differs between two commits, or this node cannot tell.
fn may_differ(is_watched: &dyn Fn(&str) -> bool, deployed: &str, pushed: &str) -> bool {
    // Without `--no-renames`, git would list only the new path of a file that moved.
    let diff = ["diff", "--name-only", "--no-renames", "-z", deployed, pushed, "--"];
    deployed.is_empty()
        || Tree::measure(deployed).is_err()
        || git::run(Path::new("."), &diff).is_none_or(|files| files.split_terminator('\0').any(is_watched))
}

fn submodule_paths(commit: &str) -> BTreeSet<String> {
    let listing = git::run(Path::new("."), &["ls-tree", "-r", "-d", "-z", commit]).unwrap_or_default();
    let entries = listing.split('\0').filter(|entry| entry.starts_with("160000 "));
    entries.filter_map(|entry| Some(entry.split_once('\t')?.1.to_owned())).collect()
}
