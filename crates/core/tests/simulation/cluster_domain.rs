//! The cluster's domain changes while projects are deployed and claim names under its current and former domains.

use rand::RngExt;
use temps_core::command::Command;
use temps_core::routing::domains::{DomainOrigin, names};

use crate::seeds;
use crate::world::{Behaviour, World, spec};

const PROJECTS: [&str; 3] = ["shop", "blog", "bank"];
const DOMAINS: [&str; 4] = ["localhost", "a.test", "b.test", "shop.a.test"];

#[test]
fn changes_never_move_or_drop_a_host() {
    for seed in seeds(0..40) {
        let mut world = World::new(seed, 3);
        for _ in 0..40 {
            let mut expected = names(&world.state);
            let name = DOMAINS[world.rng.random_range(0..DOMAINS.len())].to_owned();
            let [project, label] =
                [(); 2].map(|()| PROJECTS[world.rng.random_range(0..PROJECTS.len())].to_owned());
            match world.rng.random_range(0..6) {
                0 | 1 => world.write(Command::SetClusterDomain { name }),
                2 => {
                    expected.retain(|host, owners| {
                        host.split_once('.').unwrap().1 != name
                            || owners.values().any(|origin| *origin != DomainOrigin::Former)
                    });
                    world.write(Command::ForgetClusterDomain { name })
                }
                3 if world.state.project(&project).is_some() => {
                    let (environment, name) = ("production".to_owned(), format!("{label}.{name}"));
                    world.write(Command::AddDomain { project, environment, name })
                }
                _ => {
                    world.project = project;
                    world.deploy(spec(1, 1, 0), Behaviour::Good)
                }
            };
            world.tick();
            let actual = names(&world.state);
            assert!(actual.values().all(|owners| owners.len() == 1), "seed {seed}: {actual:?}");
            for (host, owners) in expected {
                let is_kept = actual.get(&host).is_some_and(|now| now.keys().eq(owners.keys()));
                assert!(is_kept, "seed {seed}: {host} was lost");
            }
        }
    }
}
