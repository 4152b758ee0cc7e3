//! The backups of existing data move to the first destination, with real pgBackRest, restic and Garage.

use std::fs;

use temps_tests::cluster::bucket::add_tls_bucket;
use temps_tests::cluster::deployment::json_str;
use temps_tests::databases::{self, DATABASE, TIMEOUT, await_database, query, run};
use temps_tests::error::Result;
use temps_tests::{check, check_eq, faults, stateful, wait};

use crate::volume_backups::create_recovery_key;

#[test]
#[ignore = "needs Docker"]
fn postgres_keeps_its_backups_until_the_first_bucket_has_one() -> Result {
    let mut cluster = databases::start_cluster(1)?;
    create_recovery_key(&cluster)?;
    run(&cluster, &format!("create {DATABASE}"))?;
    run(&cluster, &format!("backup {DATABASE}"))?;
    query(&cluster, DATABASE, "create table orders as select generate_series(1, 236)")?;
    let before_delete = jiff::Timestamp::now().to_string();
    query(&cluster, DATABASE, "delete from orders where generate_series > 100")?;
    run(&cluster, &format!("backup {DATABASE}"))?;
    let start_time = "select pg_postmaster_start_time()";
    let started_at = query(&cluster, DATABASE, start_time)?;

    // The bucket stops responding after the cluster's backup, and before the database's first one.
    let (garage, proxy) = add_tls_bucket(&mut cluster)?;
    faults::freeze(garage.pid())?;
    let cli = cluster.cli();
    wait::until("the backups to return to the cluster", 2 * TIMEOUT, || {
        cli.json(&["backups"]).is_ok_and(|view| view.to_string().contains("have returned to the cluster"))
    })?;
    let status = cli.run(&["status", "--check"])?;
    check!(status.code == 9 && status.stdout.contains("the database shop-db would be lost"), "{status:?}");
    run(&cluster, &format!("backup {DATABASE}"))?;
    run(&cluster, &format!("restore {DATABASE} --to {before_delete} --as before"))?;
    check_eq!(query(&cluster, "before", "select count(*) from orders")?, "236", "the rows in the cluster");
    run(&cluster, "rm before")?;

    faults::thaw(garage.pid())?;
    cli.text(&["backups", "run", "offsite"])?;
    await_database(&cli, "a backup in the bucket", |database| {
        json_str(&database["backups"], "place").contains("offsite")
            && !database["backups"]["restorable_until"].is_null()
    })?;
    run(&cluster, &format!("restore {DATABASE} --as latest"))?;
    check_eq!(query(&cluster, "latest", "select count(*) from orders")?, "100", "the rows in the bucket");
    check_eq!(query(&cluster, DATABASE, start_time)?, started_at, "the start of the primary");
    drop((proxy, garage));
    cluster.close()
}

#[test]
#[ignore = "needs Docker"]
fn volumes_use_the_first_destination_and_keep_their_earlier_backups() -> Result {
    let cluster = stateful::start_cluster("15s")?;
    let (cli, share) = (cluster.cli(), cluster.root().join("nas"));
    create_recovery_key(&cluster)?;
    stateful::deploy(&cluster, &[])?;
    let earlier = json_str(&stateful::run_task_ok(&cluster, &["backup"])?, "backup");
    fs::create_dir(&share)?;
    cli.text(&["backups", "add", "nas", "--to", &share.to_string_lossy()])?;
    let status = cli.text(&["status", "--check"])?;
    check!(status.contains("the volumes of"), "{status}");
    stateful::run_task_ok(&cluster, &["backup"])?;
    check!(share.join("volumes").is_dir(), "the backup is not in the destination");
    wait::until("`status --check` to print ok", TIMEOUT, || {
        cli.text(&["status", "--check"]).is_ok_and(|text| text.trim() == "ok")
    })?;
    let refusal = cli.run(&["backups", "rm", "nas", "-y"])?;
    check!(refusal.code == 6 && refusal.stderr.contains("the volumes of"), "{refusal:?}");
    stateful::run_task_ok(&cluster, &["restore", "--backup", &earlier])?;
    cluster.close()
}
