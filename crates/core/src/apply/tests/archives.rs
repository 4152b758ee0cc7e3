//! Asset archives: who collects them, who serves them, and when they go.

use super::{Cluster, deploy, node, spec};
use crate::assets::{ARCHIVES_MAX, RELEASE_BYTES_MAX};
use crate::assignment::assignment;
use crate::command::{Action, Collected, Command, Lifecycle, Made, Observation};
use crate::model::{
    Artifact, EnvironmentId, InstanceId, NodeId, Opaque, Phase, ReleaseId, Seen, Spec, StoredArchive,
};
use crate::plan::plan;
use crate::routes::routes;

const DAY: u64 = 24 * 60 * 60 * 1_000;
const SHOP: EnvironmentId = EnvironmentId(1);

impl Cluster {
    fn report(&mut self, observation: Observation) {
        self.see(self.state.index + 10, observation);
    }

    fn instance_is(&mut self, instance: InstanceId, seen: Seen) {
        let (endpoint, last_check, log_tail, exit) = Default::default();
        self.report(Observation::Instance {
            instance,
            seen,
            endpoint,
            attempts: 1,
            last_check,
            log_tail,
            exit,
        });
    }

    fn ready_instance(&mut self, release: ReleaseId) -> InstanceId {
        let (process, node) = ("web".to_owned(), NodeId(1));
        self.act(Action::Start {
            environment: SHOP,
            deployment: None,
            release,
            process,
            slot: 0,
            node,
            why: None,
        });
        let instance = InstanceId(self.state.last.instance);
        self.instance_is(instance, Seen::Ready);
        instance
    }

    fn collectors(&self) -> Vec<InstanceId> {
        self.assigned.instances.iter().filter(|(_, work)| work.archive.is_some()).map(|(id, _)| *id).collect()
    }

    fn collect(&mut self, instance: InstanceId, release: ReleaseId, bytes: u64) {
        let stored = Some(StoredArchive { artifact: Artifact::bundle(digest(release), bytes), files: 3 });
        self.report(Observation::Archived {
            instance,
            collected: Collected { stored, ..Collected::default() },
        });
    }

    /// Deploys another release whose archive has so many bytes. Its instance is gone afterwards.
    fn release_with_assets(&mut self, mut spec: Spec, bytes: u64) -> ReleaseId {
        spec.variables.insert("N".to_owned(), Opaque(self.state.index.to_string()));
        let Made::Deployment(deployment) = self.ok(deploy('a', spec)) else { panic!("no deployment") };
        self.act(Action::Begin { deployment });
        let release = self.state.deployments.get(&deployment).unwrap().to;
        let instance = self.ready_instance(release);
        self.collect(instance, release, bytes);
        self.act(Action::End { deployment, phase: Phase::Succeeded });
        self.instance_is(instance, Seen::Gone);
        release
    }

    fn served_archives(&self) -> Vec<ReleaseId> {
        let table = routes(&self.state, NodeId(1));
        table.routes.of(SHOP)[0].archives.iter().map(|archive| archive.release).collect()
    }

    fn purge(&mut self, release: Option<ReleaseId>) {
        let (project, environment) = ("shop".to_owned(), "production".to_owned());
        self.ok(Command::Lifecycle(Lifecycle::PurgeAssets { project, environment, release }));
    }
}

fn digest(release: ReleaseId) -> String {
    format!("{:064x}", release.0)
}

#[test]
fn one_instance_is_asked_and_the_next_one_if_it_fails_or_the_only_copy_is_lost() {
    let mut cluster = Cluster::new();
    cluster.succeed(deploy('a', spec()));
    let release = ReleaseId(1);
    let [first, failing, second] = [(); 3].map(|()| cluster.ready_instance(release));
    assert_eq!(cluster.collectors(), [first]);
    cluster.instance_is(first, Seen::Exited);
    assert_eq!(cluster.collectors(), [failing]);
    let collected = Collected { stored: None, problem: Some("the disk is full".to_owned()), failed: true };
    cluster.report(Observation::Archived { instance: failing, collected });
    assert_eq!(cluster.collectors(), [second]);
    cluster.collect(second, release, 100);
    cluster.ready_instance(release);
    assert_eq!((cluster.collectors(), cluster.served_archives()), (vec![], vec![release]));

    cluster.ok(Command::CreateJoinToken { hash: "t".to_owned(), ttl: DAY, uses: 1 });
    cluster.ok(Command::AddNode(node("n2", Some("t"))));
    assert_eq!(assignment(&cluster.state, NodeId(2)).artifacts[&digest(release)].holders, [NodeId(1)]);

    cluster.report(Observation::Artifact { digest: digest(release), stored: false });
    let fresh = cluster.ready_instance(release);
    assert_eq!(cluster.collectors(), [fresh], "older instances may hold uploads");
}

#[test]
fn an_archive_goes_seven_days_after_its_release_and_not_while_it_is_current() {
    let mut cluster = Cluster::new();
    let old = cluster.release_with_assets(spec(), 100);
    cluster.clock += 30 * DAY;
    let new = cluster.release_with_assets(spec(), 100);
    let expiring = |cluster: &Cluster, now| -> Vec<_> {
        plan(&cluster.state, now)
            .actions
            .into_iter()
            .filter(|a| matches!(a, Action::ExpireArchive { .. }))
            .collect()
    };
    assert_eq!(expiring(&cluster, cluster.clock + 7 * DAY - 1), []);
    let expire = Action::ExpireArchive { environment: SHOP, release: old };
    assert_eq!(expiring(&cluster, cluster.clock + 100 * DAY), std::slice::from_ref(&expire));
    cluster.act(expire);
    assert_eq!(cluster.served_archives(), [new]);
    assert!(!cluster.assigned.artifacts.contains_key(&digest(old)));
}

#[test]
fn the_oldest_archives_go_at_the_limits_of_size_and_number() {
    for (bytes, kept) in [(RELEASE_BYTES_MAX, 4), (100, ARCHIVES_MAX)] {
        let mut cluster = Cluster::new();
        let mut all: Vec<_> = (0..kept + 2).map(|_| cluster.release_with_assets(spec(), bytes)).collect();
        all.reverse();
        assert_eq!(cluster.served_archives(), all[..kept]);
    }
}

#[test]
fn purged_assets_stay_away_and_turning_archives_off_deletes_them() {
    let mut cluster = Cluster::new();
    let [first, second, third] = [(); 3].map(|()| cluster.release_with_assets(spec(), 100));
    cluster.purge(Some(first));
    cluster.purge(Some(third));
    cluster.ready_instance(third);
    // As in a rollback.
    cluster.ready_instance(first);
    assert_eq!((cluster.collectors(), cluster.served_archives()), (vec![], vec![second]));

    let mut off = spec();
    off.assets.archive = false;
    cluster.release_with_assets(off, 100);
    assert_eq!(cluster.served_archives(), []);
    assert!(!cluster.assigned.artifacts.contains_key(&digest(second)));
}

#[test]
fn assets_of_a_protected_release_are_not_served_with_less_protection() {
    let protected = |allow: &[&str], login: bool| {
        let mut spec = spec();
        spec.routes.options.allow = allow.iter().map(|network| (*network).to_owned()).collect();
        spec.routes.options.basic_auth = login.then(|| "LOGIN".to_owned());
        spec.variables.insert("LOGIN".to_owned(), Opaque("ann:secret".to_owned()));
        spec
    };
    let (office, both) = (["10.0.0.0/8"], ["10.0.0.0/8", "192.0.2.0/24"]);
    for (before, after, is_served) in [
        (protected(&[], true), protected(&[], true), true),
        (protected(&[], false), protected(&office, true), true),
        (protected(&both, false), protected(&office, false), true),
        (protected(&office, false), protected(&["10.1.0.0/16", "10.0.0.7"], false), true),
        (protected(&["10.0.0.0/16"], false), protected(&office, false), false),
        (protected(&[], true), protected(&office, false), false),
        (protected(&office, false), protected(&both, false), false),
        (protected(&office, false), protected(&[], true), false),
    ] {
        let mut cluster = Cluster::new();
        let old = cluster.release_with_assets(before.clone(), 100);
        cluster.release_with_assets(after.clone(), 100);
        assert_eq!(
            cluster.served_archives().contains(&old),
            is_served,
            "{:?} then {:?}",
            before.routes,
            after.routes
        );
    }
}
