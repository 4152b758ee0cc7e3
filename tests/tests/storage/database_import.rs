//! Tests the import of a live database. `tests/databases/container` covers the kinds of dumps and the
//! refusals.

use std::fs;

use nix::sys::signal::Signal;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::databases::{self, DATABASE, PlainServer, TIMEOUT, query, run};
use temps_tests::error::Result;
use temps_tests::{check, check_eq, paths, wait};

use crate::database_backups::check_refusal;

const TOTALS: &str =
    "select count(*), sum(delta), (select sum(abalance) from pgbench_accounts) from pgbench_history";

#[test]
#[ignore = "needs Docker"]
fn postgres_follows_a_live_database_and_cuts_over() -> Result {
    let cluster = databases::start_cluster(1)?;
    run(&cluster, &format!("create {DATABASE}"))?;
    move_in(&cluster, &PlainServer::start(&cluster, 0, "wal_level = logical")?)?;
    import_files(&cluster)?;
    cluster.close()
}

#[test]
#[ignore = "needs Docker"]
fn database_that_follows_is_removed_only_after_its_import_is_abandoned() -> Result {
    let cluster = databases::start_cluster(1)?;
    run(&cluster, &format!("create {DATABASE}"))?;
    let source = PlainServer::start(&cluster, 0, "wal_level = logical")?;
    source.query("create table orders (id int primary key)")?;
    run(&cluster, &format!("import {DATABASE} --from {} --follow", source.url()))?;
    check_refusal(run(&cluster, &format!("rm {DATABASE}")), "--abandon")?;

    // Without its source, the import cannot drop the slot, and says how to do that.
    drop(source);
    check_refusal(run(&cluster, &format!("rm {DATABASE}")), "--abandon")?;
    check_refusal(run(&cluster, &format!("import {DATABASE} --abandon")), "pg_drop_replication_slot")?;
    run(&cluster, &format!("rm {DATABASE}"))?;
    cluster.close()
}

/// The program in the old image would replace existing tables, so the client checks for them.
#[test]
#[ignore = "needs Docker"]
fn imports_into_a_database_of_0_17() -> Result {
    let mut cluster = Cluster::start_n_with_binary(Backend::Docker, 1, &paths::released_binary((0, 17))?)?;
    databases::load_base_image(&cluster, 0, &databases::base_image_archive()?)?;
    run(&cluster, &format!("create {DATABASE}"))?;
    let import = |cluster: &Cluster| -> Result {
        fs::write(cluster.cli().home.join("orders.sql"), "create table orders as select 236 as id;\n")?;
        cluster.cli().text(&["databases", "import", DATABASE, "orders.sql"])?;
        check_refusal(cluster.cli().text(&["databases", "import", DATABASE, "orders.sql"]), "--replace")?;
        check_eq!(query(cluster, DATABASE, "select id from orders")?, "236", "the imported row");
        query(cluster, DATABASE, "drop table orders").map(drop)
    };
    let binary = paths::temps_binary()?;
    cluster.use_binary(&binary);
    import(&cluster)?;
    cluster.restart_with_binary(0, &binary, Signal::SIGTERM)?;
    databases::await_ready(&cluster)?;
    import(&cluster)?;
    cluster.close()
}

fn move_in(cluster: &Cluster, source: &PlainServer<'_>) -> Result {
    source.shell("pgbench --initialize --quiet")?;
    let follow = format!("import {DATABASE} --from {} --follow", source.url());
    check_refusal(run(cluster, &follow), "pgbench_history has no primary key")?;
    source.query("alter table pgbench_history add id serial primary key")?;
    source.shell("pgbench --no-vacuum --client=2 --rate=50 --time=3600 >/tmp/pgbench 2>&1 &")?;
    run(cluster, &follow)?;
    check_refusal(run(cluster, &format!("rm {DATABASE}")), "replication slot")?;

    run(cluster, &format!("backup {DATABASE}"))?;
    run(cluster, &format!("restore {DATABASE} --as restored"))?;
    let subscriptions = query(cluster, "restored", "select count(subname) from pg_subscription")?;
    check_eq!(subscriptions, "0", "a restored database must not take changes from the source's slot");

    check_eq!(run(cluster, &format!("import {DATABASE} --status"))?["state"], "following", "the state");
    run(cluster, &format!("cutover {DATABASE}"))?;
    let confirmed =
        format!("processed: {}$", query(cluster, DATABASE, "select count(*) from pgbench_history")?);
    wait::until("pgbench to report as many transactions as have arrived", TIMEOUT, || {
        source.shell(&format!("grep '{confirmed}' /tmp/pgbench")).is_ok()
    })?;
    check_eq!(query(cluster, DATABASE, TOTALS)?, source.query(TOTALS)?, "the totals");
    check_eq!(source.query("select count(*) from pg_replication_slots")?, "0", "the source's slots");
    for command in [&["audit"][..], &["logs", "-p", DATABASE, "-e", "copy-1"]] {
        check!(!cluster.cli().text(command)?.contains(PlainServer::PASSWORD), "{command:?} has the password");
    }
    Ok(())
}

fn import_files(cluster: &Cluster) -> Result {
    let cli = cluster.cli();
    let await_sleepers = |count: &str| {
        wait::until(&format!("{count} running imports"), TIMEOUT, || {
            query(
                cluster,
                "restored",
                "select count(*) from pg_locks where locktype = 'advisory' and objid = 236",
            )
            .is_ok_and(|found| found == count)
        })
    };
    fs::write(
        cli.home.join("slow.sql"),
        "create table pgbench_history (); select pg_advisory_lock(236), pg_sleep(900)",
    )?;
    let mut interrupted = cli.start(&["databases", "import", "restored", "slow.sql"])?;
    await_sleepers("1")?;
    interrupted.kill()?;
    interrupted.wait()?;
    await_sleepers("0")?;

    run(cluster, &format!("export {DATABASE} shop.dump"))?;
    let output = cli.run(&["databases", "import", "restored", "shop.dump", "--json"])?;
    check!(output.stderr.contains("Building indexes") && output.json()?["imported"] == true, "{output:?}");
    check_eq!(query(cluster, "restored", TOTALS)?, query(cluster, DATABASE, TOTALS)?, "the dump's totals");
    Ok(())
}
