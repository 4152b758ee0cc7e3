//! Derived variables in instances, commands and builds.

use std::fs;
use std::path::Path;

use serde_json::Value;
use temps_tests::app::App;
use temps_tests::clients::http_client;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, with_cluster};
use temps_tests::error::Result;
use temps_tests::{check, check_eq};

#[test]
fn derived_variables_follow_secrets_and_domains() -> Result {
    with_cluster(Backend::Processes, follow_secrets_and_domains)
}

#[test]
#[ignore = "needs Docker"]
fn derived_variables_follow_secrets_and_domains_on_containers() -> Result {
    with_cluster(Backend::Docker, follow_secrets_and_domains)
}

fn follow_secrets_and_domains(cluster: &mut Cluster) -> Result {
    let mut app = App::named("derived", "v1")?
        .set("processes.web.instances", 1)?
        .set("derived_env.APP_URL", "${TEMPS_URL}")?
        .set("derived_env.PASSWORD", "${STORE_URL.password}")?
        .set("release.command", "test \"$PASSWORD\" = p@ss")?
        .with_build_step("COPY busybox /bin/sh\nCOPY busybox /bin/test\nARG APP_URL\nENV BUILT_FOR=$APP_URL")
        .with_build_step("RUN --mount=type=secret,id=PASSWORD --mount=type=secret,id=PLAIN test -s /run/secrets/PASSWORD -a -s /run/secrets/PLAIN");
    let is_built = cluster.backend() == Backend::Docker;
    if is_built {
        app = app.set("build.secrets", vec!["PASSWORD", "PLAIN"])?;
    }
    let (cli, dir) = (cluster.cli(), cluster.write_app(&app)?);
    if cluster.backend() == Backend::Docker {
        fs::copy("/bin/busybox", Path::new(&dir).join("busybox"))?;
    }
    cli.text(&["projects", "create", "derived"])?;
    cli.text(&["env", "set", "-p", "derived", "PLAIN=plain"])?;
    let refusal = cli.run(&["deploy", "-p", "derived", &dir, "-y"])?;
    check!(refusal.code != 0 && refusal.stderr.contains("not set in production: STORE_URL"), "{refusal:#?}");
    let dry_run = cli.run(&["deploy", "-p", "derived", &dir, "--dry-run", "--all-settings"])?;
    check!(dry_run.code == 6 && dry_run.stdout.contains("[processes.web]"), "{dry_run:#?}");
    check_eq!(dry_run.stderr.lines().last(), refusal.stderr.lines().last(), "the refusal comes last");
    cluster.set_secret("derived", "production", "STORE_URL", "postgres://app:p%40ss@db/app")?;
    cluster.deploy_ok(&app)?;
    let printed = cli.text(&["run", "-p", "derived", "--", "true; echo $PASSWORD"])?;
    check_eq!(printed.trim(), "p@ss", "the value in a one-off command");

    let edge = cluster.nodes[0].config.edge_addr;
    let check_address = |host: &str| -> Result {
        let env: Value = serde_json::from_slice(&http_client::get(edge, host, "/env")?.body)?;
        let url = format!("http://{host}:{}", edge.port());
        check_eq!(env["APP_URL"], url.trim_end_matches(":80"), "{env}");
        check!(!is_built || env["BUILT_FOR"] == env["APP_URL"], "{env}");
        Ok(())
    };
    let added = cli.run(&["domains", "add", "derived.example", "-p", "derived"])?;
    check!(added.stderr.contains("temps restart -p derived"), "{added:#?}");
    check_address("derived.localhost")?;
    cli.text(&["restart", "-p", "derived", "-y"])?;
    check_address("derived.example")
}
