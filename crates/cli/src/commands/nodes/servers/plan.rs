//! Decides the name, the IP address and the setup steps of each new node.

use std::net::{IpAddr, SocketAddr};

use serde_json::{Value, json};
use temps_project::names;

use super::machine::Machine;
use super::{API_PORT, Problems, known_machines};
use crate::commands::Console;
use crate::commands::context::first_free;
use crate::exit::{Code, Failure};
use crate::screen::Table;

pub(super) struct NewNode {
    pub(super) machine: Machine,
    pub(super) name: String,
    pub(super) address: IpAddr,
}

/// A step that prepares a machine before its server starts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    OpenPorts,
    InstallDocker,
    InstallTemps,
}

/// Names each node after its machine's host name. Appends a number if that name is taken, because OS images
/// often give all machines the same host name.
pub(super) fn name_nodes(
    machines: Vec<Machine>,
    addresses: Vec<IpAddr>,
    mut taken: Vec<String>,
    problems: &mut Problems,
) -> Vec<NewNode> {
    let configured: Vec<_> =
        machines.iter().filter_map(|machine| machine.temps.config.text("name")).collect();
    for (index, name) in configured.iter().enumerate() {
        if configured[..index].contains(name) {
            problems
                .add(format!("two machines have `name = \"{name}\"` in /etc/temps/server.toml; change one"));
        }
    }
    taken.extend(configured.into_iter().map(str::to_owned));
    let name_node = |(machine, address): (Machine, IpAddr)| {
        let name = machine
            .temps
            .config
            .text("name")
            .map_or_else(|| free_name(&machine.host_name, &taken), str::to_owned);
        taken.push(name.clone());
        NewNode { machine, name, address }
    };
    machines.into_iter().zip(addresses).map(name_node).collect()
}

fn free_name(host_name: &str, taken: &[String]) -> String {
    let base = host_name.split('.').next().unwrap_or_default().to_lowercase().replace('_', "-");
    let is_usable = base != "localhost"
        && names::check("node", &format!("{base}-99")).and(names::check("node", &base)).is_ok();
    let base = if is_usable { base } else { "node".to_owned() };
    first_free(&base, |name| !taken.iter().any(|other| other == name))
}

impl NewNode {
    /// Returns the API address that this node advertises to other nodes.
    pub(super) fn advertised(&self) -> String {
        SocketAddr::new(self.address, API_PORT).to_string()
    }

    pub(super) fn needs(&self, step: Step) -> bool {
        let Machine { network, system, temps, .. } = &self.machine;
        !self.machine.is_member()
            && match step {
                Step::OpenPorts => network.has_ufw,
                Step::InstallDocker => {
                    system.docker.is_none() && temps.config.text("runtime") != Some("process")
                }
                Step::InstallTemps => true,
            }
    }

    pub(super) fn to_json(&self) -> Value {
        json!({ "machine": self.machine.label(), "name": self.name, "address": self.address, "public": self.machine.network.public })
    }

    fn describe_steps(&self, version: &str, start: &str) -> Vec<String> {
        let steps = [
            (Step::OpenPorts, "open ports in ufw".to_owned()),
            (Step::InstallDocker, "install Docker".to_owned()),
            (Step::InstallTemps, format!("install Temps {version}")),
        ];
        let needed = steps.into_iter().filter(|(step, _)| self.needs(*step)).map(|(_, text)| text);
        needed.chain((!self.machine.is_member()).then(|| start.to_owned())).collect()
    }
}

/// Saves each node's SSH destination and options on this computer, for use by later commands.
pub(super) fn remember(console: &Console, nodes: &[NewNode]) -> Result<(), Failure> {
    known_machines::store(
        &console.settings,
        nodes.iter().map(|node| (node.name.clone(), node.machine.ssh.target.clone())).collect(),
    )
}

/// Prints the result of a dry run. `first_start` names the last step of the first node; for the other nodes,
/// that step is "join". `then` lists the cluster-wide steps that follow once all nodes are set up.
pub(super) fn print(
    console: &mut Console,
    nodes: &[NewNode],
    version: &str,
    first_start: &str,
    then: &[String],
) -> Result<Code, Failure> {
    let (mut table, mut values) = (Table::new(["MACHINE", "NODE", "ADDRESS", "SYSTEM", "STEPS"]), Vec::new());
    for (index, node) in nodes.iter().enumerate() {
        let steps = node.describe_steps(version, if index == 0 { first_start } else { "join" });
        let text = if steps.is_empty() { "none; it is a node already".to_owned() } else { steps.join(", ") };
        table.add_row([
            node.machine.label().to_owned(),
            node.name.clone(),
            node.address.to_string(),
            node.machine.system.name.clone(),
            text,
        ]);
        let mut value = node.to_json();
        value["steps"] = json!(steps);
        values.push(value);
    }
    let then_lines: Vec<_> =
        then.iter().map(|step| format!("Then {}.\n", crate::screen::escape(step))).collect();
    let text =
        format!("{}\n\n{}This was a dry run; nothing was changed.", table.render(), then_lines.concat());
    console.print_result(&json!({ "dry_run": true, "nodes": values, "then": then }), &text)
}

#[cfg(test)]
mod tests {
    use super::free_name;

    #[test]
    fn any_host_name_gives_a_free_node_name() {
        let taken = ["debian".to_owned(), "debian-2".to_owned()];
        for (host_name, expected) in [
            ("Web_1.example.com", "web-1"),
            ("debian", "debian-3"),
            ("localhost.localdomain", "node"),
            ("", "node"),
            (&"x".repeat(63), "node"),
        ] {
            assert_eq!(free_name(host_name, &taken), expected);
        }
    }
}
