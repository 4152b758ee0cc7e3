//! What one node's edge serves.

mod guards;

use std::collections::{BTreeMap, BTreeSet};

use self::guards::Guards;
pub(crate) use self::guards::guard;
use crate::acknowledged::withdrawn_everywhere;
use crate::model::{
    Certificate, ClusterState, Deployment, Environment, EnvironmentId, Https, Instance, Maintenance, NodeId,
    Phase, ProcessSpec, Release, ReleaseId, RouteOptions, RouteRules, Seen, Spec, Standing, Strategy, Want,
};
use crate::table::{
    Archive, Choice, Guard, Options, Protocol, Route, SHARES, Sticky, Table, Target, inner_host,
};
use crate::tables::Tables;
use crate::taken_back;
use crate::{address, sockets};

/// The table of `node`'s edge. Who asks after each change keeps [`Tables`].
#[must_use]
pub fn routes(state: &ClusterState, node: NodeId) -> Table {
    Tables::new(node).table(state)
}

/// What decides on the host names of all environments.
pub(crate) struct Naming<'a> {
    added: Added<'a>,
    /// Certificates that were given for one environment.
    given: Vec<&'a Certificate>,
}

impl<'a> Naming<'a> {
    /// For the routes of these environments.
    pub(crate) fn of(state: &'a ClusterState, environments: &BTreeSet<EnvironmentId>) -> Self {
        let given = state.tls.certificates.values().filter(|c| c.environment.is_some());
        Self { added: Added::to(state, |id| environments.contains(id)), given: given.collect() }
    }
}

/// The routes of an environment on a node's edge. The first is for containers that reach it by name.
pub(crate) fn routes_of(
    state: &ClusterState,
    node: NodeId,
    naming: &Naming<'_>,
    environment: &Environment,
) -> Vec<Route> {
    let release = ruling(state, environment);
    let usual = RouteRules::default();
    let rules = release.map_or(&usual, |release| &release.spec.routes);
    let is_anothers_certificate = |c: &&&Certificate| c.environment != Some(environment.id);
    let anothers: Vec<_> = naming.given.iter().filter(is_anothers_certificate).copied().collect();
    let reached = reached(state, environment);
    let guards = Guards::of(state, environment, reached.iter().map(|(i, _)| i.release).collect());
    let mut alike = BTreeMap::<(String, bool, Vec<Guard>), BTreeSet<String>>::new();
    for (host, prefix) in claims(state, environment, &naming.added) {
        let redirect = rules.https == Https::Redirect && !is_anothers(state, &anothers, &host);
        let own = guards.at(state, environment, &naming.added, (&host, &prefix));
        alike.entry((prefix, redirect, own)).or_default().insert(host);
    }
    let mut options = release.map_or_else(Options::default, options);
    options.preview = environment.preview.is_some();
    options.affinity |= guards.any_has_affinity();
    let (choices, sticky) = choices(state, environment, &reached);
    let local = local(state, node, &reached, &choices);
    let hung: BTreeSet<_> =
        reached.iter().filter(|(i, _)| is_passed_over(i, &reached)).map(|(i, _)| i.node).collect();
    let maintenance = environment.maintenance.clone();
    let maintenance = maintenance.or_else(|| stopped(state, environment).filter(|_| choices.is_empty()));
    let by_name = Route {
        environment: environment.id,
        hosts: vec![inner_host(environment.id)],
        path_prefix: "/".to_owned(),
        choices: choices.clone(),
        maintenance: maintenance.clone(),
        local: local.clone(),
        hung: hung.clone(),
        ..Route::default()
    };
    let archives = archives(environment, release, &guards);
    let incoming = sockets::incoming(state, environment);
    let by_host = alike.into_iter().map(|((path_prefix, redirect, own), hosts)| Route {
        environment: environment.id,
        hosts: hosts.into_iter().collect(),
        path_prefix,
        choices: choices.clone(),
        sticky: sticky.clone(),
        maintenance: maintenance.clone(),
        local: local.clone(),
        redirect,
        hsts: rules.hsts,
        options: guards.restrict(options.clone(), &own),
        guards: own,
        archives: archives.clone(),
        incoming,
        hung: hung.clone(),
    });
    [by_name].into_iter().chain(by_host).collect()
}

/// The archives that every admitted visitor may read: files that were behind a password or allowlist stay behind one.
fn archives(environment: &Environment, ruling: Option<&Release>, guards: &Guards<'_>) -> Vec<Archive> {
    if ruling.is_some_and(|release| !release.spec.assets.archive) {
        return Vec::new();
    }
    let allowed = environment.archives.iter().rev().filter(|(_, archive)| guards.protect(archive));
    allowed
        .filter_map(|(release, archive)| {
            Some(Archive { release: *release, digest: archive.stored()?.artifact.digest.clone() })
        })
        .collect()
}

/// Whether a name could be asked for by HTTPS only because somebody else's certificate happens to cover it. `anothers`: those
/// that were given for other environments.
fn is_anothers(state: &ClusterState, anothers: &[&Certificate], host: &str) -> bool {
    anothers.iter().any(|c| !c.names.contains(host) && c.covers(host))
        && !state.tls.certificates.values().any(|c| c.covers(host) && !anothers.contains(&c))
}

/// What clients are told where nothing is to run.
fn stopped(state: &ClusterState, environment: &Environment) -> Option<Maintenance> {
    let release = state.release(environment.current)?;
    let is_asleep = environment.standing == Standing::Asleep;
    let is_stopped = release.spec.processes.values().any(|p| p.http) && wanted(state, environment) == 0;
    let is_stopped = is_stopped && !is_asleep;
    is_stopped
        .then(|| Maintenance { message: Some("This application is stopped.".to_owned()), retry_after: 60 })
}

/// Its current release; its first one until that has succeeded.
pub(crate) fn ruling<'a>(state: &'a ClusterState, environment: &Environment) -> Option<&'a Release> {
    state.release(environment.current.or_else(|| state.live(environment.id).map(|d| d.to)))
}

/// The options that all releases of an environment share. [`Guards`] adds passwords and allowlists.
fn options(release: &Release) -> Options {
    let RouteOptions { redirect_from, strip_prefix, allow: _, basic_auth: _, affinity, compress } =
        release.spec.routes.options.clone();
    let to = release.spec.routes.domains.first().cloned().filter(|_| !redirect_from.is_empty());
    Options {
        redirect: to.map(|to| (to, redirect_from)),
        strip_prefix,
        affinity,
        compress,
        ..Options::default()
    }
}

/// The names that were added to environments, for who asks about many of them.
pub(crate) struct Added<'a>(BTreeMap<EnvironmentId, Vec<&'a String>>);

impl<'a> Added<'a> {
    pub(crate) fn of(state: &'a ClusterState) -> Self {
        Self::to(state, |_| true)
    }

    fn to(state: &'a ClusterState, is_asked: impl Fn(&EnvironmentId) -> bool) -> Self {
        let mut all = BTreeMap::<_, Vec<_>>::new();
        for (name, environment) in state.domains.iter().filter(|(_, of)| is_asked(of)) {
            all.entry(*environment).or_default().push(name);
        }
        Self(all)
    }
}

/// The host names of an environment: those of its release, those that were added, then the
/// one every environment has.
#[must_use]
pub fn hosts(state: &ClusterState, environment: &Environment, spec: &Spec) -> Vec<String> {
    hosts_with(state, environment, spec, &Added::to(state, |id| *id == environment.id))
}

fn hosts_with(
    state: &ClusterState,
    environment: &Environment,
    spec: &Spec,
    added: &Added<'_>,
) -> Vec<String> {
    let mut hosts = spec.routes.domains.clone();
    hosts.extend(spec.routes.options.redirect_from.iter().cloned());
    hosts.extend(added.0.get(&environment.id).into_iter().flatten().map(|name| (*name).clone()));
    if let Some(project) = state.projects.get(&environment.project) {
        hosts.push(address::own(project, environment, &state.domain));
    }
    hosts
}

/// Hosts with path prefixes that an environment answers: those of its current release, and of a deployment
/// that waits or is under way.
pub(crate) fn claims(
    state: &ClusterState,
    environment: &Environment,
    added: &Added<'_>,
) -> BTreeSet<(String, String)> {
    let pending = state.open_deployments_of(environment.id).map(|d| d.to);
    environment
        .current
        .into_iter()
        .chain(pending)
        .filter_map(|id| state.releases.get(&id))
        .flat_map(|release| {
            let prefix = &release.spec.routes.path_prefix;
            hosts_with(state, environment, &release.spec, added)
                .into_iter()
                .map(move |host| (host, prefix.clone()))
        })
        .collect()
}

/// Instances of an environment to which requests can go, and how their process speaks: only one that answers HTTP is
/// routed to.
fn reached<'a>(state: &'a ClusterState, environment: &Environment) -> Vec<(&'a Instance, Protocol)> {
    let admitted = state.instances_in(environment.id).filter(|i| i.admitted.is_some());
    let reached = |(i, process): (&'a Instance, Option<&ProcessSpec>)| {
        process.filter(|process| process.http).map(|process| (i, process.protocol))
    };
    state.with_processes(admitted).filter_map(reached).collect()
}

/// Whether an instance hangs, and another one can take its requests.
fn is_passed_over(instance: &Instance, reached: &[(&Instance, Protocol)]) -> bool {
    instance.hung
        && instance.want <= Want::Drain
        && reached.iter().any(|(other, _)| other.serves() && !other.hung)
}

fn choices(
    state: &ClusterState,
    environment: &Environment,
    reached: &[(&Instance, Protocol)],
) -> (Vec<Choice>, Option<Sticky>) {
    let admitted = || reached.iter().map(|(i, _)| *i).filter(|i| i.want == Want::Run);
    // Where nothing is healthy, an unhealthy instance is a better answer than none; where every node with
    // an instance is lost, its edge and instances may live on without its server.
    let tiers: [fn(&Instance) -> bool; 4] = [
        |i| i.serves() && !i.hung,
        Instance::serves,
        |i| !i.lost && i.seen == Seen::Unready,
        |i| i.lost && matches!(i.seen, Seen::Ready | Seen::Unready),
    ];
    for tier in tiers {
        let mut counts = BTreeMap::<(ReleaseId, NodeId), u32>::new();
        for instance in admitted().filter(|i| tier(i)) {
            *counts.entry((instance.release, instance.node)).or_default() += 1;
        }
        if !counts.is_empty() {
            return without_bad(state, environment, counts);
        }
    }
    (Vec::new(), None)
}

/// A release that is being left for being bad answers what others cannot carry, and nothing else.
fn without_bad(
    state: &ClusterState,
    environment: &Environment,
    mut good: BTreeMap<(ReleaseId, NodeId), u32>,
) -> (Vec<Choice>, Option<Sticky>) {
    let releases = || good.keys().map(|(release, _)| release);
    if releases().min() == releases().max() {
        return shared(state, environment, good);
    }
    let bad: BTreeMap<_, _> =
        good.extract_if(.., |(release, _), _| taken_back::is_left(state, environment, *release)).collect();
    if good.is_empty() {
        return shared(state, environment, bad);
    }
    let (goods, bads) = (good.values().sum::<u32>(), bad.values().sum::<u32>());
    let share = taken_back::share(goods, wanted(state, environment));
    let choice = |release, node, instances, weight| Choice { release, node, weight, instances };
    if bads == 0 || share == 100 {
        let (mut choices, sticky) = shared(state, environment, good);
        choices.extend(bad.into_iter().map(|((release, node), n)| choice(release, node, n, 0)));
        return (choices, sticky);
    }
    let good = good.into_iter().map(|((r, node), n)| choice(r, node, n, n.saturating_mul(share * bads)));
    let bad =
        bad.into_iter().map(|((r, node), n)| choice(r, node, n, n.saturating_mul((100 - share) * goods)));
    (good.chain(bad).collect(), None)
}

/// How many instances are there for all requests of an environment.
fn wanted(state: &ClusterState, environment: &Environment) -> u32 {
    let release = state.release(environment.current);
    let Some(spec) = release.map(|r| &r.spec) else { return 0 };
    let http = spec.processes.iter().filter(|(_, process)| process.http);
    http.map(|(name, _)| state.wanted(environment, spec, name)).sum()
}

/// Each instance gets the same share, unless a deployment gives its release another one.
fn shared(
    state: &ClusterState,
    environment: &Environment,
    counts: BTreeMap<(ReleaseId, NodeId), u32>,
) -> (Vec<Choice>, Option<Sticky>) {
    let live = state.live(environment.id);
    let live = live.filter(|d| matches!(d.phase, Phase::Stepping | Phase::Watching));
    let new = live.map(|d| d.to);
    let sum = |of_new: bool| {
        counts.iter().filter(|((r, _), _)| (Some(*r) == new) == of_new).map(|(_, n)| *n).sum::<u32>()
    };
    let (ours, others) = (sum(true), sum(false));
    // Where one of them has nothing that serves, the other serves all.
    let leading = live.and_then(Deployment::leading).filter(|_| ours > 0 && others > 0);
    // What is kept warm gets nothing.
    let watched = live.is_some_and(|d| d.phase == Phase::Watching) && ours > 0 && others > 0;
    // What was reached by shares is not given back when the rest is replaced.
    let percent = leading.and_then(|(_, progress)| {
        let step = progress.steps.get(progress.at)?;
        let reached = || progress.steps[..progress.at].iter().rev().find_map(|step| step.weight);
        let is_less = |percent: &u32| ours.saturating_mul(100) < percent.saturating_mul(ours + others);
        step.weight.or_else(|| reached().filter(is_less))
    });
    let percent = if watched { Some(100) } else { percent };
    let weight = |release: ReleaseId, count: u32| match percent {
        None => count,
        Some(percent) if Some(release) == new => count.saturating_mul(percent).saturating_mul(others),
        Some(percent) => count.saturating_mul(100_u32.saturating_sub(percent)).saturating_mul(ours),
    };
    let sticky = live.filter(|_| ours > 0 && others > 0).and_then(|live| {
        let rules = &state.releases.get(&live.to)?.spec.deploy;
        let cookie = rules.sticky.clone().filter(|_| rules.strategy == Strategy::Canary)?;
        let share = match percent {
            Some(percent) => percent * (SHARES / 100),
            None => u32::try_from(u64::from(ours) * u64::from(SHARES) / u64::from(ours + others))
                .unwrap_or(SHARES),
        };
        Some(Sticky { cookie, release: live.to, share })
    });
    let choices = counts.iter().map(|((release, node), count)| Choice {
        release: *release,
        node: *node,
        weight: weight(*release, *count),
        instances: *count,
    });
    (choices.collect(), sticky)
}

fn local(
    state: &ClusterState,
    node: NodeId,
    reached: &[(&Instance, Protocol)],
    choices: &[Choice],
) -> Vec<Target> {
    let chosen = |i: &Instance| choices.iter().any(|c| c.node == node && c.release == i.release);
    let here = || reached.iter().filter(|(i, _)| i.node == node);
    let any_serves_here =
        |release: ReleaseId| here().any(|(i, _)| i.release == release && i.serves() && !i.hung);
    here()
        .filter(|(i, _)| i.want <= Want::Drain && matches!(i.seen, Seen::Ready | Seen::Unready))
        // Once every live edge has withdrawn it, only a lost one can still forward to it, by an old table
        // and for ever: it is told to choose again.
        .filter(|(i, _)| i.want == Want::Run || !withdrawn_everywhere(state, i))
        .filter_map(|(i, protocol)| {
            let is_ready = i.seen == Seen::Ready && !is_passed_over(i, reached);
            let full = i.want == Want::Run && (is_ready || chosen(i) && !any_serves_here(i.release));
            Some(Target {
                instance: i.id,
                release: i.release,
                endpoint: i.endpoint.clone()?,
                protocol: *protocol,
                draining: !full,
                closing: sockets::closing(state, i),
            })
        })
        .collect()
}
