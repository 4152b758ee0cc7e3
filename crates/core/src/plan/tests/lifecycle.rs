//! What is stopped, started and removed.

use super::{Cluster, first_release};
use crate::command::{Command, Lifecycle, Observation};
use crate::model::{InstanceId, NodeId, Phase, Seen};
use crate::routes::routes;

fn names() -> (String, String) {
    ("shop".to_owned(), "production".to_owned())
}

fn stop() -> Command {
    let (project, environment) = names();
    Command::Lifecycle(Lifecycle::Stop { project, environment })
}

fn start() -> Command {
    let (project, environment) = names();
    Command::Lifecycle(Lifecycle::Start { project, environment })
}

fn remove() -> Command {
    Command::Lifecycle(Lifecycle::Remove { project: "shop".to_owned(), environment: None })
}

impl Cluster {
    /// What was withdrawn has answered everything, and is gone.
    fn leave(&mut self, instances: std::ops::RangeInclusive<u64>) {
        self.serve();
        for id in instances {
            let instance = InstanceId(id);
            let node = self.state.instances[&instance].node;
            self.see(node, Observation::Drained { instance });
            assert_eq!(self.plan(), [format!("stop i{id}")]);
            self.sight(id, Seen::Gone);
        }
    }

    fn answer_of_edges(&self) -> Option<String> {
        self.route().maintenance.and_then(|m| m.message)
    }
}

#[test]
fn a_stopped_environment_is_drained_and_runs_nothing_until_it_is_started() {
    let mut cluster = first_release();
    cluster.write(stop());
    assert_eq!(cluster.plan(), ["drain i3", "drain i2", "drain i1"]);
    assert_eq!(cluster.answer_of_edges().as_deref(), Some("This application is stopped."));
    cluster.leave(1..=3);
    cluster.now += 3_600_000;
    assert!(cluster.state.busy().environments().is_empty(), "plans do not spend time on it");
    assert_eq!(cluster.plan(), [""; 0]);
    cluster.write(start());
    assert_eq!(cluster.plan().len(), 3);
    assert_eq!(cluster.answer_of_edges(), None);
}

#[test]
fn whoever_deploys_to_a_stopped_environment_wants_it_to_run() {
    let mut cluster = first_release();
    cluster.write(stop());
    cluster.plan();
    cluster.leave(1..=3);
    cluster.deploy('b');
    assert_eq!(cluster.plan().len(), 3, "nothing has to be replaced, so all start at once");
    assert!(cluster.state.environments.values().all(|e| e.standing.is_open()));
}

#[test]
fn what_is_under_way_ends_with_a_stop() {
    let mut cluster = first_release();
    cluster.deploy('b');
    cluster.plan();
    cluster.write(stop());
    let phases: Vec<_> = cluster.state.deployments.values().map(|d| d.phase).collect();
    assert_eq!(phases, [Phase::Succeeded, Phase::Cancelled]);
    assert!(cluster.plan().contains(&"stop i4".to_owned()));
}

#[test]
fn a_removed_project_is_forgotten_once_nothing_of_it_runs() {
    let mut cluster = first_release();
    cluster.write(remove());
    assert_eq!(cluster.plan(), ["drain i3", "drain i2", "drain i1"]);
    assert!(cluster.answer(start()).unwrap_err().to_string().contains("is being removed"));
    cluster.leave(1..=3);
    cluster.plan();
    let state = &cluster.state;
    assert!(state.projects.is_empty() && state.environments.is_empty() && state.releases.is_empty());
    assert!(state.instances.is_empty() && state.deployments.is_empty());
    assert!(routes(state, NodeId(1)).routes.is_empty());
    cluster.deploy('a');
    assert_eq!(cluster.plan().len(), 3, "the name is free again");
}

#[test]
fn what_runs_on_a_lost_node_keeps_nothing_from_being_removed() {
    let mut cluster = first_release();
    cluster.write(Command::Liveness { lost: vec![NodeId(2)], back: vec![] });
    cluster.write(remove());
    cluster.plan();
    for node in [1, 3] {
        cluster.see(NodeId(node), Observation::Applied { index: cluster.state.index });
    }
    for id in [1, 3] {
        let instance = InstanceId(id);
        cluster.see(cluster.state.instances[&instance].node, Observation::Drained { instance });
        cluster.plan();
        cluster.sight(id, Seen::Gone);
    }
    cluster.plan();
    assert!(cluster.state.environments.is_empty());
}
