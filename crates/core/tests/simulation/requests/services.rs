//! Deployments of several services in order, and of a build that another environment has made.

use temps_core::command::{Command, Rejection, Resource};
use temps_core::model::{DeploymentId, Origin, Phase, Redacted, Release, Source, Spec, Turn};
use temps_core::releasing::{Deploy, GivenSettings, Intent, Request, prepare};

use super::{TIMEOUT, commit, request, with};
use crate::world::{Behaviour, World};

const NAMES: [&str; 3] = ["pricing", "api", "web"];
const GOOD: [Behaviour; 3] = [Behaviour::Good; 3];

fn watched(files: &str, spec: Spec) -> Spec {
    let origin = Origin { has_file: true, watched_files: Some(files.to_owned()), ..Origin::default() };
    Spec { origin: Some(Box::new(origin)), ..spec }
}

impl World {
    fn code(&mut self, spec: Spec, behaviour: Behaviour) -> Deploy {
        let source = Some(self.new_source(behaviour));
        Deploy { source, settings: GivenSettings::Written(spec), ..Deploy::default() }
    }

    /// Returns the deployment, or else the names of the harms or the rejection.
    fn send(&mut self, (project, environment): (&str, &str), deploy: Deploy) -> Result<DeploymentId, String> {
        let (project, environment) = (project.to_owned(), environment.to_owned());
        let request = Request { project, environment, ..request(Intent::Deploy(Box::new(deploy)), &[]) };
        let text = |rejection: Rejection| rejection.to_string();
        let prepared = prepare(&self.state, "sim", &request).map_err(text)?;
        let harms = prepared.comparison.map_err(text)?.harms;
        if !harms.is_empty() {
            return Err(Vec::from_iter(harms.into_iter().map(|harm| harm.name)).join(" "));
        }
        match self.write(prepared.command).result().map_err(text)? {
            Resource::Deployment(id) => Ok(id),
            other => panic!("{other:?} is no deployment"),
        }
    }

    fn send_in_turn(&mut self, project: &str, deploy: Deploy, after: &mut Vec<DeploymentId>, has_more: bool) {
        let turn = Some(Turn { after: after.clone(), has_more, until_live: false });
        after.push(self.send((project, "production"), Deploy { turn, ..deploy }).unwrap());
    }

    fn send_all(&mut self, names: [&str; 3], behaviours: [Behaviour; 3]) -> Vec<DeploymentId> {
        let mut ids = Vec::new();
        for (name, behaviour) in names.into_iter().zip(behaviours) {
            let (deploy, has_more) = (self.code(with(|_| {}), behaviour), ids.len() < 2);
            self.send_in_turn(name, deploy, &mut ids, has_more);
            self.tick();
        }
        ids
    }

    fn with_services() -> Self {
        let mut world = World::after([]);
        world.send_all(NAMES, GOOD);
        world.settle(TIMEOUT);
        world
    }

    fn phases(&self, ids: &[DeploymentId]) -> Vec<Phase> {
        ids.iter().map(|id| self.state.deployments[id].phase).collect()
    }

    fn release_of(&self, id: DeploymentId) -> &Release {
        &self.state.releases[&self.state.deployments[&id].to]
    }

    fn has_instances(&self, id: DeploymentId) -> bool {
        self.state.instances.values().any(|instance| instance.release == self.state.deployments[&id].to)
    }

    fn take_build(&mut self, id: DeploymentId) -> Result<DeploymentId, String> {
        let Release { source, spec, .. } = self.release_of(id).clone();
        let settings = GivenSettings::Written(Spec::clone(&spec));
        let deploy = Deploy { source: Some(source), settings, build_of: Some(id), ..Deploy::default() };
        self.send(("shop", "production"), deploy)
    }

    fn stage(&mut self, deploy: Deploy) -> DeploymentId {
        let id = self.send(("shop", "staging"), deploy).unwrap();
        self.settle(TIMEOUT);
        id
    }

    fn set_in(&mut self, environment: &str, name: &str, value: &str) {
        self.write(Command::SetVariables {
            project: "shop".to_owned(),
            environment: environment.to_owned(),
            set: [(name.to_owned(), Redacted(value.to_owned()))].into(),
            remove: Vec::new(),
        })
        .result()
        .unwrap();
    }
}

#[test]
fn services_are_all_built_first_and_then_replaced_in_turn() {
    let mut world = World::with_services();
    let ids = world.send_all(NAMES, GOOD);
    let deadline = world.now + TIMEOUT;
    while !world.is_settled() {
        world.tick();
        assert!(world.now < deadline, "{:?}", world.phases(&ids));
        for (index, _) in ids.iter().enumerate().filter(|(_, id)| world.has_instances(**id)) {
            assert!(ids.iter().all(|id| world.release_of(*id).artifact.is_some()));
            assert_eq!(world.phases(&ids[..index]), vec![Phase::Succeeded; index]);
        }
    }
    assert_eq!(world.phases(&ids), [Phase::Succeeded; 3]);
    world.check_final_state();
}

#[test]
fn failure_of_a_service_stops_the_rest() {
    use Behaviour::{BuildFails, BuildHangs, Good, NeverHealthy};
    let rows = [
        ([Good, Good, BuildFails], [None, None, Some(false)]),
        ([Good, BuildHangs, Good], [None, Some(false), None]),
        ([NeverHealthy, Good, Good], [Some(false), None, None]),
        ([Good, NeverHealthy, Good], [Some(true), Some(false), None]),
    ];
    for (behaviours, expected) in rows {
        let mut world = World::with_services();
        let ids = world.send_all(NAMES, behaviours);
        world.settle(TIMEOUT);
        let outcomes = ids.iter().zip(world.phases(&ids)).map(|(id, phase)| {
            assert!(phase != Phase::Cancelled || !world.has_instances(*id));
            (phase != Phase::Cancelled).then_some(phase == Phase::Succeeded)
        });
        assert_eq!(Vec::from_iter(outcomes), expected, "{behaviours:?}");
        world.check_final_state();
    }
}

#[test]
fn services_are_cancelled_if_the_last_request_never_arrives() {
    let (mut world, mut ids) = (World::with_services(), Vec::new());
    for name in &NAMES[..2] {
        let deploy = world.code(with(|_| {}), Behaviour::Good);
        world.send_in_turn(name, deploy, &mut ids, true);
    }
    world.settle(TIMEOUT);
    assert_eq!(world.phases(&ids), [Phase::Cancelled; 2]);
    let late = Deploy {
        turn: Some(Turn { after: ids, ..Turn::default() }),
        ..world.code(with(|_| {}), Behaviour::Good)
    };
    assert!(world.send(("web", "production"), late).unwrap_err().contains("repeat the command"));
}

#[test]
fn opposite_orders_do_not_wait_for_each_other() {
    for delay in 0..12 {
        let mut world = World::with_services();
        world.send_all(NAMES, GOOD);
        (0..delay * delay).for_each(|_| world.tick());
        let later = world.send_all(["web", "api", "pricing"], GOOD);
        world.settle(TIMEOUT);
        assert_eq!(world.phases(&later), [Phase::Succeeded; 3], "after {delay}");
        world.check_final_state();
    }
}

#[test]
fn service_is_skipped_only_if_its_watched_files_and_its_settings_are_the_same() {
    let mut world = World::after([watched("one", commit(2, 20, "main"))]);
    let image = world.current().artifact.clone();
    let send = |world: &mut World, spec| {
        let (deploy, mut ids) = (world.code(spec, Behaviour::Good), Vec::new());
        world.send_in_turn("shop", deploy, &mut ids, false);
        world.settle(TIMEOUT);
        (ids[0].0, world.current().artifact == image)
    };
    assert_eq!(send(&mut world, watched("one", commit(3, 30, "main"))), (1, true));
    assert_eq!(world.current().spec.commit.as_ref().unwrap().unchanged_in, ["333333333333"]);

    let mut spec = watched("one", commit(4, 40, "main"));
    spec.variables.insert("MODE".to_owned(), Redacted("new".to_owned()));
    assert_eq!(send(&mut world, spec), (2, true));
    assert_eq!(send(&mut world, watched("two", commit(5, 50, "main"))), (3, false));
}

#[test]
fn taken_build_runs_the_same_image_with_the_values_of_the_target() {
    let mut world = World::after([with(|_| {})]);
    world.set_in("production", "MODE", "live");
    let deploy = world.code(with(|_| {}), Behaviour::Good);
    let staged = world.stage(deploy);
    let id = world.take_build(staged).unwrap();
    assert_eq!(world.release_of(id).artifact, world.release_of(staged).artifact);
    world.settle(TIMEOUT);
    assert_eq!((world.state.deployments[&id].builder, world.phases(&[id])), (None, vec![Phase::Succeeded]));
    assert_eq!(world.current().variables["MODE"].0, "live");
    assert_eq!(world.take_build(staged), Ok(id));

    let source = Some(world.release_of(staged).source.clone());
    let foreign = Deploy { source, build_of: Some(staged), ..world.code(with(|_| {}), Behaviour::Good) };
    assert!(world.send(("blog", "production"), foreign).unwrap_err().contains("deployment #2 of blog"));
    world.check_final_state();
}

#[test]
fn taken_build_is_refused_for_each_value_in_it_that_differs() {
    let origin = Origin { reads_public_variables: true, ..Origin::default() };
    let spec = with(|spec| spec.origin = Some(Box::new(origin)));
    let mut world = World::after([with(|_| {})]);
    let first = world.code(spec.clone(), Behaviour::Good);
    world.stage(first);
    let rows = [("VITE_URL", "a", "b"), ("VITE_NAME", "a", "a"), ("KEY", "a", "b"), ("RUNTIME", "a", "b")];
    for (name, staging, production) in rows {
        world.set_in("staging", name, staging);
        world.set_in("production", name, production);
    }
    let mut deploy = world.code(spec, Behaviour::Good);
    let Some(Source::Build { options, .. }) = &mut deploy.source else { panic!("no build") };
    options.secrets.extend(["KEY".to_owned()]);
    let staged = world.stage(deploy);
    assert_eq!(world.take_build(staged).unwrap_err(), "built-with:KEY built-with:VITE_URL");

    world.set_in("production", "VITE_URL", "a");
    world.set_in("production", "KEY", "a");
    assert!(world.take_build(staged).is_ok());
}

#[test]
fn waiting_service_is_neither_restarted_nor_taken_for_another_request() {
    let (mut world, mut ids) = (World::after([with(|_| {})]), Vec::new());
    let (api, shop) =
        (world.code(with(|_| {}), Behaviour::NeverHealthy), world.code(with(|_| {}), Behaviour::Good));
    world.send_in_turn("api", api, &mut ids, true);
    world.send_in_turn("shop", shop.clone(), &mut ids, false);
    world.tick();
    assert!(matches!(world.compare(super::values::RESTART), Err(Rejection::Conflict { .. })));
    ids.push(world.send(("shop", "production"), shop).unwrap());
    world.settle(TIMEOUT);
    assert_eq!(world.phases(&ids[2..]), [Phase::Succeeded]);
    assert_ne!(world.phases(&ids[1..2]), [Phase::Succeeded]);
}

#[test]
fn taken_build_changes_the_key_of_server_actions_only_once() {
    let spec =
        with(|spec| spec.origin = Some(Box::new(Origin { reads_action_key: true, ..Origin::default() })));
    let mut world = World::after([spec.clone()]);
    let deploy = world.code(spec.clone(), Behaviour::Good);
    let first = world.stage(deploy);
    let harm = world.take_build(first).unwrap_err();
    assert_eq!(harm, "built-with:NEXT_SERVER_ACTIONS_ENCRYPTION_KEY");
    let source = Some(world.release_of(first).source.clone());
    let accepted = Deploy { source, build_of: Some(first), ..world.code(spec.clone(), Behaviour::Good) };
    world.finish(Intent::Deploy(Box::new(accepted)), &[&harm]);
    let environment = |name| world.state.environment("shop", name).unwrap();
    assert_eq!(environment("production").has_keys_of, Some(environment("staging").id));

    let deploy = world.code(spec, Behaviour::Good);
    let second = world.stage(deploy);
    assert!(world.take_build(second).is_ok());
}
