//! Server-side validation of names and settings. Applies to all input, regardless of client-side checks.

mod routes;

use self::routes::check_route_options;
pub(super) use self::routes::{check_basic_auth, check_domain};
use super::invalid;
use crate::command::Rejection;
use crate::containers;
use crate::limits::MAX_PROCESS_INSTANCES;
use crate::model::{
    ArtifactKind, BackupRules, Commit, DeployRules, MAX_JOBS, MILLION, Maintenance, Order, Origin, Placement,
    PreviewRules, ProcessSpec, Protocol, RELEASE_PROCESS, Redacted, Retention, SecretForm, Source, Spec,
    Strategy, Variables, job_process,
};
use crate::names::{MAX_NAME_LEN, MAX_SECRET_NAME_LEN, is_secret_name, is_valid_name, is_variable_name};
use crate::nodes::assignment::job_process_spec;
use crate::rollout::strategy::{MAX_CANARY_STEPS, is_cookie_name};
use crate::routing::links;
use crate::version::LogFormat;

/// Smallest memory limit that Docker accepts, in bytes.
const MIN_MEMORY_BYTES: u64 = 6 << 20;

const MAX_MESSAGE_CHARS: usize = 500;
/// Maximum length of a commit's subject, author and branch, in characters.
const MAX_COMMIT_CHARS: usize = 200;
/// Maximum combined size of all environment variable names and values, in bytes.
const MAX_VARIABLES_BYTES: usize = 1 << 20;

pub(super) fn name(kind: &str, name: &str) -> Result<(), Rejection> {
    if is_valid_name(name) {
        return Ok(());
    }
    Err(invalid(format!(
        "the {kind} name {name:?} must be 1 to {MAX_NAME_LEN} lower-case letters, digits and dashes, with no leading or trailing dash"
    )))
}

/// Validates a release spec according to the rules of the given log format version.
pub(super) fn spec(spec: &Spec, format: LogFormat) -> Result<(), Rejection> {
    if spec.processes.is_empty() {
        return Err(invalid("a release needs at least one process"));
    }
    if spec.processes.values().filter(|p| p.http).count() > 1 {
        return Err(invalid("only one process of a release can serve HTTP"));
    }
    for (process, p) in &spec.processes {
        name("process", process)?;
        instances(process, p.instances)?;
        self::check_process(process, p)?;
    }
    check_optional_sections(spec)?;
    check_jobs(spec)?;
    rules(spec)?;
    for name in &spec.routes.domains {
        check_domain(name, format)?;
    }
    check_route_options(&spec.routes, format)?;
    if !spec.routes.path_prefix.starts_with('/') {
        return Err(invalid("routes.path_prefix must start with /"));
    }
    if let Some(commit) = &spec.commit {
        self::check_commit(commit)?;
    }
    spec.origin.as_deref().map_or(Ok(()), check_origin)?;
    if let Some(rules) = &spec.preview {
        check_preview_rules(rules)?;
    }
    for (process, p) in &spec.processes {
        containers::check(&p.container)
            .map_err(|(key, reason)| invalid(format!("process {process:?}: {key}: {reason}")))?;
    }
    containers::check_files(&spec.files).map_err(invalid)?;
    crate::assets::check(&spec.assets).map_err(|reason| invalid(format!("assets: {reason}")))?;
    links::check(spec).map_err(|reason| invalid(format!("network: {reason}")))?;
    if let Some(name) = spec.secrets.iter().find(|name| !is_secret_name(name)) {
        return Err(secret_name_error(name));
    }
    crate::derived::check_templates(&spec.derived_variables).map_err(invalid)?;
    variables(&spec.variables)
}

fn check_preview_rules(rules: &PreviewRules) -> Result<(), Rejection> {
    let is_valid_text =
        |text: &String| text.chars().count() <= MAX_COMMIT_CHARS && !text.contains(char::is_control);
    if rules.branch.is_empty() || !is_valid_text(&rules.branch) {
        return Err(invalid(format!("a preview's branch name must have 1 to {MAX_COMMIT_CHARS} characters")));
    }
    let commands = [&rules.create_command, &rules.delete_command];
    if commands.into_iter().flatten().any(|command| command.trim().is_empty() || command.contains('\0')) {
        return Err(invalid("a command in [preview] must not be empty; omit the key instead"));
    }
    Ok(())
}

fn is_short_text(text: impl AsRef<str>) -> bool {
    text.as_ref().chars().count() <= MAX_COMMIT_CHARS && !text.as_ref().contains(char::is_control)
}

fn check_origin(origin: &Origin) -> Result<(), Rejection> {
    let Origin {
        project, repository, directory, code_directory, derived_arguments, file, watched_files, ..
    } = origin;
    let texts = [project, repository, directory, code_directory, watched_files].into_iter().flatten();
    if texts.chain(derived_arguments).all(is_short_text)
        && derived_arguments.len() <= crate::derived::MAX_COUNT
        && file.as_ref().is_none_or(|text| text.0.len() <= Origin::MAX_FILE_BYTES)
    {
        return Ok(());
    }
    Err(invalid(format!(
        "each part of a release's origin must be at most {MAX_COMMIT_CHARS} characters, and its temps.toml at most {} bytes",
        Origin::MAX_FILE_BYTES
    )))
}

fn check_commit(commit: &Commit) -> Result<(), Rejection> {
    let Commit { hash, subject, author, reference, ancestors, unchanged_in, .. } = commit;
    let is_abbreviated =
        |hash: &String| hash.len() == Commit::ANCESTOR_LEN && hash.bytes().all(|b| b.is_ascii_hexdigit());
    if ancestors.len() > Commit::MAX_ANCESTORS
        || unchanged_in.len() > Commit::MAX_UNCHANGED
        || !ancestors.iter().chain(unchanged_in).all(is_abbreviated)
    {
        return Err(invalid(format!(
            "a commit may list at most {} ancestors and {} commits with the same content, each as {} hexadecimal digits",
            Commit::MAX_ANCESTORS,
            Commit::MAX_UNCHANGED,
            Commit::ANCESTOR_LEN
        )));
    }
    if crate::pushed_refs::is_hash(hash) && [subject, author, reference].into_iter().all(is_short_text) {
        return Ok(());
    }
    Err(invalid(format!(
        "the commit ID must be a full hash; the commit's subject, author and branch must each be at most {MAX_COMMIT_CHARS} characters"
    )))
}

fn secret_name_error(name: &str) -> Rejection {
    invalid(format!(
        "invalid secret name {name:?}: use 1 to {MAX_SECRET_NAME_LEN} letters, digits, dots, dashes and underscores, and do not start the name with a dot"
    ))
}

fn check_process(name: &str, spec: &ProcessSpec) -> Result<(), Rejection> {
    let process_error = |reason: String| Err(invalid(format!("process {name:?} {reason}")));
    if name == RELEASE_PROCESS {
        return Err(invalid(format!(
            "a process cannot be named {name:?}: that name is reserved for the release command; choose another name"
        )));
    }
    if spec.command.contains('\0') || spec.check.as_ref().is_some_and(|c| c.contains('\0')) {
        return process_error("must not have a NUL byte in a command".to_owned());
    }
    if spec.check.as_ref().is_some_and(|c| c.trim().is_empty()) {
        return process_error("has an empty `check` command; set a command or remove `check`".to_owned());
    }
    if spec.check.is_some() && spec.http {
        return process_error(
            "serves HTTP, so it uses the health check in [health]; remove `check`".to_owned(),
        );
    }
    if spec.protocol != Protocol::default() && !spec.http {
        return process_error("sets an HTTP protocol, so it must serve HTTP".to_owned());
    }
    if !spec.requests.is_default() && !spec.http {
        return process_error("limits its requests, so it must serve HTTP".to_owned());
    }
    if let Some((key, problem)) = spec.requests.problem() {
        return process_error(format!("is invalid: `{key}` {problem}"));
    }
    if spec.replace_first && spec.http {
        return process_error("serves HTTP, but `replace_first` is for workers".to_owned());
    }
    if spec.port == Some(0) {
        return process_error("must have a port from 1 to 65535".to_owned());
    }
    links::check_extra_ports(spec).map_err(|reason| invalid(format!("process {name:?}: {reason}")))?;
    if spec.memory.is_some_and(|bytes| bytes < MIN_MEMORY_BYTES) {
        return process_error(format!(
            "must have at least {} of memory",
            crate::text::bytes(MIN_MEMORY_BYTES)
        ));
    }
    if spec.cpus.is_some_and(|cpus| !(10..=1_000_000).contains(&cpus)) {
        return process_error("must have a CPU limit from 0.01 to 1000 cpus".to_owned());
    }
    if spec.exclusive && (spec.instances != 1 || spec.order != Order::StopFirst) {
        return process_error(
            "is exclusive, so it must have one instance and `order = \"stop_first\"`".to_owned(),
        );
    }
    let is_signal = |s: &String| {
        s.strip_prefix("SIG").is_some_and(|rest| {
            !rest.is_empty()
                && rest.len() <= 10
                && rest.bytes().all(|b| b.is_ascii_uppercase() || b.is_ascii_digit())
        })
    };
    if spec.stop_signal.as_ref().is_some_and(|s| !is_signal(s)) {
        return process_error("must have a stop signal such as \"SIGTERM\"".to_owned());
    }
    Ok(())
}

/// The API checks the schedules, because this crate cannot interpret them.
fn check_jobs(spec: &Spec) -> Result<(), Rejection> {
    if spec.jobs.len() > MAX_JOBS {
        return Err(invalid(format!("a release can have at most {MAX_JOBS} jobs")));
    }
    for (job, job_spec) in &spec.jobs {
        name("job", job)?;
        if job_spec.command.trim().is_empty() || job_spec.timeout == 0 {
            return Err(invalid(format!("job {job:?} needs a command, and a timeout that is longer than 0")));
        }
        let process = job_process_spec(spec, job_spec).ok_or_else(|| {
            invalid(format!(
                "job {job:?} names the process {:?}, which the release does not have",
                job_spec.process
            ))
        })?;
        check_process(&job_process(job), &process)?;
    }
    Ok(())
}

fn check_optional_sections(spec: &Spec) -> Result<(), Rejection> {
    if let Some(release) = &spec.release
        && (release.command.trim().is_empty() || release.command.contains('\0') || release.timeout == 0)
    {
        return Err(invalid("the release command must not be empty, and its timeout must be longer than 0"));
    }
    if let Some(test) = &spec.smoke_test {
        if test.command.trim().is_empty() || test.command.contains('\0') || test.timeout == 0 {
            return Err(invalid("the smoke test needs a command, and a timeout that is longer than 0"));
        }
        if !spec.processes.values().any(|process| process.http) {
            return Err(invalid(
                "the smoke test needs a process that serves HTTP; give a worker a `check` instead",
            ));
        }
    }
    if let Some(BackupRules { to, keep, max_pause, .. }) = &spec.backup {
        to.iter().try_for_each(|to| name("backup destination", to))?;
        let is_excessive =
            keep.last.max(keep.daily).max(keep.weekly).max(keep.monthly) > Retention::MAX_COUNT;
        if keep.last == 0 || is_excessive || *max_pause == 0 {
            return Err(invalid(
                "[backup] must keep 1 to 100 backups of each kind, and allow a pause longer than 0",
            ));
        }
    }
    for path in &spec.disposable {
        crate::container_data::check_disposable(path).map_err(invalid)?;
    }
    for (volume, path) in &spec.volumes {
        name("volume", volume)?;
        let is_valid_segment = |part: &str| !part.is_empty() && part != "." && part != "..";
        let is_valid = path.strip_prefix('/').is_some_and(|rest| rest.split('/').all(is_valid_segment))
            && path.len() <= 255
            && path.bytes().all(|b| b.is_ascii_graphic() && b != b':' && b != b',');
        if !is_valid {
            return Err(invalid(format!(
                "the volume {volume:?} must be mounted at an absolute path such as \"/var/lib/app\", not {path:?}"
            )));
        }
    }
    let is_label =
        |text: &str| !text.is_empty() && text.len() <= 64 && text.bytes().all(|b| b.is_ascii_graphic());
    let Placement { topology_key, required_labels } = &spec.placement;
    if !is_label(topology_key)
        || !required_labels.iter().all(|(name, value)| is_label(name) && is_label(value))
    {
        return Err(invalid(
            "the labels in `placement.spread` and `placement.require` must each be 1 to 64 printable characters without spaces",
        ));
    }
    Ok(())
}

/// Validates a source, and checks that the source's runtime supports every feature that the spec uses.
pub(super) fn source(source: &Source, spec: &Spec) -> Result<(), Rejection> {
    let is_hex = |text: &str| {
        text.len() == 64 && text.bytes().all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b))
    };
    if source
        .uploaded_artifact()
        .is_some_and(|file| !is_hex(&file.digest) || file.kind != ArtifactKind::Bundle)
    {
        return Err(invalid("the source digest must be a SHA-256 in hex"));
    }
    match source {
        Source::Bundle { .. } => {
            for (name, p) in &spec.processes {
                if p.command.trim().is_empty() {
                    return Err(invalid(format!("process {name:?} needs a command")));
                }
                if p.memory.is_some() || p.cpus.is_some() {
                    return Err(invalid(format!(
                        "process {name:?} has memory or CPU limits, which only containers can enforce; deploy an image, or remove the limits"
                    )));
                }
            }
            if let Some((name, _)) =
                spec.jobs.iter().find(|(_, job)| job.memory.is_some() || job.cpus.is_some())
            {
                return Err(invalid(format!(
                    "job {name:?} has memory or CPU limits, which only containers can enforce; deploy an image, or remove the limits"
                )));
            }
            let has_default_options = spec.processes.values().all(|process| process.container.is_default());
            if !has_default_options || !spec.files.is_empty() {
                return Err(invalid(
                    "container options and `files` need containers; deploy an image, or remove these settings",
                ));
            }
            if !spec.network.links.is_empty() {
                return Err(invalid(
                    "the links in `network.links` need containers; deploy an image, or remove the links",
                ));
            }
            if !spec.volumes.is_empty() {
                return Err(invalid("volumes need containers; deploy an image, or remove [volumes]"));
            }
        }
        Source::Build { dockerfile, timeout, options, .. } => {
            containers::check_build(options).map_err(invalid)?;
            let is_valid_segment = |part: &str| !part.is_empty() && part != "..";
            if !dockerfile.split('/').all(is_valid_segment) || dockerfile.contains('\0') || *timeout == 0 {
                return Err(invalid(
                    "the Dockerfile path must be inside the build context, and the build timeout must be longer than 0",
                ));
            }
        }
        Source::Image { id, reference, .. } => {
            if !id.strip_prefix("sha256:").is_some_and(is_hex) || reference.is_empty() {
                return Err(invalid("an image ID must be `sha256:` followed by 64 hexadecimal digits"));
            }
        }
    }
    Ok(())
}

/// Validates the `[health]`, `[deploy]` and `[rollback]` rules.
pub(super) fn rules(spec: &Spec) -> Result<(), Rejection> {
    let health = &spec.health;
    let deploy = &spec.deploy;
    let rollback = &spec.rollback;
    let is_printable = |s: &str| s.bytes().all(|b| b.is_ascii_graphic());
    if !health.path.starts_with('/') || !is_printable(&health.path) {
        return Err(invalid("health.path must start with / and contain no spaces"));
    }
    if health.host.as_ref().is_some_and(|h| h.is_empty() || !is_printable(h)) {
        return Err(invalid("health.host must be a host name"));
    }
    if health.interval == 0 || health.timeout == 0 {
        return Err(invalid("health.interval and health.timeout must be longer than 0"));
    }
    if health.healthy_threshold == 0 || health.unhealthy_threshold == 0 {
        return Err(invalid("health.healthy_threshold and health.unhealthy_threshold must be at least 1"));
    }
    if !(100..=599).contains(&health.expect) {
        return Err(invalid("health.expect must be a status from 100 to 599"));
    }
    if deploy.max_surge == 0 && deploy.max_unavailable == 0 {
        return Err(invalid(
            "deploy.max_surge and deploy.max_unavailable cannot both be 0: no instance could be replaced",
        ));
    }
    check_strategy(deploy)?;
    let time_to_healthy = health.interval.saturating_mul(u64::from(health.healthy_threshold));
    let min_deadline = health.start_period.saturating_add(time_to_healthy);
    if deploy.deadline < min_deadline {
        return Err(invalid(format!(
            "deploy.deadline ({}) is shorter than {}, the sum of health.start_period and the time for the required health checks, so no release could succeed",
            crate::text::duration(deploy.deadline),
            crate::text::duration(min_deadline),
        )));
    }
    if rollback.error_rate_factor < 2 || rollback.error_rate_floor > MILLION {
        return Err(invalid(
            "rollback.error_rate_factor must be at least 2, and rollback.error_rate_floor must be at most 100%",
        ));
    }
    if spec.schema.is_some_and(|schema| !schema.supports(schema.provides)) {
        return Err(invalid("the range in `schema.requires` must include the version in `schema.provides`"));
    }
    if rollback.crash_limit == 0 || rollback.keep == 0 {
        return Err(invalid("rollback.crash_limit and rollback.keep must be at least 1"));
    }
    Ok(())
}

fn check_strategy(deploy: &DeployRules) -> Result<(), Rejection> {
    let is_canary = deploy.strategy == Strategy::Canary;
    if !is_canary && (!deploy.canary.is_empty() || deploy.sticky.is_some()) {
        return Err(invalid("`deploy.canary` needs `deploy.strategy = \"canary\"`"));
    }
    if is_canary && !(1..=MAX_CANARY_STEPS).contains(&deploy.canary.len()) {
        return Err(invalid(format!("a canary must have 1 to {MAX_CANARY_STEPS} steps")));
    }
    let weights = || deploy.canary.iter().map(|step| step.weight);
    if !weights().all(|weight| (1..=99).contains(&weight)) || !weights().is_sorted_by(|a, b| a < b) {
        return Err(invalid(
            "canary step weights must be from 1 to 99 percent and must increase with each step",
        ));
    }
    if deploy.sticky.as_ref().is_some_and(|cookie| !is_cookie_name(cookie)) {
        return Err(invalid("deploy.canary.sticky must be a cookie name of at most 64 characters"));
    }
    Ok(())
}

pub(super) fn maintenance(maintenance: &Maintenance) -> Result<(), Rejection> {
    let Maintenance { message, retry_after } = maintenance;
    let is_valid = |text: &String| {
        !text.trim().is_empty()
            && text.chars().count() <= MAX_MESSAGE_CHARS
            && !text.chars().any(char::is_control)
    };
    if !message.as_ref().is_none_or(is_valid) {
        return Err(invalid(format!(
            "the message must be 1 to {MAX_MESSAGE_CHARS} characters long and must not contain control characters such as line breaks"
        )));
    }
    if !(1..=86_400).contains(retry_after) {
        return Err(invalid(format!("the Retry-After delay must be 1 to 86400 seconds, not {retry_after}")));
    }
    Ok(())
}

pub(super) fn instances(process: &str, n: u32) -> Result<(), Rejection> {
    if (1..=MAX_PROCESS_INSTANCES).contains(&n) {
        return Ok(());
    }
    Err(invalid(format!("process {process:?} must have 1 to {MAX_PROCESS_INSTANCES} instances, not {n}")))
}

pub(super) fn variables(variables: &Variables) -> Result<(), Rejection> {
    for (name, value) in variables {
        if !is_variable_name(name) {
            return Err(invalid(format!(
                "the variable name {name:?} may contain only letters, digits and `_`, and must not start with a digit"
            )));
        }
        if value.0.contains('\0') {
            return Err(invalid(format!(
                "the value of {name} contains a NUL byte, which is not allowed in environment variables"
            )));
        }
    }
    total_size(variables.iter())
}

/// Validates a single secret. [`total_size`] checks the combined size of all secrets.
pub(super) fn secret(name: &str, form: SecretForm, value: &Redacted) -> Result<(), Rejection> {
    match form {
        SecretForm::Variable => variables(&[(name.to_owned(), value.clone())].into()),
        SecretForm::File => {
            if is_secret_name(name) {
                return total_size([(&name.to_owned(), value)].into_iter());
            }
            Err(secret_name_error(name))
        }
    }
}

/// Checks that an application's variables and secrets fit in one log entry.
pub(super) fn total_size<'a>(
    values: impl Iterator<Item = (&'a String, &'a Redacted)>,
) -> Result<(), Rejection> {
    let total: usize = values.map(|(name, value)| name.len() + value.0.len()).sum();
    if total > MAX_VARIABLES_BYTES {
        return Err(invalid(format!(
            "the variables total {total} bytes, but the limit is {MAX_VARIABLES_BYTES}"
        )));
    }
    Ok(())
}
