//! Names, configuration and removal rules of preview environments.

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

/// Returns the environment name for a branch or its pull request.
#[must_use]
pub fn environment_name(branch: &str, pull_request: Option<u64>) -> String {
    if let Some(number) = pull_request {
        return format!("pr-{number}");
    }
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
    let name = if is_reserved { format!("branch-{name}") } else { name.to_owned() };
    name.get(..MAX_NAME_LEN).unwrap_or(&name).trim_end_matches('-').to_owned()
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
    spec.preview = Some(rules);
}

/// Returns the environment whose variables, secrets and settings a preview inherits.
pub(crate) fn parent_environment<'a>(
    state: &'a ClusterState,
    project: &str,
    spec: &Spec,
) -> Option<&'a Environment> {
    spec.preview.as_ref().and_then(|_| state.environment(project, PREVIEW_ENVIRONMENT))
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
        None => !repository.processed_commits.contains_key(&format!("refs/heads/{}", rules.branch)),
    }
}

#[cfg(test)]
mod tests {
    use super::environment_name;
    use crate::names::is_valid_name;

    #[test]
    fn derives_environment_name_from_branch() {
        for (branch, expected) in [
            ("feature/new-checkout", "feature-new-checkout"),
            ("Fix_#12--now!", "fix-12-now"),
            ("production", "branch-production"),
            ("pr-7", "branch-pr-7"),
            ("ünï", "n"),
            ("ü", "branch"),
            (
                "a-very-long-name-of-a-branch-that-nobody-reads-anyway",
                "a-very-long-name-of-a-branch-that-nobody",
            ),
        ] {
            let name = environment_name(branch, None);
            assert!(name == expected && is_valid_name(&name), "{branch}: {name}");
        }
        assert_eq!(environment_name("feature/x", Some(42)), "pr-42");
    }
}
