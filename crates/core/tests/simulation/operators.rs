//! Several operators act on one environment at once. Each request is checked against the state that its operator's
//! node has, and reaches the log some time later. A sequential model must explain the result.

use std::collections::BTreeSet;

use rand::RngExt;
use temps_core::command::{Command, Outcome, Rejection, Resource};
use temps_core::model::{Commit, DeploymentId, Phase, Redacted, Release, Source, Spec};
use temps_core::releasing::{Deploy, GivenSettings, Intent, Request, prepare};

use crate::seeds;
use crate::world::{Behaviour, Faults, World, spec};

const TIMEOUT: u64 = 20 * 60_000;
const PARTS: [&str; 4] = ["no-password", "no-allowlist", "unmount:data", "unmount:uploads"];

/// What can be seen of a release.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Site {
    code: String,
    commit: Option<u64>,
    instances: u32,
    /// Its protections and volumes, each by the name that accepts its removal.
    parts: BTreeSet<String>,
    variable: Option<String>,
}

#[derive(Clone, Debug)]
enum Wish {
    Deploy {
        site: Site,
        accepted: BTreeSet<String>,
    },
    /// New code without settings, as `temps deploy --image` sends it from another directory.
    Code(String),
    Restart,
    SetVariable(String),
    Rollback(DeploymentId, Site),
    StopAndStart,
}

/// What became of an accepted request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    Whole,
    /// It was rolled back after it had gone live, so only the protections and volumes that it added stay.
    Additions,
    Nothing,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Model {
    site: Site,
    variable: Option<String>,
}

struct Operator {
    wish: Wish,
    source: Option<Source>,
    /// The number of ticks until the operator's next step.
    delay: u32,
    command: Option<Command>,
}

impl Site {
    fn of(release: &Release) -> Self {
        let (spec, options) = (&release.spec, &release.spec.routes.options);
        let access = [(options.basic_auth.is_some(), PARTS[0]), (!options.allow.is_empty(), PARTS[1])];
        let access = access.into_iter().filter(|(is_set, _)| *is_set).map(|(_, name)| name.to_owned());
        Self {
            code: release.source.uploaded_artifact().unwrap().digest.clone(),
            commit: spec.commit.as_ref().and_then(|commit| commit.time),
            instances: spec.processes.get("web").unwrap().instances,
            parts: access.chain(spec.volumes.keys().map(|name| format!("unmount:{name}"))).collect(),
            variable: release.variables.get("X").map(|value| value.0.clone()),
        }
    }

    fn spec(&self) -> Spec {
        let mut spec = spec(self.instances, 1, 0);
        spec.commit = self.commit.map(|time| Commit {
            hash: format!("{time:040x}"),
            time: Some(time),
            ..Commit::default()
        });
        spec.variables.insert("LOGIN".to_owned(), Redacted("ann:secret".to_owned()));
        spec.routes.options.basic_auth = self.parts.contains(PARTS[0]).then(|| "LOGIN".to_owned());
        spec.routes.options.allow.extend(self.parts.contains(PARTS[1]).then(|| "10.0.0.0/8".to_owned()));
        let volumes = self.parts.iter().filter_map(|part| part.strip_prefix("unmount:"));
        spec.volumes = volumes.map(|name| (name.to_owned(), format!("/{name}"))).collect();
        spec
    }
}

impl Model {
    /// Returns the state after one request, or `None` if the request must be refused in this state.
    fn after(&self, wish: &Wish, effect: Effect) -> Option<Self> {
        let (old, variable) = (&self.site, self.variable.clone());
        let site = match wish {
            _ if effect == Effect::Nothing => return Some(self.clone()),
            Wish::SetVariable(value) => return Some(Self { variable: Some(value.clone()), ..self.clone() }),
            Wish::StopAndStart => return Some(self.clone()),
            Wish::Restart => Site { variable, ..old.clone() },
            Wish::Code(code) => Site { code: code.clone(), commit: None, variable, ..old.clone() },
            Wish::Deploy { site, .. } if effect == Effect::Additions => site.clone(),
            Wish::Deploy { site, accepted } => {
                let is_older = site.commit.zip(old.commit).is_some_and(|(new, old)| new < old);
                let mut harms = old
                    .parts
                    .difference(&site.parts)
                    .map(String::as_str)
                    .chain(is_older.then_some("older-commit"));
                harms.all(|name| accepted.contains(name)).then(|| Site { variable, ..site.clone() })?
            }
            Wish::Rollback(_, target) => {
                let volumes = target.parts.iter().filter(|part| part.starts_with("unmount:"));
                Site { parts: old.parts.iter().chain(volumes).cloned().collect(), ..target.clone() }
            }
        };
        let site = if effect == Effect::Whole {
            site
        } else {
            Site { parts: &old.parts | &site.parts, ..old.clone() }
        };
        Some(Self { site, ..self.clone() })
    }

    /// Whether some order of the requests leads to `end`. One whose deployment did not succeed may have any effect,
    /// because a later request may have built on it.
    fn explains(&self, requests: &[(Wish, bool)], end: &Self) -> bool {
        requests.is_empty() && self == end
            || (0..requests.len()).any(|index| {
                let mut rest = requests.to_vec();
                let (wish, has_succeeded) = rest.remove(index);
                let effects = [Effect::Whole, Effect::Additions, Effect::Nothing];
                let mut states = effects
                    .iter()
                    .take(if has_succeeded { 1 } else { 3 })
                    .filter_map(|e| self.after(&wish, *e));
                states.any(|state| state.explains(&rest, end))
            })
    }
}

impl World {
    fn model(&self) -> Model {
        let environment = self.state.environment("shop", "production").unwrap();
        let site = Site::of(self.state.release(environment.current).unwrap());
        Model { site, variable: environment.variables.get("X").map(|value| value.0.clone()) }
    }

    fn random_operator(&mut self) -> Operator {
        let behaviour = if self.rng.random_bool(0.15) { Behaviour::NeverHealthy } else { Behaviour::Good };
        let source = self.new_source(behaviour);
        let code = source.uploaded_artifact().unwrap().digest.clone();
        let live = self.model().site;
        let wish = match self.rng.random_range(0..12) {
            0..5 => {
                // Most files have most of the live settings, and most commits are newer.
                let keeps =
                    |part: &&str, roll: f64| roll < if live.parts.contains(*part) { 0.8 } else { 0.3 };
                let parts = PARTS
                    .into_iter()
                    .filter(|part| keeps(part, self.rng.random()))
                    .map(str::to_owned)
                    .collect();
                let names = PARTS.into_iter().chain(["older-commit"]);
                let accepted = names.filter(|_| self.rng.random_bool(0.25)).map(str::to_owned).collect();
                let commit = Some(self.state.last_ids.deployment * 100 + self.rng.random_range(0..400));
                let site =
                    Site { code, commit, instances: self.rng.random_range(1..3), parts, variable: None };
                Wish::Deploy { site, accepted }
            }
            5 | 6 => Wish::Code(code),
            7 | 8 => Wish::Restart,
            9 => Wish::SetVariable(code),
            10 => Wish::StopAndStart,
            _ => {
                let environment = self.state.environment("shop", "production").unwrap();
                let target = self.state.rollback_targets(environment).next();
                let site = |id| Site::of(&self.state.releases[&self.state.deployments[&id].to]);
                target.map_or(Wish::Restart, |id| Wish::Rollback(id, site(id)))
            }
        };
        // Some operators act in the same instant, and others during a rollout or a watch period.
        let delay = if self.rng.random_bool(0.5) { 0 } else { self.rng.random_range(0..60) };
        Operator { wish, source: Some(source), delay, command: None }
    }

    /// Returns the operator's command, or `None` if the request is refused.
    fn check_request(&self, operator: &Operator) -> Option<Command> {
        let (project, environment) = ("shop".to_owned(), "production".to_owned());
        let deploy = |settings| {
            Intent::Deploy(Box::new(Deploy {
                source: operator.source.clone(),
                settings,
                ..Deploy::default()
            }))
        };
        let (intent, accepted) = match &operator.wish {
            Wish::Deploy { site, accepted } => {
                (deploy(GivenSettings::Written(site.spec())), accepted.clone())
            }
            Wish::Code(_) => (deploy(GivenSettings::Nothing), BTreeSet::new()),
            Wish::Restart => (Intent::Restart { no_rollback: false }, BTreeSet::new()),
            Wish::Rollback(to, _) => (Intent::Rollback { to: Some(*to), secrets: None }, BTreeSet::new()),
            Wish::SetVariable(value) => {
                let set = [("X".to_owned(), Redacted(value.clone()))].into();
                return Some(Command::SetVariables { project, environment, set, remove: Vec::new() });
            }
            Wish::StopAndStart => {
                return Some(Command::Lifecycle(temps_core::command::Lifecycle::Stop {
                    project,
                    environment,
                }));
            }
        };
        let prepared =
            prepare(&self.state, "sim", &Request { project, environment, intent, accepted, seen: None })
                .ok()?;
        prepared.comparison.ok()?.refusal().is_none().then_some(prepared.command)
    }
}

#[derive(Default)]
struct Counts {
    refused: u64,
    stale: u64,
}

/// Lets a few operators act at once, and checks the result. `tamper` changes each command before it is written.
fn run_round(world: &mut World, counts: &mut Counts, tamper: fn(&mut Command)) -> Result<(), String> {
    let before = world.model();
    let mut operators: Vec<_> = (0..world.rng.random_range(2..5)).map(|_| world.random_operator()).collect();
    let (mut accepted, mut named) = (Vec::new(), BTreeSet::new());
    let deadline = world.now + TIMEOUT;
    while !operators.is_empty() || !world.is_settled() {
        assert!(world.now < deadline, "the environment does not settle");
        for mut operator in std::mem::take(&mut operators) {
            if operator.delay > 0 {
                operator.delay -= 1;
            } else if let Some(mut command) = operator.command.take() {
                tamper(&mut command);
                match world.write(command).outcome {
                    Outcome::Rejected(Rejection::Stale { .. }) => counts.stale += 1,
                    Outcome::Rejected(_) => continue,
                    Outcome::Done(resource) | Outcome::NoChange(resource) => {
                        if let Wish::Deploy { accepted, .. } = &operator.wish {
                            named.extend(accepted.clone());
                        } else if let Wish::StopAndStart = operator.wish {
                            let (project, environment) = ("shop".to_owned(), "production".to_owned());
                            let start = temps_core::command::Lifecycle::Start { project, environment };
                            world.write(Command::Lifecycle(start)).result().unwrap();
                        }
                        accepted.push((operator.wish, resource));
                        continue;
                    }
                }
            } else if let Some(command) = world.check_request(&operator) {
                (operator.command, operator.delay) = (Some(command), world.rng.random_range(0..3));
            } else {
                counts.refused += 1;
                continue;
            }
            operators.push(operator);
        }
        world.tick();
        // No instance that is started in this round may lack something that nobody has named.
        for instance in world.state.present_instances().filter(|i| i.is_active()) {
            let site = Site::of(&world.state.releases[&instance.release]);
            if let Some(lost) =
                before.site.parts.iter().find(|part| !site.parts.contains(*part) && !named.contains(*part))
            {
                return Err(format!(
                    "{} runs with {lost}, which nobody has accepted: {accepted:#?}",
                    instance.id
                ));
            }
        }
    }
    let has_succeeded = |resource| match resource {
        Resource::Deployment(id) => world.state.deployments[&id].phase == Phase::Succeeded,
        _ => true,
    };
    let requests: Vec<_> =
        accepted.into_iter().map(|(wish, resource)| (wish, has_succeeded(resource))).collect();
    let end = world.model();
    if before.explains(&requests, &end) {
        Ok(())
    } else {
        Err(format!("from {before:#?}, no order of {requests:#?} gives {end:#?}"))
    }
}

fn run(seed: u64, counts: &mut Counts, tamper: fn(&mut Command)) -> Result<(), String> {
    let mut world = World::new(seed, 3).with_containers();
    world.tick();
    world.deploy(
        Site { instances: 1, parts: PARTS.map(str::to_owned).into(), ..Site::default() }.spec(),
        Behaviour::Good,
    );
    world.settle(TIMEOUT);
    world.check_interval = 8;
    if seed % 2 == 1 {
        world.faults = Faults::Enabled;
    }
    (0..8).try_for_each(|_| run_round(&mut world, counts, tamper))?;
    world.clear_faults();
    world.check_final_state();
    Ok(())
}

fn check_seeds(seeds: std::ops::Range<u64>) {
    let (mut counts, count) = (Counts::default(), seeds.end - seeds.start);
    for seed in seeds {
        run(seed, &mut counts, |_| {}).unwrap_or_else(|problem| panic!("TEMPS_SIM_SEED={seed}: {problem}"));
    }
    assert!(
        count < 20 || counts.refused > count && counts.stale > count,
        "too few requests were refused or raced"
    );
}

#[test]
fn some_order_of_concurrent_requests_explains_the_result() {
    check_seeds(seeds(0..40));
}

#[test]
#[ignore = "slow"]
fn some_order_of_concurrent_requests_explains_the_result_with_more_seeds() {
    check_seeds(seeds(40..600));
}

#[test]
fn the_oracle_notices_requests_that_are_not_tied_to_their_check() {
    let untie = |command: &mut Command| {
        if let Command::Deploy { basis, .. } = command {
            *basis = None;
        }
    };
    assert!((0..200).any(|seed| run(seed, &mut Counts::default(), untie).is_err()));
}
