//! Failures of whole machines, each simulated by a network namespace. `scripts/chaos --machines` tests
//! further faults and checks recovery times.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use temps_tests::app::App;
use temps_tests::clients::http_client;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::node::Node;
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT};
use temps_tests::error::Result;
use temps_tests::services::name_server::{NameServer, TSIG_SECRET};
use temps_tests::{check, check_eq, wait};

const TIMEOUT: Duration = Duration::from_secs(90);

/// A virtual IPv6 address and the DNS records in a real name server keep pointing to serving nodes during a
/// drain and a power loss.
#[test]
#[ignore = "needs root"]
fn public_addresses_follow_serving_nodes() -> Result {
    let mut cluster = Cluster::start_with_package_defaults(Backend::Processes)?;
    let ip =
        cluster.switch()?.enable_ipv6(cluster.nodes.iter().map(Node::netns).collect::<Result<Vec<_>>>()?)?;
    let virtual_ip = SocketAddr::from((ip, cluster.nodes[0].config.edge_addr.port()));
    let name_server = NameServer::start(cluster.root(), cluster.host_ip())?;
    cluster.deploy_ok(&App::quick("v1")?)?;
    let (cli, settings_path) = (cluster.cli(), cluster.root().join("dns"));
    check!(
        cli.run(&["status"])?.stderr.contains("temps cluster address add"),
        "`temps status` should warn that the cluster has no public address"
    );

    let add_dns_name = |key: &str| {
        fs::write(
            &settings_path,
            format!("server={}\nkey_name=temps\nkey_secret={key}\n", name_server.address),
        )?;
        cli.run(&[
            "cluster",
            "address",
            "add",
            "lb.example.com",
            "--dns",
            "rfc2136",
            "--settings-file",
            &settings_path.to_string_lossy(),
        ])
    };
    let output = add_dns_name("d3Jvbmcga2V5")?;
    check!(output.code == 1 && output.stderr.contains("does not work yet"), "{output:#?}");
    check_eq!(cli.run(&["status", "--check"])?.code, 9, "with an address that does not work");
    check_eq!(add_dns_name(TSIG_SECRET)?.code, 0, "with the right key");
    let node_ips: Vec<IpAddr> = cluster.nodes.iter().map(|node| node.config.edge_addr.ip()).collect();
    let await_records = |nodes: &[usize]| {
        let expected: BTreeSet<_> = nodes.iter().map(|node| node_ips[*node]).collect();
        wait::until(&format!("the records {expected:?}"), TIMEOUT, || {
            name_server.addresses("lb").is_ok_and(|records| records == expected)
        })
    };
    await_records(&[0, 1, 2])?;

    cli.text(&["cluster", "address", "add", &ip.to_string(), "--virtual"])?;
    let find_virtual_ip_node = |cluster: &Cluster| {
        let listing = cli.json(&["cluster", "address", "list"])?;
        let mut entries = listing["addresses"].as_array().into_iter().flatten();
        cluster.node_index(
            entries
                .find(|entry| entry["method"] == "virtual")
                .and_then(|entry| entry["nodes"][0].as_str())
                .unwrap_or("none"),
        )
    };
    let is_serving =
        || http_client::get(virtual_ip, "hello.localhost", "/").is_ok_and(|page| page.status == 200);
    check!(is_serving(), "the virtual IP does not respond to requests");
    let doctor_output = cli.run(&["doctor"])?.stdout;
    check!(
        !doctor_output.contains(&format!("{ip} resolves to")),
        "`temps doctor` flags a working address: {doctor_output}"
    );

    let drained_node = find_virtual_ip_node(&cluster)?;
    let other_nodes = [(drained_node + 1) % 3, (drained_node + 2) % 3];
    cli.text(&["nodes", "drain", &cluster.nodes[drained_node].name, "--detach"])?;
    await_records(&other_nodes)?;
    wait::until("the virtual IP to move", TIMEOUT, || {
        find_virtual_ip_node(&cluster).is_ok_and(|node| node != drained_node) && is_serving()
    })?;
    let health_response = http_client::get(
        cluster.nodes[drained_node].config.edge_addr,
        "lb.invalid",
        "/.well-known/temps/health",
    )?;
    check_eq!(health_response.status, 503, "the health of a drained node");
    cli.text(&["nodes", "uncordon", &cluster.nodes[drained_node].name])?;

    let lost_node = find_virtual_ip_node(&cluster)?;
    cluster.nodes[lost_node].power_off()?;
    wait::until("the virtual IP to serve again", TIMEOUT, is_serving)?;
    await_records(&[(lost_node + 1) % 3, (lost_node + 2) % 3])?;
    let last_node = find_virtual_ip_node(&cluster)?;
    let next_node = 3 - lost_node - last_node;
    cluster.nodes[next_node].power_off()?;
    let doctor_output = cluster.cli_at(&[last_node]).run(&["doctor"])?;
    check!(
        doctor_output.code == 9 && doctor_output.stdout.contains("majority"),
        "`temps doctor` without a quorum: {doctor_output:#?}"
    );
    let holder = cluster.nodes[last_node].netns()?;
    holder.set_link_down()?;
    wait::until("an unplugged machine to give up the virtual IP", TIMEOUT, || {
        matches!(holder.has_address(ip.into()), Ok(false))
    })?;
    holder.set_link_up()?;
    wait::until("the unclaimed virtual IP to return without a quorum", TIMEOUT, || {
        http_client::get(virtual_ip, "lb.invalid", "/.well-known/temps/health").is_ok()
    })?;
    for node in &cluster.nodes {
        check!(!fs::read_to_string(node.log_path())?.contains(TSIG_SECRET), "{} logged the key", node.name);
    }
    drop(name_server);
    cluster.close()
}

#[test]
#[ignore = "needs root"]
fn join_and_doctor_report_blocked_port() -> Result {
    let mut cluster = Cluster::start_partitionable(Backend::Processes, "15s")?;
    let cli = cluster.cli();
    check_eq!(cli.text(&["status", "--check"])?.trim(), "ok", "a healthy cluster");
    // The node that joined last may not have started its edge yet.
    wait::until("`temps doctor` to pass on a healthy cluster", DEPLOY_TIMEOUT, || {
        cli.text(&["doctor"]).is_ok()
    })?;
    let mut node = cluster.new_node("n4", "15s")?;
    let (address, firewall_rule) =
        (node.config.peer_addr.to_string(), format!("INPUT -p tcp --dport {}", node.config.peer_addr.port()));
    node.netns()?.block(&firewall_rule)?;
    node.launch(&[
        "--join",
        &cluster.nodes[0].config.listen_addr.to_string(),
        "--token",
        &cluster.join_token()?,
    ])?;
    cluster.nodes.push(node);
    let expected_error = format!("cannot connect to {address}");
    wait::until("`temps status --check` to name the port", TIMEOUT, || {
        cli.run(&["status", "--check"])
            .is_ok_and(|output| output.code == 9 && output.stdout.contains(&expected_error))
    })?;
    let log = fs::read_to_string(cluster.nodes[3].log_path())?;
    check!(log.contains(&format!("n1 {expected_error}")), "the join did not report the blocked port: {log}");
    let doctor_output = cli.run(&["doctor"])?;
    check!(
        doctor_output.code == 9
            && doctor_output.stdout.contains(&address)
            && doctor_output.stdout.contains("firewall"),
        "{doctor_output:#?}"
    );
    cluster.nodes[3].netns()?.unblock(&firewall_rule)?;
    wait::until("the problem to clear", TIMEOUT, || cli.text(&["status", "--check"]).is_ok())?;
    cluster.close()
}
