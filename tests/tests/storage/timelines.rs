//! The promotion of a copy that has missed a switchover, and so does not know the newest timeline.

use temps_tests::cluster::Cluster;
use temps_tests::databases::{
    self, DATABASE, Member, TIMEOUT, await_database, await_ready, holder_of, query, run,
};
use temps_tests::error::Result;
use temps_tests::{check, check_eq, faults, wait};

use crate::databases::freeze_replication;
use crate::upgrade::{start_old_cluster, upgrade};

const LOST_TABLES: &str = "select count(*) from pg_tables where tablename = 'lost'";

#[test]
#[ignore = "needs Docker"]
fn postgres_archives_after_the_promotion_of_a_copy_that_missed_a_timeline() -> Result {
    let cluster = databases::start_cluster(3)?;
    let missed = promote_a_stale_copy(&cluster)?;
    await_ready(&cluster)?;
    check!(timeline(&cluster)? > missed, "timeline {missed} was used again");
    query(&cluster, DATABASE, "create table kept as select 7")?;
    check_restore_across_a_switchover(&cluster)?;
    cluster.close()
}

#[test]
#[ignore = "needs Docker"]
fn postgres_of_0_16_with_a_reused_timeline_archives_after_an_update() -> Result {
    let mut cluster = start_old_cluster((0, 16))?;
    let missed = promote_a_stale_copy(&cluster)?;
    // Temps 0.16 need not get the database ready, because the former primary cannot replicate the reused timeline.
    await_database(&cluster.cli(), "the copies to run again", |database| {
        holder_of(database, "synchronous").is_some() && holder_of(database, "stopped").is_none()
    })?;
    check_eq!(timeline(&cluster)?, missed, "the timeline that Temps 0.16 has chosen");
    query(&cluster, DATABASE, "create table kept as select 7")?;
    upgrade(&mut cluster, || Ok(()))?;
    run(&cluster, &format!("update {DATABASE}"))?;
    await_ready(&cluster)?;
    for role in databases::faults::ROLES {
        let copy = Member::with_role(&cluster, role)?;
        let command = ["exec", &copy.container.id, "psql", "-XAt", "-d", "app", "-c", LOST_TABLES];
        check_eq!(
            databases::docker(&cluster, copy.node, &command)?.trim(),
            "0",
            "lost tables in {}",
            copy.name
        );
    }
    run(&cluster, &format!("backup {DATABASE}"))?;
    check_restore_across_a_switchover(&cluster)?;
    cluster.close()
}

fn timeline(cluster: &Cluster) -> Result<String> {
    query(cluster, DATABASE, "select left(pg_walfile_name(pg_current_wal_lsn()), 8)")
}

/// Returns the timeline that the copy has missed, on which the table `lost` was created and archived.
fn promote_a_stale_copy(cluster: &Cluster) -> Result<String> {
    run(cluster, &format!("create {DATABASE}"))?;
    let [primary, synchronous, standby] =
        databases::faults::ROLES.map(|role| Member::with_role(cluster, role));
    let (victims, standby) = ([primary?, synchronous?], standby?);
    let receivers = freeze_replication(cluster, &standby)?;
    cluster.engine(standby.node)?.pause_container(&standby.container.id)?;
    run(cluster, &format!("switch {DATABASE} --to {}", victims[1].name))?;
    query(cluster, DATABASE, "create table lost as select 1")?;
    run(cluster, &format!("backup {DATABASE}"))?;
    let missed = timeline(cluster)?;
    for victim in &victims {
        cluster.engine(victim.node)?.pause_container(&victim.container.id)?;
    }
    databases::docker(cluster, standby.node, &["unpause", &standby.container.id])?;
    receivers.into_iter().try_for_each(faults::thaw)?;
    wait::until("the promotion", TIMEOUT, || {
        run(cluster, &format!("promote {DATABASE} {}", standby.name)).is_ok()
    })?;
    for victim in &victims {
        cluster.engine(victim.node)?.remove(&victim.container.id)?;
    }
    Ok(missed)
}

/// Both the database and its restored copy must have the table `kept`, and not the table `lost`.
fn check_restore_across_a_switchover(cluster: &Cluster) -> Result {
    let moment = jiff::Timestamp::now();
    run(cluster, &format!("switch {DATABASE}"))?;
    run(cluster, &format!("backup {DATABASE}"))?;
    run(cluster, &format!("restore {DATABASE} --to {moment} --as copy --copies 1"))?;
    for name in [DATABASE, "copy"] {
        check_eq!(
            query(cluster, name, "select *, to_regclass('lost') from kept")?,
            "7|",
            "the tables of {name}"
        );
    }
    Ok(())
}
