//! Custom domains and their certificates.

mod dns_records;

use std::fs;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use serde_json::Value;
use temps_tests::app::App;
use temps_tests::clients::http_client::{HttpClient, get};
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, node, with_cluster};
use temps_tests::error::{Result, TestError};
use temps_tests::services::acme::{Pebble, generate_certificate};
use temps_tests::services::name_server::{NameServer, TSIG_SECRET};
use temps_tests::services::resolver::Resolver;
use temps_tests::{check, check_eq, faults, wait};

/// How long a certificate order may take on a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(90);

fn find_domain(cluster: &Cluster, name: &str) -> Result<Value> {
    let listing = cluster.cli().json(&["domains", "list"])?;
    let domains = listing["domains"].as_array().cloned().unwrap_or_default();
    Ok(domains.into_iter().find(|domain| domain["domain"] == name).unwrap_or_default())
}

/// Returns the certificate that each node's edge serves for the domain `name`.
fn served_certificates(
    cluster: &Cluster,
    nodes: &[usize],
    name: &str,
    root_ca: &str,
) -> Result<Vec<Vec<u8>>> {
    let mut certificates = Vec::new();
    for node in nodes.iter().map(|i| &cluster.nodes[*i]) {
        let mut browser = HttpClient::connect_tls(node.config.edge_tls_addr, name, root_ca)?;
        let page = browser.get("/")?;
        check_eq!(page.status, 200, "{}", page.text());
        certificates.push(browser.peer_certificate().to_vec());
    }
    Ok(certificates)
}

pub(crate) const ALL_NODES: [usize; 3] = [0, 1, 2];

/// Waits until the edges of `nodes` serve the same certificate, and returns it.
pub(crate) fn await_certificate(
    cluster: &Cluster,
    nodes: &[usize],
    name: &str,
    root_ca: &str,
) -> Result<Vec<u8>> {
    wait::find("the edges to serve the same certificate", TIMEOUT, || {
        let certificates = served_certificates(cluster, nodes, name, root_ca).ok()?;
        let first_certificate = certificates.first()?.clone();
        certificates.iter().all(|cert| *cert == first_certificate).then_some(first_certificate)
    })
}

pub(crate) fn check_https_redirect(edge: SocketAddr, name: &str, tls_address: SocketAddr) -> Result {
    let page = get(edge, name, "/a?b=c")?;
    let expected = format!("https://{name}:{}/a?b=c", tls_address.port());
    check_eq!((page.status, page.header("location")), (308, expected.as_str()), "{page:?}");
    Ok(())
}

/// Certificates are ordered and renewed across a leader change. The ACME server sends its challenges to a
/// follower.
#[test]
#[ignore = "needs Pebble"]
fn orders_and_renews_certificates_across_leader_change() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let leader = cluster.leader()?;
        let follower_config = cluster.nodes[(leader + 1) % 3].config.clone();
        let validity = Duration::from_secs(45);
        let pebble = Pebble::start(
            cluster.root(),
            follower_config.edge_addr.port(),
            follower_config.edge_tls_addr.port(),
            validity,
        )?;
        let app = App::named("secure", "v1")?.set("routes.domains", vec!["shop.example.com"])?;
        cluster.deploy_ok(&app)?;
        check_eq!(
            get(follower_config.edge_addr, "shop.example.com", "/")?.status,
            200,
            "plain HTTP should work until a certificate is issued"
        );
        let root_ca_path = pebble.server_ca_path.to_string_lossy();
        let acme_args =
            ["cluster", "acme", "--agree-to-terms", "--email", "ops@example.com", "--root", &root_ca_path];
        cluster.cli().text(&[&acme_args[..], &["--directory", &pebble.directory_url]].concat())?;
        let first_certificate =
            await_certificate(cluster, &ALL_NODES, "shop.example.com", &pebble.issuer_root_pem)?;
        for node in &cluster.nodes {
            check_https_redirect(node.config.edge_addr, "shop.example.com", node.config.edge_tls_addr)?;
        }
        let domain = find_domain(cluster, "shop.example.com")?;
        check_eq!(
            (&domain["certificate"]["from"], &domain["from"]),
            (&"acme".into(), &"release".into()),
            "{domain}"
        );

        // Add a domain to the running application, and kill the leader while the order is in progress.
        cluster.cli().text(&["domains", "add", "www.example.com", "-p", "secure"])?;
        cluster.nodes[leader].kill()?;
        let other_nodes: Vec<_> = (0..3).filter(|i| *i != leader).collect();
        await_certificate(cluster, &other_nodes, "www.example.com", &pebble.issuer_root_pem)?;
        cluster.heal()?;
        await_certificate(cluster, &ALL_NODES, "www.example.com", &pebble.issuer_root_pem)?;

        // The certificate is renewed before it expires, without dropping open connections.
        let mut browser = HttpClient::connect_tls(
            follower_config.edge_tls_addr,
            "shop.example.com",
            &pebble.issuer_root_pem,
        )?;
        let deadline = Instant::now() + TIMEOUT;
        while served_certificates(cluster, &ALL_NODES, "shop.example.com", &pebble.issuer_root_pem)?
            .contains(&first_certificate)
        {
            check_eq!(browser.get("/")?.status, 200, "an open connection was dropped");
            check!(Instant::now() < deadline, "the certificate was not renewed");
            wait::sleep(Duration::from_millis(200))?;
        }
        check_eq!(browser.get("/")?.status, 200, "an open connection was dropped");

        // A failed order reports its reason.
        drop(pebble);
        cluster.cli().text(&["domains", "add", "late.example.com", "-p", "secure"])?;
        let failure = wait::find("the order failure to be reported", TIMEOUT, || {
            let domain = find_domain(cluster, "late.example.com").ok()?;
            domain["order"]["failure"].as_str().map(str::to_owned)
        })?;
        check!(!failure.is_empty(), "the failure reason is empty");
        cluster.cli().text(&["cluster", "acme", "--off"])?;
        Ok(())
    })
}

/// If the HTTP port is unreachable, the domain is validated with TLS-ALPN-01.
#[test]
#[ignore = "needs Pebble"]
fn uses_tls_challenge_when_http_is_unreachable() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let [unused_address] = node::free_addresses()?;
        let tls_port = cluster.nodes[0].config.edge_tls_addr.port();
        let pebble =
            Pebble::start(cluster.root(), unused_address.port(), tls_port, Duration::from_secs(3_600))?;
        cluster.deploy_ok(&App::named("tls", "v1")?)?;
        let root_ca_path = pebble.server_ca_path.to_string_lossy();
        let acme_args = [
            "cluster",
            "acme",
            "--agree-to-terms",
            "--root",
            &root_ca_path,
            "--directory",
            &pebble.directory_url,
        ];
        cluster.cli().text(&acme_args)?;
        cluster.cli().text(&["domains", "add", "tls.example.com", "-p", "tls"])?;
        await_certificate(cluster, &ALL_NODES, "tls.example.com", &pebble.issuer_root_pem)?;
        cluster.cli().text(&["cluster", "acme", "--off"])?;
        cluster.cli().text(&["domains", "rm", "tls.example.com"])?;
        Ok(())
    })
}

/// Unreachable domains and wildcards are validated with DNS-01, by an ACME server behind a caching resolver.
#[test]
#[ignore = "needs Pebble"]
fn orders_wildcard_certificates_with_dns_challenge() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        // The wildcard CNAME does not count as a delegation, because a TXT record below it overrides it.
        let records = "_acme-challenge.near CNAME near.acme\n*.apps CNAME lb.example.net.";
        let name_server = NameServer::start_with_records(
            &cluster.root().join("own"),
            cluster.host_ip(),
            "example.com",
            records,
        )?;
        let records = "_acme-challenge.far CNAME _acme-challenge.near.example.com.\n_acme-challenge.stray.far CNAME blog.apps.example.com.";
        let other_server = NameServer::start_with_records(
            &cluster.root().join("other"),
            cluster.host_ip(),
            "example.org",
            records,
        )?;
        let zones = [("example.com", name_server.address), ("example.org", other_server.address)];
        let resolver = Resolver::start(cluster.root(), &zones)?;
        let pebble = Pebble::start_with_dns(cluster.root(), resolver.address)?;
        cluster.deploy_ok(&App::named("wild", "v1")?)?;
        let (cli, settings_path) = (cluster.cli(), cluster.root().join("dns"));
        let configure = |wait: &str| {
            let (server, resolver) = (name_server.address, resolver.address);
            let settings = format!(
                "server={server}\nkey_name=temps\nkey_secret={TSIG_SECRET}\nresolver={resolver}\ndelegation=acme.example.com\nwait={wait}\n"
            );
            fs::write(&settings_path, settings)?;
            let (root_ca, settings_path) =
                (pebble.server_ca_path.to_string_lossy(), settings_path.to_string_lossy());
            let acme_args = [
                "cluster",
                "acme",
                "--agree-to-terms",
                "--root",
                &root_ca,
                "--directory",
                &pebble.directory_url,
            ];
            let zone_args = ["wild.example.com", "apps.example.com", "near.example.com", "far.example.org"]
                .map(|zone| ["--dns-zone", zone]);
            cli.run(
                &[
                    &acme_args[..],
                    &["--dns", "rfc2136", "--dns-file", &settings_path],
                    zone_args.as_flattened(),
                ]
                .concat(),
            )
        };
        let output = configure("soon")?;
        check!(output.code != 0 && output.stderr.contains("invalid setting `wait`"), "{output:#?}");

        // Orders for different records wait concurrently.
        check_eq!(configure("30m")?.code, 0, "exit code with a long wait");
        let domains = [
            "*.wild.example.com",
            "shop.apps.example.com",
            "wild.example.com",
            "near.example.com",
            "far.example.org",
        ];
        let add_domain = |name: &&str| cli.text(&["domains", "add", name, "-p", "wild"]).map(drop);
        domains[..2].iter().try_for_each(add_domain)?;
        let has_records =
            |count: usize| name_server.text_records().is_ok_and(|records| records.len() == count);
        wait::until("both challenges to be published", TIMEOUT, || has_records(2))?;
        check!(find_domain(cluster, domains[0])?["certificate"].is_null(), "the order did not wait");

        // A leader that is deposed removes its records, too.
        depose_leader(cluster)?;

        // New settings end the wait. A wildcard and its base domain share a record, as do the two delegated names.
        domains[2..].iter().try_for_each(add_domain)?;
        check_eq!(configure("0s")?.code, 0, "exit code without a wait");
        for name in domains {
            let domain = wait::find("the order to finish", TIMEOUT, || {
                let domain = find_domain(cluster, name).ok()?;
                (!domain["certificate"].is_null() || !domain["order"]["failure"].is_null()).then_some(domain)
            })?;
            check!(!domain["certificate"].is_null(), "{domain}");
            await_certificate(cluster, &ALL_NODES, &name.replace('*', "a"), &pebble.issuer_root_pem)?;
        }
        // A CNAME in another zone must not make Temps create a record outside `delegation`.
        add_domain(&"stray.far.example.org")?;
        let failure = wait::find("the order to be refused", TIMEOUT, || {
            find_domain(cluster, "stray.far.example.org").ok()?["order"]["failure"]
                .as_str()
                .map(str::to_owned)
        })?;
        check!(failure.contains("points to blog.apps.example.com"), "{failure}");
        cli.text(&["domains", "rm", "stray.far.example.org"])?;
        wait::until("all challenge records to be removed", TIMEOUT, || has_records(0))?;
        for node in &cluster.nodes {
            check!(
                !fs::read_to_string(node.log_path())?.contains(TSIG_SECRET),
                "{} logged the key",
                node.name
            );
        }
        cli.text(&["cluster", "acme", "--off"])?;
        domains.iter().try_for_each(|name| cli.text(&["domains", "rm", name]).map(drop))
    })
}

/// Suspends the leader until another node has taken over.
fn depose_leader(cluster: &Cluster) -> Result {
    let leader = cluster.leader()?;
    let pid = cluster.nodes[leader].server_pid().ok_or_else(|| TestError::new("the leader has no server"))?;
    let others: Vec<_> = ALL_NODES.into_iter().filter(|node| *node != leader).collect();
    let sees_successor = |nodes: &[usize]| cluster.leader_seen_by(nodes).is_some_and(|node| node != leader);
    faults::freeze(pid)?;
    let election = wait::until("a new leader", TIMEOUT, || sees_successor(&others));
    faults::thaw(pid)?;
    election?;
    wait::until("the old leader to follow", TIMEOUT, || sees_successor(&[leader]))?;
    wait::until("all nodes to be up", TIMEOUT, || cluster.up_node_count() == ALL_NODES.len())
}

#[test]
fn every_node_serves_custom_certificate() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        cluster.deploy_ok(&App::named("given", "v1")?)?;
        let [chain, key, root_ca] = generate_certificate(&["given.example.com", "*.given.example.com"])?;
        let [_, wrong_key, _] = generate_certificate(&["given.example.com"])?;
        let write_file = |name: &str, text: &str| -> Result<String> {
            let path = cluster.root().join(name);
            fs::write(&path, text)?;
            Ok(path.to_string_lossy().into_owned())
        };
        let (chain, key, wrong_key) = (
            write_file("chain.pem", &chain)?,
            write_file("key.pem", &key)?,
            write_file("other.pem", &wrong_key)?,
        );
        let add_domain = |name: &str, key: &str| {
            cluster.cli().run(&["domains", "add", name, "-p", "given", "--cert", &chain, "--key", key])
        };
        let output = add_domain("given.example.com", &wrong_key)?;
        check_eq!(output.code, 1, "{output:#?}");
        check!(output.stderr.contains("does not belong to the certificate"), "{output:#?}");
        let output = add_domain("another.example.com", &key)?;
        check!(output.code == 1 && output.stderr.contains("not for another.example.com"), "{output:#?}");
        for name in ["given.example.com", "www.given.example.com"] {
            let output = add_domain(name, &key)?;
            check_eq!(output.code, 0, "{output:#?}");
            await_certificate(cluster, &ALL_NODES, name, &root_ca)?;
            // The dashboard also serves the certificate under that name, so browsers show no warning.
            wait::until("every node to serve the certificate", TIMEOUT, || {
                let get_health = |address: SocketAddr| {
                    HttpClient::connect_tls(address, name, &root_ca).and_then(|mut b| b.get("/health"))
                };
                cluster
                    .nodes
                    .iter()
                    .all(|n| get_health(n.config.listen_addr).is_ok_and(|page| page.status == 200))
            })?;
        }
        let key_pem = fs::read_to_string(&key)?;
        let key_line = key_pem.lines().nth(1).unwrap_or_default().to_owned();
        for node in &cluster.nodes {
            check!(!fs::read_to_string(node.log_path())?.contains(&key_line), "{} logged the key", node.name);
        }
        cluster.cli().text(&["domains", "rm", "given.example.com"])?;
        cluster.cli().text(&["domains", "rm", "www.given.example.com"])?;
        wait::until("the edges to drop the certificate", TIMEOUT, || {
            cluster.nodes.iter().all(|n| {
                HttpClient::connect_tls(n.config.edge_tls_addr, "given.example.com", &root_ca).is_err()
            })
        })
    })
}

#[test]
fn domain_is_verified_and_belongs_to_one_environment() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        cluster.deploy_ok(&App::named("verified", "v1")?)?;
        let edge = cluster.nodes[0].config.edge_addr;
        let (name, port) = (edge.ip().to_string(), edge.port().to_string());
        cluster.cli().text(&["domains", "add", &name, "-p", "verified"])?;
        let verify = |port: &str| cluster.cli().run(&["domains", "verify", &name, "--port", port]);
        wait::until("the edge to route the domain", TIMEOUT, || {
            verify(&port).is_ok_and(|output| output.code == 0)
        })?;
        let stdout = verify(&port)?.stdout;
        check!(stdout.contains("a node of this cluster"), "{stdout}");
        let output = verify("9")?;
        check!(output.code == 1 && output.stdout.contains("cannot connect"), "{output:#?}");
        cluster.create_project("another")?;
        let output = cluster.cli().run(&["domains", "add", &name, "-p", "another"])?;
        check!(output.code == 6 && output.stderr.contains("belongs to project \"verified\""), "{output:#?}");
        let output = cluster.cli().run(&["domains", "verify", "nobody.example"])?;
        check!(output.code != 0 && output.stderr.contains("there is no domain"), "{output:#?}");
        cluster.cli().text(&["domains", "rm", &name])?;
        Ok(())
    })
}

/// Every edge serves the maintenance page. Deployments still succeed and are not rolled back because of the
/// 503s.
#[test]
fn maintenance_page_replaces_application() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        cluster.deploy_ok(&App::named("paused", "v1")?)?;
        let host = "paused.localhost";
        cluster.cli().text(&[
            "maintenance",
            "on",
            "-p",
            "paused",
            "--message",
            "Back <soon>",
            "--retry-after",
            "2m",
        ])?;
        let all_edges_return = |status: u16| {
            cluster.nodes.iter().all(|n| get(n.config.edge_addr, host, "/").is_ok_and(|p| p.status == status))
        };
        wait::until("all edges to return 503", TIMEOUT, || all_edges_return(503))?;
        let page = get(cluster.nodes[2].config.edge_addr, host, "/")?;
        check_eq!(page.header("retry-after"), "120", "{page:?}");
        check!(page.text().contains("Back"), "{}", page.text());
        let status = cluster.cli().json(&["status", "-p", "paused"])?;
        check_eq!(status["environments"][0]["maintenance"]["message"], "Back <soon>", "{status}");
        cluster.deploy_ok(&App::named("paused", "v2")?)?;
        check!(all_edges_return(503), "a deployment turned off maintenance mode");
        cluster.cli().text(&["maintenance", "off", "-p", "paused"])?;
        wait::until("all edges to forward to the application", TIMEOUT, || all_edges_return(200))
    })
}
