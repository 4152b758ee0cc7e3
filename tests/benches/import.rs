//! Benchmarks the import of a dump into a managed database with three copies, against `pg_restore --jobs` on plain
//! PostgreSQL.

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
    let cluster = databases::start_cluster(3)?;
    databases::run(&cluster, &format!("create {DATABASE}"))?;
    let rows = megabytes * 1_000_000 / ROW_BYTES / TABLES;
    let size = make_dump(&cluster, rows)?;
    let dump_megabytes = cluster.cli().home.join("shop.dump").metadata()?.len() / 1_000_000;
    console.print(&format!("{} rows, {size} MB with indexes, {dump_megabytes} MB as a dump", rows * TABLES));
    databases::await_database(&cluster.cli(), "the first restore test", |database| {
        !database["backups"]["tested_at"].is_null()
    })?;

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
    for table in 0..TABLES {
        let count = databases::query(&cluster, DATABASE, &format!("select count(*) from orders{table}"))?;
        check_eq!(count, rows.to_string(), "the imported rows");
    }
    cluster.close()?;
    let json = serde_json::json!({
        "megabytes": megabytes, "pg_restore_s": restore, "analyze_s": analyze, "import_s": import, "ratio": ratio,
        "edge_cpu_s": edge_time,
    });
    let failure = (megabytes >= FULL_MEGABYTES && ratio > TARGET_RATIO)
        .then(|| format!("the import took over {TARGET_RATIO} times as long"));
    Ok(Verdict { json, failures: failure.into_iter().collect() })
}

/// Returns the size of the dumped database in megabytes. The rows compress well, which keeps the archived WAL small.
fn make_dump(cluster: &Cluster, rows: usize) -> Result<String> {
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
    server.shell("pg_dump --format=custom --compress=1 --file=/files/shop.dump")?;
    server.query("select pg_database_size('postgres') / 1000000")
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
