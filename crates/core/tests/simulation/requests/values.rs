//! A change of a variable that was rolled back does not return unasked.

use temps_core::command::Command;
use temps_core::model::{Phase, Redacted};
use temps_core::releasing::Intent;

use super::{TIMEOUT, rollback, with};
use crate::world::{Behaviour, World};

pub(super) const RESTART: Intent = Intent::Restart { no_rollback: false };

impl World {
    pub(super) fn change_variable(&mut self, name: &str, value: Option<&str>) {
        let (project, environment) = ("shop".to_owned(), "production".to_owned());
        let set = value.map(|value| (name.to_owned(), Redacted(value.to_owned()))).into_iter().collect();
        let remove = Vec::from_iter(value.is_none().then(|| name.to_owned()));
        self.write(Command::SetVariables { project, environment, set, remove }).result().unwrap();
    }

    pub(super) fn finish(&mut self, intent: Intent, accepted: &[&str]) {
        self.submit(intent, accepted);
        self.settle(TIMEOUT);
    }
}

#[test]
fn rolled_back_value_is_refused_until_it_is_corrected_or_accepted() {
    for (good, bad) in [(Some("good"), Some("bad")), (None, Some("bad")), (Some("good"), None)] {
        for is_watched in [false, true] {
            let mut world = World::after([with(|spec| spec.rollback.watch = 60_000)]);
            if good.is_some() {
                world.change_variable("MODE", good);
                world.finish(RESTART, &[]);
            }
            world.change_variable("MODE", bad);
            let id = world.submit(RESTART, &[]);
            while world.state.deployments[&id].phase
                < if is_watched { Phase::Watching } else { Phase::Succeeded }
            {
                world.tick();
            }
            world.finish(rollback(None), &[]);
            assert_eq!(world.harms_of(with(|_| {})), ["rolled-back:MODE"], "{bad:?} {is_watched}");
            assert!(world.compare(RESTART).unwrap().refusal().is_some());

            for correction in [good, Some("better")] {
                world.change_variable("MODE", correction);
                assert!(world.harms_of(with(|_| {})).is_empty(), "{correction:?}");
            }
            world.change_variable("MODE", bad);
            world.finish(RESTART, &["rolled-back:MODE"]);
            assert_eq!(world.current().variables.get("MODE").map(|value| value.0.as_str()), bad);
            world.change_variable("MODE", good);
            assert!(world.harms_of(with(|_| {})).is_empty());
        }
    }
}

#[test]
fn rolled_back_value_of_the_file_returns_with_its_code() {
    let newer = || with(|spec| _ = spec.variables.insert("MODE".to_owned(), Redacted("new".to_owned())));
    let mut world = World::after([with(|_| {}), newer()]);
    world.finish(rollback(None), &[]);
    assert!(world.harms_of(newer()).is_empty());
}

#[test]
fn rolled_back_value_is_not_suspected_after_an_automatic_rollback() {
    let mut world = World::after([with(|_| {})]);
    world.change_variable("MODE", Some("new"));
    world.deploy(with(|_| {}), Behaviour::NeverHealthy);
    world.settle(TIMEOUT);
    assert!(world.harms_of(with(|_| {})).is_empty());
}
