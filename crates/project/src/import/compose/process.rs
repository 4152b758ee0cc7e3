//! Imports a service as a process, or as part of the release command.

use std::path::Path;

use temps_core::containers;
use temps_core::model::ContainerOptions;

use super::service::Service;
use super::{health, words};
use crate::import::draft::Draft;
use crate::import::node::Node;
use crate::import::values;

pub(super) fn import_process(draft: &mut Draft, section: &str, service: &Service<'_>, root: &Path) {
    let node = service.node;
    let [entrypoint, command] =
        ["entrypoint", "command"].map(|key| words::read(draft, service.name, &node[key]));
    draft.set_invocation(section, entrypoint.as_deref(), &command.unwrap_or_default(), root);
    let limits = &node["deploy"]["resources"]["limits"];
    draft.set_some(section, "memory", limits["memory"].or(&node["mem_limit"]).parse(values::memory));
    draft.set_some(section, "cpus", limits["cpus"].or(&node["cpus"]).parse(values::cpus));
    draft.set_some(section, "instances", replicas(node).number());
    draft.set_some(section, "user", node["user"].text());
    draft.set_some(section, "stop_signal", node["stop_signal"].text());
    draft.set_some(section, "init", node["init"].flag());
    draft.set_some(section, "shm", node["shm_size"].parse(values::memory));
    for key in ["cap_add", "cap_drop"] {
        draft.extend(section, key, node[key].texts());
    }
    import_tmpfs(draft, section, node);
    // These are checked here, because an error in `temps.toml` would not say which entry is invalid.
    let is_valid = |options: ContainerOptions| containers::check(&options).is_ok();
    for (name, limit) in node["ulimits"].entries() {
        let value = limit["soft"].or(limit).parse(|text| {
            let value: u32 = text.parse().ok()?;
            let ulimits = [(name.to_owned(), value.into())].into();
            is_valid(ContainerOptions { ulimits, ..ContainerOptions::default() }).then_some(value)
        });
        draft.set_some(&format!("{section}.ulimits"), name, value);
        limit["hard"].parse(|text| value.filter(|value| text == value.to_string()));
    }
    for (host, address) in node["extra_hosts"].entries() {
        let address = address.parse(|text| {
            let address = text.trim_matches(['[', ']']);
            let extra_hosts = [(host.to_owned(), address.to_owned())].into();
            is_valid(ContainerOptions { extra_hosts, ..ContainerOptions::default() }).then_some(address)
        });
        draft.set_some(&format!("{section}.extra_hosts"), host, address);
    }
    let grace = &node["stop_grace_period"];
    health::set_shared(draft, ("deploy", "stop_grace"), grace, grace.parse(values::seconds));
    health::import_times(draft, service);
    if !matches!(node["restart"].template(), Some("always" | "unless-stopped")) {
        node["restart"].skip("Temps always restarts a process that exits");
    }
    for key in ["privileged", "devices", "pid", "ipc", "userns_mode", "cgroup_parent"] {
        node[key].skip("it would give the application privileged access to its host");
    }
}

pub(super) fn replicas(service: &Node) -> &Node {
    service["deploy"]["replicas"].or(&service["scale"])
}

fn import_tmpfs(draft: &mut Draft, section: &str, service: &Node) {
    let with_size = |path: &str, size: Option<String>| {
        containers::is_container_path(path)
            .then(|| size.map_or_else(|| path.to_owned(), |size| format!("{path}:{size}")))
    };
    for item in service["tmpfs"].items() {
        let entry = item.parse(|text| {
            let (path, options) = text.split_once(':').unwrap_or((text, ""));
            let (sizes, others): (Vec<_>, Vec<_>) =
                options.split_terminator(',').partition(|option| option.starts_with("size="));
            if !others.is_empty() {
                draft
                    .add_note(format!("The options {} of the tmpfs {path} were skipped.", others.join(", ")));
            }
            let size = sizes
                .first()
                .map(|size| values::memory(&size["size=".len()..]).ok_or(()))
                .transpose()
                .ok()?;
            with_size(path.trim_end_matches('/'), size)
        });
        draft.extend(section, "tmpfs", entry);
    }
    for (path, mount) in
        service["volumes"].entries().filter(|(_, mount)| mount["type"].peek() == Some("tmpfs"))
    {
        let entry = mount["type"].parse(|_| with_size(path, mount["tmpfs"]["size"].parse(values::memory)));
        draft.extend(section, "tmpfs", entry);
    }
}

/// Joins the commands of `jobs` into the release command.
pub(super) fn import_jobs(draft: &mut Draft, jobs: &[&Service<'_>], root: &Path) {
    let has_entrypoint = draft.may_have_entrypoint(root);
    let mut steps = Vec::new();
    for job in jobs {
        let [entrypoint, command] =
            ["entrypoint", "command"].map(|key| words::read(draft, job.name, &job.node[key]));
        let is_appended = has_entrypoint && entrypoint.is_none();
        let line = draft.command_from_words(&[entrypoint, command].map(Option::unwrap_or_default).concat());
        job.node["restart"].mark_used();
        for key in ["ports", "expose"] {
            job.node[key].skip("the release command accepts no connections");
        }
        draft.add_note(format!("{} runs at each deployment, in the release command.", job.name));
        // Where the entry point is kept, a line starts with it, and `"$@"` names it again.
        steps.push(match (is_appended, steps.is_empty()) {
            (true, false) => format!("\"$@\" {line}"),
            (false, true) if has_entrypoint && jobs.len() > 1 => format!("( {line} )"),
            _ => line,
        });
        if is_appended || has_entrypoint && jobs.len() > 1 {
            draft.set("release", "keep_entrypoint", true);
        }
    }
    draft.set_some("release", "command", Some(steps.join(" && ")).filter(|line| !line.is_empty()));
}
