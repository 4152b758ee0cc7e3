//! A domain that two projects share, and its certificate.

use std::fs;

use temps_tests::app::App;
use temps_tests::clients::cli::Cli;
use temps_tests::clients::http_client::HttpClient;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, with_cluster};
use temps_tests::error::Result;
use temps_tests::services::acme::generate_certificate;
use temps_tests::{check, check_eq, wait};

use crate::domains::TIMEOUT;

const HOST: &str = "acme.test";

/// Uploads a certificate from a new CA. Returns the exit code and the CA's certificate.
fn upload(cluster: &Cluster, cli: &Cli, project: &str) -> Result<(i32, String)> {
    let [chain, key, root_ca] = generate_certificate(&[HOST])?;
    let file = cluster.root().join("shared.pem");
    fs::write(&file, chain)?;
    fs::write(file.with_extension("key"), key)?;
    let (chain, key) = (file.display().to_string(), file.with_extension("key").display().to_string());
    let output = cli.run(&["domains", "add", HOST, "-p", project, "--cert", &chain, "--key", &key])?;
    Ok((output.code, root_ca))
}

/// Waits until every edge serves `path` from the application `version`, with a certificate from `root_ca`.
fn await_https(cluster: &Cluster, root_ca: &str, path: &str, version: &str) -> Result {
    wait::until(&format!("every edge to serve {path} from {version} over HTTPS"), TIMEOUT, || {
        cluster.nodes.iter().all(|node| {
            let client = HttpClient::connect_tls(node.config.edge_tls_addr, HOST, root_ca);
            client.and_then(|mut client| client.get(path)).is_ok_and(|page| page.version() == version)
        })
    })
}

#[test]
fn certificate_of_shared_domain_is_renewed_and_outlives_its_project() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let cli = cluster.cli();
        cluster.deploy_ok(&App::named("web", "web")?)?;
        let (code, mut root_ca) = upload(cluster, &cli, "web")?;
        check_eq!(code, 0, "the first upload");
        let api = App::named("api", "api")?.set("routes.domains", vec![HOST])?;
        cluster.deploy_ok(&api.set("routes.path_prefix", "/api")?)?;
        await_https(cluster, &root_ca, "/api", "api")?;

        for project in ["api", "web"] {
            let (code, _) = upload(cluster, &cluster.cli_with_role("deployer", &[project])?, project)?;
            check_eq!(code, 7, "an upload with a token for only {project}");
            let (code, renewed_ca) = upload(cluster, &cli, project)?;
            check_eq!(code, 0, "a renewal through {project}");
            root_ca = renewed_ca;
            await_https(cluster, &root_ca, "/", "web")?;
            await_https(cluster, &root_ca, "/api", "api")?;
        }

        cli.text(&["projects", "rm", "web", "-y"])?;
        wait::until("every edge to stop routing to web", TIMEOUT, || {
            cluster.nodes.iter().all(|node| {
                let client = HttpClient::connect_tls(node.config.edge_tls_addr, HOST, &root_ca);
                client.and_then(|mut client| client.get("/")).is_ok_and(|page| page.status == 404)
            })
        })?;
        let listing = cli.json(&["domains", "list", "-p", "api"])?;
        let domain = &listing["domains"][0];
        check_eq!(domain["from"], "release", "{listing}");
        check_eq!(domain["certificate"]["from"], "uploaded", "{listing}");
        await_https(cluster, &root_ca, "/api", "api")?;

        cli.text(&["domains", "rm", HOST, "--certificate"])?;
        let output = cli.run(&["status", "--check"])?;
        check!(output.code != 0 && output.stdout.contains("acme.test has no HTTPS"), "{output:#?}");
        let (_, root_ca) = upload(cluster, &cli, "api")?;
        await_https(cluster, &root_ca, "/api", "api")?;
        cli.text(&["status", "--check"]).map(drop)
    })
}
