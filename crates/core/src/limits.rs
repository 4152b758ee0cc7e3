//! Limits on the length of each list in a request, and on the number of instances in an environment. They are
//! documented in `docs/reference/limits.md`.
//!
//! A request is checked before it enters the log, because every node must process a log entry, even one that
//! it then rejects. `apply` does not repeat these checks, so that larger entries from earlier versions still
//! replay. `apply` has separate limits for some lists.

mod instances;

pub(crate) use self::instances::check_growth;
use crate::command::{Command, Lifecycle};
use crate::model::{ClusterState, ContainerOptions, MAX_JOBS, Source, Spec};

pub const MAX_PROCESSES: usize = 256;
pub const MAX_PROCESS_INSTANCES: u32 = 1_000;
/// Maximum total number of instances in an environment, across all its processes.
pub const MAX_INSTANCES: u64 = 2_000;
/// Maximum number of entries in most lists, such as domains, variables and secrets.
pub const MAX_NAMES: usize = 2_000;
/// Maximum number of services that are deployed together.
pub const MAX_SERVICES: usize = 50;
/// Maximum number of networks in an allowlist. It is high because a CDN or a CI service can publish several
/// thousand address ranges.
pub const MAX_NETWORKS: usize = 10_000;
/// Maximum total number of hosts under `[routes]`, across all environments of a project.
const MAX_PROJECT_HOSTS: usize = 10_000;
/// Maximum number of earlier cluster domains that are still served. Each can add a host name and a
/// certificate to every environment.
pub(crate) const MAX_FORMER_DOMAINS: usize = 10;
/// Minimum bundle size for incremental uploads. A smaller bundle is faster to send whole, and is never used
/// as the base of an incremental upload.
pub const MIN_BUNDLE_BYTES: u64 = 1 << 20;

/// Checks that no list in a user's request exceeds its limit.
///
/// # Errors
/// A message that names the list and its limit.
pub fn check(state: &ClusterState, command: &Command) -> Result<(), String> {
    if let Command::Deploy { project, environment, source, spec, turn, .. } = command {
        check_spec(spec)?;
        let service_count = turn.as_ref().map_or(0, |turn| turn.after.len() + 1);
        check_list("the list of services", service_count, MAX_SERVICES, "deploy them in several commands")?;
        check_project_hosts(state, project, environment, spec)?;
        if let Source::Build { options, .. } = source {
            check_names([("`build.args`", options.args.len()), ("`build.secrets`", options.secrets.len())])?;
        }
    } else if let Command::Scale { instances, .. } = command {
        check_names([("the list of processes", instances.len())])?;
    } else if let Command::Lifecycle(Lifecycle::ResetScale { processes, .. }) = command {
        check_names([("the list of processes", processes.len())])?;
    } else if let Command::SetVariables { set, remove, .. } = command {
        check_names([set.len(), remove.len()].map(|count| ("the list of variables", count)))?;
    } else if let Command::SetSecrets(change) = command {
        let counts = [change.set.len(), change.remove.len(), change.retire.len(), change.withdraw.len()];
        check_names(counts.map(|count| ("the list of secrets", count)))?;
    }
    check_growth(state, command)
}

/// Checks the length of each list in a release's spec, and the release's total number of instances.
///
/// # Errors
/// A message that names the list and its limit.
pub fn check_spec(spec: &Spec) -> Result<(), String> {
    check_workload(spec)?;
    check_list("[jobs]", spec.jobs.len(), MAX_JOBS, "let one job do the work of several")?;
    check_list(
        "[derived_env]",
        spec.derived_variables.len(),
        crate::derived::MAX_COUNT,
        "remove some of them",
    )?;
    let (routes, advice) = (&spec.routes, "use a wildcard such as \"*.example.com\"");
    check_list("`routes.domains`", routes.domains.len(), MAX_NAMES, advice)?;
    check_list(
        "`routes.redirect_from`",
        routes.options.redirect_from.len(),
        MAX_NAMES,
        "redirect in the application",
    )?;
    check_list("`routes.allow`", routes.options.allow.len(), MAX_NETWORKS, "combine addresses into ranges")?;
    check_names([
        ("[env]", spec.variables.len()),
        ("`secrets.required`", spec.secrets.len()),
        ("[volumes]", spec.volumes.len()),
        ("`storage.disposable`", spec.disposable.len()),
        ("[files]", spec.files.len()),
        ("`placement.require`", spec.placement.required_labels.len()),
    ])?;
    spec.processes.values().try_for_each(|process| {
        let ContainerOptions { cap_add, cap_drop, tmpfs, extra_hosts, .. } = &process.container;
        check_names([
            ("`cap_add`", cap_add.len()),
            ("`cap_drop`", cap_drop.len()),
            ("`tmpfs`", tmpfs.len()),
            ("`extra_hosts`", extra_hosts.len()),
        ])
    })
}

/// Checks a release's number of processes and instances, which determines the planner's workload.
pub(crate) fn check_workload(spec: &Spec) -> Result<(), String> {
    check_list(
        "[processes]",
        spec.processes.len(),
        MAX_PROCESSES,
        "split the application into several projects",
    )?;
    instances::check_count(spec.processes.values().map(|process| instances::capped(process.instances)).sum())
}

/// Checks the total number of hosts across a project's environments. The total is limited because every
/// deployment with a domain must be compared with the hosts of all projects.
fn check_project_hosts(
    state: &ClusterState,
    project: &str,
    environment: &str,
    spec: &Spec,
) -> Result<(), String> {
    let count = |spec: &Spec| spec.routes.domains.len() + spec.routes.options.redirect_from.len();
    let Some(project) = state.project(project).filter(|_| count(spec) > 0) else { return Ok(()) };
    let others = state.environments_of(project.id).filter(|e| e.name != environment);
    let counts = others.filter_map(|other| {
        let claiming = state.open_deployments_of(other.id).map(|d| d.to).chain(other.current);
        claiming.filter_map(|id| Some(count(&state.releases.get(&id)?.spec))).max()
    });
    let total = count(spec) + counts.sum::<usize>();
    check_list("the list of domains in all environments", total, MAX_PROJECT_HOSTS, "use wildcards")
}

fn check_names<const N: usize>(lists: [(&str, usize); N]) -> Result<(), String> {
    lists.into_iter().try_for_each(|(list, count)| check_list(list, count, MAX_NAMES, "remove some of them"))
}

fn check_list(list: &str, count: usize, limit: usize, advice: &str) -> Result<(), String> {
    if count <= limit {
        return Ok(());
    }
    Err(format!("{list} has {count} entries, but the limit is {limit}; {advice}"))
}
