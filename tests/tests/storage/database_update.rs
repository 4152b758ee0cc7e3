//! A database that Temps 0.15 has created gets the features of this version through `temps databases update`.

use std::collections::BTreeSet;
use std::time::Instant;

use temps_tests::cluster::Cluster;
use temps_tests::databases::pressure::exhaust_memory;
use temps_tests::databases::{self, DATABASE, Member, TIMEOUT, Writer, await_database, query, run};
use temps_tests::error::Result;
use temps_tests::services::webhook::WebhookReceiver;
use temps_tests::{check, check_eq, wait};

use crate::database_access::check_new_pools;
use crate::database_backups::check_refusal;
use crate::database_limits::{await_settings, check_large_query_fails_alone};
use crate::release_commands::check_migrations;
use crate::upgrade::{RestorePoint, start_old_cluster, upgrade};

/// These run on the updated database while the application writes through the pool. No request may fail meanwhile.
const FEATURE_CHECKS: &[fn(&Cluster) -> Result] = &[
    check_limits,
    check_large_query_fails_alone,
    check_settings,
    check_activity,
    check_new_pools,
    |cluster| run(cluster, &format!("rotate {DATABASE}")).map(drop),
    check_migrations,
];

#[test]
#[ignore = "needs Docker"]
fn postgres_of_0_15_gets_the_new_image_through_an_update() -> Result {
    let mut cluster = start_old_cluster((0, 15))?;
    databases::create_with_shop(&cluster, "--copies 3 --pool")?;
    let (url, containers) = (run(&cluster, &format!("url {DATABASE}"))?, containers_of_copies(&cluster)?);
    let (began, mut writer) = (Instant::now(), Writer::start(&cluster));
    let restore_point = RestorePoint::now(&cluster, &writer)?;

    upgrade(&mut cluster, || writer.await_progress())?;
    await_settings(&cluster, "max_connections,reserved_connections,temp_file_limit", "200 0 -1")?;
    let (shown, advice) = (
        cluster.cli().text(&["databases", "show", DATABASE])?,
        format!("`temps databases update {DATABASE}`"),
    );
    check!(shown.contains(&advice), "{shown}");
    check_refusal(run(&cluster, &format!("update {DATABASE} --set jit=off")), &advice)?;
    check_refusal(run(&cluster, &format!("rotate {DATABASE}")), &advice)?;
    check_refusal(run(&cluster, &format!("import {DATABASE} --status")), &advice)?;
    await_session_reset(&cluster)?;
    check_eq!(containers_of_copies(&cluster)?, containers, "the containers after the upgrade");

    let updated = run(&cluster, &format!("update {DATABASE}"))?;
    check_eq!(updated["needs_update"], false, "{updated:#}");
    check_eq!(run(&cluster, &format!("url {DATABASE}"))?["url"], url["url"], "the URL");
    FEATURE_CHECKS.iter().try_for_each(|check| check(&cluster))?;
    writer.await_progress()?;
    writer.stop();
    check_eq!(writer.since(began).failures, [""; 0], "failed writes");
    restore_point.restore(&cluster)?;
    run(&cluster, &format!("backup {DATABASE}"))?;

    let receiver = WebhookReceiver::subscribe(&cluster)?;
    exhaust_memory(&cluster, &Member::with_role(&cluster, "primary")?)?;
    receiver.await_notification("database_failover", "ran out of memory", TIMEOUT)?;
    writer.check_nothing_is_lost(&cluster)?;
    cluster.await_equal_hashes()?;
    cluster.close()
}

/// Waits until a `SET` through the pool ends with its transaction.
fn await_session_reset(cluster: &Cluster) -> Result {
    let command = "psql -XAtq $DATABASE_URL -c 'set work_mem = 77' -c 'show work_mem'";
    wait::until("the pool to reset its sessions", TIMEOUT, || {
        let shown = cluster.cli().text(&["exec", "-p", "shop", "--", "sh", "-c", command]);
        shown.is_ok_and(|size| size.trim().ends_with("MB"))
    })
}

fn containers_of_copies(cluster: &Cluster) -> Result<BTreeSet<String>> {
    databases::faults::ROLES.iter().map(|role| Ok(Member::with_role(cluster, role)?.container.id)).collect()
}

fn check_limits(cluster: &Cluster) -> Result {
    await_settings(cluster, "max_connections,reserved_connections,max_locks_per_transaction", "220 5 384")?;
    check!(query(cluster, DATABASE, "show temp_file_limit")?.ends_with('B'), "temporary files have no limit");
    let primary = Member::with_role(cluster, "primary")?;
    let size =
        databases::docker(cluster, primary.node, &["exec", &primary.container.id, "df", "-h", "/dev/shm"])?;
    check!(size.contains("384M"), "{size}");
    Ok(())
}

/// Lowers `max_connections`, so that the standbys restart with a lower limit than their primary still has.
fn check_settings(cluster: &Cluster) -> Result {
    run(
        cluster,
        &format!("update {DATABASE} --set max_connections=150 --set wal_level=logical --set jit=off"),
    )?;
    await_settings(cluster, "wal_level,jit", "logical off")?;
    query(cluster, DATABASE, "set log_lock_waits = on").map(drop)
}

fn check_activity(cluster: &Cluster) -> Result {
    for node in 0..3 {
        await_database(&cluster.cli_at(&[node]), "the application's statements", |database| {
            let activity = &database["activity"];
            activity["connection_limit"] == 135
                && activity["slowest_statements"].to_string().contains("shop_row")
        })?;
    }
    Ok(())
}
