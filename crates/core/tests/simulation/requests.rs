//! What single requests keep, refuse and report.

mod builds;
mod services;
mod values;

use temps_core::command::{Command, Lifecycle, Rejection, Resource};
use temps_core::model::{
    Commit, DeploymentId, NodeId, Origin, Phase, Redacted, Release, RotatedSecrets, Spec, UnsavedData,
    UnsavedKind,
};
use temps_core::releasing::{Comparison, Deploy, GivenSettings, Intent, Request, prepare};
use temps_core::routing::table_builder::routes;
use temps_core::version::{self, FORMAT_0_17, FORMAT_0_18};

use crate::world::{Behaviour, World, spec};

const TIMEOUT: u64 = 20 * 60_000;

fn request(intent: Intent, accepted: &[&str]) -> Request {
    let accepted = accepted.iter().map(|name| (*name).to_owned()).collect();
    Request { project: "shop".to_owned(), environment: "production".to_owned(), intent, accepted, seen: None }
}

fn rollback(to: Option<u64>) -> Intent {
    Intent::Rollback { to: to.map(DeploymentId), secrets: None }
}

fn with(change: impl FnOnce(&mut Spec)) -> Spec {
    let mut spec = spec(1, 1, 0);
    change(&mut spec);
    spec
}

fn protect(spec: &mut Spec) {
    spec.variables.insert("LOGIN".to_owned(), Redacted("ann:secret".to_owned()));
    spec.routes.options.basic_auth = Some("LOGIN".to_owned());
    spec.routes.options.allow = vec!["10.0.0.0/8".to_owned()];
    spec.routes.domains = vec!["shop.test".to_owned()];
    spec.volumes.insert("data".to_owned(), "/data".to_owned());
}

fn commit(number: u64, time: u64, branch: &str) -> Spec {
    let hash = |number: u64| number.to_string().repeat(40);
    let ancestors = vec![hash(number - 1)[..Commit::ANCESTOR_LEN].to_owned()];
    let commit = Commit {
        hash: hash(number),
        reference: branch.to_owned(),
        time: Some(time),
        ancestors,
        ..Commit::default()
    };
    with(|spec| spec.commit = Some(commit))
}

fn from(project: Option<&str>, repository: Option<&str>, directory: Option<&str>) -> Spec {
    let [project, repository, directory] =
        [project, repository, directory].map(|text| text.map(str::to_owned));
    with(|spec| {
        spec.origin =
            Some(Box::new(Origin { has_file: true, project, repository, directory, ..Origin::default() }))
    })
}

impl World {
    /// Starts a cluster in which each of the releases has been deployed in turn.
    fn after(specs: impl IntoIterator<Item = Spec>) -> Self {
        let mut world = World::new(1, 3).with_containers();
        world.tick();
        for spec in specs {
            world.deploy(spec, Behaviour::Good).result().unwrap();
            world.settle(TIMEOUT);
        }
        world
    }

    fn new_code(&mut self, settings: GivenSettings) -> Intent {
        Intent::Deploy(Box::new(Deploy {
            source: Some(self.new_source(Behaviour::Good)),
            settings,
            ..Deploy::default()
        }))
    }

    fn compare(&self, intent: Intent) -> Result<Comparison, Rejection> {
        prepare(&self.state, "sim", &request(intent, &[]))?.comparison
    }

    fn harms_of(&mut self, spec: Spec) -> Vec<String> {
        let intent = self.new_code(GivenSettings::Written(spec));
        self.compare(intent).unwrap().harms.into_iter().map(|harm| harm.name).collect()
    }

    fn submit(&mut self, intent: Intent, accepted: &[&str]) -> DeploymentId {
        let prepared = prepare(&self.state, "sim", &request(intent, accepted)).unwrap();
        assert_eq!(prepared.comparison.unwrap().refusal(), None);
        let Ok(Resource::Deployment(id)) = self.write(prepared.command).result() else {
            panic!("no deployment")
        };
        id
    }

    fn current(&self) -> &Release {
        self.state.release(self.state.environment("shop", "production").unwrap().current).unwrap()
    }

    /// Deploys a release, and runs until it is being watched.
    fn watch(&mut self, mut spec: Spec, behaviour: Behaviour) -> DeploymentId {
        spec.rollback.watch = 60_000;
        let Ok(Resource::Deployment(id)) = self.deploy(spec, behaviour).result() else {
            panic!("no deployment")
        };
        self.run_until_phase(id, Phase::Watching);
        assert_eq!(self.state.deployments[&id].phase, Phase::Watching);
        id
    }

    fn run_until_phase(&mut self, id: DeploymentId, phase: Phase) {
        while self.state.deployments[&id].phase < phase {
            self.tick();
        }
    }

    fn assert_protected_code_of(&self, deployment: u64) {
        let (current, expected) = (self.current(), with(protect));
        assert_eq!(
            current.source,
            self.state.releases[&self.state.deployments[&DeploymentId(deployment)].to].source
        );
        assert_eq!(
            (&current.spec.routes.options.allow, &current.spec.volumes),
            (&expected.routes.options.allow, &expected.volumes)
        );
        assert_eq!(
            (&current.spec.routes.domains, current.spec.routes.options.basic_auth.as_deref()),
            (&expected.routes.domains, Some("LOGIN"))
        );
        assert_eq!(current.variables["LOGIN"].0, "ann:secret");
    }

    fn stop_and_start(&mut self) {
        let (project, environment) = (|| "shop".to_owned(), || "production".to_owned());
        self.write(Command::Lifecycle(Lifecycle::Stop { project: project(), environment: environment() }))
            .result()
            .unwrap();
        self.write(Command::Lifecycle(Lifecycle::Start { project: project(), environment: environment() }))
            .result()
            .unwrap();
        self.settle(TIMEOUT);
    }
}

#[test]
fn request_is_refused_for_each_harm_and_for_nothing_else() {
    let changed = |change: fn(&mut Spec)| with(|spec| (protect(spec), change(spec)).1);
    let linked = |spec: &mut Spec| _ = spec.network.allow.insert("web".to_owned());
    let private = || with(|spec| (linked(spec), spec.routes.public = Some(false)).1);
    let sibling = |author: &str| {
        let mut spec = commit(5, 60, "main");
        spec.commit =
            spec.commit.map(|commit| Commit { hash: "a".repeat(40), author: author.to_owned(), ..commit });
        spec
    };
    let rows: Vec<(Spec, Spec, &[&str])> = vec![
        (with(protect), with(|_| {}), &["no-password", "no-allowlist", "unmount:data"]),
        (
            with(protect),
            changed(|s| s.volumes = [("storage".to_owned(), "/data".to_owned())].into()),
            &["unmount:data"],
        ),
        (with(protect), changed(|s| (s.volumes.clear(), s.disposable = ["/data".to_owned()].into()).1), &[]),
        (with(protect), changed(|s| s.routes.options.allow = vec!["192.0.2.0/24".to_owned()]), &[]),
        (with(protect), changed(|s| s.routes.domains.clear()), &[]),
        (private(), with(|_| {}), &["public-address"]),
        (private(), with(linked), &[]),
        (private(), with(|s| s.routes.public = Some(true)), &[]),
        (with(|_| {}), with(linked), &["no-address"]),
        (with(|_| {}), private(), &[]),
        (commit(5, 50, "main"), commit(2, 20, "main"), &["older-commit"]),
        (commit(5, 50, "main"), commit(2, 20, ""), &["older-commit"]),
        (commit(5, 50, "main"), commit(4, 50, "main"), &["older-commit"]),
        (commit(5, 50, "main"), commit(6, 10, "main"), &[]),
        (commit(5, 50, "main"), commit(5, 50, "main"), &[]),
        (commit(5, 50, "main"), sibling("Bob"), &["drop-commit:5555555"]),
        (commit(5, 50, "main"), sibling(""), &[]),
        (commit(5, 50, "feature"), commit(2, 20, "main"), &[]),
        (commit(5, 50, "v2.0"), commit(8, 80, "v1.9.1"), &["lower-version"]),
        (commit(5, 50, "v2"), commit(2, 20, "v1"), &["lower-version"]),
        (commit(5, 50, "release-2.0"), commit(8, 80, "release-1.0"), &["lower-version"]),
        (commit(5, 50, "v1.9"), commit(8, 80, "v1.10"), &[]),
        (commit(5, 50, "v20.0"), commit(6, 60, "v2.1"), &[]),
        (commit(5, 50, "fix-123"), commit(8, 80, "fix-45"), &[]),
        (from(Some("shop"), None, None), from(Some("blog"), None, None), &["other-application"]),
        (from(Some("blog"), None, None), from(Some("blog"), None, None), &[]),
        (from(None, Some("a"), Some("")), from(None, Some("b"), Some("")), &["other-application"]),
        (from(None, Some("a"), Some("web")), from(None, None, Some("api")), &["other-application"]),
        (from(None, Some("a"), Some("")), from(None, None, Some("")), &[]),
        (from(None, Some("a"), Some("")), from(Some("shop"), Some("b"), Some("app")), &[]),
    ];
    for (row, (live, new, expected)) in rows.into_iter().enumerate() {
        assert_eq!(World::after([live]).harms_of(new), expected, "row {row}");
    }
}

#[test]
fn request_with_recognised_data_is_refused_unless_it_saves_or_names_it() {
    let mut world = World::after([with(|_| {}), with(|_| {})]);
    let instance = world.state.present_instances().next().unwrap().clone();
    let places = vec![UnsavedData { path: "/app/uploads".to_owned(), kind: UnsavedKind::Uploads }];
    let report = temps_core::command::DataReport::Unsaved { instance: instance.id, places };
    world
        .write(Command::Volumes(temps_core::command::VolumeCommand::Report { node: instance.node, report }))
        .result()
        .unwrap();
    assert_eq!(world.harms_of(with(|_| {})), ["discard:/app/uploads"]);
    for intent in [Intent::Restart { no_rollback: false }, rollback(None)] {
        assert!(world.compare(intent).unwrap().refusal().unwrap().contains("/app/uploads"));
    }
    assert!(world.harms_of(with(|s| s.disposable = ["/app".to_owned()].into())).is_empty());
    assert!(
        world
            .harms_of(with(|s| s.volumes = [("files".to_owned(), "/app/uploads".to_owned())].into()))
            .is_empty()
    );
    // The same request repairs an application that is failing.
    let verdict = temps_core::model::Verdict::Failing { severity: 900_000 };
    world.state.releases.get_mut(&instance.release).unwrap().verdict = verdict;
    assert!(world.harms_of(with(|_| {})).is_empty());
}

#[test]
fn request_for_a_reverted_commit_is_older_than_the_revert() {
    let mut world = World::after([commit(2, 20, "main")]);
    let source = Some(world.current().source.clone());
    let revert =
        Deploy { source, settings: GivenSettings::Written(commit(4, 40, "main")), ..Deploy::default() };
    assert_eq!(world.submit(Intent::Deploy(Box::new(revert)), &[]), DeploymentId(1));
    assert_eq!(world.harms_of(commit(3, 30, "main")), ["older-commit"]);
}

#[test]
fn request_without_settings_keeps_those_of_a_failed_first_deployment() {
    let mut world = World::after([]);
    world.deploy(with(protect), Behaviour::NeverHealthy);
    world.settle(TIMEOUT);
    let intent = world.new_code(GivenSettings::Defaults(with(|_| {})));
    let id = world.submit(intent, &[]);
    world.settle(TIMEOUT);
    world.assert_protected_code_of(id.0);
}

#[test]
fn request_that_was_confirmed_for_an_earlier_state_is_refused() {
    let mut world = World::after([with(|_| {}), with(|_| {})]);
    let seen = Some(world.compare(rollback(None)).unwrap().newest_deployment);
    let confirmed = Request { seen, ..request(rollback(None), &[]) };
    assert!(prepare(&world.state, "sim", &confirmed).is_ok());
    world.deploy(with(|_| {}), Behaviour::Good);
    assert!(matches!(prepare(&world.state, "sim", &confirmed), Err(Rejection::Conflict { .. })));
}

#[test]
fn every_kind_of_rollback_keeps_access_data_and_domains() {
    let ways: [fn(&mut World); 5] = [
        |world| {
            world.deploy(with(protect), Behaviour::Good);
            world.settle(TIMEOUT);
            let kept = world.compare(rollback(None)).unwrap().kept;
            assert_eq!(kept, ["the password", "the allowlist", "the domains", "the volume data"]);
            world.submit(rollback(None), &[]);
        },
        |world| {
            world.watch(with(protect), Behaviour::Good);
            world.submit(rollback(None), &[]);
        },
        |world| _ = world.watch(with(protect), Behaviour::Crashes(4_000)),
        |world| {
            let deployment = world.watch(with(protect), Behaviour::Good);
            world.write(Command::Cancel { deployment, basis: None });
            // The planner has not yet begun the rollback.
            assert_eq!(world.harms_of(with(|_| {})).len(), 3);
        },
        |world| {
            let deployment = world.watch(with(protect), Behaviour::Good);
            world.stop_and_start();
            assert_eq!(world.state.deployments[&deployment].phase, Phase::Cancelled);
        },
    ];
    for way in ways {
        let mut world = World::after([with(|_| {})]);
        way(&mut world);
        world.settle(TIMEOUT);
        world.assert_protected_code_of(1);
        world.submit(Intent::Restart { no_rollback: false }, &[]);
        world.settle(TIMEOUT);
        world.assert_protected_code_of(1);
        world.check_final_state();
    }
}

#[test]
fn rollback_in_the_watch_period_brings_back_what_was_removed() {
    let mut world = World::after([with(protect)]);
    world.watch(with(|_| {}), Behaviour::Good);
    world.submit(rollback(None), &[]);
    world.settle(TIMEOUT);
    world.assert_protected_code_of(1);
}

#[test]
fn rollback_after_a_restart_that_changed_nothing_leaves_the_restarted_code() {
    let restart_after = |specs: &[Spec]| {
        let mut world = World::after(specs.to_vec());
        world.watch(with(|_| {}), Behaviour::Good);
        let id = world.submit(Intent::Restart { no_rollback: false }, &[]);
        world.run_until_phase(id, Phase::Watching);
        world
    };
    let mut world = restart_after(&[with(|_| {})]);
    world.submit(rollback(None), &[]);
    world.settle(TIMEOUT);
    assert_eq!(world.current().id, world.state.deployments[&DeploymentId(1)].to);
    let rejection = restart_after(&[]).compare(rollback(None)).unwrap_err().to_string();
    assert!(rejection.contains("was only restarted, and no earlier release can be started"), "{rejection}");
}

#[test]
fn rollback_of_a_deployment_that_waits_for_a_rollback_does_not_return_to_the_abandoned_release() {
    let mut world = World::after([with(|_| {}), with(|_| {})]);
    let id = world.submit(rollback(None), &[]);
    world.run_until_phase(id, Phase::Stepping);
    world.deploy(with(|_| {}), Behaviour::Good).result().unwrap();
    world.submit(rollback(None), &[]);
    world.settle(TIMEOUT);
    assert_eq!(world.current().id, world.state.deployments[&DeploymentId(1)].to);
}

#[test]
fn rollback_does_not_return_to_the_release_that_a_superseded_rollback_was_leaving() {
    let mut world = World::after([with(|_| {}), with(|_| {})]);
    let id = world.submit(rollback(None), &[]);
    world.deploy(with(|_| {}), Behaviour::Good).result().unwrap();
    assert_eq!(world.state.deployments[&id].phase, Phase::Superseded);
    let rejection = world.compare(rollback(None)).unwrap_err().to_string();
    assert!(rejection.contains("an earlier rollback was meant to leave"), "{rejection}");
    world.submit(rollback(Some(1)), &[]);
    world.settle(TIMEOUT);
    assert_eq!(world.current().id, world.state.deployments[&DeploymentId(1)].to);
}

#[test]
fn rollback_mounts_the_live_volume_where_the_old_code_expects_it() {
    let volumes = |rows: &[(&str, &str)]| {
        with(|s| s.volumes = rows.iter().map(|(a, b)| ((*a).to_owned(), (*b).to_owned())).collect())
    };
    let mut world = World::after([
        volumes(&[("data", "/data"), ("old", "/files")]),
        volumes(&[("data", "/var/data"), ("new", "/files")]),
    ]);
    world.submit(rollback(None), &[]);
    world.settle(TIMEOUT);
    assert_eq!(world.current().spec.volumes, volumes(&[("data", "/data"), ("new", "/files")]).volumes);
}

#[test]
fn rollback_restores_an_old_password_only_on_request() {
    let login = |value: &str| {
        with(|s| (protect(s), s.variables.insert("LOGIN".to_owned(), Redacted(value.to_owned()))).0)
    };
    for (secrets, expected) in [(None, "ann:new"), (Some(RotatedSecrets::Restore), "ann:old")] {
        let mut world = World::after([login("ann:old"), login("ann:new")]);
        world.submit(Intent::Rollback { to: None, secrets }, &[]);
        world.settle(TIMEOUT);
        assert_eq!(world.current().variables["LOGIN"].0, expected);
    }
}

#[test]
fn rollback_that_would_only_undo_a_protection_says_so() {
    let mut world = World::after([with(|_| {}), with(|_| {})]);
    let source = Some(world.current().source.clone());
    world.submit(
        Intent::Deploy(Box::new(Deploy {
            source,
            settings: GivenSettings::Written(with(protect)),
            ..Deploy::default()
        })),
        &[],
    );
    world.settle(TIMEOUT);
    let error = world.compare(rollback(None)).unwrap_err().to_string();
    assert!(
        error.starts_with("nothing was rolled back: deployment #2") && error.contains("the password"),
        "{error}"
    );
    assert!(world.compare(rollback(Some(2))).unwrap().no_change);
}

#[test]
fn stop_keeps_a_watched_release_if_there_is_no_other() {
    let mut world = World::after([]);
    let deployment = world.watch(with(protect), Behaviour::Good);
    world.stop_and_start();
    assert_eq!(world.state.deployments[&deployment].phase, Phase::Cancelled);
    world.assert_protected_code_of(1);
}

#[test]
fn private_release_does_not_serve_at_the_address_of_the_one_that_it_replaces() {
    let mut world = World::after([with(|_| {})]);
    let deployment = world.watch(with(|s| s.routes.public = Some(false)), Behaviour::Good);
    let public_route = |world: &World| {
        let table = routes(&world.state, NodeId(1));
        table.routes.iter().find(|route| route.hosts.contains(&"shop.localhost".to_owned())).cloned()
    };
    let release = world.state.deployments[&deployment].to;
    let guards = public_route(&world).unwrap().guards;
    assert_eq!(guards.iter().find(|guard| guard.release == release).unwrap().allow, ["none"]);
    world.settle(TIMEOUT);
    assert_eq!(public_route(&world), None);
}

#[test]
fn request_needs_the_new_log_format_only_if_the_old_one_would_get_it_wrong() {
    for (newer, expected) in [(with(|_| {}), FORMAT_0_17), (with(protect), FORMAT_0_18)] {
        let mut world = World::in_format(1, 3, FORMAT_0_17).with_containers();
        world.tick();
        for spec in [with(|_| {}), newer] {
            world.deploy(spec, Behaviour::Good);
            world.settle(TIMEOUT);
        }
        let deploy = world
            .new_code(GivenSettings::Written(Spec { origin: Some(Box::default()), ..commit(2, 2, "main") }));
        let format_of = |intent| {
            let command = prepare(&world.state, "planner", &request(intent, &[])).unwrap().command;
            version::for_command(&world.state, &command).unwrap()
        };
        assert_eq!(
            [deploy, Intent::Restart { no_rollback: false }, rollback(None)].map(format_of),
            [FORMAT_0_17, FORMAT_0_17, expected]
        );
    }
}

#[test]
fn rollback_by_somebody_who_cannot_switch_the_log_format_names_what_it_would_remove() {
    let mut world = World::in_format(1, 3, FORMAT_0_17).with_containers();
    world.tick();
    for spec in [with(|_| {}), with(protect)] {
        world.deploy(spec, Behaviour::Good);
        world.settle(TIMEOUT);
    }
    let harms = ["no-password", "no-allowlist", "unmount:data"];
    assert!(world.compare(rollback(None)).unwrap().harms.iter().map(|harm| &harm.name).eq(harms));
    world.submit(rollback(None), &harms);
    assert_eq!(version::current(&world.state), FORMAT_0_17);
}

#[test]
fn rollback_of_a_deployment_that_hangs_is_not_refused_for_what_it_would_add() {
    let mut world = World::after([with(|_| {})]);
    world.deploy(with(protect), Behaviour::NeverHealthy);
    world.run_until_phase(DeploymentId(2), Phase::Stepping);
    assert_eq!(world.compare(rollback(None)).unwrap().refusal(), None);
}

#[test]
fn rollback_to_a_private_release_keeps_no_domain() {
    let mut world = World::after([with(|s| s.routes.public = Some(false))]);
    world.watch(with(|s| s.routes.domains = vec!["shop.test".to_owned()]), Behaviour::Good);
    world.submit(rollback(None), &[]);
    world.settle(TIMEOUT);
    assert_eq!(world.current().spec.routes, with(|s| s.routes.public = Some(false)).routes);
}
