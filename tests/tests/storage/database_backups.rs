//! Restores and dumps of managed databases, with real pgBackRest and Garage.

use std::fs;

use temps_tests::clients::repository::git;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::bucket::add_tls_bucket;
use temps_tests::cluster::deployment::json_str;
use temps_tests::databases::{
    self, DATABASE, Member, TIMEOUT, await_database, fixture, holder_of, query, run,
};
use temps_tests::error::Result;
use temps_tests::services::webhook::WebhookReceiver;
use temps_tests::{check, check_eq, faults, parallel, wait};

use crate::volume_backups::{create_recovery_key, download_cluster_backup};

fn now() -> String {
    jiff::Timestamp::now().to_string()
}

pub(crate) fn check_refusal<T: std::fmt::Debug>(result: Result<T>, text: &str) -> Result {
    check!(
        result.as_ref().is_err_and(|error| error.to_string().contains(text)),
        "expected {text:?}, got {result:?}"
    );
    Ok(())
}

#[test]
#[ignore = "needs Docker"]
fn postgres_restores_deleted_rows() -> Result {
    let cluster = databases::start_cluster(1)?;
    run(&cluster, &format!("create {DATABASE}"))?;
    run(&cluster, &format!("backup {DATABASE}"))?;
    query(&cluster, DATABASE, "create table orders as select generate_series(1, 236)")?;
    let before_delete = now();
    query(&cluster, DATABASE, "delete from orders")?;
    run(&cluster, &format!("restore {DATABASE} --to {before_delete} --as copy"))?;
    check_eq!(query(&cluster, "copy", "select count(*) from orders")?, "236", "the restored rows");
    check_eq!(query(&cluster, DATABASE, "select count(*) from orders")?, "0", "the original's rows");
    check_eq!(query(&cluster, "copy", "show wal_segment_size")?, "4MB", "the size of WAL segments");
    cluster.close()
}

/// The cluster's backup is older than the table. The table's WAL is not archived when its primary dies.
#[test]
#[ignore = "needs Docker"]
fn postgres_restores_a_dropped_table_after_the_loss_of_the_cluster() -> Result {
    let mut cluster = databases::start_cluster(3)?;
    let key = create_recovery_key(&cluster)?;
    let (garage, proxy) = add_tls_bucket(&mut cluster)?;
    let receiver = WebhookReceiver::subscribe(&cluster)?;
    cluster.cli().text(&["backups", "protect", "offsite"])?;
    run(&cluster, &format!("create {DATABASE}"))?;
    await_database(&cluster.cli(), "the first restore test", |database| {
        !database["backups"]["tested_at"].is_null()
    })?;
    check_refusal(
        databases::cli(&cluster).text(&["backups", "rm", "offsite"]),
        "keeps its backups in offsite",
    )?;
    let cluster_backup = download_cluster_backup(&cluster, &garage, "database")?;

    let primary = Member::with_role(&cluster, "primary")?;
    faults::freeze(garage.pid())?;
    query(
        &cluster,
        DATABASE,
        "create table orders as select n, repeat('x', 200) from generate_series(1, 200000) n",
    )?;
    let before_drop = now();
    query(&cluster, DATABASE, "drop table orders; create table later as select 1")?;
    receiver.await_notification("database_degraded", "cannot archive", TIMEOUT)?;
    cluster.nodes[primary.node].power_off()?;
    faults::thaw(garage.pid())?;
    let (survivors, after_drop) = (cluster.cli_at(&[(primary.node + 1) % 3, (primary.node + 2) % 3]), now());
    await_database(&survivors, "a backup of the new primary", |database| {
        holder_of(database, "synchronous").is_some()
            && ["newest_at", "restorable_until"]
                .iter()
                .all(|key| json_str(&database["backups"], key) > after_drop)
    })?;
    run(&cluster, &format!("backup {DATABASE}"))?;
    cluster.nodes.iter_mut().try_for_each(|node| node.destroy())?;

    let mut node = cluster.new_node("n4", "15s")?;
    node.root_certificates.clone_from(&cluster.nodes[0].root_certificates);
    node.launch(&["--restore", &cluster_backup, "--key-file", &key])?;
    cluster.nodes = vec![node];
    databases::load_base_image(&cluster, 0, &databases::base_image_archive()?)?;
    wait::until("the new machine to run containers", TIMEOUT, || {
        cluster.cli().json(&["nodes", "list"]).is_ok_and(|nodes| nodes.to_string().contains("docker"))
    })?;
    run(&cluster, &format!("restore {DATABASE} --to {before_drop} --as before"))?;
    check_eq!(query(&cluster, "before", "select count(*) from orders")?, "200000", "the dropped table");
    run(&cluster, &format!("restore {DATABASE} --as latest"))?;
    check_eq!(
        query(&cluster, "latest", "select to_regclass('orders'), count(*) from later")?,
        "|1",
        "the latest state"
    );
    check_refusal(
        run(&cluster, &format!("restore {DATABASE} --to {} --as beyond", now())),
        "before configured recovery target",
    )?;
    drop((proxy, garage));
    cluster.close()
}

#[test]
#[ignore = "needs Docker"]
fn postgres_restores_imports_and_keeps_previews_and_strangers_out() -> Result {
    let cluster = databases::start_cluster(1)?;
    databases::create_with_shop(&cluster, "--extension vector")?;
    // The rollback at the end needs an earlier release that has the database's URL.
    cluster.cli().text(&["env", "set", "-p", "shop", "COLOUR=blue"])?;
    databases::cli(&cluster).text(&["restart", "-p", "shop"])?;
    import_and_export(&cluster)?;
    check_clone_progress(&cluster)?;
    let volumes = cluster.cli().text(&["volumes", "list", "-p", DATABASE])?;
    check!(volumes.contains("temps databases") && !volumes.contains("never"), "{volumes}");

    query(&cluster, DATABASE, "insert into shop_row select generate_series(1, 236)")?;
    let before_drop = now();
    query(&cluster, DATABASE, "drop table shop_row")?;
    check_refusal(run(&cluster, &format!("link {DATABASE} --for shop -e preview")), "any branch")?;
    run(
        &cluster,
        &format!("restore {DATABASE} --to {before_drop} --as copy --for shop -e preview --replace"),
    )?;
    check_eq!(query(&cluster, "copy", "select count(*) from shop_row")?, "236", "the dropped table");

    query(&cluster, "copy", "set role none; alter role session_user password 'stolen'")?;
    wait::until("the password to be restored", TIMEOUT, || query(&cluster, "copy", "select").is_ok())?;
    let cli = databases::cli(&cluster);
    git(&cli.home, &["init", "-q", "-b", "branch", "shop"])?;
    for arguments in [
        &["--work-tree", &fixture("shop"), "add", "."][..],
        &["commit", "-qm", "Add a shop"],
        &["checkout", "."],
    ] {
        git(&cli.home.join("shop"), arguments)?;
    }
    cli.text(&["deploy", "-p", "shop", "./shop", "--preview"])?;
    let psql = |environment: &str, url: &str| {
        cli.text(&[
            "exec",
            "-p",
            "shop",
            "-e",
            environment,
            "--",
            "sh",
            "-c",
            &format!("psql -XAt {url} -c 'select count(*) from shop_row'"),
        ])
    };
    let url = json_str(&run(&cluster, &format!("url {DATABASE}"))?, "url");
    check_eq!(psql("branch", "$DATABASE_URL")?.trim(), "236", "the rows of the preview");
    check_refusal(psql("branch", &url), "could not translate host name")?;
    check_refusal(psql("branch", &url.replace(DATABASE, "copy")), "password authentication failed")?;

    let (stranger, owner) =
        (cluster.cli_with_role("admin", &["shop", "loot"])?, cluster.cli_with_role("admin", &[DATABASE])?);
    for line in ["url shop-db", "export shop-db -", "restore shop-db --as loot", "link shop-db --for loot"] {
        let output = stranger.run(&["databases"].into_iter().chain(line.split(' ')).collect::<Vec<_>>())?;
        check_eq!(output.code, 7, "{line}: {output:?}");
    }
    check_refusal(owner.text(&["exec", "-p", DATABASE, "-e", "backups", "--", "id"]), "whole cluster")?;
    check_refusal(
        owner.text(&["deploy", "-p", DATABASE, "-e", "backups", &fixture("shop"), "-y"]),
        "managed database",
    )?;
    check_refusal(query(&cluster, DATABASE, "copy (select 1) to program 'id'"), "permission denied")?;

    check_refusal(run(&cluster, &format!("rm {DATABASE}")), "unlink")?;
    check_refusal(psql("production", &url), "does not exist")?;
    let typo = cluster.cli().text(&["databases", "unlink", DATABASE, "--from", "shoop"]);
    check_refusal(typo, "link from shoop")?;
    cli.text(&["secrets", "set", "DATABASE_URL", "--file", &fixture("shop/temps.toml"), "-p", "shop"])?;
    check_refusal(run(&cluster, &format!("unlink {DATABASE} --from shop")), "temps restart -p shop")?;
    run(&cluster, &format!("link {DATABASE} --for shop --replace"))?;
    let sleeper = || cli.text(&["exec", "-p", "shop", "--", "psql", &url, "-c", "select pg_sleep(120)"]);
    parallel::both(
        || check_refusal(sleeper(), "connection to server was lost"),
        || {
            wait::until("the open connection", TIMEOUT, || {
                query(
                    &cluster,
                    DATABASE,
                    "select count(*) from pg_stat_activity where wait_event = 'PgSleep'",
                )
                .is_ok_and(|count| count == "1")
            })?;
            run(&cluster, &format!("unlink {DATABASE} --from shop"))
        },
    )?;
    check_refusal(psql("production", &url), "connection to server")?;
    check_refusal(
        cli.text(&["deployments", "rollback", "-p", "shop", "-y"]),
        "shop-db, which is no longer linked",
    )?;
    run(&cluster, &format!("rm {DATABASE}"))?;
    cluster.await_no_stray_containers(DATABASE, 0, TIMEOUT)?;
    run(&cluster, "backup copy")?;
    cluster.close()
}

/// Repeats a check of `tests/databases/run-program` with a container's restricted access to `/proc`.
fn check_clone_progress(cluster: &Cluster) -> Result {
    let script = fs::read_to_string(fixture("clone_progress.py"))?;
    cluster.cli().text(&["exec", "-p", DATABASE, "-e", "copy-1", "--", "python3", "-c", &script]).map(drop)
}

fn import_and_export(cluster: &Cluster) -> Result {
    let import = |file: &str| cluster.cli().text(&["databases", "import", DATABASE, file, "--replace"]);
    let check_rows = |source: &str| -> Result {
        let rows = query(cluster, DATABASE, r#"select string_agg(body, '|' order by id) from "odd;name""#)?;
        check_eq!(
            rows,
            "it's;\nGRANT ALL ON x TO y;\n\\! 100%s|';\\| $$; |COMMIT; ' größe|\\.|-1",
            "the rows from {source}"
        );
        Ok(())
    };
    import(&fixture("awkward.sql"))?;
    check_rows("a script")?;
    let home = cluster.cli().home;
    for file in ["shop.dump", "shop.sql"] {
        run(cluster, &format!("export {DATABASE} {file}"))?;
        check_refusal(import(file), "already exists")?;
        query(
            cluster,
            DATABASE,
            r#"drop table "odd;name", audit, shop_row, django_migrations; drop function sign_of"#,
        )?;
        let dump = fs::read(home.join(file))?;
        fs::write(home.join("cut"), &dump[..dump.len() - 200])?;
        check_refusal(import("cut"), "nothing was imported")?;
        import(file)?;
        check_rows(file)?;
    }
    let script = "create table ends (n int);\n-- rows\ncopy ends from stdin;\n1\n2\n\\.\n";
    for line_end in ["\r", "\r\n"] {
        fs::write(home.join("ends.sql"), script.replace('\n', line_end))?;
        import("ends.sql")?;
        check_eq!(query(cluster, DATABASE, "select sum(n) from ends")?, "3", "the rows with {line_end:?}");
        query(cluster, DATABASE, "drop table ends")?;
    }
    fs::write(home.join("shell.sql"), "create table half (n int);\ncommit;\n\\! id\n")?;
    check_refusal(import("shell.sql"), "line 3")?;
    check_eq!(query(cluster, DATABASE, "select to_regclass('half')")?, "", "what a failed import leaves");
    Ok(())
}
