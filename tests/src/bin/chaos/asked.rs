//! What was asked on the command line.

use std::slice::Iter;

use temps_tests::ground::Ground;
use temps_tests::outages::{Fault, Trial};
use temps_tests::trouble::{Context, Result, Trouble};

use crate::every::{Mode, Scenario};

const USAGE: &str = "usage: chaos [--docker] [--rounds N] [--seed S] [--json]\n       chaos [--docker] --at every-event \
    [--mode leader|agent|edge|link] [--of rollout|canary|rollback] [--every N] [--seed S] [--json]\n       \
    chaos [--docker] --machines [--fault NAME] [--follower] [--json]";

/// What was asked.
pub(crate) struct Asked {
    pub(crate) seed: u64,
    pub(crate) ground: Ground,
    pub(crate) when: When,
}

/// When something goes wrong.
pub(crate) enum When {
    /// At moments of chance, in so many rounds.
    ByChance { rounds: u64 },
    /// At every event of a timeline, or at each `every`th.
    EveryEvent { modes: Vec<Mode>, scenarios: Vec<Scenario>, every: usize },
    /// To whole machines, each time in a new cluster.
    Machines(Vec<Trial>),
}

impl Asked {
    pub(crate) fn read(arguments: &[String]) -> Result<Self> {
        let (mut rounds, mut every, mut modes, mut scenarios) = (None, None, None, None);
        let (mut at, mut seed, mut ground) = (false, None, Ground::Processes);
        let (mut machines, mut fault, mut on_leader) = (false, None, true);
        let mut rest = arguments.iter();
        while let Some(argument) = rest.next() {
            match argument.as_str() {
                "--json" => {}
                "--docker" => ground = Ground::Docker,
                "--rounds" => rounds = Some(number(argument, &mut rest)?),
                "--seed" => seed = Some(number(argument, &mut rest)?),
                "--every" => every = Some(number(argument, &mut rest)?),
                "--at" => at = word(argument, &mut rest, |word| (word == "every-event").then_some(true))?,
                "--mode" => modes = Some(vec![word(argument, &mut rest, Mode::named)?]),
                "--of" => scenarios = Some(word(argument, &mut rest, Scenario::named)?),
                "--machines" => machines = true,
                "--follower" => on_leader = false,
                "--fault" => {
                    let named = |word: &str| {
                        Fault::ALL.iter().find(|(name, _)| *name == word).map(|(_, fault)| *fault)
                    };
                    fault = Some(word(argument, &mut rest, named)?);
                }
                _ => return Err(Trouble::new(USAGE)),
            }
        }
        let of_every = every.is_some() || modes.is_some() || scenarios.is_some();
        let of_machines = fault.is_some() || !on_leader;
        let kinds = [at, machines, rounds.is_some()].into_iter().filter(|asked| *asked).count();
        if kinds > 1 || !at && of_every || !machines && of_machines {
            return Err(Trouble::new(USAGE));
        }
        let is_possible = |fault: &Fault| *fault != Fault::FrozenEngine || ground == Ground::Docker;
        if !fault.iter().all(is_possible) {
            return Err(Trouble::new("only machines with --docker have an engine that can freeze"));
        }
        let when = if machines {
            let faults = Fault::ALL.into_iter().map(|(_, one)| one).filter(is_possible);
            let faults = faults.filter(|one| fault.is_none_or(|asked| asked == *one));
            When::Machines(faults.map(|fault| Trial { fault, on_leader }).collect())
        } else if at {
            When::EveryEvent {
                modes: modes.unwrap_or(Mode::ALL.to_vec()),
                scenarios: scenarios.unwrap_or(Scenario::ALL.to_vec()),
                every: usize::try_from(every.unwrap_or(1).max(1))?,
            }
        } else {
            When::ByChance { rounds: rounds.unwrap_or(10) }
        };
        Ok(Self { seed: seed.unwrap_or_else(|| rand::random_range(0..1_000_000)), ground, when })
    }
}

fn number(argument: &str, rest: &mut Iter<String>) -> Result<u64> {
    let value = rest.next().ok_or_else(|| Trouble::new(format!("{argument} needs a number")))?;
    value.parse().context(argument)
}

fn word<T>(argument: &str, rest: &mut Iter<String>, read: impl Fn(&str) -> Option<T>) -> Result<T> {
    let value = rest.next().map(String::as_str).unwrap_or_default();
    read(value).ok_or_else(|| Trouble::new(format!("{argument} {value}\n{USAGE}")))
}
