//! Benchmarks the import of a dump into a managed database with three copies, and its refresh from another database,
//! against `pg_dump` and `pg_restore --jobs` on plain PostgreSQL.

use std::process::Command;
use std::time::Instant;

use temps_tests::clients::cli::Cli;
use temps_tests::cluster::Cluster;
use temps_tests::console::{Console, Verdict};
use temps_tests::databases::{self, DATABASE, PlainServer, TIMEOUT};
use temps_tests::error::Result;
use temps_tests::{check_eq, parallel};

use crate::usage;

/// The size for which the target holds. In a smaller import, the fixed costs outweigh the rows.
pub(crate) const FULL_MEGABYTES: usize = 5_000;
const TARGET_RATIO: f64 = 1.3;
const JOBS: &str = "--jobs=2";
const TABLES: usize = 4;
/// The space that a row takes in its table and its two indexes.
const ROW_BYTES: usize = 450;
/// The plain servers get the managed database's values of these settings.
const SETTINGS_QUERY: &str = "select format('%s = %L', name, setting) from pg_settings where name in \
    ('shared_buffers', 'maintenance_work_mem', 'work_mem', 'max_wal_size', 'wal_compression')";

pub(crate) fn run(console: Console, megabytes: usize) -> Result<Verdict> {
    let (cluster, rows) = (databases::start_cluster(3)?, rows_for(megabytes));
    prepare(console, &cluster, rows)?;
    let (restore, analyze) = restore_on_plain_servers(&cluster)?;
    console.print(&format!("pg_restore {JOBS}: {restore:.1} s, and {analyze:.1} s for ANALYZE"));
    let cli = Cli { timeout: 24 * TIMEOUT, ..cluster.cli() };
    let edges: Vec<_> = cluster.nodes.iter().filter_map(|node| node.edge_pid()).collect();
    let edge_time = usage::cpu_time(&edges)?;
    let import = measure(|| cli.text(&["databases", "import", DATABASE, "shop.dump", JOBS]))?;
    let ratio = import / restore;
    console.print(&format!(
        "temps databases import, with ANALYZE: {import:.1} s, {ratio:.2} times pg_restore alone"
    ));
    let edge_time = usage::cpu_time(&edges)?.saturating_sub(edge_time).as_secs_f64();
    console.print(&format!("the edges took {edge_time:.1} s of CPU time to relay the WAL"));
    check_rows(&cluster, DATABASE, rows)?;
    cluster.close()?;
    let json = serde_json::json!({
        "megabytes": megabytes, "pg_restore_s": restore, "analyze_s": analyze, "import_s": import, "ratio": ratio,
        "edge_cpu_s": edge_time,
    });
    let failure = (megabytes >= FULL_MEGABYTES && ratio > TARGET_RATIO)
        .then(|| format!("the import took over {TARGET_RATIO} times as long"));
    Ok(Verdict { json, failures: failure.into_iter().collect() })
}

/// Times `temps databases refresh` of a database with one copy, beside a dump and a restore by hand.
pub(crate) fn run_refresh(console: Console, megabytes: usize) -> Result<Verdict> {
    const TARGET: &str = "staging-db";
    let (cluster, rows) = (databases::start_cluster(3)?, rows_for(megabytes));
    let dump = prepare(console, &cluster, rows)?;
    let cli = Cli { timeout: 24 * TIMEOUT, ..cluster.cli() };
    cli.text(&["databases", "import", DATABASE, "shop.dump", JOBS])?;
    cli.text(&["databases", "backup", DATABASE])?;
    cli.text(&["databases", "create", TARGET, "--copies", "1"])?;
    let server = PlainServer::start(&cluster, 0, &databases::query(&cluster, DATABASE, SETTINGS_QUERY)?)?;
    let restore =
        format!("pg_restore {JOBS} --dbname=postgres /files/shop.dump; vacuumdb {JOBS} --analyze-only");
    let by_hand = dump + measure(|| server.shell(&restore))?;
    drop(server);
    let refresh = measure(|| cli.text(&["databases", "refresh", TARGET, "--from", DATABASE, "-y"]))?;
    let ratio = refresh / by_hand;
    console.print(&format!(
        "temps databases refresh: {refresh:.1} s, {ratio:.2} times pg_dump, pg_restore and ANALYZE ({by_hand:.1} s)"
    ));
    check_rows(&cluster, TARGET, rows)?;
    cluster.close()?;
    let json = serde_json::json!({ "megabytes": megabytes, "by_hand_s": by_hand, "refresh_s": refresh, "ratio": ratio });
    Ok(Verdict { json, failures: Vec::new() })
}

/// Returns the number of rows in each table.
fn rows_for(megabytes: usize) -> usize {
    megabytes * 1_000_000 / ROW_BYTES / TABLES
}

/// Creates an empty database and `shop.dump`. Returns how many seconds `pg_dump` took.
fn prepare(console: Console, cluster: &Cluster, rows: usize) -> Result<f64> {
    databases::run(cluster, &format!("create {DATABASE}"))?;
    let (size, seconds) = make_dump(cluster, rows)?;
    let dump_megabytes = cluster.cli().home.join("shop.dump").metadata()?.len() / 1_000_000;
    console.print(&format!("{} rows, {size} MB with indexes, {dump_megabytes} MB as a dump", rows * TABLES));
    databases::await_database(&cluster.cli(), "the first restore test", |database| {
        !database["backups"]["tested_at"].is_null()
    })?;
    Ok(seconds)
}

fn check_rows(cluster: &Cluster, database: &str, rows: usize) -> Result {
    for table in 0..TABLES {
        let count = databases::query(cluster, database, &format!("select count(*) from orders{table}"))?;
        check_eq!(count, rows.to_string(), "the imported rows");
    }
    Ok(())
}

/// Returns the size of the dumped database in megabytes, and the seconds that the dump took. The rows compress well,
/// which keeps the archived WAL small.
fn make_dump(cluster: &Cluster, rows: usize) -> Result<(String, f64)> {
    let server = PlainServer::start(cluster, 0, "wal_level = minimal\nmax_wal_senders = 0\nfsync = off")?;
    server.query(
        "create table customers (id int primary key); insert into customers select generate_series(0, 9999)",
    )?;
    parallel::all(TABLES, |table| {
        server.query(&format!(
            "create table orders{table} as select n::bigint as id, n % 10000 as customer, now() + n * interval '1s' as placed,
                (n % 100000 / 100.0)::numeric(9, 2) as total, repeat(md5(n::text), 11) as note
                from generate_series(1, {rows}) n;
            alter table orders{table} add primary key (id);
            create index on orders{table} (customer);
            alter table orders{table} add foreign key (customer) references customers"
        )).map(drop)
    })?;
    let seconds = measure(|| server.shell("pg_dump --format=custom --compress=1 --file=/files/shop.dump"))?;
    Ok((server.query("select pg_database_size('postgres') / 1000000")?, seconds))
}

/// Uses a synchronous and an asynchronous standby, like a managed database, but archives no WAL.
fn restore_on_plain_servers(cluster: &Cluster) -> Result<(f64, f64)> {
    let settings = databases::query(cluster, DATABASE, SETTINGS_QUERY)?;
    let primary = PlainServer::start(cluster, 0, &format!("{settings}\nsynchronous_standby_names = '*'"))?;
    let _standbys = [primary.start_standby(1)?, primary.start_standby(2)?];
    Ok((
        measure(|| primary.shell(&format!("pg_restore {JOBS} --dbname=postgres /files/shop.dump")))?,
        measure(|| primary.shell(&format!("vacuumdb {JOBS} --analyze-only")))?,
    ))
}

/// Returns how many seconds `work` takes. Earlier writes are flushed first, so that they do not count.
fn measure(work: impl FnOnce() -> Result<String>) -> Result<f64> {
    Command::new("sync").status()?;
    let started = Instant::now();
    work().map(|_| started.elapsed().as_secs_f64())
}
