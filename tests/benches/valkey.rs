//! Runs valkey-benchmark through the link of a managed Valkey, beside a direct connection and HAProxy.

use std::fs;
use std::process::{Command, Stdio};

use temps_tests::cluster::Cluster;
use temps_tests::cluster::deployment::json_str;
use temps_tests::console::{Console, Verdict};
use temps_tests::databases::{self, DATABASE, Member, docker};
use temps_tests::error::{Context, Result, TestError};
use temps_tests::machine::capture_stdout;
use temps_tests::wait;

use crate::child::ChildGuard;
use crate::median;

const ROUNDS: usize = 5;
const WORKLOADS: [(&str, &str); 3] =
    [("GET", "-t get -n 100000"), ("SET", "-t set -n 100000"), ("SET, pipelined", "-t set -n 500000 -P 16")];

struct Route {
    name: String,
    node: usize,
    container: String,
    url: String,
}

pub(crate) fn run(console: Console) -> Result<Verdict> {
    // With their defaults, the edge and HAProxy both have a thread for each core.
    let cluster = databases::start_cluster_with_package_defaults()?;
    databases::run(&cluster, &format!("create {DATABASE} --engine valkey --for idle"))?;
    databases::cli(&cluster).text(&["deploy", "-p", "idle", &databases::fixture("idle")])?;
    let primary = Member::with_role(&cluster, "primary")?;
    let (proxies, routes) = (start_haproxy(&cluster, &primary)?, routes(&cluster, &primary)?);
    let (mut rows, mut failures) = (Vec::new(), Vec::new());
    console.print("workload        route                   requests/s  ratio");
    for (workload, options) in WORKLOADS {
        let mut samples = vec![Vec::new(); routes.len()];
        for turn in 0..ROUNDS * routes.len() {
            let index = turn % routes.len();
            samples[index].push(measure(&cluster, &routes[index], options)?);
        }
        let rates: Vec<_> = samples.into_iter().map(median).collect();
        for (Route { name, .. }, rate) in routes.iter().zip(&rates) {
            let ratio = rate / rates[0];
            console.print(&format!("{workload:<16}{name:<24}{rate:>10.0}{ratio:>7.2}"));
            rows.push(serde_json::json!({ "workload": workload, "route": name, "requests_per_second": rate, "ratio": ratio }));
        }
        let slower = [1, 3].into_iter().filter(|link| rates[*link] < rates[link + 1]);
        failures.extend(
            slower.map(|link| format!("{workload} ({}) is slower than through HAProxy", routes[link].name)),
        );
    }
    drop(proxies);
    cluster.close()?;
    Ok(Verdict { json: rows.into(), failures })
}

/// The direct route comes first, with its client in the primary's container. HAProxy follows each route of the link.
fn routes(cluster: &Cluster, primary: &Member) -> Result<Vec<Route>> {
    let url = json_str(&databases::run(cluster, &format!("url {DATABASE}"))?, "url");
    let route = |name: &str, node, container: &str, host: &str| Route {
        name: name.to_owned(),
        node,
        container: container.to_owned(),
        url: url.replace(DATABASE, host),
    };
    let mut routes = vec![route("direct", primary.node, &primary.container.id, "127.0.0.1")];
    for (place, node) in [("same", primary.node), ("other", (primary.node + 1) % 3)] {
        let client = databases::idle_client(cluster, node)?;
        for (proxy, host) in
            [("link", DATABASE), ("HAProxy", &cluster.nodes[node].netns()?.address().to_string())]
        {
            routes.push(route(&format!("{proxy}, {place} machine"), node, &client.id, host));
        }
    }
    Ok(routes)
}

/// Runs HAProxy beside the edges of the primary's machine and of the next one. Like the edges, the two speak TLS.
fn start_haproxy(cluster: &Cluster, primary: &Member) -> Result<Vec<ChildGuard>> {
    let mut openssl = Command::new("openssl");
    openssl
        .current_dir(cluster.root())
        .args("req -x509 -nodes -subj /CN=peer -out peer.pem -keyout peer.pem.key".split(' '));
    capture_stdout(openssl, "openssl")?;
    let (near, far) = (cluster.nodes[primary.node].netns()?, cluster.nodes[(primary.node + 1) % 3].netns()?);
    let address = primary
        .container
        .addresses
        .values()
        .next()
        .ok_or_else(|| TestError::new("the primary has no address"))?;
    let mut proxies = Vec::new();
    for (machine, lines) in [
        (near, format!("bind :6380 ssl crt peer.pem\nserver valkey {address}:6379")),
        (far, format!("server peer {}:6380 ssl verify none", near.address())),
    ] {
        let path = cluster.root().join(format!("{}.cfg", machine.name()));
        fs::write(
            &path,
            format!(
                "global\nmaxconn 400\nlisten valkey\nmode tcp\ntimeout connect 5s\ntimeout client 1m\ntimeout server 1m\nbind :6379\n{lines}\n"
            ),
        )?;
        let mut haproxy = machine.command("haproxy");
        haproxy.arg("-C").arg(cluster.root()).arg("-f").arg(path).stdout(Stdio::null());
        proxies.push(ChildGuard { child: haproxy.spawn().context("haproxy")? });
        wait::until("HAProxy to listen", databases::TIMEOUT, || {
            machine.connect((machine.address(), 6379).into()).is_ok()
        })?;
    }
    Ok(proxies)
}

/// Returns the requests per second of 50 clients.
fn measure(cluster: &Cluster, route: &Route, options: &str) -> Result<f64> {
    let line = format!("exec {} valkey-benchmark --csv -u {} {options}", route.container, route.url);
    let output = docker(cluster, route.node, &line.split(' ').collect::<Vec<_>>())?;
    let rate = output.lines().find_map(|line| line.split('"').nth(3)?.parse().ok());
    rate.ok_or_else(|| TestError::new(format!("valkey-benchmark printed {output}")))
}
