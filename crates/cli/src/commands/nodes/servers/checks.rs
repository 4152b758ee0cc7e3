//! Checks that a machine meets the requirements for a node.

use temps_core::text;
use temps_core::version::major_minor;
use temps_project::names;
use temps_wire::proto::Node;

use super::machine::{Machine, System};
use super::plan::NewNode;
use super::{API_PORT, EDGE_PEER_PORT, Problems};

/// The oldest supported glibc version, which is that of Ubuntu 22.04.
const MIN_GLIBC: (u32, u32) = (2, 35);
const MIN_DOCKER: (u32, u32) = (20, 10);
/// Minimum memory of a node. It is below 512 MB so that a 512 MB machine is accepted: such a machine reports
/// less, because the kernel reserves some memory.
const MIN_MEMORY_BYTES: u64 = 400_000_000;
const MIN_FREE_BYTES: u64 = 2_000_000_000;
const MAX_CLOCK_ERROR_SECONDS: u64 = 120;

pub(super) fn check_new_node(machine: &Machine, problems: &mut Problems) {
    let mut found = system_problems(&machine.system);
    for port in [80, 443, API_PORT, EDGE_PEER_PORT] {
        // Accept ports on which Temps itself listens, because an interrupted run of this command may already
        // have started Temps.
        let is_own =
            |program: &str| machine.temps.version.is_some() && matches!(program, "temps" | "systemd");
        if let Some((_, program)) =
            machine.network.listeners.iter().find(|(used, program)| *used == port && !is_own(program))
        {
            found.push(format!("{program} uses port {port}; stop it, or give it another port"));
        }
    }
    if let Some(key) = machine.temps.config.custom_port() {
        found.push(format!("`{key}` in /etc/temps/server.toml is not an IP address with the usual port; remove it, or set up this machine by hand"));
    }
    let name_error = machine.temps.config.text("name").and_then(|name| names::check("node", name).err());
    found.extend(name_error.map(|error| format!("{error}; correct `name` in /etc/temps/server.toml")));
    for problem in found {
        problems.add(machine.ssh.describe(&problem));
    }
}

pub(super) fn check_is_distinct(node: &NewNode, existing: &[Node], problems: &mut Problems) {
    for other in existing.iter().filter(|_| !node.machine.is_member()) {
        // A node with the same name and the same address is not a conflict. It is this machine, registered by
        // an earlier join that was interrupted.
        let what = match (other.name == node.name, other.control == node.advertised()) {
            (true, false) => "name",
            (false, true) => "address",
            _ => continue,
        };
        let text = format!(
            "the node {0} has the same {what}; if this machine replaces it, run `temps nodes rm {0}` first",
            other.name
        );
        problems.add(node.machine.ssh.describe(&text));
    }
}

fn system_problems(system: &System) -> Vec<String> {
    let mut found = Vec::new();
    if major_minor(&system.glibc) < Some(MIN_GLIBC) || system.architecture.is_empty() {
        found.push(format!(
            "it runs {}; use Debian 12, Ubuntu 22.04 or newer, or set it up by hand",
            system.name
        ));
    } else if !system.missing_programs.is_empty() {
        found.push(format!(
            "it lacks {}; a node needs systemd, apt and iproute2",
            system.missing_programs.join(", ")
        ));
    }
    let unusable_engine = match system.docker.as_deref() {
        Some("snap") => Some("Docker's snap cannot read the files of Temps".to_owned()),
        Some("podman") => Some("its `docker` is Podman".to_owned()),
        Some(version) if major_minor(version) < Some(MIN_DOCKER) => {
            Some(format!("Docker {version} is older than 20.10"))
        }
        _ => None,
    };
    found.extend(
        unusable_engine.map(|reason| format!("{reason}; remove it, and this command installs Docker")),
    );
    if system.memory_bytes < MIN_MEMORY_BYTES {
        found.push(format!(
            "it has only {} of memory; use a larger machine",
            text::bytes(system.memory_bytes)
        ));
    }
    found.extend(disk_problem(system, MIN_FREE_BYTES));
    if system.clock_error_seconds > MAX_CLOCK_ERROR_SECONDS {
        found.push(format!(
            "its clock differs from this computer's by {}, which breaks certificates; run `timedatectl set-ntp true` on the wrong one",
            text::duration(system.clock_error_seconds.saturating_mul(1000))
        ));
    }
    found
}

pub(super) fn disk_problem(system: &System, needed_bytes: u64) -> Option<String> {
    let (free, needed) = (text::bytes(system.free_bytes), text::bytes(needed_bytes));
    (system.free_bytes < needed_bytes)
        .then(|| format!("its disk has {free} free, and needs {needed}; free some space"))
}

#[cfg(test)]
mod tests {
    use super::{System, system_problems};

    fn system() -> System {
        System {
            name: "Some Linux".to_owned(),
            glibc: "2.36".to_owned(),
            architecture: "amd64".to_owned(),
            missing_programs: Vec::new(),
            memory_bytes: 1 << 30,
            free_bytes: 10 << 30,
            clock_error_seconds: 1,
            docker: Some("20.10.24".to_owned()),
        }
    }

    #[test]
    fn unfit_machines_are_refused_with_the_reason() {
        assert!(system_problems(&system()).is_empty());
        for (system, expected) in [
            (System { glibc: "2.31".to_owned(), ..system() }, "it runs Some Linux; use Debian 12"),
            (System { architecture: String::new(), ..system() }, "use Debian 12"),
            (System { missing_programs: vec!["systemd".to_owned()], ..system() }, "lacks systemd"),
            (System { docker: Some("19.03.8".to_owned()), ..system() }, "older than 20.10"),
            (System { docker: Some("snap".to_owned()), ..system() }, "snap"),
            (System { docker: Some("podman".to_owned()), ..system() }, "Podman"),
            (System { memory_bytes: 1 << 28, ..system() }, "of memory"),
            (System { free_bytes: 1 << 30, ..system() }, "free some space"),
            (System { clock_error_seconds: 7200, ..system() }, "by 2h"),
        ] {
            let problems = system_problems(&system);
            assert!(problems.len() == 1 && problems[0].contains(expected), "{problems:?}");
        }
    }
}
