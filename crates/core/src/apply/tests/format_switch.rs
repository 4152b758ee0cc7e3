//! Which log format a command gets, and who may switch to a newer one.

use super::previews::deploy_preview;
use super::{Cluster, deploy, spec};
use crate::command::{Command, Entry, LOG_FORMAT, NewToken};
use crate::model::{Grant, Node, NodeId, Role};
use crate::version::{FORMAT_0_17, for_command, switch_before};

fn old_cluster() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.create_projects(&["shop"]);
    for (name, grant) in [
        ("root", Grant::Global(Role::Admin)),
        ("ci", Grant::Global(Role::Deployer)),
        ("owner", Grant::Projects([("shop".to_owned(), Role::Admin)].into())),
    ] {
        let (name, hash) = (name.to_owned(), name.to_owned());
        cluster.write_ok(Command::CreateToken(NewToken { name, hash, grant, ttl: None }));
    }
    cluster.state.version = FORMAT_0_17;
    cluster
}

/// Returns the entry that switches the format, if the command gets one.
fn switch(cluster: &Cluster, actor: &str, command: Command) -> Result<Option<Entry>, String> {
    let (version, clock) = (for_command(&cluster.state, &command).unwrap(), cluster.clock);
    let entry = Entry { version, clock, wall_time: clock, key: None, actor: actor.to_owned(), command };
    switch_before(&cluster.state, &entry).map_err(|rejection| rejection.to_string())
}

fn with_new_feature(mut command: Command) -> Command {
    if let Command::Deploy { spec, .. } = &mut command {
        spec.routes.public = Some(false);
    }
    command
}

#[test]
fn late_request_of_a_node_does_not_switch_the_format_again() {
    let cluster = old_cluster();
    assert!(
        switch(&cluster, "node n3", Command::Upgrade).unwrap_err().contains("already uses log format 22")
    );
    assert_eq!(switch(&cluster, "planner", Command::Upgrade), Ok(None));
}

#[test]
fn accepted_command_of_an_admin_switches_the_format_in_an_entry_of_its_own() {
    let (cluster, actor) = (old_cluster(), "root from 192.0.2.1");
    assert!(switch(&cluster, actor, deploy('a', spec())).unwrap().is_none());
    let entry = switch(&cluster, actor, with_new_feature(deploy('a', spec()))).unwrap().unwrap();
    assert!(matches!(entry.command, Command::Upgrade));
    assert_eq!((entry.version, entry.actor.as_str()), (LOG_FORMAT, actor));
}

#[test]
fn limited_tokens_repositories_and_branches_never_switch_the_format() {
    let cluster = old_cluster();
    let production =
        ["ci", "owner", "repository of shop", "revoked"].map(|actor| (actor, deploy('a', spec())));
    for (actor, command) in production.into_iter().chain([("root", deploy_preview("one", None))]) {
        let reason = switch(&cluster, actor, with_new_feature(command)).unwrap_err();
        assert!(reason.contains("temps cluster upgrade"), "{actor}: {reason}");
    }
}

#[test]
fn refused_command_does_not_switch_the_format() {
    let mut command = with_new_feature(deploy('a', spec()));
    if let Command::Deploy { project, .. } = &mut command {
        "Not A Name!".clone_into(project);
    }
    let reason = switch(&old_cluster(), "root", command).unwrap_err();
    assert!(!reason.contains("temps cluster upgrade"), "{reason}");
}

#[test]
fn chooses_the_format_by_the_versions_of_the_nodes() {
    let mut state = Cluster::new().state;
    let first = state.nodes.get(&NodeId(1)).unwrap().clone();
    let [control_addr, edge_peer, edge_http, version] = [""; 4].map(str::to_owned);
    let update = Command::UpdateNode { node: first.id, control_addr, edge_peer, edge_http, version };
    let commands = [update, deploy('a', spec()), with_new_feature(deploy('a', spec())), Command::Upgrade];
    let (new, newest) = (env!("CARGO_PKG_VERSION"), Some(LOG_FORMAT));
    for (format, versions, expected) in [
        (6, [new, "0.1.0", "0.1.0"], [Some(6), None, None, None]),
        (18, [new, new, "0.15.0"], [Some(18), None, None, Some(22)]),
        (21, [new, "0.17.0", "0.16.0"], [Some(21), None, None, Some(22)]),
        (21, [new; 3], [Some(21), None, None, Some(22)]),
        (22, [new, new, "0.17.0"], [Some(22), Some(22), None, None]),
        (22, [new; 3], [Some(22), Some(22), newest, newest]),
        (LOG_FORMAT, [new; 3], [newest; 4]),
    ] {
        state.version = format;
        for (id, version) in (1..).map(NodeId).zip(versions) {
            state.nodes.insert(id, Node { id, version: version.to_owned(), ..first.clone() });
        }
        let formats = commands.each_ref().map(|command| for_command(&state, command).ok());
        assert_eq!(formats, expected, "format {format} with {versions:?}");
    }
}
