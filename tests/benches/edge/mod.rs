//! Compares the edge with other proxies. The proxies take turns on one dedicated core, while the client
//! and the application share another.

mod baselines;
mod certificates;
mod configs;
mod count;
mod edge_pair;
mod load;

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};
use temps_tests::console::{Console, Verdict};
use temps_tests::error::{Context, Result, TestError};

use self::load::{Sample, Workload};
use crate::usage;
use baselines::{Application, CADDY, HAPROXY, NGINX, Server, TRAEFIK};
use configs::ForwardedHeaderSet;
use edge_pair::EdgePair;

/// The command prefix that pins the proxy under test to its core.
const ON_PROXY_CORE: &[&str] = &["taskset", "-c", "0"];
/// The core that the client and the application are pinned to.
const CLIENT_CORE: &str = "1";
const ON_CLIENT_CORE: &[&str] = &["taskset", "-c", CLIENT_CORE];

/// Number of routes in the large routing table.
const LARGE_ROUTE_COUNT: usize = 10_000;

/// Command-line options of the edge benchmark.
pub(super) struct Options {
    rounds: usize,
    duration: Duration,
    workloads: Vec<Workload>,
    headers: ForwardedHeaderSet,
    /// Whether to count instructions and system calls instead of measuring times.
    count: bool,
}

impl Options {
    pub(super) fn parse(args: &[&str]) -> Result<Self> {
        let mut options = Self {
            rounds: 5,
            duration: Duration::from_secs(3),
            workloads: Workload::ALL.to_vec(),
            headers: ForwardedHeaderSet::Standard,
            count: args.contains(&"--count"),
        };
        let args: Vec<&str> = args.iter().copied().filter(|arg| *arg != "--count").collect();
        for pair in args.chunks(2) {
            match pair {
                ["--rounds", n] => options.rounds = n.parse().context("--rounds")?,
                ["--workload", name] => options.workloads.retain(|workload| workload.label() == *name),
                ["--headers", "all"] => options.headers = ForwardedHeaderSet::All,
                ["--seconds", n] => options.duration = Duration::from_secs(n.parse().context("--seconds")?),
                _ => return Err(TestError::new(super::USAGE)),
            }
        }
        if options.workloads.is_empty() || options.rounds == 0 || options.duration.is_zero() {
            return Err(TestError::new(super::USAGE));
        }
        Ok(options)
    }
}

/// The proxy configuration under test.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Proxy {
    Direct,
    Nginx,
    Haproxy,
    Caddy,
    Traefik,
    Edge,
    NginxViaPeer,
    HaproxyViaPeer,
    EdgeViaPeer,
    EdgeManyRoutes,
    EdgeTableUpdates,
}

impl Proxy {
    const ALL: [Self; 11] = [
        Self::Direct,
        Self::Nginx,
        Self::Haproxy,
        Self::Caddy,
        Self::Traefik,
        Self::Edge,
        Self::NginxViaPeer,
        Self::HaproxyViaPeer,
        Self::EdgeViaPeer,
        Self::EdgeManyRoutes,
        Self::EdgeTableUpdates,
    ];

    fn label(self) -> &'static str {
        match self {
            Self::Direct => "direct",
            Self::Nginx => "nginx",
            Self::Haproxy => "haproxy",
            Self::Caddy => "caddy",
            Self::Traefik => "traefik",
            Self::Edge => "ours",
            Self::NginxViaPeer => "nginx via another node",
            Self::HaproxyViaPeer => "haproxy via another node",
            Self::EdgeViaPeer => "ours via another node",
            Self::EdgeManyRoutes => "ours, 10000 routes",
            Self::EdgeTableUpdates => "ours, 5 new tables a second",
        }
    }

    /// Returns whether this proxy is measured with `workload`.
    fn supports(self, workload: Workload) -> bool {
        match self {
            Self::Nginx | Self::Haproxy | Self::Edge => true,
            Self::Caddy | Self::Traefik => matches!(workload, Workload::Small | Workload::Browser),
            Self::Direct => !workload.uses_tls(),
            Self::NginxViaPeer | Self::HaproxyViaPeer | Self::EdgeViaPeer => {
                matches!(workload, Workload::Small | Workload::Large | Workload::Browser)
            }
            Self::EdgeManyRoutes | Self::EdgeTableUpdates => workload == Workload::Small,
        }
    }
}

pub(super) fn run(console: Console, options: &Options) -> Result<Verdict> {
    if options.count {
        return count::run(console, options);
    }
    if std::thread::available_parallelism()?.get() < 2 {
        return Err(TestError::new(
            "this benchmark needs two cores: one for the proxy, one for the client and the application",
        ));
    }
    let application = Application::start(options.headers)?;
    let baselines = BTreeMap::from([
        (Proxy::Nginx, application.proxy(NGINX, ON_PROXY_CORE)?),
        (Proxy::Haproxy, application.proxy(HAPROXY, ON_PROXY_CORE)?),
        (Proxy::Caddy, application.proxy(CADDY, ON_PROXY_CORE)?),
        (Proxy::Traefik, application.proxy(TRAEFIK, ON_PROXY_CORE)?),
        (Proxy::NginxViaPeer, application.proxy_pair(NGINX, ON_PROXY_CORE)?),
        (Proxy::HaproxyViaPeer, application.proxy_pair(HAPROXY, ON_PROXY_CORE)?),
    ]);
    let one_route_pair = EdgePair::start(&application, 1, ON_PROXY_CORE)?;
    let many_routes_pair = EdgePair::start(&application, LARGE_ROUTE_COUNT, ON_PROXY_CORE)?;
    let mut samples: BTreeMap<(Workload, Proxy), Vec<Sample>> = BTreeMap::new();
    for round in 0..options.rounds {
        // Vary the order in each round, because cleanup after one proxy's run may slow down the next. The
        // number of proxies is prime, so every stride visits all of them.
        let stride = 1 + round % (Proxy::ALL.len() - 1);
        for workload in options.workloads.iter().copied() {
            for turn in 0..Proxy::ALL.len() {
                let proxy = Proxy::ALL[(turn * stride + round) % Proxy::ALL.len()];
                if !proxy.supports(workload) {
                    continue;
                }
                let measure = |ports, host: &str, pids: &[u32]| {
                    load::measure(&application, workload, ports, host, pids, options.duration)
                };
                let sample = match proxy {
                    Proxy::Direct => measure(application.server.ports, "app0.test", &[]),
                    Proxy::Nginx
                    | Proxy::Haproxy
                    | Proxy::Caddy
                    | Proxy::Traefik
                    | Proxy::NginxViaPeer
                    | Proxy::HaproxyViaPeer => {
                        measure(baselines[&proxy].ports, "app0.test", &baselines[&proxy].pids())
                    }
                    Proxy::Edge => {
                        measure(one_route_pair.front.ports, "app0.test", &[one_route_pair.front.pid()])
                    }
                    Proxy::EdgeViaPeer => measure(
                        one_route_pair.front.ports,
                        edge_pair::REMOTE_HOST,
                        &[one_route_pair.front.pid(), one_route_pair.remote.pid()],
                    ),
                    Proxy::EdgeManyRoutes => measure(
                        many_routes_pair.front.ports,
                        &format!("app{}.test", LARGE_ROUTE_COUNT / 2),
                        &[many_routes_pair.front.pid()],
                    ),
                    Proxy::EdgeTableUpdates => one_route_pair.with_table_updates(|| {
                        measure(one_route_pair.front.ports, "app0.test", &[one_route_pair.front.pid()])
                    }),
                }?;
                console.print(&format!("{:<10} {:<28} {sample}", workload.label(), proxy.label()));
                samples.entry((workload, proxy)).or_default().push(sample);
            }
        }
    }
    let medians: BTreeMap<_, _> =
        samples.iter().map(|(key, samples)| (*key, Sample::median(samples))).collect();
    let memory_usage = measure_memory(&baselines, &one_route_pair, &many_routes_pair)?;
    Ok(summarize(console, options, &medians, &memory_usage))
}

/// Measures the memory per idle client connection for each proxy, and the edge's memory per route.
fn measure_memory(
    baselines: &BTreeMap<Proxy, Server>,
    one_route_pair: &EdgePair,
    many_routes_pair: &EdgePair,
) -> Result<Value> {
    let mut bytes_per_connection = BTreeMap::new();
    for (proxy, port, pid) in [
        (Proxy::Nginx, baselines[&Proxy::Nginx].ports.http, baselines[&Proxy::Nginx].pids()[0]),
        (Proxy::Haproxy, baselines[&Proxy::Haproxy].ports.http, baselines[&Proxy::Haproxy].pids()[0]),
        (Proxy::Edge, one_route_pair.front.ports.http, one_route_pair.front.pid()),
    ] {
        bytes_per_connection.insert(proxy.label(), usage::idle_connection_memory(port, "app0.test", pid)?);
    }
    let (base_bytes, many_routes_bytes) =
        (one_route_pair.front.idle_memory, many_routes_pair.front.idle_memory);
    let bytes_per_route = many_routes_bytes.saturating_sub(base_bytes) / u64::try_from(LARGE_ROUTE_COUNT)?;
    Ok(
        json!({ "bytes_per_idle_connection": bytes_per_connection, "bytes_per_route": bytes_per_route, "bytes_at_rest": base_bytes }),
    )
}

fn summarize(
    console: Console,
    options: &Options,
    medians: &BTreeMap<(Workload, Proxy), Sample>,
    memory: &Value,
) -> Verdict {
    let mut rows = Vec::new();
    let mut ratios = BTreeMap::new();
    let mut failures = Vec::new();
    console.print(&format!("\nmedians of {} rounds", options.rounds));
    for ((workload, proxy), sample) in medians {
        console.print(&format!("{:<10} {:<28} {sample}", workload.label(), proxy.label()));
        rows.push(sample.to_json(proxy.label(), workload.label()));
        if sample.failed > 0 {
            failures.push(format!(
                "failed requests for {} with workload {}: {}",
                proxy.label(),
                workload.label(),
                sample.failed
            ));
        }
    }
    for (name, edge, baseline) in [
        ("nginx", Proxy::Edge, Proxy::Nginx),
        ("haproxy", Proxy::Edge, Proxy::Haproxy),
        ("caddy", Proxy::Edge, Proxy::Caddy),
        ("traefik", Proxy::Edge, Proxy::Traefik),
        ("nginx_via_another_node", Proxy::EdgeViaPeer, Proxy::NginxViaPeer),
        ("haproxy_via_another_node", Proxy::EdgeViaPeer, Proxy::HaproxyViaPeer),
    ] {
        for workload in Workload::ALL {
            let median_of = |proxy| medians.get(&(workload, proxy));
            let (Some(edge), Some(baseline)) = (median_of(edge), median_of(baseline)) else {
                continue;
            };
            for (kind, ratio) in [
                ("ratio", edge.rps_per_core() / baseline.rps_per_core()),
                ("p99", edge.p99_us / baseline.p99_us),
            ] {
                let workload_ratios = ratios.entry(format!("{kind}_{name}")).or_insert_with(BTreeMap::new);
                workload_ratios.insert(workload.label(), ratio);
            }
        }
    }
    for workload in Workload::ALL {
        if let Some((local, via_peer)) =
            medians.get(&(workload, Proxy::Edge)).zip(medians.get(&(workload, Proxy::EdgeViaPeer)))
        {
            let peer_hop_costs = ratios.entry("cost_via_another_node".to_owned()).or_default();
            peer_hop_costs.insert(workload.label(), local.rps_per_core() / via_peer.rps_per_core());
        }
    }
    for (name, workload_ratios) in &ratios {
        let entries: Vec<_> =
            workload_ratios.iter().map(|(workload, ratio)| format!("{workload} {ratio:.2}")).collect();
        console.print(&format!("{name}: {}", entries.join(", ")));
    }
    console.print(&format!("memory: {memory}"));
    let mut json = json!({ "rounds": options.rounds, "seconds": options.duration.as_secs_f64(), "rows": rows, "memory": memory });
    for (name, workload_ratios) in ratios {
        json[&name] = json!(workload_ratios);
    }
    Verdict { json, failures }
}
