//! Changes of the cluster's domain.

use std::time::Duration;

use serde_json::json;
use temps_tests::app::App;
use temps_tests::clients::http_client::{HttpClient, get};
use temps_tests::clients::repository::Repository;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::error::Result;
use temps_tests::load::{Load, RequestMix};
use temps_tests::services::acme::Pebble;
use temps_tests::{check, check_eq, wait};

use crate::domains::{ALL_NODES, TIMEOUT, await_certificate, check_https_redirect};
use crate::previews::open_preview;

/// The cluster moves from `localhost` to `old.test` and on to `new.test`, and then forgets `old.test`.
#[test]
#[ignore = "needs Pebble"]
fn old_addresses_survive_a_change_of_domain() -> Result {
    let cluster = Cluster::start(Backend::Processes)?;
    let (cli, config) = (cluster.cli(), &cluster.nodes[1].config);
    let (edge, tls_edge) = (config.edge_addr, config.edge_tls_addr);
    let pebble = Pebble::start(cluster.root(), edge.port(), tls_edge.port(), Duration::from_secs(30))?;
    let (server_ca, root) = (pebble.server_ca_path.to_string_lossy(), &pebble.issuer_root_pem);
    cli.text(&[
        "cluster",
        "acme",
        "--agree-to-terms",
        "--root",
        &server_ca,
        "--directory",
        &pebble.directory_url,
    ])?;
    let certificate = |host: &str| await_certificate(&cluster, &ALL_NODES, host, root);
    let https_status =
        |host: &str| Some(HttpClient::connect_tls(tls_edge, host, root).ok()?.get("/").ok()?.status);

    // Like Django with `ALLOWED_HOSTS`, this application fails a health check with another host.
    let shop = App::named("shop", "v1")?.env("HEALTH_HOST", "shop.localhost")?;
    cluster.deploy_ok(&shop)?;
    let repository = Repository::init(&cluster, "blog")?;
    let blog = App::named("blog", "v1")?.env("LOGIN", "ann:secret")?.set("routes.basic_auth", "LOGIN")?;
    repository.commit(&blog, "Begin")?;
    repository.git(&["push", "temps", "main"])?;
    repository.commit(&App::named("blog", "v2")?, "Write a draft")?;
    repository.git(&["push", "temps", "main:draft"])?;
    let pids = cluster.app_pids("shop");
    let load = Load::start(cluster.edges(), RequestMix::all_kinds("shop.localhost").at_half_rate());

    cli.text(&["domains", "add", "shop.taken.localhost", "-p", "blog"])?;
    let refusal = cli.run(&["cluster", "domain", "taken.localhost"])?;
    check!(refusal.code == 6 && refusal.stderr.contains("belongs to blog"), "{refusal:#?}");

    let output = cli.text(&["cluster", "domain", "old.test"])?;
    check!(output.contains("*.old.test") && output.contains("localhost still serves 3"), "{output}");
    certificate("shop.old.test")?;
    cli.text(&["cluster", "domain", "new.test"])?;
    let old_certificate = certificate("shop.old.test")?;
    certificate("shop.new.test")?;
    check_https_redirect(edge, "shop.old.test", tls_edge)?;
    for host in ["blog.old.test", "blog.new.test", "draft-blog.old.test", "draft-blog.new.test"] {
        check_eq!(
            wait::find("a certificate", TIMEOUT, || https_status(host))?,
            401,
            "{host} without a password"
        );
    }
    check_eq!(
        open_preview(&cluster, edge, ("blog", "draft"), true)?.status,
        200,
        "the preview's first address"
    );

    cluster.deploy_ok(&App::named("late", "v1")?)?;
    certificate("late.new.test")?;
    let listing = cli.text(&["domains", "list"])?;
    check!(listing.contains("shop.old.test") && !listing.contains("late.old.test"), "{listing}");
    check_eq!(
        cli.run(&["domains", "add", "shop.old.test", "-p", "late"])?.code,
        6,
        "taking a former address"
    );
    check_eq!(cluster.app_pids("shop"), pids, "the change restarted instances");
    cluster.deploy_ok(&shop.env("VERSION", "v2")?)?;
    wait::until("the former address's certificate to be renewed", TIMEOUT, || {
        certificate("shop.old.test").is_ok_and(|served| served != old_certificate)
    })?;

    let remaining = cli.json(&["cluster", "domain", "--forget", "old.test", "--yes"])?;
    check_eq!(remaining["domain"], "new.test", "{remaining}");
    check_eq!(remaining["former"], json!([{ "name": "localhost", "addresses": 3 }]), "{remaining}");
    wait::until("the forgotten address to be gone", TIMEOUT, || {
        get(edge, "shop.old.test", "/").is_ok_and(|page| page.status == 404)
            && https_status("shop.old.test").is_none()
    })?;
    certificate("shop.new.test")?;
    let report = load.stop()?;
    check!(report.has_no_failures(), "{}", report.table());
    drop(pebble);
    cluster.close()
}
