//! The operations, and their floors.

use std::fs::File;
use std::io::Write;
use std::net::TcpListener;
use std::path::Path;

use http::Method;
use temps_core::model::Health;
use temps_tests::clients::cli::Cli;
use temps_tests::error::Result;

use super::site::{SERVICES, Site, add_word};
use super::{Table, time, time_prepared};

const ENVIRONMENT: &str = "/api/v1/projects/shop/environments/production";

/// The times, in seconds, of what the operations cannot do without.
struct Floors {
    /// A request that needs no state, on a new connection.
    request: f64,
    /// That request, and the start of the program.
    command: f64,
    /// A synced write on the leader, and one on a follower.
    write: f64,
    /// Reading the application's files and compressing them, with `tar` and `zstd`.
    packing: f64,
    /// The waits between the health checks of three instances, for a new release and for one that has been healthy.
    new_checks: f64,
    proven_checks: f64,
}

pub(super) fn time_all(site: &Site, table: &mut Table) -> Result {
    let floors = Floors::measure(site)?;
    time_commands(site, table, &floors)?;
    time_requests(site, table, &floors)?;
    time_pages(site, table)?;
    time_rollouts(site, table, &floors)?;
    time_services(site, table, &floors)
}

impl Floors {
    fn measure(site: &Site) -> Result<Self> {
        let request = time(|_| site.request(Method::GET, "/health", ""))?;
        let file = File::create(site.cluster.root().join("synced"))?;
        let sync = time(|_| Ok((&file).write_all(b"entry").and_then(|()| file.sync_data())?))?;
        let bash = Cli { binary: "bash".into(), ..site.cli.clone() };
        let pack = ["-o", "pipefail", "-c", "tar -c --exclude=.git . | zstd -3 >/dev/null"];
        let directory = site.repository.directory.as_path();
        let health = Health::default();
        let checks = |interval: u64| (interval * u64::from(health.healthy_threshold - 1)) as f64 / 1_000.0;
        let run_pack = |_| {
            let status = bash.command(&pack).current_dir(directory).status()?;
            temps_tests::check!(status.success(), "tar or zstd failed");
            Ok(())
        };
        Ok(Self {
            request,
            command: request + time(|_| site.temps("--version"))?,
            write: 2.0 * sync,
            packing: time(run_pack)?,
            new_checks: checks(health.interval) + 2.0 * checks(health.start_interval),
            proven_checks: 3.0 * checks(health.start_interval),
        })
    }
}

fn time_commands(site: &Site, table: &mut Table, floors: &Floors) -> Result {
    let (latest, commit) = (site.settle()?, site.repository.git(&["rev-parse", "HEAD"])?);
    for line in [
        "status",
        "status --check",
        "projects list",
        "deployments list",
        &format!("deployments show {latest}"),
        &format!("deployments show {}", &commit[..12]),
        "env list",
        "domains list",
        "nodes list",
        "audit",
        "doctor",
        "metrics --since 1h",
        "logs",
        "logs --search absent",
        "logs --level error --since 2h",
        "run -- true",
    ] {
        table.add(&format!("temps {line}"), time(|_| site.temps(line))?, floors.command);
    }
    for line in ["env set COLOUR=N", "domains add newN.localhost", "maintenance on", "maintenance off"] {
        let seconds = time(|round| site.temps(&line.replace('N', &round.to_string())))?;
        table.add(&format!("temps {line}"), seconds, floors.command + floors.write);
    }
    // Like an unplugged node, this socket never responds.
    let silent_node = TcpListener::bind("127.0.0.1:0")?;
    let mut cli = site.cli.clone();
    cli.endpoints.insert(0, silent_node.local_addr()?.to_string());
    let seconds = time(|_| site.run(&cli, "status"))?;
    table.add("temps status, while the first node is silent", seconds, time(|_| site.temps("status"))?);
    Ok(())
}

fn time_requests(site: &Site, table: &mut Table, floors: &Floors) -> Result {
    let of_cluster = ["status", "projects", "deployments", "domains", "nodes", "audit"]
        .map(|name| format!("/api/v1/{name}"));
    let of_shop = ["variables", "metrics", "paths", "logs", "logs?search=absent"]
        .map(|name| format!("{ENVIRONMENT}/{name}"));
    for path in of_cluster.iter().chain(&of_shop).map(String::as_str).chain(["/metrics"]) {
        table.add(&format!("GET {path}"), time(|_| site.request(Method::GET, path, ""))?, floors.request);
    }
    let path = format!("{ENVIRONMENT}/variables");
    let seconds =
        time(|round| site.request(Method::PATCH, &path, &format!(r#"{{"set": {{"SIZE": "{round}"}}}}"#)))?;
    table.add(&format!("PATCH {path}"), seconds, floors.request + floors.write);
    let path = format!("{ENVIRONMENT}/restart/preview");
    table.add(&format!("POST {path}"), time(|_| site.request(Method::POST, &path, "{}"))?, floors.request);
    Ok(())
}

/// The floor is a page without content.
fn time_pages(site: &Site, table: &mut Table) -> Result {
    let floor = time(|_| site.open("/health"))?;
    let latest = format!("/deployments/{}", site.settle()?);
    let of_cluster = ["/", "/deployments", &latest, "/domains", "/nodes", "/problems"].map(str::to_owned);
    let of_shop =
        ["", "/deployments", "/requests", "/logs", "/logs?q=absent", "/variables", "/domains", "/settings"];
    for path in of_cluster.into_iter().chain(of_shop.map(|page| format!("/projects/shop/production{page}"))) {
        table.add(&format!("the page {path}"), time(|_| site.open(&path))?, floor);
        site.check_page()?;
    }
    // An open page would load itself again after each change.
    site.open("/health")
}

fn time_rollouts(site: &Site, table: &mut Table, floors: &Floors) -> Result {
    let (change, settle) = (|| site.change_word(), || site.settle().map(drop));
    let packing = floors.command + floors.packing;
    table.add("temps deploy --dry-run", time_prepared(change, |_| site.temps("deploy --dry-run"))?, packing);
    for (until, checks) in [("detach", 0.0), ("until-live", floors.new_checks)] {
        let line = format!("deploy -y --{until}");
        let deploy = time_prepared(change, |_| site.temps(&line))?;
        table.add(&format!("temps {line}"), deploy, packing + checks);
        let push = time_prepared(change, |_| site.repository.git(&["push", "-o", until, "temps", "main"]))?;
        table.add(&format!("git push -o {until}, beside temps deploy"), push, deploy);
    }
    let stage = || change().and_then(|()| site.temps("deploy -y -e staging"));
    let line = "deploy -y --until-live --from staging";
    table.add(
        &format!("temps {line}"),
        time_prepared(stage, |_| site.temps(line))?,
        floors.command + floors.new_checks,
    );
    for line in ["restart -y --until-live", "rollback -y --until-live"] {
        let seconds = time_prepared(settle, |_| site.temps(line))?;
        table.add(&format!("temps {line}"), seconds, floors.command + floors.proven_checks);
    }
    let seconds = time_prepared(settle, |round| site.temps(&format!("scale web={}", 4 + round)))?;
    // The command does not wait for the new instance.
    table.add("temps scale", seconds, floors.command + floors.write);
    Ok(())
}

fn time_services(site: &Site, table: &mut Table, floors: &Floors) -> Result {
    let directories = site.add_services(table.size)?;
    let line = format!("deploy -y --until-live {}", directories.join(" "));
    for count in [0, 1, SERVICES.len()] {
        let change = || {
            SERVICES.iter().try_for_each(|name| site.settle_project(name).map(drop))?;
            directories.iter().take(count).try_for_each(|directory| add_word(Path::new(directory)))
        };
        table.add(
            &format!("temps deploy -y --until-live of three services, {count} changed"),
            time_prepared(change, |_| site.temps(&line))?,
            floors.command + floors.packing + count as f64 * floors.new_checks,
        );
    }
    Ok(())
}
