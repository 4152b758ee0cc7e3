//! Connections to a virtual IP while it moves from a machine that still runs.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

use temps_tests::app::App;
use temps_tests::clients::http_client;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::node::Node;
use temps_tests::error::{Result, TestError};
use temps_tests::load::{Load, RequestMix, Target};
use temps_tests::{check, check_eq, faults, wait};

const TIMEOUT: Duration = Duration::from_secs(90);
const HOST: &str = "hello.localhost";

struct Site {
    cluster: Cluster,
    address: SocketAddr,
}

impl Site {
    fn start(choose_ip: impl FnOnce(&Cluster) -> Result<IpAddr>) -> Result<Self> {
        let cluster = Cluster::start_with_package_defaults(Backend::Processes)?;
        let ip = choose_ip(&cluster)?;
        cluster.deploy_ok(&App::quick("v1")?.set("processes.web.instances", 3)?)?;
        cluster.cli().text(&["cluster", "address", "add", &ip.to_string(), "--virtual"])?;
        Ok(Self { address: (ip, cluster.nodes[0].config.edge_addr.port()).into(), cluster })
    }

    /// Returns the machines that have the address.
    fn holders(&self) -> Vec<usize> {
        let has_address = |index: &usize| {
            let netns = self.cluster.nodes[*index].netns();
            netns.and_then(|netns| netns.has_address(self.address.ip())).unwrap_or(false)
        };
        (0..3).filter(has_address).collect()
    }

    fn await_holders(&self, what: &str, condition: impl Fn(&[usize]) -> bool) -> Result<Vec<usize>> {
        wait::find(what, TIMEOUT, || Some(self.holders()).filter(|holders| condition(holders)))
    }

    fn holder(&self) -> Result<usize> {
        Ok(self.await_holders("one machine to have the address", |holders| holders.len() == 1)?[0])
    }

    fn start_drain(&self, node: usize) -> Result {
        self.cluster.cli().text(&["nodes", "drain", &self.cluster.nodes[node].name, "--detach"]).map(drop)
    }

    /// Sends every kind of request from before `cause` until after the old holder has given up the address. Some take
    /// seconds, so that they are in progress at any time, and some reuse their connections for as long as they may.
    fn move_under_load(&self, cause: impl FnOnce(usize) -> Result) -> Result {
        let old_holder = self.holder()?;
        let target = Target { name: "the virtual IP".to_owned(), address: self.address, cli: None };
        let load = Load::start(vec![target], RequestMix::all_kinds(HOST).at_half_rate());
        let await_more_requests = || {
            let count = load.completed_count() + 200;
            wait::until("more requests", TIMEOUT, || load.completed_count() >= count)
        };
        await_more_requests()?;
        cause(old_holder)?;
        self.await_holders("the address to move", |holders| holders.len() == 1 && holders[0] != old_holder)?;
        await_more_requests()?;
        let report = load.stop()?;
        check!(report.has_no_failures(), "{}", report.table());
        Ok(())
    }

    fn check_nothing_is_left(&self) -> Result {
        let script = "nft list tables; ip -4 route show root 240.0.0.0/8; ip -6 route show root 100::/64; \
                      ip neighbor show nud permanent";
        self.cluster.nodes.iter().try_for_each(|node| {
            wait::until(&format!("{} to remove its forwarding rules", node.name), TIMEOUT, || {
                node.netns().and_then(|netns| netns.shell(script)).is_ok_and(|text| text.trim().is_empty())
            })
        })
    }
}

/// Opens a connection and uses it once. Reads time out long before a handover ends.
fn open_connection(address: SocketAddr) -> Result<TcpStream> {
    let connection = TcpStream::connect(address)?;
    connection.set_read_timeout(Some(Duration::from_secs(15)))?;
    send_request(&connection)?;
    Ok(connection)
}

fn send_request(mut connection: &TcpStream) -> std::io::Result<()> {
    connection.write_all(format!("HEAD / HTTP/1.1\r\nhost: {HOST}\r\n\r\n").as_bytes())?;
    let mut lines = BufReader::new(connection).lines();
    while !lines.next().ok_or(ErrorKind::UnexpectedEof)??.is_empty() {}
    Ok(())
}

fn ipv4(cluster: &Cluster) -> Result<IpAddr> {
    Ok(cluster.switch()?.spare_address().into())
}

fn ipv6(cluster: &Cluster) -> Result<IpAddr> {
    let namespaces = cluster.nodes.iter().map(Node::netns).collect::<Result<Vec<_>>>()?;
    Ok(cluster.switch()?.enable_ipv6(namespaces)?.into())
}

/// When the drain ends, the machine can be switched off: it has no connection left, and no client waits for it.
fn drain_holder(site: Site) -> Result {
    let mut idle_connection = open_connection(site.address)?;
    site.move_under_load(|holder| {
        site.cluster.cli().text(&["nodes", "drain", &site.cluster.nodes[holder].name])?;
        check!(!site.holders().contains(&holder), "the drain ended during the handover");
        Ok(())
    })?;
    let read_result = idle_connection.read(&mut [0]).map_err(|error| error.kind());
    check_eq!(read_result, Err(ErrorKind::ConnectionReset), "a client that only receives");
    site.check_nothing_is_left()?;
    site.cluster.close()
}

#[test]
#[ignore = "needs root"]
fn drain_fails_no_request_over_ipv4() -> Result {
    drain_holder(Site::start(ipv4)?)
}

#[test]
#[ignore = "needs root"]
fn drain_fails_no_request_over_ipv6() -> Result {
    drain_holder(Site::start(ipv6)?)
}

#[test]
#[ignore = "needs root"]
fn frozen_server_fails_no_request() -> Result {
    let site = Site::start(ipv4)?;
    let server = site.cluster.nodes[site.holder()?].server_pid();
    let server = server.ok_or_else(|| TestError::new("no server runs"))?;
    let result = site.move_under_load(|_| faults::freeze(server));
    faults::thaw(server)?;
    result?;
    site.check_nothing_is_left()?;
    site.cluster.close()
}

/// Both machines reply to ARP during a handover, so a neighbor can change its mind in the middle of a connection.
#[test]
#[ignore = "needs root"]
fn connections_survive_whichever_machine_gets_their_packets() -> Result {
    let site = Site::start(ipv4)?;
    let old_holder = site.holder()?;
    site.start_drain(old_holder)?;
    let holders = site.await_holders("the handover", |holders| holders.len() == 2)?;
    let neighbor = site.cluster.nodes[3 - holders.iter().sum::<usize>()].netns()?;
    let new_holder = holders.iter().sum::<usize>() - old_holder;
    let send_to = |node: usize| -> Result<String> {
        let link = site.cluster.nodes[node].netns()?.shell("ip -brief link show eth0")?;
        let mac = link.split_whitespace().nth(2).unwrap_or_default();
        Ok(format!("ip neighbor replace {} dev eth0 lladdr {mac}", site.address.ip()))
    };
    wait::until("the previous holder to forward", TIMEOUT, || {
        let tables = site.cluster.nodes[old_holder].netns().and_then(|netns| netns.shell("nft list tables"));
        tables.is_ok_and(|tables| !tables.trim().is_empty())
    })?;
    for (opened_at, continued_at) in [(new_holder, old_holder), (old_holder, new_holder)] {
        let script = format!(
            "{} && exec 3<>/dev/tcp/{}/{} && {} && printf \"GET / HTTP/1.0\\r\\nhost: {HOST}\\r\\n\\r\\n\" >&3 && \
             head -1 <&3",
            send_to(opened_at)?,
            site.address.ip(),
            site.address.port(),
            send_to(continued_at)?
        );
        let status_line = neighbor.shell(&format!("timeout 10 bash -c '{script}'"))?;
        check!(status_line.contains(" 200 "), "opened at machine {opened_at}: {status_line:?}");
    }
    site.cluster.close()
}

/// The new holder found no previous one and forwards nothing, so connections that reach the old one would be reset.
#[test]
#[ignore = "needs root"]
fn machine_that_was_cut_off_gives_up_the_address_quickly() -> Result {
    let site = Site::start(ipv4)?;
    let old_holder = site.holder()?;
    let node = &site.cluster.nodes[old_holder];
    let server = node.server_pid().ok_or_else(|| TestError::new("no server runs"))?;
    // The link stays up, and after its return no server says that the address has moved.
    faults::freeze(server)?;
    node.netns()?.shell(
        "nft 'add table netdev cut; add chain netdev cut in { type filter hook ingress device eth0 priority 0; policy drop; }'",
    )?;
    let holders = site.await_holders("the address to move", |holders| holders.len() == 2)?;
    // The old holder can still send, so the new one may have heard its last announcement, and begun a handover.
    let new_holder = site.cluster.nodes[holders.iter().sum::<usize>() - old_holder].netns()?;
    wait::until("the new holder to forward nothing", TIMEOUT, || {
        new_holder.shell("nft list tables").is_ok_and(|tables| tables.trim().is_empty())
    })?;
    node.netns()?.shell("nft delete table netdev cut")?;
    // This is shorter than a handover.
    let result = wait::until("the old holder to give up", Duration::from_secs(15), || {
        !site.holders().contains(&old_holder)
    });
    faults::thaw(server)?;
    result?;
    site.cluster.close()
}

/// Otherwise their clients would wait for a machine that is gone, instead of reconnecting.
#[test]
#[ignore = "needs root"]
fn connections_are_reset_if_the_previous_holder_dies() -> Result {
    let mut site = Site::start(ipv4)?;
    let old_holder = site.holder()?;
    let connection = open_connection(site.address)?;
    site.start_drain(old_holder)?;
    site.await_holders("the handover", |holders| holders.len() == 2)?;
    site.cluster.nodes[old_holder].power_off()?;
    check_eq!(
        send_request(&connection).map_err(|error| error.kind()),
        Err(ErrorKind::ConnectionReset),
        "on the old connection"
    );
    check_eq!(http_client::get(site.address, HOST, "/")?.status, 200, "on a new connection");
    site.cluster.close()
}

/// The first machine is still handing the address over when it gets it back.
#[test]
#[ignore = "needs root"]
fn address_returns_if_the_new_holder_dies() -> Result {
    let mut site = Site::start(ipv4)?;
    let first = site.holder()?;
    let name = site.cluster.nodes[first].name.clone();
    site.start_drain(first)?;
    let holders = site.await_holders("the handover", |holders| holders.len() == 2)?;
    let second = holders.iter().sum::<usize>() - first;
    let cli = site.cluster.cli();
    cli.text(&["nodes", "uncordon", &name])?;
    cli.text(&["nodes", "cordon", &site.cluster.nodes[3 - first - second].name])?;
    site.cluster.nodes[second].power_off()?;
    let survivors = site.cluster.cli_at(&[first]);
    wait::until("the address to return", TIMEOUT, || {
        survivors.json(&["cluster", "address", "list"]).is_ok_and(|list| {
            list["addresses"][0]["nodes"][0] == *name && list["addresses"][0]["moving"] != true
        })
    })?;
    wait::until("the address to serve again", Duration::from_secs(5), || {
        http_client::get(site.address, HOST, "/").is_ok_and(|page| page.status == 200)
    })?;
    site.cluster.close()
}
