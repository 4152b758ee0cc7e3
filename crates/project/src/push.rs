//! Decides which environment a branch, tag or pull request deploys to. This module does no I/O: the caller
//! supplies a trusted `temps.toml`.

use temps_core::model::{PreviewRules, Redacted};
use temps_core::previews;
use temps_core::pushed_refs::{BRANCH_PREFIX, is_valid_name};

use crate::file::ProjectFile;

/// A commit with this marker in its message is accepted but not deployed.
pub const SKIP_MARKER: &str = "[skip deploy]";

/// How a commit reached the cluster.
#[derive(Clone, Copy, Debug)]
pub enum CommitOrigin<'a> {
    /// A user with permission to deploy pushed the commit directly to the cluster.
    Push,
    /// The commit comes from a connected repository, where users without a cluster role can create branches.
    Connected {
        /// The full ref of the production branch, used if `temps.toml` lists no branches.
        production_ref: Option<&'a str>,
        /// Whether previews are created only for pull requests.
        pull_requests_only: bool,
        /// The pull request's number and branch, if any.
        pull_request: Option<(u64, &'a str)>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeployTarget {
    pub environment: String,
    /// Limits and access control, if the environment is a preview.
    pub preview: Option<PreviewPolicy>,
}

/// Preview settings taken from the trusted `temps.toml` rather than from the branch's own copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PreviewPolicy {
    rules: PreviewRules,
    allowed_networks: Vec<String>,
    basic_auth_variable: Option<String>,
    /// The value of the environment variable that `basic_auth` names, if the file sets that variable.
    credentials: Option<Redacted>,
}

impl PreviewPolicy {
    /// Creates the policy for a branch's preview. `file` must be resolved for the preview environment.
    #[must_use]
    pub fn new(file: &ProjectFile, branch: &str, pull_request: Option<u64>) -> Self {
        let options = &file.spec.routes.options;
        let (allowed_networks, basic_auth_variable) = (options.allow.clone(), options.basic_auth.clone());
        let credentials =
            basic_auth_variable.as_ref().and_then(|name| file.spec.variables.get(name)).cloned();
        Self {
            rules: file.preview.rules_for(&previews::stored_branch(branch), pull_request),
            allowed_networks,
            basic_auth_variable,
            credentials,
        }
    }

    /// Returns the preview's branch, unless the preview belongs to a pull request.
    #[must_use]
    pub fn branch(&self) -> Option<&str> {
        self.rules.pull_request.is_none().then_some(self.rules.branch.as_str())
    }

    /// Returns the preferred name of the preview environment.
    #[must_use]
    pub fn environment(&self) -> String {
        previews::environment_name(&self.rules.branch, self.rules.pull_request)
    }

    /// Applies the policy to the branch's own configuration. Keeps the branch's `create` and `delete`
    /// commands, because they have no more privileges than the branch's code.
    pub fn apply(self, file: &mut ProjectFile) {
        let Self { rules, allowed_networks, basic_auth_variable, credentials } = self;
        let PreviewRules { create_command, delete_command, .. } = file.preview.rules.clone();
        let spec = &mut file.spec;
        if !allowed_networks.is_empty() {
            spec.routes.options.allow = allowed_networks;
        }
        if let Some(name) = &basic_auth_variable {
            spec.variables.remove(name);
            spec.variables.extend(credentials.map(|credentials| (name.clone(), credentials)));
        }
        // Use the trusted `basic_auth` setting, so that the branch cannot replace the preview password with
        // its own.
        if basic_auth_variable.is_some() || !rules.public {
            spec.routes.options.basic_auth = basic_auth_variable;
        }
        previews::adapt_spec(spec, PreviewRules { create_command, delete_command, ..rules });
    }
}

/// Returns the deployment target of a ref such as `refs/heads/main`, if any. `policy` must be resolved for
/// the preview environment.
#[must_use]
pub fn resolve_target(
    policy: &ProjectFile,
    reference: &str,
    origin: CommitOrigin<'_>,
) -> Option<DeployTarget> {
    let preview_target = |branch, pull_request| {
        let mut preview = PreviewPolicy::new(policy, branch, pull_request);
        preview.rules.from_repository = matches!(origin, CommitOrigin::Connected { .. });
        DeployTarget { environment: preview.environment(), preview: Some(preview) }
    };
    let branch = reference.strip_prefix("refs/heads/");
    let mut environment = policy.push.environment_for(reference);
    let mut branches_have_previews = true;
    if let CommitOrigin::Connected { production_ref, pull_requests_only, pull_request } = origin {
        if let Some((number, branch)) = pull_request {
            return (!policy.preview.branches.is_empty()).then(|| preview_target(branch, Some(number)));
        }
        // By default, both `main` and `master` deploy to production. The git host protects only the branch
        // that exists, so anyone could create the other. Accept only the configured production branch.
        if policy.push.uses_default_branches && branch.is_some() && production_ref != Some(reference) {
            environment = None;
        }
        branches_have_previews = !pull_requests_only;
    }
    let mut mapped_environments = policy.push.branches.values().chain(policy.push.tags.values());
    match environment {
        Some(environment) => Some(DeployTarget { environment: environment.to_owned(), preview: None }),
        None => branch
            .filter(|branch| branches_have_previews && policy.preview.matches_branch(branch))
            .map(|branch| preview_target(branch, None))
            // A preview must not take the name of an environment listed in `[push]`, even one that has never
            // been deployed.
            .filter(|target| !mapped_environments.any(|name| *name == target.environment)),
    }
}

/// Returns a warning for each pattern that cannot mean what it appears to. These are no errors, because the
/// file's other rules work.
#[must_use]
pub fn rule_warnings(file: &ProjectFile) -> Vec<String> {
    let mut warnings = Vec::new();
    for pattern in file.push.branches.keys().chain(file.push.tags.keys()).chain(&file.preview.branches) {
        let problem = if pattern.escape_debug().to_string().contains("\\u{") {
            "contains an invisible character; type it again"
        } else if pattern.starts_with("refs/") {
            "is compared with short names, such as `main`; remove its prefix"
        } else if !is_valid_name(&format!("{BRANCH_PREFIX}{}", pattern.replace('*', "x"))) {
            "matches no name that git allows; the only wildcard is `*`"
        } else {
            continue;
        };
        warnings.push(format!("the branch or tag {pattern:?} in temps.toml {problem}"));
    }
    for pattern in &file.push.paths {
        if pattern.trim_start_matches('!').split('/').any(|part| part == "..") {
            warnings.push(format!(
                "{pattern:?} in `paths` under [push] starts at the top of the repository; write it without `..`"
            ));
        }
    }
    warnings
}

/// Returns whether a commit message contains [`SKIP_MARKER`]. The messages that a squash merge quotes do not
/// count: forges list them after `* `, and git indents them.
#[must_use]
pub fn has_skip_marker(message: &str) -> bool {
    let is_quoted = |line: &str| line.starts_with("* ") || line.starts_with("    ");
    let mut own_lines = message.lines().enumerate().filter(|(n, line)| *n == 0 || !is_quoted(line));
    own_lines.any(|(_, line)| line.to_lowercase().contains(SKIP_MARKER))
}

#[cfg(test)]
mod tests {
    use super::{CommitOrigin, has_skip_marker, resolve_target, rule_warnings};
    use crate::file::parse;

    fn connected_origin(pull_request: Option<(u64, &str)>) -> CommitOrigin<'_> {
        CommitOrigin::Connected {
            production_ref: Some("refs/heads/main"),
            pull_requests_only: true,
            pull_request,
        }
    }

    #[test]
    fn skip_marker_of_a_squashed_commit_does_not_count() {
        assert!(
            has_skip_marker("Fix a typo [Skip Deploy]")
                && has_skip_marker("Fix\n\n* a typo\n\n[skip deploy]")
        );
        assert!(!has_skip_marker("Add search (#7)\n\n* wip [skip deploy]\n\n* finish"));
        assert!(!has_skip_marker(
            "Squashed commit of the following:\n\ncommit 1a2b\n\n    wip [skip deploy]"
        ));
    }

    #[test]
    fn warns_about_misleading_patterns() {
        for (rule, expected) in [
            ("branches = { 'main\u{a0}' = 'production' }", Some("invisible")),
            ("branches = { 'main ' = 'production' }", Some("git allows")),
            ("branches = { 'refs/heads/main' = 'production' }", Some("short names")),
            ("tags = { 'v[0-9]*' = 'production' }", Some("git allows")),
            ("paths = ['../../packages']", Some("without `..`")),
            ("branches = { 'größe/*' = 'staging' }\ntags = { 'v*.*' = 'production' }", None),
        ] {
            let warnings = rule_warnings(&parse(&format!("[push]\n{rule}"), "preview").unwrap()).concat();
            assert!(
                expected.map_or(warnings.is_empty(), |text| warnings.contains(text)),
                "{rule}: {warnings}"
            );
        }
    }

    #[test]
    fn resolves_target_from_policy() {
        let main_and_master_policy = "[push]\nbranches = { main = \"production\", master = \"production\" }";
        let tag_config = "[push]\ntags = { \"v*\" = \"production\" }";
        for (policy, reference, origin, expected) in [
            ("", "refs/heads/master", CommitOrigin::Push, Some("production")),
            ("", "refs/heads/fix/login", CommitOrigin::Push, Some("fix-login")),
            ("", "refs/heads/main", connected_origin(None), Some("production")),
            ("", "refs/heads/master", connected_origin(None), None),
            (main_and_master_policy, "refs/heads/master", connected_origin(None), Some("production")),
            (tag_config, "refs/tags/v1", connected_origin(None), Some("production")),
            ("[push.branches]\ndevelop = \"staging\"", "refs/heads/staging", CommitOrigin::Push, None),
            ("", "refs/tags/refs/heads/main", connected_origin(None), None),
            ("", "refs/pull/7", connected_origin(Some((7, "main"))), Some("pr-7")),
            ("[preview]\nbranches = []", "refs/pull/7", connected_origin(Some((7, "x"))), None),
        ] {
            let target = resolve_target(&parse(policy, "preview").unwrap(), reference, origin);
            assert_eq!(target.map(|target| target.environment).as_deref(), expected, "{policy} {reference}");
        }
    }

    #[test]
    fn branch_cannot_override_preview_limits_or_access() {
        let trusted_config = "[preview]\nlimit = 2\n[environments.preview.routes]\nallow = [\"10.0.0.0/8\"]";
        let target = resolve_target(
            &parse(trusted_config, "preview").unwrap(),
            "refs/pull/7",
            connected_origin(Some((7, "x"))),
        );
        let branch_file = "[preview]\nlimit = 99\npublic = true\nremove_after = \"0s\"\ncreate = \"./seed\"";
        let mut branch_file = parse(branch_file, "preview").unwrap();
        target.unwrap().preview.unwrap().apply(&mut branch_file);
        let rules = branch_file.spec.preview.unwrap();
        assert_eq!((rules.limit, rules.public, rules.create_command.as_deref()), (2, false, Some("./seed")));
        assert!(rules.remove_after > 0 && rules.from_repository);
        assert_eq!(branch_file.spec.routes.options.allow, ["10.0.0.0/8"]);
    }

    #[test]
    fn branch_cannot_override_preview_password() {
        let config_with_login = |value: &str| format!("[routes]\nbasic_auth = \"L\"\n[env]\nL = \"{value}\"");
        for (policy, expected) in [
            (String::new(), None),
            (config_with_login("ann:secret"), Some("ann:secret")),
            ("[preview]\npublic = true".to_owned(), Some("eve:own")),
        ] {
            let target = resolve_target(
                &parse(&policy, "preview").unwrap(),
                "refs/pull/7",
                connected_origin(Some((7, "x"))),
            );
            let mut branch_file = parse(&config_with_login("eve:own"), "preview").unwrap();
            target.unwrap().preview.unwrap().apply(&mut branch_file);
            let value = branch_file
                .spec
                .routes
                .options
                .basic_auth
                .map(|name| branch_file.spec.variables[&name].0.clone());
            assert_eq!(value.as_deref(), expected, "{policy}");
        }
    }
}
