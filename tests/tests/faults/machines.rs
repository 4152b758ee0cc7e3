//! Whole machines, each in a network namespace. `scripts/chaos --machines` has the other faults, and the time limits.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use temps_tests::app::App;
use temps_tests::cluster::Cluster;
use temps_tests::name_server::{KEY, NameServer};
use temps_tests::node::Node;
use temps_tests::outages::{Fault, Trial};
use temps_tests::trouble::Result;
use temps_tests::{browser, check, check_eq, wait};

const LIMIT: Duration = Duration::from_secs(90);

pub(crate) fn power_loss(cluster: &mut Cluster) -> Result {
    let outcome = Trial { fault: Fault::PowerLoss, on_leader: true }.run(cluster.ground())?;
    check!(outcome.failures.is_empty(), "{outcome:#?}");
    Ok(())
}

/// A virtual IPv6 address, and records in a real name server, through a drain and a power loss.
pub(crate) fn addresses(shared: &mut Cluster) -> Result {
    let mut cluster = Cluster::start_as_installed(shared.ground())?;
    let ip =
        cluster.switch()?.enable_ipv6(cluster.nodes.iter().map(Node::place).collect::<Result<Vec<_>>>()?)?;
    let virtual_ip = SocketAddr::from((ip, cluster.nodes[0].shape.edge.port()));
    let names = NameServer::start(cluster.root(), cluster.outside())?;
    cluster.deploy_well(&App::quick("v1")?)?;
    let (cli, settings) = (cluster.cli(), cluster.root().join("dns"));
    check!(
        cli.run(&["status"])?.stderr.contains("temps cluster address add"),
        "no warning without an address"
    );

    let add_name = |key: &str| {
        fs::write(&settings, format!("server={}\nkey_name=temps\nkey_secret={key}\n", names.address))?;
        cli.run(&[
            "cluster",
            "address",
            "add",
            "lb.example.com",
            "--dns",
            "rfc2136",
            "--settings-file",
            &settings.to_string_lossy(),
        ])
    };
    let wrong = add_name("d3Jvbmcga2V5")?;
    check!(wrong.code == 1 && wrong.stderr.contains("does not work yet"), "{wrong:#?}");
    check_eq!(cli.run(&["status", "--check"])?.code, 9, "with an address that does not work");
    check_eq!(add_name(KEY)?.code, 0, "with the right key");
    let own: Vec<IpAddr> = cluster.nodes.iter().map(|node| node.shape.edge.ip()).collect();
    let await_records = |nodes: &[usize]| {
        let wanted: BTreeSet<_> = nodes.iter().map(|node| own[*node]).collect();
        wait::until(&format!("the records {wanted:?}"), LIMIT, || {
            names.addresses("lb").is_ok_and(|found| found == wanted)
        })
    };
    await_records(&[0, 1, 2])?;

    cli.text(&["cluster", "address", "add", &ip.to_string(), "--virtual"])?;
    let holder = |cluster: &Cluster| {
        let listed = cli.json(&["cluster", "address", "list"])?;
        let mut all = listed["addresses"].as_array().into_iter().flatten();
        cluster.place_of(
            all.find(|one| one["method"] == "virtual")
                .and_then(|one| one["nodes"][0].as_str())
                .unwrap_or("none"),
        )
    };
    let serves = || browser::get(virtual_ip, "hello.localhost", "/").is_ok_and(|page| page.status == 200);
    check!(serves(), "the virtual IP does not serve");
    let doctor = cli.run(&["doctor"])?.stdout;
    check!(!doctor.contains(&format!("{ip} leads to")), "the doctor doubts an address that works: {doctor}");

    let drained = holder(&cluster)?;
    let others = [(drained + 1) % 3, (drained + 2) % 3];
    cli.text(&["nodes", "drain", &cluster.nodes[drained].name, "--detach"])?;
    await_records(&others)?;
    wait::until("the virtual IP to move", LIMIT, || {
        holder(&cluster).is_ok_and(|node| node != drained) && serves()
    })?;
    let health = browser::get(cluster.nodes[drained].shape.edge, "lb.invalid", "/.well-known/temps/health")?;
    check_eq!(health.status, 503, "the health of a drained node");
    cli.text(&["nodes", "uncordon", &cluster.nodes[drained].name])?;

    let lost = holder(&cluster)?;
    cluster.nodes[lost].power_off()?;
    wait::until("the virtual IP to serve again", LIMIT, serves)?;
    await_records(&[(lost + 1) % 3, (lost + 2) % 3])?;
    let (next, last) = ((lost + 1) % 3, (lost + 2) % 3);
    cluster.nodes[next].power_off()?;
    let doctor = cluster.cli_at(&[last]).run(&["doctor"])?;
    check!(
        doctor.code == 9 && doctor.stdout.contains("majority"),
        "the doctor without a quorum: {doctor:#?}"
    );
    for node in &cluster.nodes {
        check!(!fs::read_to_string(node.log())?.contains(KEY), "{} logged the key", node.name);
    }
    drop(names);
    cluster.close()
}

pub(crate) fn blocked_port(shared: &mut Cluster) -> Result {
    let mut cluster = Cluster::start_apart(shared.ground(), "15s")?;
    let cli = cluster.cli();
    check_eq!(cli.text(&["status", "--check"])?.trim(), "ok", "a healthy cluster");
    check_eq!(cli.run(&["doctor"])?.code, 0, "the doctor of a healthy cluster");
    let mut node = cluster.another("n4", "15s")?;
    let (address, packets) =
        (node.shape.peer.to_string(), format!("INPUT -p tcp --dport {}", node.shape.peer.port()));
    node.place()?.block(&packets)?;
    node.launch(&["--join", &cluster.nodes[0].shape.listen.to_string(), "--token", &cluster.join_token()?])?;
    cluster.nodes.push(node);
    let problem = format!("cannot connect to {address}");
    wait::until("`temps status --check` to name the port", LIMIT, || {
        cli.run(&["status", "--check"]).is_ok_and(|ran| ran.code == 9 && ran.stdout.contains(&problem))
    })?;
    let log = fs::read_to_string(cluster.nodes[3].log())?;
    check!(log.contains(&format!("n1 {problem}")), "the join did not name it: {log}");
    let doctor = cli.run(&["doctor"])?;
    check!(
        doctor.code == 9 && doctor.stdout.contains(&address) && doctor.stdout.contains("firewall"),
        "{doctor:#?}"
    );
    cluster.nodes[3].place()?.unblock(&packets)?;
    wait::until("the problem to be over", LIMIT, || cli.text(&["status", "--check"]).is_ok())?;
    cluster.close()
}
