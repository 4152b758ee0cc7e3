//! Tests for what the removal of a project or a node takes with it.

use super::access::{add_user, project_grant, token};
use super::notify::filtered_channel;
use super::{Cluster, deploy, spec};
use crate::command::{Command, DataReport, Lifecycle, VolumeCommand};
use crate::container_data::tests::kept;
use crate::model::{Grant, KeptData, NodeId, Role};

#[test]
fn later_project_of_the_same_name_inherits_no_roles_or_channels() {
    let mut cluster = Cluster::new();
    for name in ["shop", "blog"] {
        let mut command = deploy('a', spec());
        if let Command::Deploy { project, .. } = &mut command {
            name.clone_into(project);
        }
        cluster.succeed(command);
    }
    let both = Grant::Projects(["shop", "blog"].map(|name| (name.to_owned(), Role::Deployer)).into());
    cluster.write_ok(token("ci", project_grant("shop", Role::Deployer), None));
    cluster.write_ok(token("both", both, None));
    cluster.write_ok(add_user("bob", project_grant("shop", Role::Admin)));
    for (name, projects) in [("all", &[][..]), ("both", &["blog", "shop"]), ("only", &["shop"])] {
        cluster.write_ok(Command::AddChannel(filtered_channel(name, projects, &[])));
    }

    cluster.write_ok(Command::Lifecycle(Lifecycle::Remove { project: "shop".to_owned(), environment: None }));
    let actions = crate::plan::plan(&cluster.state, cluster.clock).actions;
    cluster.write_ok(Command::Plan { revision: cluster.state.revision, actions });
    assert!(cluster.state.project("shop").is_none());
    cluster.succeed(deploy('a', spec()));

    let grants = ["ci", "both", "bob"].map(|name| cluster.state.grant_of(name).unwrap().to_string());
    assert_eq!(grants, ["without a role", "deployer in blog", "without a role"]);
    let channels = cluster.state.notifications.channels.values();
    let channels: Vec<_> = channels.map(|c| format!("{} {:?}", c.name, c.projects)).collect();
    assert_eq!(channels, ["all {}", "both {\"blog\"}"]);
}

#[test]
fn node_with_kept_data_is_removed_only_by_force_or_when_the_data_is_given_up() {
    let node = NodeId(2);
    let remove = |force| Command::RemoveNode { node, force };
    let keeping = |data: KeptData| {
        let mut cluster = Cluster::with_three_nodes();
        cluster.write_ok(Command::Volumes(VolumeCommand::Report {
            node,
            report: DataReport::Kept(data.into()),
        }));
        cluster.write_ok(Command::Liveness { lost: vec![node], returned: vec![] });
        cluster
    };
    let data = kept("shop", 1, 10, 10);
    let mut cluster = keeping(data.clone());
    assert!(cluster.write_err(remove(false)).starts_with("n2 keeps /data of shop (production) as v1"));
    cluster.clone().write_ok(remove(true));
    let volume = *cluster.state.kept_volumes.keys().next().unwrap();
    cluster.write_ok(Command::Volumes(VolumeCommand::Remove { project: "shop".to_owned(), volume }));
    cluster.write_ok(remove(false));

    keeping(KeptData { process: None, ..data.clone() }).write_ok(remove(false));
    keeping(KeptData { is_missing: true, ..data }).write_ok(remove(false));
}
