//! What the audit log and the server's log keep.

use http::Method;
use temps_tests::clients::cli::Cli;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT, with_cluster};
use temps_tests::error::Result;
use temps_tests::{check, check_eq, parallel, paths, wait};

use crate::api::{call, connect, post_form};

/// Returns how many lines of the first node's log contain all of `parts`.
fn count_lines(cluster: &Cluster, parts: &[&str]) -> usize {
    let log = std::fs::read_to_string(cluster.nodes[0].log_path()).unwrap_or_default();
    log.lines().filter(|line| parts.iter().all(|part| line.contains(part))).count()
}

#[test]
#[ignore = "needs released programs"]
fn busy_token_pushes_out_no_audit_entry_of_others() -> Result {
    let cluster = Cluster::start_with(Backend::Processes, 1, "15s")?;
    for project in ["bank", "shop"] {
        cluster.cli().json(&["projects", "create", project])?;
    }
    let token = cluster.cli_with_role("deployer", &["shop"])?.token;
    parallel::all(20, |thread| {
        let mut client = connect(&cluster, 0)?;
        for n in 0..305 {
            let path = "/api/v1/projects/shop/environments/production/variables";
            let response = call(
                &mut client,
                &token,
                Method::PATCH,
                path,
                &format!(r#"{{"set":{{"A":"{thread}-{n}"}}}}"#),
            )?;
            check_eq!(response.status, 200, "{}", response.text());
        }
        Ok(())
    })?;
    let report = cluster.cli().json(&["audit", "--verify"])?;
    check!(report["entries"] == 5_000 && report["forgotten"] == 100, "{report}");
    check!(report["older_entries"].as_u64() > Some(1_000), "{report}");
    for cli in [Cli { binary: paths::released_binary((0, 17))?, ..cluster.cli() }, cluster.cli()] {
        check_eq!(cli.json(&["audit", "--verify"])?["last_hash"], report["last_hash"], "{:?}", cli.binary);
        let listing = cli.json(&["audit", "--project", "bank"])?;
        check_eq!(listing["entries"][0]["operation"], "project create", "{listing}");
    }
    wait::until("one line for each entry", DEPLOY_TIMEOUT, || {
        count_lines(&cluster, &["temps::audit", "variables set", "127.0.0.1"]) == 6_100
    })?;
    cluster.close()
}

#[test]
fn refused_requests_are_logged_and_counted() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let count = |kind: &str| -> Result<u64> {
            let metrics =
                call(&mut connect(cluster, 0)?, &cluster.cli().token, Method::GET, "/metrics", "")?.text();
            let name = format!("temps_api_refusals_total{{kind=\"{kind}\"}} ");
            Ok(metrics.lines().find_map(|line| line.strip_prefix(&name)).unwrap_or_default().parse()?)
        };
        cluster.create_project("shop")?;
        let counts =
            || -> Result<_> { Ok([count("forbidden")?, count("sign_in")?, count("unauthenticated")?]) };
        let token =
            cluster.cli().text(&["tokens", "create", "leaked", "--role", "deployer", "--project", "shop"])?;
        cluster.cli().json(&["people", "add", "carl", "--role", "viewer"])?;
        let ([forbidden, sign_ins, unauthenticated], mut client) = (counts()?, connect(cluster, 0)?);
        for _ in 0..30 {
            call(&mut client, token.trim(), Method::POST, "/api/v1/projects", r#"{"name":"bank"}"#)?;
        }
        call(&mut client, "mistyped", Method::GET, "/api/v1/tokens", "")?;
        for name in ["carl", "mistyped"] {
            post_form(cluster, 0, "/sign-in", &[("name", name), ("password", "mistyped")])?;
        }
        check_eq!(counts()?, [forbidden + 30, sign_ins + 2, unauthenticated + 1], "the counters");
        for (parts, expected) in [
            (&["temps::refused", "leaked", "127.0.0.1", "creating a project", "bank"][..], 10),
            (&["temps::refused", "carl", "127.0.0.1", "signing in"], 1),
            (&["temps::refused", "127.0.0.1", "GET /api/v1/tokens"], 1),
            (&["mistyped"], 0),
        ] {
            check_eq!(count_lines(cluster, parts), expected, "{parts:?}");
        }
        Ok(())
    })
}
