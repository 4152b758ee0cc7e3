//! Tests for collecting, serving and expiring asset archives.

use super::{Cluster, deploy, new_node, spec};
use crate::assets::{MAX_ARCHIVES, MAX_RELEASE_BYTES};
use crate::command::{Action, ArchiveResult, Command, Lifecycle, Observation, Resource};
use crate::model::{
    Artifact, EnvironmentId, InstanceId, NodeId, ObservedState, Phase, Redacted, ReleaseId, Spec,
    StoredArchive,
};
use crate::nodes::assignment::assignment;
use crate::plan::plan;
use crate::routing::table_builder::routes;

const DAY: u64 = 24 * 60 * 60 * 1_000;
const SHOP: EnvironmentId = EnvironmentId(1);

impl Cluster {
    fn report(&mut self, observation: Observation) {
        self.observe(self.state.index + 10, observation);
    }

    fn observe_state(&mut self, instance: InstanceId, observed: ObservedState) {
        let (endpoint, last_check, log_tail, exit) = Default::default();
        self.report(Observation::Instance {
            instance,
            observed,
            endpoint,
            attempts: 1,
            last_check,
            log_tail,
            exit,
        });
    }

    fn start_ready_instance(&mut self, release: ReleaseId) -> InstanceId {
        let (process, node) = ("web".to_owned(), NodeId(1));
        self.apply_action(Action::Start {
            environment: SHOP,
            deployment: None,
            release,
            process,
            slot: 0,
            node,
            reason: None,
        });
        let instance = InstanceId(self.state.last_ids.instance);
        self.observe_state(instance, ObservedState::Ready);
        instance
    }

    fn archiving_instances(&self) -> Vec<InstanceId> {
        self.assignment
            .instances
            .iter()
            .filter(|(_, work)| work.archive.is_some())
            .map(|(id, _)| *id)
            .collect()
    }

    fn report_archive(&mut self, instance: InstanceId, release: ReleaseId, bytes: u64) {
        let stored = Some(StoredArchive { artifact: Artifact::bundle(digest(release), bytes), files: 3 });
        self.report(Observation::Archived {
            instance,
            result: ArchiveResult { stored, ..ArchiveResult::default() },
        });
    }

    /// Deploys a new release with an archive of the given size, then removes its instance.
    fn release_with_assets(&mut self, mut spec: Spec, bytes: u64) -> ReleaseId {
        spec.variables.insert("N".to_owned(), Redacted(self.state.index.to_string()));
        let Resource::Deployment(deployment) = self.write_ok(deploy('a', spec)) else {
            panic!("no deployment")
        };
        self.apply_action(Action::Begin { deployment });
        let release = self.state.deployments.get(&deployment).unwrap().to;
        let instance = self.start_ready_instance(release);
        self.report_archive(instance, release, bytes);
        self.apply_action(Action::End { deployment, phase: Phase::Succeeded });
        self.observe_state(instance, ObservedState::Gone);
        release
    }

    fn served_archives(&self) -> Vec<ReleaseId> {
        let table = routes(&self.state, NodeId(1));
        table.routes.get(SHOP)[0].archives.iter().map(|archive| archive.release).collect()
    }

    fn purge(&mut self, release: Option<ReleaseId>) {
        let (project, environment) = ("shop".to_owned(), "production".to_owned());
        self.write_ok(Command::Lifecycle(Lifecycle::PurgeAssets { project, environment, release }));
    }
}

fn digest(release: ReleaseId) -> String {
    format!("{:064x}", release.0)
}

#[test]
fn archives_from_another_instance_after_failure_or_loss() {
    let mut cluster = Cluster::new();
    cluster.succeed(deploy('a', spec()));
    let release = ReleaseId(1);
    let [first, failing, second] = [(); 3].map(|()| cluster.start_ready_instance(release));
    assert_eq!(cluster.archiving_instances(), [first]);
    cluster.observe_state(first, ObservedState::Exited);
    assert_eq!(cluster.archiving_instances(), [failing]);
    let result = ArchiveResult {
        stored: None,
        problem: Some("the disk is full".to_owned()),
        failed: true,
        home_status: None,
    };
    cluster.report(Observation::Archived { instance: failing, result });
    assert_eq!(cluster.archiving_instances(), [second]);
    cluster.report_archive(second, release, 100);
    cluster.start_ready_instance(release);
    assert_eq!((cluster.archiving_instances(), cluster.served_archives()), (vec![], vec![release]));

    cluster.write_ok(Command::CreateJoinToken { hash: "t".to_owned(), ttl: DAY, uses: 1 });
    cluster.write_ok(Command::AddNode(new_node("n2", Some("t"))));
    assert_eq!(assignment(&cluster.state, NodeId(2)).artifacts[&digest(release)].source_nodes, [NodeId(1)]);

    cluster.report(Observation::Artifact { digest: digest(release), stored: false });
    let new_instance = cluster.start_ready_instance(release);
    assert_eq!(
        cluster.archiving_instances(),
        [new_instance],
        "only a new instance is archived, because older ones may contain user uploads"
    );
}

#[test]
fn archive_expires_seven_days_after_its_release_is_replaced() {
    let mut cluster = Cluster::new();
    let old_release = cluster.release_with_assets(spec(), 100);
    cluster.clock += 30 * DAY;
    let new_release = cluster.release_with_assets(spec(), 100);
    let expiry_actions = |cluster: &Cluster, now| -> Vec<_> {
        plan(&cluster.state, now)
            .actions
            .into_iter()
            .filter(|a| matches!(a, Action::ExpireArchive { .. }))
            .collect()
    };
    assert_eq!(expiry_actions(&cluster, cluster.clock + 7 * DAY - 1), []);
    let expire_action = Action::ExpireArchive { environment: SHOP, release: old_release };
    assert_eq!(expiry_actions(&cluster, cluster.clock + 100 * DAY), std::slice::from_ref(&expire_action));
    cluster.apply_action(expire_action);
    assert_eq!(cluster.served_archives(), [new_release]);
    assert!(!cluster.assignment.artifacts.contains_key(&digest(old_release)));
}

#[test]
fn evicts_oldest_archives_at_size_and_count_limits() {
    for (bytes, kept_count) in [(MAX_RELEASE_BYTES, 4), (100, MAX_ARCHIVES)] {
        let mut cluster = Cluster::new();
        let mut releases: Vec<_> =
            (0..kept_count + 2).map(|_| cluster.release_with_assets(spec(), bytes)).collect();
        releases.reverse();
        assert_eq!(cluster.served_archives(), releases[..kept_count]);
    }
}

#[test]
fn purge_is_permanent_and_disabling_archives_deletes_them() {
    let mut cluster = Cluster::new();
    let [first, second, third] = [(); 3].map(|()| cluster.release_with_assets(spec(), 100));
    cluster.purge(Some(first));
    cluster.purge(Some(third));
    cluster.start_ready_instance(third);
    // Simulate a rollback.
    cluster.start_ready_instance(first);
    assert_eq!((cluster.archiving_instances(), cluster.served_archives()), (vec![], vec![second]));

    let mut no_archive_spec = spec();
    no_archive_spec.assets.archive = false;
    cluster.release_with_assets(no_archive_spec, 100);
    assert_eq!(cluster.served_archives(), []);
    assert!(!cluster.assignment.artifacts.contains_key(&digest(second)));
}

#[test]
fn assets_of_a_protected_release_are_not_served_with_less_protection() {
    let spec_with = |allow: &[&str], login: bool| {
        let mut spec = spec();
        spec.routes.options.allow = allow.iter().map(|network| (*network).to_owned()).collect();
        spec.routes.options.basic_auth = login.then(|| "LOGIN".to_owned());
        spec.variables.insert("LOGIN".to_owned(), Redacted("ann:secret".to_owned()));
        spec
    };
    let (office, two_networks) = (["10.0.0.0/8"], ["10.0.0.0/8", "192.0.2.0/24"]);
    for (before, after, is_served) in [
        (spec_with(&[], true), spec_with(&[], true), true),
        (spec_with(&[], false), spec_with(&office, true), true),
        (spec_with(&two_networks, false), spec_with(&office, false), true),
        (spec_with(&office, false), spec_with(&["10.1.0.0/16", "10.0.0.7"], false), true),
        (spec_with(&["10.0.0.0/16"], false), spec_with(&office, false), false),
        (spec_with(&[], true), spec_with(&office, false), false),
        (spec_with(&office, false), spec_with(&two_networks, false), false),
        (spec_with(&office, false), spec_with(&[], true), false),
    ] {
        let mut cluster = Cluster::new();
        let old_release = cluster.release_with_assets(before.clone(), 100);
        cluster.release_with_assets(after.clone(), 100);
        assert_eq!(
            cluster.served_archives().contains(&old_release),
            is_served,
            "{:?} then {:?}",
            before.routes,
            after.routes
        );
    }
}
