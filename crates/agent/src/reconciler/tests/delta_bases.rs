use std::sync::Arc;
use std::time::{Duration, Instant};

use temps_core::apply::apply;
use temps_core::command::{Command, Entry, LOG_FORMAT, NewNode, Observation};
use temps_core::model::{
    Artifact, ClusterState, NodeFacts, NodeId, Phase, ProcessSpec, RuntimeKind, Source, Spec,
};

use super::Harness;
use crate::testing::digest;

pub(super) fn deploy((project, source): (&str, &str)) -> Command {
    let bytes = if project == "small" { 1_000 } else { 1 << 20 };
    let (context, dockerfile) = (Artifact::bundle(digest(source), bytes), "Dockerfile".to_owned());
    let web = ProcessSpec { command: "./web".to_owned(), instances: 1, ..ProcessSpec::default() };
    Command::Deploy {
        project: project.to_owned(),
        environment: "production".to_owned(),
        source: Source::Build { context, dockerfile, timeout: 60_000, options: Default::default() },
        spec: Spec { processes: [("web".to_owned(), web)].into(), ..Spec::default() },
        supersede: true,
        upload_time: None,
        build_of: None,
        turn: None,
        no_rollback: false,
        basis: None,
    }
}

pub(super) fn state_after(deployments: impl IntoIterator<Item = Command>) -> ClusterState {
    let facts = NodeFacts { runtime: Some(RuntimeKind::Docker), ..NodeFacts::default() };
    let setup = [
        Command::Init { domain: "localhost".to_owned(), token_hash: "00".to_owned() },
        Command::AddNode(NewNode {
            name: "n1".to_owned(),
            control_addr: "n1:7400".to_owned(),
            edge_peer: "n1:7401".to_owned(),
            edge_http: "n1:80".to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            fingerprint: "n1".to_owned(),
            token_hash: None,
        }),
        Command::Report { node: NodeId(1), boot: 1, seq: 1, observations: vec![Observation::Facts(facts)] },
    ];
    let mut state = ClusterState::default();
    for (command, index) in setup.into_iter().chain(deployments).zip(1..) {
        let entry =
            Entry { version: LOG_FORMAT, clock: 0, wall_time: 0, key: None, actor: String::new(), command };
        apply(&mut state, index, &entry).result().expect("a valid command");
    }
    state
}

#[tokio::test]
async fn keeps_the_source_of_a_live_release_for_a_rebuild() {
    let mut harness = Harness::new();
    let mut state = state_after(["a", "b", "c", "d", "e"].map(|source| deploy(("small", source))));
    let id = state.environment("small", "production").unwrap().id;
    state.environments.get_mut(&id).unwrap().current = state.releases.keys().next().copied();
    *harness.ledger.state.lock() = Arc::new(state);
    let (stored_digests, start) = (["a", "b"].map(digest).into(), Instant::now());
    let later = start + Duration::from_secs(100 * 86_400);
    harness.reconciler.track_unused_artifacts(&stored_digests, start);
    harness.reconciler.track_unused_artifacts(&stored_digests, later);
    assert_eq!(harness.reconciler.fetches.expired_digests(later), [digest("b")].into());
}

#[tokio::test]
async fn keeps_the_newest_stored_source_of_each_project_while_the_disk_has_space() {
    let mut harness = Harness::new();
    let deployments =
        [("shop", "a"), ("blog", "b"), ("shop", "c"), ("shop", "d"), ("small", "e")].map(deploy);
    *harness.ledger.state.lock() = Arc::new(state_after(deployments));
    let (stored_digests, start) = (["a", "b", "c", "e"].map(digest).into(), Instant::now());
    harness.reconciler.track_unused_artifacts(&stored_digests, start);
    for now in (1..4).map(|days| start + Duration::from_secs(days * 86_400)) {
        harness.reconciler.track_unused_artifacts(&stored_digests, now);
        assert_eq!(harness.reconciler.fetches.expired_digests(now), ["a", "e"].map(digest).into());
    }
    harness.reconciler.node_monitor.condition.free_disk = Some(1 << 30);
    let now = start + Duration::from_secs(3 * 86_400 + 10);
    harness.reconciler.track_unused_artifacts(&stored_digests, now);
    assert_eq!(harness.reconciler.fetches.expired_digests(now), stored_digests);
}

#[tokio::test]
async fn keeps_the_image_of_the_last_failed_deployment_until_a_later_one_succeeds() {
    use Phase::{Failed, RolledBack, Succeeded};
    for (phases, free_disk, kept) in [
        ([Failed, Failed, Failed, RolledBack, Failed], 5 << 30, Some("d")),
        ([Failed, Failed, Failed, RolledBack, Succeeded], 5 << 30, None),
        ([Failed, Failed, Failed, RolledBack, Failed], 4 << 30, None),
    ] {
        let mut state = state_after(["1", "2", "3", "4", "5"].map(|source| deploy(("small", source))));
        let ids: Vec<_> = state.deployments.keys().copied().collect();
        // The last deployment has no image.
        let images = [Some("a"), Some("b"), Some("c"), Some("d"), None];
        for ((id, phase), image) in ids.iter().zip(phases).zip(images) {
            let deployment = state.deployments.get_mut(id).unwrap();
            (deployment.phase, deployment.started_at) = (phase, Some(0));
            let release = deployment.to;
            state.releases.get_mut(&release).unwrap().artifact =
                image.map(|image| Artifact::bundle(digest(image), 1));
        }
        let mut harness = Harness::new();
        *harness.ledger.state.lock() = Arc::new(state);
        harness.reconciler.node_monitor.condition.free_disk = Some(free_disk);
        let (stored_digests, start) = (["c", "d"].map(digest).into(), Instant::now());
        let later = start + Duration::from_secs(86_400);
        harness.reconciler.track_unused_artifacts(&stored_digests, start);
        harness.reconciler.track_unused_artifacts(&stored_digests, later);
        let expired = harness.reconciler.fetches.expired_digests(later);
        assert_eq!(stored_digests.difference(&expired).next(), kept.map(digest).as_ref(), "{phases:?}");
    }
}
