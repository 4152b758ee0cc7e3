//! Computes the routes that a node's edge serves.

mod guards;

use std::collections::{BTreeMap, BTreeSet};

use self::guards::Guards;
pub(crate) use self::guards::{guard, is_as_strict};
use super::acknowledged::withdrawn_everywhere;
use super::table::{
    Archive, Backend, Options, Protocol, Route, StickyCookie, TOTAL_SHARES, Target, internal_host,
};
use super::{address, websockets};
use crate::model::{
    Certificate, ClusterState, Deployment, DesiredState, Environment, EnvironmentId, EnvironmentStatus,
    Https, Instance, Maintenance, Millis, NodeId, ObservedState, Phase, ProcessSpec, Project, Release,
    ReleaseId, RouteOptions, RouteRules, Spec, Strategy,
};
use crate::rollout::ranking;

/// Routing weight of one percent of the traffic. It is divisible by the usual instance counts, so that shares need no
/// rounding.
const WEIGHT_PER_PERCENT: u32 = 27_720;

/// Cluster-wide inputs for resolving the host names of environments.
pub(crate) struct HostContext<'a> {
    added_domains: AddedDomains<'a>,
    /// Wildcard certificates that are scoped to one environment, keyed by the domain after the `*`.
    scoped_wildcards: BTreeMap<&'a str, Vec<&'a Certificate>>,
}

impl<'a> HostContext<'a> {
    pub(crate) fn new(state: &'a ClusterState, environments: &BTreeSet<EnvironmentId>) -> Self {
        let mut scoped_wildcards = BTreeMap::<_, Vec<_>>::new();
        for certificate in state.tls.certificates.values().filter(|c| c.environment.is_some()) {
            for domain in certificate.names.iter().filter_map(|name| name.strip_prefix("*.")) {
                scoped_wildcards.entry(domain).or_default().push(certificate);
            }
        }
        Self {
            added_domains: AddedDomains::filtered(state, |id| environments.contains(id)),
            scoped_wildcards,
        }
    }

    /// Whether `host` is reachable over HTTPS only because another environment's certificate happens to cover it.
    fn has_only_foreign_cert(&self, state: &ClusterState, environment: EnvironmentId, host: &str) -> bool {
        let is_foreign = |c: &Certificate| c.environment.is_some_and(|id| id != environment);
        let mut wildcards = self.scoped_wildcards.get(super::host::parent(host)).into_iter().flatten();
        wildcards.any(|c| is_foreign(c) && !c.names.contains(host))
            && !state.tls.certificates.values().any(|c| !is_foreign(c) && c.covers(host))
    }
}

/// Returns the routes of an environment on a node's edge. The first is the internal route, for containers
/// that reach the environment by name.
pub(crate) fn environment_routes(
    state: &ClusterState,
    node: NodeId,
    context: &HostContext<'_>,
    environment: &Environment,
) -> Vec<Route> {
    let release = effective_release(state, environment);
    let default_rules = RouteRules::default();
    let rules = release.map_or(&default_rules, |release| &release.spec.routes);
    let instances = routable_instances(state, environment);
    let guards = Guards::new(state, environment, instances.iter().map(|(i, _)| i.release).collect());
    let ownership = guards.ownership(state, environment, &context.added_domains);
    let mut host_groups = BTreeMap::<(String, bool, Vec<bool>), BTreeSet<String>>::new();
    for (host, prefix) in claimed_routes(state, environment, &context.added_domains) {
        let redirect =
            rules.https == Https::Redirect && !context.has_only_foreign_cert(state, environment.id, &host);
        let owners = ownership.of_route(&host, &prefix);
        host_groups.entry((prefix, redirect, owners)).or_default().insert(host);
    }
    let mut options = release.map_or_else(Options::default, options);
    options.preview = environment.preview.is_some();
    options.long_wait = crate::volumes::may_pause(state, environment.id);
    options.buffer_uploads = state
        .live_release(environment)
        .is_some_and(|live| live.spec.processes.values().any(|process| process.requests.buffers_uploads()));
    options.add_content_length = claiming_releases(state, environment)
        .any(|release| release.spec.processes.values().any(needs_content_length));
    options.affinity |= guards.any_has_affinity();
    // A branch must not weaken the password of its preview.
    if !options.preview {
        options.login_cookie = guards.all_with_basic_auth(|o| o.pass_authorization == Some(false));
        options.allow_preflight = guards.all_with_basic_auth(|o| o.allow_preflight);
    }
    let (choices, sticky) = select_backends(state, environment, &instances);
    let local_instances = local_targets(state, node, &instances, &choices);
    let hung_nodes: BTreeSet<_> =
        instances.iter().filter(|(i, _)| is_bypassed(i, &instances)).map(|(i, _)| i.node).collect();
    let longest_wait = longest_wait(state, &instances);
    let maintenance = environment.maintenance.clone();
    let maintenance =
        maintenance.or_else(|| stopped_response(state, environment).filter(|_| choices.is_empty()));
    let internal_route = Route {
        environment: environment.id,
        hosts: vec![internal_host(environment.id)],
        path_prefix: "/".to_owned(),
        backends: choices.clone(),
        maintenance: maintenance.clone(),
        local_targets: local_instances.clone(),
        hung_nodes: hung_nodes.clone(),
        longest_wait,
        options: Options {
            long_wait: options.long_wait,
            add_content_length: options.add_content_length,
            ..Options::default()
        },
        ..Route::default()
    };
    let archives = readable_archives(environment, release, &guards);
    let incoming_release = websockets::incoming_release(state, environment);
    let public_routes = host_groups.into_iter().map(|((path_prefix, redirect, owners), hosts)| {
        let route_guards = guards.for_route(&owners);
        Route {
            environment: environment.id,
            hosts: hosts.into_iter().collect(),
            path_prefix,
            backends: choices.clone(),
            sticky: sticky.clone(),
            maintenance: maintenance.clone(),
            local_targets: local_instances.clone(),
            redirect,
            hsts: rules.hsts,
            options: guards.with_shared_rules(options.clone(), &route_guards),
            guards: route_guards,
            archives: archives.clone(),
            incoming_release,
            hung_nodes: hung_nodes.clone(),
            longest_wait,
        }
    });
    [internal_route].into_iter().chain(public_routes).collect()
}

/// Returns the asset archives that every client with access to the route may read. Archives of releases with
/// a stricter password or allowlist are left out.
fn readable_archives(
    environment: &Environment,
    effective_release: Option<&Release>,
    guards: &Guards<'_>,
) -> Vec<Archive> {
    if effective_release.is_some_and(|release| !release.spec.assets.archive) {
        return Vec::new();
    }
    let allowed_archives =
        environment.archives.iter().rev().filter(|(_, archive)| guards.can_serve_archive(archive));
    allowed_archives
        .filter_map(|(release, archive)| {
            Some(Archive { release: *release, digest: archive.stored()?.artifact.digest.clone() })
        })
        .collect()
}

/// Returns the maintenance response for a stopped environment.
fn stopped_response(state: &ClusterState, environment: &Environment) -> Option<Maintenance> {
    let release = state.release(environment.current)?;
    let is_asleep = environment.status == EnvironmentStatus::Asleep;
    let is_stopped =
        release.spec.processes.values().any(|p| p.http) && desired_instances(state, environment) == 0;
    let is_stopped = is_stopped && !is_asleep;
    is_stopped
        .then(|| Maintenance { message: Some("This application is stopped.".to_owned()), retry_after: 60 })
}

/// Returns the current release or, until a deployment has succeeded, the release being deployed.
pub(crate) fn effective_release<'a>(
    state: &'a ClusterState,
    environment: &Environment,
) -> Option<&'a Release> {
    state.release(environment.current.or_else(|| state.active_deployment(environment.id).map(|d| d.to)))
}

/// Returns the route options that all releases of an environment share. [`Guards`] adds passwords and
/// allowlists.
fn options(release: &Release) -> Options {
    let RouteOptions {
        redirect_from,
        strip_prefix,
        allow: _,
        basic_auth: _,
        affinity,
        compress,
        pass_authorization: _,
        allow_preflight: _,
        rewrite_redirects,
    } = release.spec.routes.options.clone();
    let primary_host = release.spec.routes.domains.first().cloned().filter(|_| !redirect_from.is_empty());
    Options {
        redirect: primary_host.map(|to| (to, redirect_from)),
        strip_prefix,
        affinity,
        compress,
        rewrite_redirects: rewrite_redirects == Some(true),
        ..Options::default()
    }
}

/// Domains added to environments, indexed by environment for bulk lookups.
pub(crate) struct AddedDomains<'a>(BTreeMap<EnvironmentId, Vec<&'a String>>);

impl<'a> AddedDomains<'a> {
    pub(crate) fn all(state: &'a ClusterState) -> Self {
        Self::filtered(state, |_| true)
    }

    fn of(state: &'a ClusterState, environment: &Environment) -> Self {
        Self::filtered(state, |id| *id == environment.id)
    }

    fn filtered(state: &'a ClusterState, include: impl Fn(&EnvironmentId) -> bool) -> Self {
        let mut domains = BTreeMap::<_, Vec<_>>::new();
        for (name, environment) in state.domains.iter().filter(|(_, id)| include(id)) {
            domains.entry(*environment).or_default().push(name);
        }
        Self(domains)
    }
}

/// Returns the host names of an environment: those of its release, then the added domains, then its default
/// address, and last its addresses under former domains of the cluster. A private application has only
/// the first two kinds.
#[must_use]
pub fn hosts(state: &ClusterState, environment: &Environment, spec: &Spec) -> Vec<String> {
    hosts_including_added(state, environment, &spec.routes, &AddedDomains::of(state, environment))
}

/// Like [`hosts`], but includes the default address of a private application, which its health checks ask for.
pub(crate) fn own_hosts(state: &ClusterState, environment: &Environment, routes: &RouteRules) -> Vec<String> {
    let routes = RouteRules { public: None, ..routes.clone() };
    hosts_including_added(state, environment, &routes, &AddedDomains::of(state, environment))
}

fn hosts_including_added(
    state: &ClusterState,
    environment: &Environment,
    routes: &RouteRules,
    added: &AddedDomains<'_>,
) -> Vec<String> {
    let default_host = address::public_host(state, environment, &state.domain);
    let defaults = default_host.iter().chain(&environment.former_hosts).filter(|_| !routes.is_private());
    let mut hosts: Vec<_> = configured_hosts(environment, routes, added).cloned().collect();
    for host in defaults {
        if !hosts.contains(host) {
            hosts.push(host.clone());
        }
    }
    hosts
}

fn configured_hosts<'a>(
    environment: &Environment,
    routes: &'a RouteRules,
    added: &'a AddedDomains<'a>,
) -> impl Iterator<Item = &'a String> {
    let added = added.0.get(&environment.id).into_iter().flatten().copied();
    routes.domains.iter().chain(&routes.options.redirect_from).chain(added)
}

/// Returns the `Host` header of health checks. If no host is configured, uses the oldest default address.
/// That address survives a change of the cluster's domain, so an application that rejects unknown hosts stays
/// healthy.
#[must_use]
pub fn health_host(
    state: &ClusterState,
    project: &Project,
    environment: &Environment,
    spec: &Spec,
) -> String {
    let is_exact = |host: &&String| !host.starts_with("*.");
    // Try the release's own hosts first, which usually avoids a scan of all added domains.
    if let Some(host) = spec.health.host.as_ref().or_else(|| spec.routes.domains.iter().find(is_exact)) {
        return host.clone();
    }
    let added = AddedDomains::of(state, environment);
    let host = configured_hosts(environment, &spec.routes, &added)
        .chain(&environment.former_hosts)
        .find(is_exact)
        .cloned();
    host.unwrap_or_else(|| address::default_host(project, environment, &state.domain))
}

/// Returns the hosts and path prefixes of an environment's current release and of its queued or active
/// deployments.
pub(crate) fn claimed_routes(
    state: &ClusterState,
    environment: &Environment,
    added: &AddedDomains<'_>,
) -> BTreeSet<(String, String)> {
    claiming_releases(state, environment)
        .flat_map(|release| {
            let prefix = &release.spec.routes.path_prefix;
            hosts_including_added(state, environment, &release.spec.routes, added)
                .into_iter()
                .map(move |host| (host, prefix.clone()))
        })
        .collect()
}

/// Returns an environment's current release, and those of its queued or active deployments.
pub(crate) fn claiming_releases<'a>(
    state: &'a ClusterState,
    environment: &Environment,
) -> impl Iterator<Item = &'a Release> {
    let pending_releases = state.open_deployments_of(environment.id).map(|d| d.to);
    environment.current.into_iter().chain(pending_releases).filter_map(|id| state.releases.get(&id))
}

/// Returns the HTTP instances of an environment that have been added to routing, each with its protocol.
fn routable_instances<'a>(
    state: &'a ClusterState,
    environment: &Environment,
) -> Vec<(&'a Instance, Protocol)> {
    let instances = state.instances_in(environment.id).filter(|i| i.admitted.is_some());
    let with_protocol = |(i, process): (&'a Instance, Option<&ProcessSpec>)| {
        process.filter(|process| process.http).map(|process| (i, process.protocol))
    };
    state.with_process_specs(instances).filter_map(with_protocol).collect()
}

/// Whether a process gets every request body with its length. An HTTP/2 process does not, because its requests
/// may be bidirectional streams.
fn needs_content_length(process: &ProcessSpec) -> bool {
    process.http && process.protocol == Protocol::Http1 && process.requests.buffer_uploads != Some(false)
}

fn longest_wait(state: &ClusterState, routable: &[(&Instance, Protocol)]) -> Option<Millis> {
    let specs = state.with_process_specs(routable.iter().map(|(instance, _)| *instance));
    specs.filter_map(|(_, process)| process?.requests.longest_wait()).max()
}

/// Whether an instance is hung and another one can take its requests.
fn is_bypassed(instance: &Instance, routable: &[(&Instance, Protocol)]) -> bool {
    instance.hung
        && instance.desired <= DesiredState::Drain
        && routable.iter().any(|(other, _)| other.is_serving() && !other.hung)
}

fn select_backends(
    state: &ClusterState,
    environment: &Environment,
    routable: &[(&Instance, Protocol)],
) -> (Vec<Backend>, Option<StickyCookie>) {
    let candidates = || routable.iter().map(|(i, _)| *i).filter(|i| i.desired == DesiredState::Run);
    // Use the first non-empty tier, because an unhealthy instance is better than none. The last resort is an
    // instance on a lost node: the instance and the edge may still be running even though the node's server
    // is down.
    let tiers: [fn(&Instance) -> bool; 4] = [
        |i| i.is_serving() && !i.hung,
        Instance::is_serving,
        |i| !i.lost && i.observed == ObservedState::Unready,
        |i| i.lost && matches!(i.observed, ObservedState::Ready | ObservedState::Unready),
    ];
    for tier in tiers {
        let mut counts = BTreeMap::<(ReleaseId, NodeId), u32>::new();
        for instance in candidates().filter(|i| tier(i)) {
            *counts.entry((instance.release, instance.node)).or_default() += 1;
        }
        if !counts.is_empty() {
            return assign_weights_by_rank(state, environment, counts);
        }
    }
    (Vec::new(), None)
}

/// Weights the backends so that a release gets only the traffic that better-ranked releases cannot handle.
fn assign_weights_by_rank(
    state: &ClusterState,
    environment: &Environment,
    counts: BTreeMap<(ReleaseId, NodeId), u32>,
) -> (Vec<Backend>, Option<StickyCookie>) {
    let releases = || counts.keys().map(|(release, _)| release);
    if releases().min() == releases().max() {
        return assign_weights(state, environment, counts);
    }
    let mut groups = BTreeMap::<_, BTreeMap<_, _>>::new();
    for ((release, node), count) in counts {
        groups.entry(ranking::rank(state, environment, release)).or_default().insert((release, node), count);
    }
    let desired_count = desired_instances(state, environment);
    let (mut backends, mut sticky, mut remaining) = (Vec::new(), None, 100);
    while let Some((_, group)) = groups.pop_first() {
        let size = group.values().sum::<u32>();
        let capacity =
            if groups.is_empty() { 100 } else { ranking::sustainable_percent(size, desired_count) };
        let share = capacity.min(remaining);
        remaining -= share;
        if share == 100 {
            (backends, sticky) = assign_weights(state, environment, group);
            continue;
        }
        backends.extend(group.into_iter().map(|((release, node), instances)| Backend {
            release,
            node,
            weight: share * WEIGHT_PER_PERCENT / size * instances,
            instances,
        }));
    }
    (backends, sticky)
}

/// Returns the desired number of HTTP instances of an environment.
fn desired_instances(state: &ClusterState, environment: &Environment) -> u32 {
    let release = state.release(environment.current);
    let Some(spec) = release.map(|r| &r.spec) else { return 0 };
    let http_processes = spec.processes.iter().filter(|(_, process)| process.http);
    http_processes.map(|(name, _)| state.desired_count(environment, spec, name)).sum()
}

/// Gives each instance an equal share of traffic, unless the active deployment sets a share for the new
/// release.
fn assign_weights(
    state: &ClusterState,
    environment: &Environment,
    counts: BTreeMap<(ReleaseId, NodeId), u32>,
) -> (Vec<Backend>, Option<StickyCookie>) {
    let deployment = state.active_deployment(environment.id);
    let deployment = deployment.filter(|d| matches!(d.phase, Phase::Stepping | Phase::Watching));
    let new_release = deployment.map(|d| d.to);
    let count_instances = |is_new: bool| {
        counts.iter().filter(|((r, _), _)| (Some(*r) == new_release) == is_new).map(|(_, n)| *n).sum::<u32>()
    };
    let (new_count, old_count) = (count_instances(true), count_instances(false));
    // If either release has no serving instance, the other gets all traffic.
    let deployment = deployment.filter(|_| new_count > 0 && old_count > 0);
    // The new release's traffic share never drops below its last configured weight while the remaining
    // instances are replaced.
    let percent = deployment.and_then(Deployment::shifting_process).and_then(|(_, progress)| {
        let step = progress.steps.get(progress.current_step)?;
        let last_weight =
            progress.steps.iter().take(progress.current_step).rev().find_map(|step| step.weight);
        let exceeds_instance_share =
            |percent: &u32| new_count.saturating_mul(100) < percent.saturating_mul(new_count + old_count);
        step.weight.or(last_weight.filter(exceeds_instance_share))
    });
    // Old instances that are kept on standby during the watch period get no traffic.
    let percent = if deployment.is_some_and(|d| d.phase == Phase::Watching) { Some(100) } else { percent };
    let weight = |release: ReleaseId, count: u32| match percent {
        None => count,
        Some(percent) if Some(release) == new_release => {
            count.saturating_mul(percent).saturating_mul(old_count)
        }
        Some(percent) => count.saturating_mul(100_u32.saturating_sub(percent)).saturating_mul(new_count),
    };
    let sticky_rule = deployment.and_then(|deployment| {
        let rules = &state.releases.get(&deployment.to)?.spec.deploy;
        let cookie = rules.sticky.clone().filter(|_| rules.strategy == Strategy::Canary)?;
        let (part, whole) = percent.map_or((new_count, new_count + old_count), |percent| (percent, 100));
        let share = (u64::from(part) * u64::from(TOTAL_SHARES) / u64::from(whole)).try_into().ok()?;
        Some(StickyCookie { cookie, release: deployment.to, share })
    });
    let weighted_backends = counts.iter().map(|((release, node), count)| Backend {
        release: *release,
        node: *node,
        weight: weight(*release, *count),
        instances: *count,
    });
    (weighted_backends.collect(), sticky_rule)
}

fn local_targets(
    state: &ClusterState,
    node: NodeId,
    routable: &[(&Instance, Protocol)],
    choices: &[Backend],
) -> Vec<Target> {
    let is_backend = |i: &Instance| choices.iter().any(|c| c.node == node && c.release == i.release);
    let local_instances = || routable.iter().filter(|(i, _)| i.node == node);
    let has_local_serving = |release: ReleaseId| {
        local_instances().any(|(i, _)| i.release == release && i.is_serving() && !i.hung)
    };
    local_instances()
        .filter(|(i, _)| {
            i.desired <= DesiredState::Drain
                && matches!(i.observed, ObservedState::Ready | ObservedState::Unready)
        })
        // Once every live edge has removed the instance from routing, only a lost node's edge can still
        // forward to it, and may do so indefinitely. Dropping the target forces that edge to pick another
        // backend.
        .filter(|(i, _)| i.desired == DesiredState::Run || !withdrawn_everywhere(state, i))
        .filter_map(|(i, protocol)| {
            let is_ready = i.observed == ObservedState::Ready && !is_bypassed(i, routable);
            let is_active = i.desired == DesiredState::Run
                && (is_ready || is_backend(i) && !has_local_serving(i.release));
            Some(Target {
                instance: i.id,
                release: i.release,
                endpoint: i.endpoint.clone()?,
                protocol: *protocol,
                draining: !is_active,
                close_schedule: websockets::close_schedule(state, i),
                limits: state.releases.get(&i.release)?.spec.processes.get(&i.process)?.requests,
            })
        })
        .collect()
}
