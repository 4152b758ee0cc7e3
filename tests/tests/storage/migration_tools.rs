//! The migrations in `tests/databases/migrations`, applied by their real tools to three copies under load.
//! The applications send odd rows through the pool, and even rows over direct connections.
//!
//! `TEMPS_MIGRATION_TOOLS="django drizzle"` selects some of the tools.

use std::io::Write;
use std::time::{Duration, Instant};

use temps_tests::cluster::Cluster;
use temps_tests::databases::{self, DATABASE, Writer, fixture, query, run};
use temps_tests::error::Result;
use temps_tests::{check, check_eq};

use crate::release_commands::lock_before_next_command;

/// The last entry is an expand-and-contract migration in plain SQL, whose steps must be accepted only in
/// order.
const TOOLS: &str = "django alembic drizzle activerecord article";
const MAX_WAIT: Duration = Duration::from_secs(3);
/// Each change, with what its refusal must name and advise.
const BREAKING: [(&str, &str, &str); 4] = [
    ("drop", "city", "To drop a column"),
    ("rename", "city", "in a later deployment"),
    ("retype", "users.visits changes from integer to text", "To change a name or a type"),
    ("require", "users.plan", "To require a column"),
];
const HARMLESS: [&str; 5] = ["add", "widen", "index", "table ignore", "contract"];
/// Adds more rows than the rehearsal copies.
const ADD_USERS: &str = "insert into users (number, name) select n, 'Grace' from generate_series(1, 30000) n";
const SCHEMA: &str = "select relname, attname, atttypid, atttypmod, attnotnull, atthasdef from pg_class
    join pg_attribute on attrelid = oid where relnamespace = 'public'::regnamespace and attnum > 0 order by 1, 2";
/// Drops all tables, including those in the schema in which Drizzle records its migrations.
const DROP_TABLES: &str =
    "do $$ begin execute (select 'drop table ' || string_agg(schemaname || '.' || tablename, ', ')
    from pg_tables where schemaname in ('public', 'drizzle')); end $$";

#[test]
#[ignore = "needs Docker"]
fn migrations_of_each_tool_fail_no_request_timed() -> Result {
    let cluster = databases::start_cluster(3)?;
    databases::load_tools_image(&cluster)?;
    run(&cluster, &format!("create {DATABASE}"))?;
    cluster.create_project("shop")?;
    run(&cluster, &format!("link {DATABASE} --for shop --pool"))?;
    let tools = std::env::var("TEMPS_MIGRATION_TOOLS").unwrap_or_else(|_| TOOLS.to_owned());
    for tool in tools.split_whitespace() {
        writeln!(std::io::stderr(), "{tool}")?;
        let mut shop = Shop { cluster: &cluster, tool, changes: String::new() };
        let (code, output) = shop.deploy("initial")?;
        check_eq!(code, 0, "{output}");
        if tool == "article" {
            expand_and_contract(&mut shop)?;
        } else {
            try_generated_migrations(&mut shop)?;
        }
        query(&cluster, DATABASE, DROP_TABLES)?;
    }
    cluster.close()
}

fn expand_and_contract(shop: &mut Shop<'_>) -> Result {
    shop.accepts("expand")?;
    shop.refuses("switch contract", &["rehearsal", "insert into users (first_name", "To drop a column"])?;
    let (code, output) = shop.deploy_under_load("switch")?;
    check_eq!(code, 0, "{output}");
    shop.accepts("contract")
}

fn try_generated_migrations(shop: &mut Shop<'_>) -> Result {
    let cluster = shop.cluster;
    query(cluster, DATABASE, ADD_USERS)?;
    for (change, problem, advice) in BREAKING {
        shop.refuses(change, &["rehearsal", problem, advice])?;
    }

    let mut transaction = lock_before_next_command(cluster, "users")?;
    shop.refuses("lock", &["blocked", "users"])?;
    transaction.wait()?;

    HARMLESS.into_iter().try_for_each(|change| shop.accepts(change))
}

struct Shop<'a> {
    cluster: &'a Cluster,
    tool: &'a str,
    /// The changes that the live release has.
    changes: String,
}

impl Shop<'_> {
    fn accepts(&mut self, change: &str) -> Result {
        let before = query(self.cluster, DATABASE, SCHEMA)?;
        let (code, output) = self.deploy_under_load(change)?;
        check_eq!(code, 0, "{change}: {output}");
        let is_checked = output.contains("statements from the last") && !output.contains("No statement");
        check!(is_checked, "{change} was not rehearsed: {output}");
        check!(query(self.cluster, DATABASE, SCHEMA)? != before, "{change} was not applied: {output}");
        Ok(())
    }

    fn refuses(&mut self, change: &str, phrases: &[&str]) -> Result {
        let before = query(self.cluster, DATABASE, SCHEMA)?;
        let (code, output) = self.deploy_under_load(change)?;
        check!(code != 0 && phrases.iter().all(|phrase| output.contains(phrase)), "no {phrases:?}: {output}");
        check_eq!(query(self.cluster, DATABASE, SCHEMA)?, before, "the schema after {change}");
        Ok(())
    }

    /// Each request inserts a row and reads it back.
    fn deploy_under_load(&mut self, change: &str) -> Result<(i32, String)> {
        let (began, mut writer) = (Instant::now(), Writer::start(self.cluster));
        writer.await_progress()?;
        let (code, output) = self.deploy(change)?;
        writer.await_progress()?;
        writer.stop();
        let writes = writer.since(began);
        check_eq!(writes.failures, [""; 0], "failed requests during {change}: {output}");
        check!(writes.slowest <= MAX_WAIT, "a visitor waited {:?} during {change}: {output}", writes.slowest);
        writeln!(std::io::stderr(), "  {change}: exit code {code}, {writes:?}")?;
        Ok((code, output))
    }

    fn deploy(&mut self, change: &str) -> Result<(i32, String)> {
        let (cli, changes) = (databases::cli(self.cluster), format!("{} {change}", self.changes));
        cli.text(&[
            "env",
            "set",
            "-p",
            "shop",
            &format!("TOOL={}", self.tool),
            &format!("CHANGES={changes}"),
        ])?;
        let output = cli.run(&["deploy", "-p", "shop", &fixture("migrations")])?;
        if output.code == 0 {
            self.changes = changes;
        }
        Ok((output.code, output.stdout + &output.stderr))
    }
}
