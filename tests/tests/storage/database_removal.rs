//! Restores of removed databases, with real PostgreSQL and Valkey.

use std::fs;

use temps_tests::clients::cli::Cli;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::bucket::add_tls_bucket;
use temps_tests::cluster::deployment::{json_list, json_str};
use temps_tests::databases::{self, DATABASE, TIMEOUT, query, run, valkey};
use temps_tests::error::Result;
use temps_tests::{check, check_eq, faults, wait};

use crate::database_backups::check_refusal;
use crate::volume_backups::create_recovery_key;

const CREATE_ORDERS: &str = "create table orders as select generate_series(1, 236)";
const COUNT_ORDERS: &str = "select count(*) from orders";

/// The name belongs to PostgreSQL first, and to Valkey next. Each is removed right after its last write.
#[test]
#[ignore = "needs Docker"]
fn removed_databases_are_restored_from_the_cluster_after_their_name_was_reused() -> Result {
    let cluster = databases::start_cluster(1)?;
    run(&cluster, &format!("create {DATABASE}"))?;
    query(&cluster, DATABASE, CREATE_ORDERS)?;
    let postgres = remove(&cluster, DATABASE)?;
    run(&cluster, &format!("create {DATABASE} --engine valkey"))?;

    let stranger = cluster.cli_with_role("admin", &[DATABASE])?;
    check_refusal(stranger.text(&["databases", "restore", &postgres, "--as", DATABASE]), "removed database")?;
    run(&cluster, &format!("restore {postgres} --as old"))?;
    check_eq!(query(&cluster, "old", COUNT_ORDERS)?, "236", "the restored rows");
    run(&cluster, "backup old")?;
    import_needs_replace(&cluster)?;

    valkey(&cluster, DATABASE, "set order 7")?;
    let queue = remove(&cluster, DATABASE)?;
    check_refusal(
        run(&cluster, &format!("restore {DATABASE} --as {DATABASE}")),
        "several removed databases",
    )?;
    run(&cluster, &format!("restore {queue} --as {DATABASE}"))?;
    check_eq!(valkey(&cluster, DATABASE, "get order")?, "7", "the restored key");
    valkey_import_needs_replace(&cluster)?;

    let engine = cluster.engine(0)?;
    let volume_count = engine.volumes()?.len();
    run(&cluster, &format!("rm {postgres}"))?;
    check_eq!(removed_ids(&cluster.cli())?, [queue], "the removed databases");
    wait::until("the backups to be deleted", TIMEOUT, || {
        engine.volumes().is_ok_and(|volumes| volumes.len() == volume_count - 1)
    })?;
    cluster.close()
}

#[test]
#[ignore = "needs Docker"]
fn removed_databases_are_restored_from_a_bucket() -> Result {
    let mut cluster = databases::start_cluster(1)?;
    create_recovery_key(&cluster)?;
    let bucket = add_tls_bucket(&mut cluster)?;
    run(&cluster, &format!("create {DATABASE} --backups-to offsite"))?;
    run(&cluster, "create queue --engine valkey --backups-to offsite")?;
    query(&cluster, DATABASE, CREATE_ORDERS)?;
    let postgres = remove(&cluster, DATABASE)?;
    valkey(&cluster, "queue", "set order 7")?;
    remove(&cluster, "queue")?;
    check_refusal(databases::cli(&cluster).text(&["backups", "rm", "offsite"]), &postgres)?;
    for name in [DATABASE, "queue"] {
        run(&cluster, &format!("restore {name} --as {name}"))?;
    }
    check_eq!(query(&cluster, DATABASE, COUNT_ORDERS)?, "236", "the restored rows");
    check_eq!(valkey(&cluster, "queue", "get order")?, "7", "the restored key");
    drop(bucket);
    cluster.close()
}

#[test]
#[ignore = "needs Docker"]
fn removed_database_is_restored_from_the_place_that_its_backups_have_left() -> Result {
    let mut cluster = databases::start_cluster(1)?;
    create_recovery_key(&cluster)?;
    let (garage, proxy) = add_tls_bucket(&mut cluster)?;
    run(&cluster, &format!("create {DATABASE} --backups-to cluster"))?;
    query(&cluster, DATABASE, CREATE_ORDERS)?;
    run(&cluster, &format!("backup {DATABASE}"))?;
    faults::freeze(garage.pid())?;
    // Without --detach, the command waits for the first backup in the new place.
    run(&cluster, &format!("update {DATABASE} --backups-to offsite --detach"))?;
    // A problem from before the removal shortens its wait for the last writes.
    databases::await_database(&cluster.cli(), "the bucket to fail", |database| {
        database["detail"] == "making the first backup" && !json_list(database, "problems").is_empty()
    })?;
    let id = remove(&cluster, DATABASE)?;
    faults::thaw(garage.pid())?;
    run(&cluster, &format!("restore {id} --as {DATABASE}"))?;
    check_eq!(query(&cluster, DATABASE, COUNT_ORDERS)?, "236", "the restored rows");
    drop((proxy, garage));
    cluster.close()
}

/// Removes a database, and returns the ID under which it is listed afterwards.
fn remove(cluster: &Cluster, name: &str) -> Result<String> {
    let output = databases::cli(cluster).text(&["databases", "rm", name])?;
    let id = removed_ids(&cluster.cli())?.pop().unwrap_or_default();
    check!(output.contains(&format!("temps databases restore {id} --as {name}")), "{output}");
    Ok(id)
}

fn removed_ids(cli: &Cli) -> Result<Vec<String>> {
    Ok(json_list(&cli.json(&["databases", "list"])?, "removed").iter().map(|d| json_str(d, "id")).collect())
}

fn import_needs_replace(cluster: &Cluster) -> Result {
    fs::write(cluster.cli().home.join("clean.sql"), "drop table orders; create table orders as select 1;\n")?;
    check_refusal(run(cluster, "import old clean.sql"), "--replace")?;
    check_eq!(query(cluster, "old", COUNT_ORDERS)?, "236", "the rows after the refusal");
    run(cluster, "import old clean.sql --replace")?;
    check_eq!(query(cluster, "old", COUNT_ORDERS)?, "1", "the imported rows");
    Ok(())
}

fn valkey_import_needs_replace(cluster: &Cluster) -> Result {
    run(cluster, &format!("export {DATABASE} dump.rdb"))?;
    valkey(cluster, DATABASE, "mset order 8 other 1")?;
    check_refusal(run(cluster, &format!("import {DATABASE} dump.rdb")), "--replace")?;
    check_eq!(valkey(cluster, DATABASE, "get order")?, "8", "the key after the refusal");
    run(cluster, &format!("import {DATABASE} dump.rdb --replace"))?;
    check_eq!(valkey(cluster, DATABASE, "mget order other")?, "7\n1", "the keys after the import");
    Ok(())
}
