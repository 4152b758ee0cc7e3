//! The DNS records of a public address, at a real name server.

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;

use temps_tests::check_eq;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::error::Result;
use temps_tests::services::name_server::{NameServer, TSIG_SECRET};

#[test]
#[ignore = "needs root"]
fn a_record_that_exists_gets_the_short_ttl() -> Result {
    let cluster = Cluster::start_with_package_defaults(Backend::Processes)?;
    let ips: BTreeSet<IpAddr> = cluster.nodes.iter().map(|node| node.config.edge_addr.ip()).collect();
    let records: String = ips.iter().map(|ip| format!("lb 3600 A {ip}\n")).collect();
    let directory = cluster.root().join("names");
    let name_server = NameServer::start_with_records(&directory, cluster.host_ip(), "example.com", &records)?;
    let settings = cluster.root().join("dns").display().to_string();
    fs::write(
        &settings,
        format!("server={}\nkey_name=temps\nkey_secret={TSIG_SECRET}\n", name_server.address),
    )?;
    cluster.cli().text(&[
        "cluster",
        "address",
        "add",
        "lb.example.com",
        "--dns",
        "rfc2136",
        "--settings-file",
        &settings,
    ])?;
    check_eq!(name_server.addresses("lb")?, ips, "the addresses");
    check_eq!(name_server.ttls("lb")?, BTreeSet::from([30]), "the TTL");
    drop(name_server);
    cluster.close()
}
