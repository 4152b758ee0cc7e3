//! Tests for the validation and placement of container deployments.

use super::{Cluster, deploy, rollback, spec, web_mut};
use crate::command::{Command, Observation, Outcome};
use crate::model::{
    Artifact, Exit, InstanceId, NodeFacts, NodeId, ObservedState, Order, ReleaseCommand, RuntimeKind, Source,
    Spec,
};

const GIB: u64 = 1 << 30;

fn docker_facts(free_disk: Option<u64>) -> Observation {
    Observation::Facts(NodeFacts { runtime: Some(RuntimeKind::Docker), free_disk, ..NodeFacts::default() })
}

fn deploy_build(digest: char, spec: Spec) -> Command {
    let context = Artifact::bundle(digest.to_string().repeat(64), 1_200_000);
    deploy_source(
        Source::Build {
            context,
            dockerfile: "Dockerfile".to_owned(),
            timeout: 60_000,
            options: Default::default(),
        },
        spec,
    )
}

fn deploy_image(reference: &str, id: char, node: u64) -> Command {
    let (reference, id) = (reference.to_owned(), format!("sha256:{}", id.to_string().repeat(64)));
    deploy_source(Source::Image { reference, id, node: NodeId(node) }, spec())
}

fn deploy_source(source: Source, spec: Spec) -> Command {
    let (project, environment) = ("shop".to_owned(), "production".to_owned());
    Command::Deploy {
        project,
        environment,
        source,
        spec,
        supersede: false,
        upload_time: None,
        build_of: None,
        turn: None,
        no_rollback: false,
        basis: None,
    }
}

#[test]
fn rejects_invalid_container_specs() {
    type Mutation = fn(&mut Spec);
    let cases: [(&str, Mutation); 12] = [
        (r#"cannot be named "release""#, |s| {
            let web = s.processes.remove("web").unwrap();
            s.processes.insert("release".to_owned(), web);
        }),
        ("a port from 1 to 65535", |s| web_mut(s).port = Some(0)),
        ("at least 6.2MB of memory", |s| web_mut(s).memory = Some(1_000)),
        ("from 0.01 to 1000 cpus", |s| web_mut(s).cpus = Some(1)),
        (r#"order = "stop_first""#, |s| web_mut(s).exclusive = true),
        ("one instance", |s| (web_mut(s).exclusive, web_mut(s).order) = (true, Order::StopFirst)),
        (r#"such as "SIGTERM""#, |s| web_mut(s).stop_signal = Some("TERM; reboot".to_owned())),
        ("remove `check`", |s| web_mut(s).check = Some("./check".to_owned())),
        ("the release command must not be empty", |s| {
            s.release =
                Some(ReleaseCommand { command: " ".to_owned(), timeout: 1, ..ReleaseCommand::default() });
        }),
        ("an absolute path", |s| {
            s.volumes.insert("data".to_owned(), "/var/../etc".to_owned());
        }),
        ("an absolute path", |s| {
            s.volumes.insert("data".to_owned(), "/data:/host".to_owned());
        }),
        ("placement.spread", |s| s.placement.topology_key = String::new()),
    ];
    for (expected, mutate) in cases {
        let mut cluster = Cluster::new();
        cluster.observe(3, docker_facts(None));
        let mut bad_spec = spec();
        mutate(&mut bad_spec);
        let reason = cluster.write_err(deploy_build('a', bad_spec));
        assert!(reason.contains(expected), "{reason:?} should say {expected:?}");
        assert!(cluster.state.projects.is_empty());
    }
}

#[test]
fn rejects_limits_and_volumes_for_local_processes() {
    let mut limited_spec = spec();
    web_mut(&mut limited_spec).memory = Some(GIB);
    let mut volume_spec = spec();
    volume_spec.volumes.insert("data".to_owned(), "/data".to_owned());
    let mut spec_without_command = spec();
    web_mut(&mut spec_without_command).command = String::new();
    for (spec, expected) in [
        (limited_spec, "only containers can enforce"),
        (volume_spec, "volumes need containers"),
        (spec_without_command, "needs a command"),
    ] {
        let reason = Cluster::new().write_err(deploy('a', spec));
        assert!(reason.contains(expected), "{reason:?} should say {expected:?}");
    }
}

#[test]
fn rejects_release_that_no_node_can_run() {
    let mut cluster = Cluster::new();
    assert!(cluster.write_err(deploy_build('a', spec())).contains("no node of this cluster runs containers"));
    cluster.observe(3, docker_facts(None));
    assert!(cluster.write_err(deploy('a', spec())).contains("not local processes"));
    let mut ssd_spec = spec();
    ssd_spec.placement.required_labels.insert("disk".to_owned(), "ssd".to_owned());
    let reason = cluster.write_err(deploy_build('a', ssd_spec));
    assert!(reason.contains("disk=ssd") && reason.contains("n1 (no labels)"), "{reason}");
}

#[test]
fn low_disk_space_rejects_deploy_unless_it_is_a_no_op() {
    let mut cluster = Cluster::new();
    cluster.observe(3, docker_facts(Some(10 * GIB)));
    cluster.succeed(deploy_build('a', spec()));
    cluster.observe(4, docker_facts(Some(64 << 20)));
    let reason = cluster.write_err(deploy_build('b', spec()));
    assert!(reason.starts_with("no space on node n1: a deployment needs 270MB"), "{reason}");
    assert!(matches!(cluster.write(deploy_build('a', spec())).outcome, Outcome::NoChange(_)));
}

#[test]
fn image_is_identified_by_id_not_by_tag() {
    let mut cluster = Cluster::new();
    cluster.observe(3, docker_facts(None));
    cluster.succeed(deploy_image("app:latest", '1', 1));
    // Deploying the same image under another name, from another node, is a no-op. Deploying different content
    // under the same name creates a new release.
    assert!(matches!(cluster.write(deploy_image("app:stable", '1', 2)).outcome, Outcome::NoChange(_)));
    assert!(matches!(cluster.write(deploy_image("app:latest", '2', 1)).outcome, Outcome::Done(_)));
    let sources: Vec<_> = cluster.state.releases.values().map(|r| r.source.describe()).collect();
    assert_eq!(sources, ["image: app:latest = 111111111111", "image: app:latest = 222222222222"]);
}

#[test]
fn rejects_rollback_to_missing_image_and_lists_alternatives() {
    let mut cluster = Cluster::new();
    cluster.observe(3, docker_facts(None));
    cluster.succeed(deploy_image("app:1", '1', 1));
    cluster.succeed(deploy_image("app:2", '2', 1));
    let reason = cluster.write_err(rollback(Some(1)));
    assert!(reason.contains("cannot roll back to #1; deployments it can roll back to: none"), "{reason}");
}

#[test]
fn externally_caused_exit_is_not_counted_as_crash() {
    let mut cluster = Cluster::new();
    cluster.succeed(deploy('a', spec()));
    let environment = cluster.state.environment("shop", "production").unwrap().id;
    let release = cluster.state.environments[&environment].current.unwrap();
    for (id, external_cause, crashes) in [(1, true, 0), (2, false, 1)] {
        cluster.apply_action(crate::command::Action::Start {
            environment,
            deployment: None,
            release,
            process: "web".to_owned(),
            slot: 0,
            node: NodeId(1),
            reason: None,
        });
        let error = Some("its container was removed by somebody else".to_owned());
        cluster.observe(
            10 + id,
            Observation::Instance {
                instance: InstanceId(id),
                observed: ObservedState::Exited,
                endpoint: None,
                attempts: 0,
                last_check: None,
                log_tail: Vec::new(),
                exit: Some(Exit { external_cause, error, ..Exit::default() }),
            },
        );
        assert_eq!(
            cluster.state.environments[&environment].failures.iter().map(|f| f.count).sum::<u32>(),
            crashes
        );
    }
}
