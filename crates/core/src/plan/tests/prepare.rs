//! Tests for builds and release commands.

use super::{Cluster, bundle, web_spec, with_first_release};
use crate::command::{Command, Observation};
use crate::model::{
    Artifact, ArtifactKind, BuildOptions, DeploymentId, Exit, InstanceId, NodeFacts, NodeId, ObservedState,
    Phase, ProcessSpec, Redacted, ReleaseCommand, ReleaseId, RuntimeKind, Source, Spec,
};
use crate::nodes::assignment::assignment;
use crate::version::FORMAT_0_16;

const N1: NodeId = NodeId(1);

pub(super) fn build_source(digest: char) -> Source {
    Source::Build {
        context: Artifact::bundle(digest.to_string().repeat(64), 1),
        dockerfile: "Dockerfile".to_owned(),
        timeout: 60_000,
        options: Default::default(),
    }
}

fn image(digest: char) -> Artifact {
    let kind = ArtifactKind::Image {
        id: format!("sha256:{}", digest.to_string().repeat(64)),
        total_bytes: 1_000,
        architecture: None,
    };
    Artifact { digest: digest.to_string().repeat(64), bytes: 10, kind }
}

#[test]
fn image_keeps_its_age_until_it_is_rebuilt() {
    let mut cluster = Cluster::with_containers();
    let newest = |cluster: &Cluster| *cluster.state.deployments.keys().next_back().unwrap();
    let built_at = |cluster: &Cluster| {
        cluster.state.image_built_at(cluster.state.releases.values().next_back().unwrap())
    };
    let cancel = |cluster: &mut Cluster| {
        cluster.write(Command::Cancel { deployment: newest(cluster), basis: None });
        cluster.plan();
        cluster.now += 10;
    };
    let build = |cluster: &mut Cluster, source, digest| {
        cluster.deploy_with(source, web_spec(1));
        cluster.plan();
        assert_eq!(built_at(cluster), None);
        cluster.now += 10;
        cluster.report_built(cluster.state.deployments[&newest(cluster)].builder.unwrap().0, digest);
        let time = cluster.now;
        cancel(cluster);
        Some(time)
    };
    let first_time = build(&mut cluster, build_source('a'), '1');
    let first = newest(&cluster);
    for _ in 0..60 {
        cluster.write(Command::Redeploy { deployment: newest(&cluster), no_rollback: false, basis: None });
        cancel(&mut cluster);
    }
    assert!(!cluster.state.deployments.contains_key(&first));
    assert_eq!(built_at(&cluster), first_time);
    cluster.observe(N1, Observation::Artifact { digest: image('1').digest, stored: false });
    build(&mut cluster, build_source('a'), '2');
    assert_eq!(built_at(&cluster), first_time, "the layers came from the cache");

    let mut source = build_source('a');
    let Source::Build { options, .. } = &mut source else { panic!() };
    options.rebuild = true;
    assert_eq!(build(&mut cluster, source, '3'), built_at(&cluster));
}

#[test]
fn deployment_builds_only_if_an_input_of_the_image_has_changed() {
    fn set(spec: &mut Spec, name: &str) {
        spec.variables.insert(name.to_owned(), Redacted("new".to_owned()));
    }
    type Change = fn(&mut Cluster, &mut BuildOptions, &mut Spec);
    let cases: [(&str, bool, Change); 10] = [
        ("nothing", false, |_, _, _| {}),
        ("a port", false, |_, _, spec| spec.processes.get_mut("web").unwrap().port = Some(81)),
        ("a variable", false, |_, _, spec| set(spec, "LEVEL")),
        ("a build secret", true, |_, _, spec| set(spec, "TOKEN")),
        ("the input of a derived build secret", true, |_, _, spec| set(spec, "HOST")),
        ("a derived address", true, |_, _, spec| {
            spec.derived_variables.insert("APP_URL".to_owned(), "${TEMPS_URL}".to_owned());
        }),
        ("an argument", true, |_, options, _| _ = options.args.insert("A".to_owned(), "1".to_owned())),
        ("--rebuild", true, |_, options, _| options.rebuild = true),
        ("a removed image", true, |cluster, _, _| {
            cluster.observe(N1, Observation::Artifact { digest: image('1').digest, stored: false });
        }),
        ("an older environment", false, |cluster, _, _| {
            cluster.state.environments.update_where(|_| true, |e| e.created_in_format = Some(FORMAT_0_16));
        }),
    ];
    for (change_name, builds, change) in cases {
        let (mut cluster, mut source, mut spec) =
            (Cluster::with_containers(), build_source('a'), web_spec(1));
        let Source::Build { options, .. } = &mut source else { panic!() };
        options.secrets = ["TOKEN", "URL"].map(str::to_owned).into();
        spec.variables.insert("HOST".to_owned(), Redacted("old".to_owned()));
        spec.derived_variables.insert("URL".to_owned(), "db://${HOST}".to_owned());
        cluster.deploy_with(source.clone(), spec.clone());
        cluster.plan();
        cluster.report_built(1, '1');
        cluster.write(Command::Cancel { deployment: DeploymentId(1), basis: None });
        cluster.plan();

        let Source::Build { options, .. } = &mut source else { panic!() };
        change(&mut cluster, options, &mut spec);
        cluster.deploy_with(source, spec);
        cluster.plan();
        let expected = if builds { Phase::Building } else { Phase::Stepping };
        assert_eq!((cluster.state.deployments.len(), cluster.phase()), (2, expected), "{change_name}");
    }
}

impl Cluster {
    pub(super) fn with_containers() -> Self {
        let mut cluster = Self::new();
        for node in 1..=3 {
            let facts = NodeFacts { runtime: Some(RuntimeKind::Docker), ..NodeFacts::default() };
            cluster.observe(NodeId(node), Observation::Facts(facts));
        }
        cluster
    }

    pub(super) fn report_built(&mut self, node: u64, digest: char) {
        let deployment = *self.state.deployments.keys().next_back().unwrap();
        self.observe(NodeId(node), Observation::Built { deployment, image: image(digest) });
    }

    pub(super) fn report_stored(&mut self, node: u64, digest: char) {
        let digest = digest.to_string().repeat(64);
        self.observe(NodeId(node), Observation::Artifact { digest, stored: true });
    }

    pub(super) fn report_exit(&mut self, id: u64, exit: Exit) {
        let instance = InstanceId(id);
        let node = self.state.instances[&instance].node;
        let observed = if exit.requested { ObservedState::Gone } else { ObservedState::Exited };
        self.observe(
            node,
            Observation::Instance {
                instance,
                observed,
                endpoint: None,
                attempts: 0,
                last_check: None,
                log_tail: Vec::new(),
                exit: Some(exit),
            },
        );
    }

    pub(super) fn phase(&self) -> Phase {
        self.state.deployments.values().next_back().unwrap().phase
    }

    pub(super) fn failure_cause(&self) -> String {
        let cause = self.state.deployments.values().next_back().unwrap().cause.as_ref();
        cause.map(|cause| cause.describe()).unwrap_or_default()
    }

    /// Deploys a first release and waits until it has succeeded.
    pub(super) fn deploy_first_release(mut self) -> Self {
        let runs_containers = self.state.nodes[&N1].facts.runtime == Some(RuntimeKind::Docker);
        self.deploy_with(if runs_containers { build_source('a') } else { bundle('a') }, web_spec(1));
        if runs_containers {
            self.plan();
            self.report_built(1, 'b');
            self.report_stored(2, 'b');
        }
        self.plan();
        self.report_ready(1);
        self.plan();
        self.ack_routing_tables();
        self.plan();
        self.now += 120_000;
        self.plan();
        assert_eq!(self.phase(), Phase::Succeeded);
        self
    }
}

#[test]
fn builds_image_once_and_replicates_it_before_starting() {
    let mut cluster = Cluster::with_containers();
    cluster.report_stored(2, 'a');
    cluster.deploy_with(build_source('a'), web_spec(1));
    assert_eq!(cluster.plan(), ["build on n2"], "n2 already has the source");
    assert_eq!(cluster.phase(), Phase::Building);
    let n2_assignment = assignment(&cluster.state, NodeId(2));
    assert_eq!(n2_assignment.builds.len(), 1);
    assert!(assignment(&cluster.state, N1).builds.is_empty());
    assert!(n2_assignment.artifacts.contains_key(&"a".repeat(64)), "the source is kept while it is needed");
    cluster.report_built(2, 'b');
    assert_eq!(cluster.plan(), ["start 0 on n2"]);
    cluster.report_ready(1);
    assert_eq!(cluster.plan(), [""; 0], "the instance gets no traffic until a second node has the image");
    assert!(assignment(&cluster.state, N1).artifacts.contains_key(&"b".repeat(64)));
    cluster.report_stored(1, 'b');
    assert_eq!(cluster.plan(), ["proceed", "admit i1"]);
    // Deploying the same source again changes nothing.
    let (project, environment) = ("shop".to_owned(), "production".to_owned());
    let count_before = cluster.state.deployments.len();
    cluster.write(Command::Deploy {
        project,
        environment,
        source: build_source('a'),
        spec: web_spec(1),
        supersede: false,
        upload_time: None,
        build_of: None,
        turn: None,
        no_rollback: false,
        basis: None,
    });
    assert_eq!(cluster.state.deployments.len(), count_before);
}

#[test]
fn replaces_lost_builder_and_ignores_its_late_image() {
    let mut cluster = Cluster::with_containers();
    cluster.deploy_with(build_source('a'), web_spec(1));
    assert_eq!(cluster.plan(), ["build on n1"]);
    cluster.write(Command::Liveness { lost: vec![N1], returned: vec![] });
    assert_eq!(cluster.plan(), ["build on n2"]);
    cluster.report_built(1, 'c');
    assert_eq!(cluster.state.releases.values().next().unwrap().artifact, None);
    cluster.report_built(2, 'b');
    // The only node that has the image is also lost, so the image is rebuilt.
    cluster.write(Command::Liveness { lost: vec![NodeId(2)], returned: vec![] });
    assert_eq!(cluster.plan(), ["build on n3"]);
    cluster.report_built(3, 'd');
    assert_eq!(cluster.plan(), ["proceed", "start 0 on n3"], "one copy is enough if only one node is left");
}

#[test]
fn failed_or_timed_out_build_changes_nothing() {
    for times_out in [false, true] {
        let mut cluster = Cluster::with_containers().deploy_first_release();
        let ids_before: Vec<_> = cluster.serving_ids();
        cluster.deploy_with(build_source('e'), web_spec(3));
        cluster.plan();
        if times_out {
            cluster.now += 60_000 + 600_000;
        } else {
            let deployment = *cluster.state.deployments.keys().next_back().unwrap();
            let builder = cluster.state.deployments[&deployment].builder.unwrap();
            cluster.observe(
                builder,
                Observation::BuildFailed {
                    deployment,
                    reason: "the step `RUN make` ended with exit code 2".to_owned(),
                    log_tail: vec!["no rule".to_owned()],
                    out_of_memory: false,
                },
            );
        }
        assert_eq!(cluster.plan(), ["revert", "rolled_back"]);
        assert!(cluster.failure_cause().starts_with("the build on n"), "{}", cluster.failure_cause());
        assert_eq!(cluster.serving_ids(), ids_before);
        assert_eq!(cluster.plan(), [""; 0]);
    }
}

#[test]
fn repairs_previous_release_during_build() {
    let mut cluster = Cluster::with_containers().deploy_first_release();
    cluster.deploy_with(build_source('e'), web_spec(1));
    cluster.plan();
    cluster.report_exit(1, Exit { code: Some(1), ..Exit::default() });
    let actions = cluster.plan();
    assert!(actions.contains(&"stop i1".to_owned()) && actions.iter().any(|p| p.starts_with("start 0")));
}

pub(super) fn spec_with_release_command() -> crate::model::Spec {
    let release = Some(ReleaseCommand {
        command: "./migrate".to_owned(),
        timeout: 60_000,
        ..ReleaseCommand::default()
    });
    crate::model::Spec { release, ..web_spec(1) }
}

#[test]
fn release_command_runs_once_before_instances_start() {
    let mut cluster = Cluster::new().deploy_first_release();
    cluster.deploy_with(bundle('c'), spec_with_release_command());
    assert_eq!(cluster.plan(), ["release command on n2"], "the command runs on the least loaded node");
    assert_eq!(cluster.phase(), Phase::Releasing);
    let n2_assignment = assignment(&cluster.state, NodeId(2));
    let instance = &n2_assignment.instances[&InstanceId(2)];
    assert!(instance.run_once && instance.health.is_none() && instance.process.command == "./migrate");
    cluster.report_state(2, ObservedState::Starting);
    assert_eq!(cluster.plan(), [""; 0]);
    cluster.report_exit(2, Exit { code: Some(0), ..Exit::default() });
    let actions = cluster.plan();
    assert_eq!(actions, ["stop i2", "proceed", "start 0 on n3"]);
    let lines: Vec<_> = cluster.state.events.values().map(|e| e.kind.describe()).collect();
    assert!(lines.contains(&"Release command completed".to_owned()), "{lines:?}");
}

#[test]
fn rolls_back_when_release_command_does_not_succeed() {
    let failed_exit = Exit { code: Some(3), log_tail: vec!["no column".to_owned()], ..Exit::default() };
    let external_exit =
        Exit { external_cause: true, error: Some("the engine stopped".to_owned()), ..Exit::default() };
    for (exit, is_node_lost, expected) in [
        (Some(failed_exit), false, "exit code 3"),
        (Some(external_exit), false, "the engine stopped; the command's outcome is unknown"),
        (None, true, "the node was lost; the command's outcome is unknown"),
        (None, false, "timed out after 1m"),
    ] {
        let mut cluster = Cluster::new().deploy_first_release();
        cluster.deploy_with(bundle('c'), spec_with_release_command());
        cluster.plan();
        cluster.report_state(2, ObservedState::Starting);
        match (exit, is_node_lost) {
            (Some(exit), _) => cluster.report_exit(2, exit),
            (None, true) => cluster.write(Command::Liveness { lost: vec![NodeId(2)], returned: vec![] }),
            (None, false) => cluster.now += 60_000,
        }
        let actions = cluster.plan();
        assert!(actions.contains(&"revert".to_owned()), "{actions:?}");
        assert!(!actions.iter().any(|p| p.starts_with("release command")), "{actions:?}");
        assert!(cluster.failure_cause().contains(expected), "{}", cluster.failure_cause());
        if !is_node_lost {
            cluster.report_exit(2, Exit { requested: true, ..Exit::default() });
            cluster.plan();
            assert_eq!(cluster.phase(), Phase::RolledBack);
            assert_eq!(cluster.serving_ids(), [1]);
        }
        let command_run_count = cluster.state.instances.values().filter(|i| i.process == "release").count();
        assert_eq!(command_run_count, 1);
    }
}

#[test]
fn rollback_skips_release_command() {
    let mut cluster = Cluster::new();
    cluster.deploy_with(bundle('c'), spec_with_release_command());
    cluster.plan();
    cluster.report_exit(1, Exit { code: Some(0), ..Exit::default() });
    cluster.plan();
    cluster.report_ready(2);
    cluster.plan();
    cluster.ack_routing_tables();
    cluster.report_exit(1, Exit { requested: true, ..Exit::default() });
    cluster.now += 120_000;
    cluster.plan();
    cluster.now += 120_000;
    cluster.plan();
    assert_eq!(cluster.phase(), Phase::Succeeded);
    cluster.report_stored(1, 'c');
    cluster.deploy_with(bundle('d'), web_spec(1));
    cluster.plan();
    cluster.report_ready(3);
    for _ in 0..4 {
        cluster.plan();
        cluster.ack_routing_tables();
        cluster.now += 200_000;
        cluster.report_exit(2, Exit { requested: true, ..Exit::default() });
    }
    assert_eq!(cluster.phase(), Phase::Succeeded, "{}", cluster.failure_cause());
    let (project, environment) = ("shop".to_owned(), "production".to_owned());
    cluster.write(Command::Rollback { project, environment, to: None, secrets: None, basis: None });
    let actions = cluster.plan();
    assert!(actions[0].starts_with("start 0"), "{actions:?}");
}

#[test]
fn release_with_volumes_starts_all_instances_on_one_node() {
    let mut cluster = Cluster::with_containers().deploy_first_release();
    let mut spec = web_spec(2);
    spec.volumes.insert("data".to_owned(), "/data".to_owned());
    let worker = ProcessSpec { command: "./work".to_owned(), instances: 2, ..ProcessSpec::default() };
    spec.processes.insert("worker".to_owned(), worker);
    cluster.deploy_with(build_source('c'), spec);
    assert_eq!(cluster.plan(), ["build on n2"], "the build runs on the least loaded node");
    cluster.report_built(2, 'd');
    cluster.report_stored(1, 'd');
    let actions = cluster.plan();
    let start_actions: Vec<_> = actions.iter().filter(|action| action.starts_with("start")).collect();
    assert!(start_actions.len() >= 2, "{actions:?}");
    assert!(start_actions.iter().all(|action| action.ends_with("on n2")), "{actions:?}");
}

#[test]
fn exporting_an_image_elsewhere_does_not_move_builds_from_their_cache() {
    let mut cluster = Cluster::with_containers();
    let pulled = Source::Image {
        reference: "app".to_owned(),
        id: format!("sha256:{}", "c".repeat(64)),
        node: NodeId(3),
    };
    let builders = [build_source('a'), pulled, build_source('b')].map(|source| {
        cluster.deploy_with(source, web_spec(1));
        cluster.plan();
        let deployment = *cluster.state.deployments.keys().next_back().unwrap();
        let node = cluster.state.deployments[&deployment].builder.unwrap();
        cluster.observe(
            node,
            Observation::BuildFailed {
                deployment,
                reason: "failed".to_owned(),
                log_tail: Vec::new(),
                out_of_memory: false,
            },
        );
        cluster.plan();
        node
    });
    assert_eq!(builders, [N1, NodeId(3), N1]);
}

#[test]
fn image_runs_only_on_matching_architecture() {
    let arm64 = || Some("arm64".to_owned());
    let mut cluster = Cluster::with_containers();
    let facts = NodeFacts { runtime: Some(RuntimeKind::Docker), arch: arm64(), ..NodeFacts::default() };
    cluster.observe(NodeId(3), Observation::Facts(facts));
    let finish_build = |cluster: &mut Cluster, arch| {
        let mut image = image('b');
        let ArtifactKind::Image { architecture: image_arch, .. } = &mut image.kind else {
            panic!("expected an image artifact")
        };
        *image_arch = arch;
        let deployment = *cluster.state.deployments.keys().next_back().unwrap();
        let node = cluster.state.deployments[&deployment].builder.unwrap();
        cluster.observe(node, Observation::Built { deployment, image });
        cluster.report_stored(1, 'b');
        cluster.report_stored(2, 'b');
    };
    cluster.deploy_with(build_source('a'), web_spec(2));
    cluster.plan();
    finish_build(&mut cluster, arm64());
    cluster.plan();
    let nodes: Vec<_> = cluster.state.instances.values().map(|instance| instance.node).collect();
    assert!(!nodes.is_empty() && nodes.iter().all(|node| *node == NodeId(3)), "{nodes:?}");

    let mut cluster = Cluster::with_containers();
    cluster.deploy_with(build_source('a'), web_spec(1));
    cluster.plan();
    finish_build(&mut cluster, arm64());
    cluster.plan();
    assert_eq!(cluster.phase(), Phase::Failed);
    assert!(
        cluster.failure_cause().contains("built for arm64, but the nodes run amd64"),
        "{}",
        cluster.failure_cause()
    );
}

#[test]
fn bundle_runs_on_arm_nodes_if_there_are_no_others() {
    let placement = |arm_nodes: &[u64]| {
        let mut cluster = Cluster::new();
        for node in arm_nodes {
            let facts = NodeFacts { arch: Some("arm64".to_owned()), ..NodeFacts::default() };
            cluster.observe(NodeId(*node), Observation::Facts(facts));
        }
        cluster.deploy('a');
        cluster.plan()
    };
    assert_eq!(placement(&[1, 2, 3]), ["start 0 on n1", "start 1 on n2", "start 2 on n3"]);
    assert_eq!(placement(&[1, 2]), ["start 0 on n3", "start 1 on n3", "start 2 on n3"]);
}

#[test]
fn nodes_with_instances_prefetch_next_release() {
    let mut cluster = with_first_release();
    cluster.deploy('b');
    let prefetched_release = |cluster: &Cluster, node| {
        let artifacts = assignment(&cluster.state, node).artifacts;
        artifacts.get(&"b".repeat(64)).and_then(|work| work.upcoming_release)
    };
    assert_eq!(prefetched_release(&cluster, NodeId(3)), None, "the deployment has not begun");
    assert_eq!(cluster.plan(), ["start 0 on n1"]);
    assert_eq!(prefetched_release(&cluster, NodeId(3)), Some(ReleaseId(2)));
    cluster.report_state(3, ObservedState::Gone);
    assert_eq!(
        prefetched_release(&cluster, NodeId(3)),
        None,
        "the replacement may be placed on another node"
    );
}
