//! Runs pgbench through the links of a managed database, beside a direct connection to its primary.

use serde::Serialize;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::deployment::json_str;
use temps_tests::console::{Console, Verdict};
use temps_tests::databases::{self, DATABASE, Member, docker};
use temps_tests::error::{Result, TestError};

use crate::usage;

const PGBENCH: &str = "/usr/lib/postgresql/17/bin/pgbench";
const ROUNDS: u32 = 3;
const SECONDS: u32 = 4;
/// Of the CPU times in `/proc`.
const MICROSECONDS_PER_TICK: f64 = 10_000.0;

struct Route {
    name: &'static str,
    node: usize,
    container: String,
    url: String,
}

/// Sums of all rounds.
#[derive(Clone, Copy, Default, Serialize)]
struct Totals {
    transactions: f64,
    /// The CPU time of the edges, their part of it outside the kernel, and that of the whole machine.
    edge_us: f64,
    edge_user_us: f64,
    machine_us: f64,
}

pub(crate) fn run(console: Console) -> Result<Verdict> {
    let cluster = databases::start_cluster(3)?;
    databases::create_with_shop(&cluster, "--pool")?;
    let routes = routes(&cluster)?;
    pgbench(&cluster, &routes[0], &["--initialize", "--scale=8", "--quiet"])?;
    databases::run(&cluster, &format!("backup {DATABASE}"))?;
    let mut rows = Vec::new();
    console.print("workload     route                     tps  ratio  CPU per tx    in edges   user mode");
    for workload in ["tpcb-like", "select-only"] {
        let mut totals = vec![Totals::default(); routes.len()];
        for _ in 0..ROUNDS {
            routes
                .iter()
                .zip(&mut totals)
                .try_for_each(|(route, totals)| measure(&cluster, route, workload, totals))?;
        }
        for (Route { name, .. }, total) in routes.iter().zip(&totals) {
            let (tps, ratio) = (
                total.transactions / f64::from(ROUNDS * SECONDS),
                total.transactions / totals[0].transactions,
            );
            let [machine, edges, user] =
                [total.machine_us, total.edge_us, total.edge_user_us].map(|time| time / total.transactions);
            console.print(&format!(
                "{workload:<13}{name:<22}{tps:>7.0}{ratio:>7.2}{machine:>9.0} µs{edges:>9.0} µs{user:>9.0} µs"
            ));
            rows.push(serde_json::json!({ "workload": workload, "route": name, "tps": tps, "ratio": ratio, "totals": total }));
        }
    }
    cluster.close()?;
    Ok(Verdict { json: rows.into(), failures: Vec::new() })
}

/// The direct route comes first. Its client runs in the primary's own container, which is the best case.
fn routes(cluster: &Cluster) -> Result<Vec<Route>> {
    let (primary, url) = (
        Member::with_role(cluster, "primary")?,
        json_str(&databases::run(cluster, &format!("url {DATABASE}"))?, "url"),
    );
    let (near, far) = (primary.node, (primary.node + 1) % 3);
    let mut routes = vec![Route {
        name: "direct",
        node: near,
        container: primary.container.id,
        url: url.replace(DATABASE, "127.0.0.1"),
    }];
    for (name, node, port) in [
        ("link, same machine", near, ":5432/"),
        ("link, other machine", far, ":5432/"),
        ("pool, other machine", far, ":6432/"),
    ] {
        let container =
            cluster.engine(node)?.containers_of("shop")?.into_iter().find(|c| c.label("process") == "web");
        let container =
            container.ok_or_else(|| TestError::new("a machine has no instance of the application"))?.id;
        routes.push(Route { name, node, container, url: url.replace(":5432/", port) });
    }
    Ok(routes)
}

fn pgbench(cluster: &Cluster, route: &Route, arguments: &[&str]) -> Result<String> {
    docker(cluster, route.node, &[&["exec", &route.container, PGBENCH], arguments, &[&route.url]].concat())
}

fn measure(cluster: &Cluster, route: &Route, workload: &str, totals: &mut Totals) -> Result {
    let before = cpu_times(cluster)?;
    let output = pgbench(
        cluster,
        route,
        &["--no-vacuum", "--client=8", "--builtin", workload, "--time", &SECONDS.to_string()],
    )?;
    let after = cpu_times(cluster)?;
    let count = output.lines().find_map(|line| {
        line.strip_prefix("number of transactions actually processed: ")?.parse::<f64>().ok()
    });
    totals.transactions += count.ok_or_else(|| TestError::new(format!("pgbench printed {output}")))?;
    totals.edge_us += after[0] - before[0];
    totals.edge_user_us += after[1] - before[1];
    totals.machine_us += after[2] - before[2];
    Ok(())
}

/// Returns the CPU times so far, in the order of [`Totals`].
fn cpu_times(cluster: &Cluster) -> Result<[f64; 3]> {
    let edge_pids: Vec<_> = cluster.nodes.iter().filter_map(|node| node.edge_pid()).collect();
    let (edges, user) = (usage::cpu_time(&edge_pids)?, usage::user_time(&edge_pids)?);
    let machine = std::fs::read_to_string("/proc/stat")?;
    // User, nice, system, and both kinds of interrupts.
    let busy: f64 = [1, 2, 3, 6, 7]
        .into_iter()
        .filter_map(|field| machine.split_whitespace().nth(field)?.parse::<f64>().ok())
        .sum();
    Ok([edges.as_secs_f64() * 1e6, user.as_secs_f64() * 1e6, busy * MICROSECONDS_PER_TICK])
}
