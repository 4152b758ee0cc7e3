//! The limits on all instances of an environment together, which depend on the state as well as on the request.

use std::collections::BTreeMap;

use super::{MAX_INSTANCES, MAX_PROCESS_INSTANCES};
use crate::apply::next_values;
use crate::command::{Command, Lifecycle};
use crate::model::{ClusterState, ContainerOptions, Environment, ProcessSpec, Release, Spec, Variables};
use crate::routing::links;
use crate::text;

/// Maximum total size of the variables, secrets, files and options of an environment's instances. They count
/// once per instance, because a server holds a separate copy for each.
const MAX_SETTINGS_BYTES: u64 = 64_000_000;
/// Memory that a string uses in addition to its characters.
const TEXT_OVERHEAD_BYTES: u64 = 48;

#[derive(Default)]
struct Totals {
    instances: u64,
    settings_bytes: u64,
}

/// Checks that a request does not raise an environment's instance count or total settings size above the
/// limit. A request that keeps or lowers a total is accepted, even if that total is already above the limit.
pub(crate) fn check_growth(state: &ClusterState, command: &Command) -> Result<(), String> {
    if let Command::Deploy { project, environment, spec, .. } = command {
        check_release(state, project, state.environment(project, environment), spec)
    } else if let Command::Redeploy { deployment, .. } = command
        && let Some(release) = state.release(state.deployments.get(deployment).map(|d| d.to))
    {
        let project = state.project_of(*deployment).unwrap_or_default();
        check_release(state, project, state.environments.get(&release.environment), &release.spec)
    } else if let Command::Restart { project, environment, .. } = command
        && let Some(environment) = state.environment(project, environment)
        && let Some(release) = crate::releasing::newest_release(state, environment)
    {
        check_release(state, project, Some(environment), &release.spec)
    } else if let Command::Scale { project, environment, instances } = command {
        check_scale(state, state.environment(project, environment), |scale| scale.extend(instances.clone()))
    } else if let Command::Lifecycle(Lifecycle::ResetScale { project, environment, processes }) = command {
        check_scale(state, state.environment(project, environment), |scale| {
            scale.retain(|name, _| !processes.is_empty() && !processes.contains(name));
        })
    } else {
        Ok(())
    }
}

fn check_release(
    state: &ClusterState,
    project: &str,
    environment: Option<&Environment>,
    spec: &Spec,
) -> Result<(), String> {
    let scale = environment.map(|e| e.scale.clone()).unwrap_or_default();
    let before =
        state.release(environment.and_then(|e| e.current)).map(|live| Totals::of_release(live, &scale));
    let (variables, files) = next_values(state, project, environment, spec);
    check_change(&before.unwrap_or_default(), &Totals::new(spec, [&variables, &files], &scale))
}

/// Checks that new instance counts fit the limits with every retained release, not only the live one. The
/// counts stay in effect after a rollback, and a rollback must never be refused for exceeding a limit.
fn check_scale(
    state: &ClusterState,
    environment: Option<&Environment>,
    change: impl FnOnce(&mut BTreeMap<String, u32>),
) -> Result<(), String> {
    let Some(environment) = environment else { return Ok(()) };
    let mut scale = environment.scale.clone();
    change(&mut scale);
    let ids = state.retained_releases_of(environment.id);
    ids.iter().rev().filter_map(|id| state.releases.get(id)).try_for_each(|release| {
        check_change(&Totals::of_release(release, &environment.scale), &Totals::of_release(release, &scale))
            .map_err(|reason| format!("with release {}, which runs or may run again, {reason}", release.id))
    })
}

fn check_change(before: &Totals, after: &Totals) -> Result<(), String> {
    if after.instances > before.instances {
        check_count(after.instances)?;
    }
    if after.settings_bytes <= before.settings_bytes.max(MAX_SETTINGS_BYTES) {
        return Ok(());
    }
    Err(format!(
        "the variables, secrets, files and options of {} instances would take {} in all, but the limit is {}; run fewer instances, or put large values into the image",
        after.instances,
        text::bytes(after.settings_bytes),
        text::bytes(MAX_SETTINGS_BYTES),
    ))
}

pub(super) fn check_count(count: u64) -> Result<(), String> {
    if count <= MAX_INSTANCES {
        return Ok(());
    }
    Err(format!(
        "the processes would have {count} instances in all, but the limit is {MAX_INSTANCES}; lower their counts in temps.toml or with `temps scale`"
    ))
}

/// Caps an instance count at the per-process limit. A count above that limit then gets the per-process error,
/// instead of the less specific error about the total.
pub(super) fn capped(instances: u32) -> u64 {
    instances.min(MAX_PROCESS_INSTANCES).into()
}

impl Totals {
    fn of_release(release: &Release, scale: &BTreeMap<String, u32>) -> Self {
        Self::new(&release.spec, [&release.variables, &release.files], scale)
    }

    fn new(spec: &Spec, values: [&Variables; 2], scale: &BTreeMap<String, u32>) -> Self {
        let values =
            values.into_iter().flatten().chain(&spec.files).flat_map(|(name, value)| [name, &value.0]);
        let paths = spec.volumes.keys().chain(spec.volumes.values()).chain(&spec.disposable);
        let shared_bytes = size(values.chain(paths)) + size(&links::names(spec));
        let mut totals = Self::default();
        for (name, process) in &spec.processes {
            let count = capped(*scale.get(name).unwrap_or(&process.instances));
            totals.instances += count;
            totals.settings_bytes += count * (shared_bytes + process_size(process));
        }
        totals
    }
}

fn process_size(process: &ProcessSpec) -> u64 {
    let ContainerOptions { entrypoint, cap_add, cap_drop, tmpfs, extra_hosts, .. } = &process.container;
    size(entrypoint.iter().flatten().chain([&process.command]).chain(&process.check))
        + size(cap_add.iter().chain(cap_drop).chain(tmpfs.keys()))
        + size(extra_hosts.keys().chain(extra_hosts.values()))
}

fn size<'a>(texts: impl IntoIterator<Item = &'a String>) -> u64 {
    texts.into_iter().map(|text| text.len() as u64 + TEXT_OVERHEAD_BYTES).sum()
}
