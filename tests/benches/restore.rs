//! Benchmarks restoring a day's WAL from a high-latency bucket, against plain pgBackRest with prefetching.

use std::time::Instant;

use temps_tests::clients::cli::Cli;
use temps_tests::cluster::bucket::add_tls_bucket;
use temps_tests::cluster::deployment::json_str;
use temps_tests::console::{Console, Verdict};
use temps_tests::databases::{self, DATABASE, Member, TIMEOUT, await_database, docker, holder_of, query};
use temps_tests::error::{Result, TestError};
use temps_tests::{check_eq, wait};

/// A database that is in use switches to a new WAL segment every 40 s.
pub(crate) const SEGMENTS_PER_DAY: usize = 2_160;
const ROUND_TRIP_MS: u64 = 50;
/// Holds for a day's segments. With fewer, starting the database outweighs the replay.
const TARGET_RATIO: f64 = 1.2;

/// Restores with plain pgBackRest, using only the bucket's settings from Temps. `$1` is the target time.
const PLAIN_RESTORE: &str = r#"set -e
mkdir -m 700 /var/tmp/plain; cd /var/tmp/plain
{ echo '[global]'; grep '^repo1-' /run/database/restore.conf
  printf '%s\n' archive-async=y process-max=8 "spool-path=$PWD" "lock-path=$PWD" log-level-file=off; } >conf
pgbackrest --config=$PWD/conf --stanza=main --pg1-path=$PWD/data --type=time --target="$1" --target-action=promote restore
mv data/postgresql.base.conf data/postgresql.conf; echo 'local all all trust' >data/pg_hba.conf
pg_ctl start --silent -D data -l log -o '-p 5999 -c listen_addresses= -c hot_standby=off -k /var/tmp/plain'
until psql -h $PWD -p 5999 -XAt -d app -c 'select count(*) from orders' 2>/dev/null; do pg_ctl status -D data >/dev/null; sleep 0.2; done
pg_ctl stop --silent -D data"#;

pub(crate) fn run(console: Console, segments: usize) -> Result<Verdict> {
    let mut cluster = databases::start_cluster(1)?;
    let key = cluster.root().join("recovery.key");
    cluster.cli().text(&["cluster", "recovery-key", "--file", &key.to_string_lossy()])?;
    let (_garage, proxy) = add_tls_bucket(&mut cluster)?;
    databases::run(&cluster, &format!("create {DATABASE} --backups-to offsite"))?;
    await_database(&cluster.cli(), "the first restore test", |database| {
        !database["backups"]["tested_at"].is_null()
    })?;
    query(&cluster, DATABASE, "create table orders (n int)")?;
    let primary = Member::with_role(&cluster, "primary")?;
    let writes = format!(
        "do $$ begin for n in 1..{segments} loop insert into orders values (n); commit; perform pg_switch_wal(); end loop; end $$"
    );
    docker(&cluster, 0, &["exec", &primary.container.id, "psql", "-d", "app", "-c", &writes])?;
    let target = jiff::Timestamp::now();
    query(&cluster, DATABASE, "delete from orders")?;
    let show = |name: &str| cluster.cli().json(&["databases", "show", name]);
    wait::until("the WAL to be archived", 6 * TIMEOUT, || {
        show(DATABASE)
            .is_ok_and(|database| json_str(&database["backups"], "restorable_until") > target.to_string())
    })?;
    proxy.set_round_trip_ms(ROUND_TRIP_MS);

    let mut containers = cluster.engine(0)?.containers_of(DATABASE)?.into_iter();
    let repository = containers.find(|container| container.label("environment") == "backups");
    let repository = repository.ok_or_else(|| TestError::new("the repository has no container"))?;
    let (started, moment) = (Instant::now(), target.strftime("%F %T%.6f+00").to_string());
    let rows = docker(&cluster, 0, &["exec", &repository.id, "sh", "-c", PLAIN_RESTORE, "sh", &moment])?;
    let plain = started.elapsed().as_secs_f64();
    check_eq!(
        rows.lines().last(),
        Some(segments.to_string().as_str()),
        "the rows that pgBackRest has restored"
    );
    console.print(&format!("pgBackRest alone: {plain:.1} s for {segments} segments at {ROUND_TRIP_MS} ms"));

    let (cli, started) = (Cli { timeout: 6 * TIMEOUT, ..cluster.cli() }, Instant::now());
    let mut command =
        cli.start(&["databases", "restore", DATABASE, "--to", &target.to_string(), "--as", "copy"])?;
    let restored = wait::until("the restored database", cli.timeout, || {
        // Poll slowly, because frequent commands would take CPU time from the restore.
        std::thread::sleep(std::time::Duration::from_millis(500));
        show("copy").is_ok_and(|database| holder_of(&database, "primary").is_some())
    });
    let managed = started.elapsed().as_secs_f64();
    command.kill()?;
    command.wait()?;
    restored?;
    check_eq!(
        query(&cluster, "copy", "select count(*) from orders")?,
        segments.to_string(),
        "the restored rows"
    );
    let ratio = managed / plain;
    console.print(&format!(
        "temps databases restore, until it accepts writes: {managed:.1} s, {ratio:.2} times as long"
    ));
    cluster.close()?;
    let json = serde_json::json!({ "segments": segments, "pgbackrest_s": plain, "restore_s": managed, "ratio": ratio });
    let failure = (segments >= SEGMENTS_PER_DAY && ratio > TARGET_RATIO)
        .then(|| format!("the restore took over {TARGET_RATIO} times as long"));
    Ok(Verdict { json, failures: failure.into_iter().collect() })
}
