//! Names, configuration and removal rules of preview environments.

use sha2::{Digest, Sha256};

use crate::model::{
    ClusterState, Environment, Instance, Millis, PREVIEW_ENVIRONMENT, PreviewRules, RELEASE_PROCESS, Spec,
};
use crate::names::MAX_NAME_LEN;

/// Default idle time after which a preview sleeps.
pub const DEFAULT_SLEEP_AFTER: Millis = 30 * 60 * 1_000;
/// Default time since the last deployment after which a preview is removed.
pub const DEFAULT_REMOVE_AFTER: Millis = 14 * 24 * 60 * 60 * 1_000;
/// Default maximum number of previews per project.
pub const DEFAULT_MAX_PREVIEWS: u32 = 5;
/// Maximum length of a branch name in a release, in characters.
const MAX_BRANCH_CHARS: usize = 200;
/// Upper limit for a preview's `rollback.keep`. Any branch can set that key, and each release uses memory and disk
/// space.
const MAX_KEPT_RELEASES: u32 = 50;
/// Number of hex digits that tell similar branch names apart.
const SUFFIX_LEN: usize = 8;

/// Returns the preferred environment name for a branch or its pull request. A name that would lose letters of
/// the branch's name ends in a hash of it.
#[must_use]
pub fn environment_name(branch: &str, pull_request: Option<u64>) -> String {
    if let Some(number) = pull_request {
        return format!("pr-{number}");
    }
    let name = readable_name(branch);
    if branch.is_ascii() && name.len() <= MAX_NAME_LEN { name } else { unique_name(branch) }
}

/// Returns the environment name for a branch, given the name and branch of each existing preview of a branch.
/// A preview keeps its name, and `fix-login` does not get the name that `fix/login` already has.
#[must_use]
pub fn choose_name(branch: &str, existing: &[(&str, &str)]) -> String {
    let preferred = environment_name(branch, None);
    match existing.iter().find(|(_, other_branch)| *other_branch == branch) {
        Some((name, _)) => (*name).to_owned(),
        None if existing.iter().any(|(name, _)| *name == preferred) => unique_name(branch),
        None => preferred,
    }
}

/// Returns a branch's name as releases and previews store it. A name that they cannot store is shortened, and
/// ends in `~` and a hash. Git does not allow `~` in names.
#[must_use]
pub fn stored_branch(branch: &str) -> String {
    if branch.chars().count() <= MAX_BRANCH_CHARS && !branch.contains(char::is_control) {
        return branch.to_owned();
    }
    let start = crate::text::sanitize(branch, MAX_BRANCH_CHARS - SUFFIX_LEN - 1);
    format!("{start}~{}", hash_suffix(branch))
}

fn unique_name(branch: &str) -> String {
    let mut name = readable_name(branch);
    name.truncate(MAX_NAME_LEN - SUFFIX_LEN - 1);
    format!("{}-{}", name.trim_end_matches('-'), hash_suffix(branch))
}

fn hash_suffix(branch: &str) -> String {
    hex::encode(Sha256::digest(branch)).chars().take(SUFFIX_LEN).collect()
}

/// Reduces a branch's name to lower-case ASCII letters, digits and single dashes.
fn readable_name(branch: &str) -> String {
    let mut name = String::new();
    for c in branch.chars().map(|c| c.to_ascii_lowercase()) {
        match c.is_ascii_alphanumeric() {
            true => name.push(c),
            false if !name.ends_with('-') && !name.is_empty() => name.push('-'),
            false => {}
        }
    }
    let is_number = |rest: &str| rest.bytes().all(|b| b.is_ascii_digit());
    let name = name.trim_end_matches('-');
    let is_reserved = ["", PREVIEW_ENVIRONMENT, "production"].contains(&name)
        || name.strip_prefix("pr-").is_some_and(is_number);
    if is_reserved { format!("branch-{name}").trim_end_matches('-').to_owned() } else { name.to_owned() }
}

/// Adapts a release's spec for a preview: one instance per process, no custom domains or redirects, and no
/// watch period.
pub fn adapt_spec(spec: &mut Spec, rules: PreviewRules) {
    for process in spec.processes.values_mut() {
        process.instances = 1;
    }
    spec.routes.domains.clear();
    spec.routes.options.redirect_from.clear();
    spec.rollback.watch = 0;
    spec.rollback.keep = spec.rollback.keep.min(MAX_KEPT_RELEASES);
    spec.preview = Some(rules);
}

/// Returns the environments whose variables, secrets and settings apply to a release. For a preview, the
/// parent environment comes first, followed by the preview itself.
#[must_use]
pub fn config_layers<'a>(
    state: &'a ClusterState,
    project: &str,
    environment: Option<&'a Environment>,
    spec: &Spec,
) -> Vec<&'a Environment> {
    let parent = spec.preview.as_ref().and_then(|_| state.environment(project, PREVIEW_ENVIRONMENT));
    parent.into_iter().chain(environment).collect()
}

/// Returns the preview's cleanup command if `instance` was started to run it.
pub(crate) fn cleanup_command(environment: &Environment, instance: &Instance) -> Option<String> {
    let rules = &environment.preview.as_ref()?.rules;
    let is_cleanup = instance.process == RELEASE_PROCESS && instance.deployment.is_none();
    rules.delete_command.clone().filter(|_| is_cleanup)
}

/// Whether the preview's branch or pull request has disappeared from the project's connected repository.
pub(crate) fn is_branch_deleted(state: &ClusterState, environment: &Environment) -> bool {
    let Some(rules) = environment.preview.as_ref().map(|preview| &preview.rules) else { return false };
    let Some(repository) =
        state.repositories.get(&environment.project).filter(|r| r.refs_listed && rules.from_repository)
    else {
        return false;
    };
    match rules.pull_request {
        Some(number) => !repository.pull_requests.contains_key(&number),
        None if rules.branch.contains('~') => {
            let mut branches =
                repository.processed_commits.keys().filter_map(|r| r.strip_prefix("refs/heads/"));
            !branches.any(|branch| stored_branch(branch) == rules.branch)
        }
        None => !repository.processed_commits.contains_key(&format!("refs/heads/{}", rules.branch)),
    }
}

#[cfg(test)]
mod tests {
    use super::{choose_name, environment_name, stored_branch};
    use crate::names::is_valid_name;

    #[test]
    fn derives_environment_name_from_branch() {
        for (branch, expected) in [
            ("feature/new-checkout", "feature-new-checkout"),
            ("Fix_#12--now!", "fix-12-now"),
            ("production", "branch-production"),
            ("pr-7", "branch-pr-7"),
            ("ünï", "n-e975a529"),
            ("修正/ログイン", "branch-b4c7b5ed"),
            (
                "a-very-long-name-of-a-branch-that-nobody-reads-anyway",
                "a-very-long-name-of-a-branch-th-d9becdfa",
            ),
        ] {
            let name = environment_name(branch, None);
            assert!(name == expected && is_valid_name(&name), "{branch}: {name}");
        }
        assert_eq!(environment_name("feature/x", Some(42)), "pr-42");
    }

    #[test]
    fn previews_keep_their_names_and_never_share_one() {
        let existing = [("fix-login", "fix/login"), ("branch", "修正")];
        assert_eq!(choose_name("fix/login", &existing), "fix-login");
        assert_eq!(choose_name("修正", &existing), "branch");
        assert_eq!(choose_name("fix-login", &existing), "fix-login-490c7514");
        let [a, b] = ["a", "b"].map(|end| stored_branch(&("é".repeat(300) + end)));
        assert!(a != b && a.chars().count() == 200 && stored_branch(&a) == a, "{a} {b}");
    }
}
