//! Tests for the first instance that starts on the builder, and for the timings of a deployment.

use super::prepare::build_source;
use super::{Cluster, bundle, deploy_command, web_spec, with_first_release};
use crate::command::{Command, Observation};
use crate::model::{
    Artifact, Deployment, DesiredState, Exit, InstanceId, NodeId, ObservedState, Order, Phase, ProcessSpec,
    Redacted, ReleaseCommand, Schema, Spec, StageDurations, Strategy,
};
use crate::nodes::assignment::{InstanceTask, assignment};
use crate::rollout::metrics::metrics;

const N1: NodeId = NodeId(1);

impl Cluster {
    /// Returns a cluster that runs i1 on n1, where the image for `spec` has just been built.
    fn with_unstored_image(spec: Spec) -> Self {
        let mut cluster = Self::with_containers().deploy_first_release();
        cluster.deploy_with(build_source('c'), spec);
        cluster.plan();
        cluster.report_storing(cluster.deployment().builder.unwrap(), "first");
        cluster
    }

    fn deployment(&self) -> &Deployment {
        self.state.deployments.values().next_back().unwrap()
    }

    fn report_storing(&mut self, node: NodeId, id: &str) {
        let image = Artifact::unstored_image(id.to_owned(), None);
        self.observe(node, Observation::Storing { deployment: self.deployment().id, image });
    }

    fn task(&self, id: u64) -> InstanceTask {
        let id = InstanceId(id);
        assignment(&self.state, self.state.instances[&id].node).instances[&id].clone()
    }
}

#[test]
fn first_instance_starts_before_the_image_is_stored_and_serves_after_it_is_copied() {
    let mut cluster = Cluster::with_unstored_image(web_spec(2));
    assert_eq!(cluster.plan(), ["start 0 on n1"], "n1 has the build cache, although it is the busiest node");
    assert_eq!(cluster.task(2).artifact, Artifact::unstored_image("first".to_owned(), None));
    assert!(!cluster.task(2).is_proven);
    let copies_early = |node| !assignment(&cluster.state, NodeId(node)).incoming_images.is_empty();
    assert_eq!([1, 2, 3].map(copies_early), [false, true, false], "n2 will keep the second copy");
    cluster.report_ready(2);
    cluster.report_built(1, 'd');
    assert_eq!(cluster.plan(), [""; 0]);
    assert_eq!(cluster.serving_ids(), [1]);
    cluster.report_stored(2, 'd');
    assert_eq!(cluster.plan(), ["proceed", "admit i2", "start 1 on n2"]);
    assert!(cluster.task(3).is_proven, "i2 has passed its checks");
}

#[test]
fn restart_hurries_the_first_checks_only_if_it_repeats_what_is_healthy() {
    let [project, environment] = ["shop", "production"].map(str::to_owned);
    let restart = Command::Restart {
        project: project.clone(),
        environment: environment.clone(),
        no_rollback: false,
        basis: None,
    };
    let set = [("COLOUR".to_owned(), Redacted("red".to_owned()))].into();
    let set_variable = Command::SetVariables { project, environment, set, remove: Vec::new() };
    let is_proven_after = |commands: &[&Command], old_instances: ObservedState| {
        let mut cluster = with_first_release();
        cluster.report_stored(1, 'a');
        commands.iter().for_each(|&command| cluster.write(command.clone()));
        cluster.plan();
        (1..=3).for_each(|id| cluster.report_state(id, old_instances));
        cluster.task(4).is_proven
    };
    assert!(is_proven_after(&[&restart], ObservedState::Ready));
    assert!(!is_proven_after(&[&restart], ObservedState::Unready));
    assert!(!is_proven_after(&[&set_variable, &restart], ObservedState::Ready));
    assert!(!is_proven_after(&[&deploy_command("shop", bundle('b'), web_spec(3))], ObservedState::Ready));
}

#[test]
fn nothing_starts_early_if_it_could_change_data_overlap_or_lack_a_process() {
    let changes: [fn(&mut Spec); 7] = [
        |spec| {
            spec.release = Some(ReleaseCommand {
                command: "migrate".to_owned(),
                timeout: 1_000,
                ..ReleaseCommand::default()
            });
        },
        |spec| spec.schema = Some(Schema { provides: 1, min: 1, max: 1 }),
        |spec| _ = spec.volumes.insert("data".to_owned(), "/data".to_owned()),
        |spec| spec.deploy.strategy = Strategy::Recreate,
        |spec| {
            _ = spec
                .processes
                .insert("cache".to_owned(), ProcessSpec { instances: 1, ..ProcessSpec::default() })
        },
        |spec| spec.processes.get_mut("web").unwrap().order = Order::StopFirst,
        |spec| spec.processes.get_mut("web").unwrap().http = false,
    ];
    for (index, change) in changes.into_iter().enumerate() {
        let mut spec = web_spec(1);
        change(&mut spec);
        assert_eq!(Cluster::with_unstored_image(spec).plan(), [""; 0], "change {index}");
    }
}

#[test]
fn instance_of_a_discarded_image_never_serves() {
    let mut cluster = Cluster::with_unstored_image(web_spec(1));
    cluster.plan();
    cluster.report_ready(2);
    // The builder's server restarts, and its second build gives another image.
    cluster.report_storing(N1, "second");
    assert_eq!(cluster.task(2).instance.desired, DesiredState::Stop);
    assert!(cluster.state.environments.values().all(|e| !e.archives.contains_key(&cluster.deployment().to)));
    cluster.report_exit(2, Exit { requested: true, ..Exit::default() });
    assert_eq!(cluster.plan(), ["start 0 on n1"]);
    assert_eq!(cluster.task(3).artifact, Artifact::unstored_image("second".to_owned(), None));

    cluster.report_built(1, 'd');
    cluster.write(Command::Liveness { lost: vec![N1], returned: vec![] });
    assert!(cluster.plan().iter().any(|action| action.starts_with("build on")));
    cluster.write(Command::Liveness { lost: vec![], returned: vec![N1] });
    assert!(cluster.state.instances[&InstanceId(3)].desired >= DesiredState::Stop);
    assert_eq!(cluster.phase(), Phase::Building);
}

#[test]
fn early_instance_gives_way_to_a_repair_of_the_current_release() {
    let mut cluster = Cluster::with_unstored_image(web_spec(1));
    cluster.plan();
    cluster.report_state(1, ObservedState::Unready);
    assert_eq!(cluster.plan(), ["stop i2", "start 0 on n2"]);
    assert_eq!(Some(cluster.task(3).instance.release), cluster.deployment().from);
}

#[test]
fn early_crash_rolls_back_once_the_image_is_stored_without_waiting_for_the_copy() {
    let mut cluster = Cluster::with_unstored_image(web_spec(1));
    cluster.plan();
    cluster.report_exit(2, Exit { code: Some(1), ..Exit::default() });
    for _ in 0..3 {
        let actions = cluster.plan();
        assert!(!actions.iter().any(|a| a == "revert" || a.starts_with("start")), "{actions:?}");
        cluster.now += 5_000;
    }
    cluster.report_built(1, 'd');
    assert!(cluster.plan().contains(&"revert".to_owned()));
    assert!(cluster.state.can_start(cluster.deployment().to), "its owner can open the release");
    assert_eq!(cluster.failure_cause(), "i2 on n1 ended before it was healthy (exit code 1)");
    assert_eq!(cluster.serving_ids(), [1]);
}

#[test]
fn stages_add_up_to_the_time_until_live() {
    let mut cluster = Cluster::with_containers();
    let (project, environment) = ("shop".to_owned(), "production".to_owned());
    let (source, spec) = (build_source('a'), web_spec(1));
    cluster.write(Command::Deploy {
        project,
        environment,
        source,
        spec,
        supersede: false,
        upload_time: Some(300),
        build_of: None,
        turn: None,
        no_rollback: false,
        basis: None,
    });
    cluster.plan();
    cluster.now += 15_000;
    cluster.report_storing(N1, "first");
    cluster.plan();
    cluster.now += 2_000;
    cluster.report_built(1, 'b');
    cluster.report_stored(2, 'b');
    cluster.plan();
    cluster.now += 4_000;
    cluster.report_ready(1);
    cluster.plan();
    cluster.ack_routing_tables();
    cluster.plan();
    cluster.now += 120_000;
    cluster.plan();
    let expected = StageDurations {
        upload: Some(300),
        queue: Some(0),
        build: Some(15_000),
        copy: Some(2_000),
        release_command: None,
        rollout: Some(4_000),
    };
    assert_eq!((cluster.phase(), cluster.deployment().stage_durations()), (Phase::Succeeded, expected));
    assert_eq!(cluster.deployment().time_to_live(), Some(21_300));
    assert_eq!(metrics(&cluster.state, cluster.deployment()).build_time, expected.build);
}
