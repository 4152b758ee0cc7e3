//! The roles, links and passwords of a managed database.

use std::time::Instant;

use temps_tests::cluster::Cluster;
use temps_tests::cluster::deployment::{json_list, json_str};
use temps_tests::databases::{self, DATABASE, TIMEOUT, Writer, await_database, query, run};
use temps_tests::error::Result;
use temps_tests::{check, check_eq, wait};

#[test]
#[ignore = "needs Docker"]
fn postgres_rotates_its_passwords_without_a_failed_request() -> Result {
    let cluster = databases::start_cluster(1)?;
    let cli = databases::cli(&cluster);
    databases::create_with_shop(&cluster, "--pool")?;
    query(&cluster, DATABASE, "create role web")?;
    run(&cluster, &format!("link {DATABASE} --for shop --variable WEB_URL --role web --pool"))?;
    run(&cluster, &format!("link {DATABASE} --for shop --variable REPORTS_URL --read-only"))?;
    // A repeated link keeps its role.
    run(&cluster, &format!("link {DATABASE} --for shop --variable REPORTS_URL"))?;
    cli.text(&["restart", "-p", "shop"])?;
    let old_url = json_str(&run(&cluster, &format!("url {DATABASE}"))?, "url");

    let (mut writer, began) = (Writer::start(&cluster), Instant::now());
    writer.await_progress()?;
    run(&cluster, &format!("rotate {DATABASE} --detach"))?;
    let database = await_database(&cli, "the rotation to end", |database| database["rotation"].is_null())?;
    check_eq!(json_list(&database, "links").len(), 3, "the links of {database}");
    for (url, role) in
        [("$DATABASE_URL_DIRECT", "app"), ("$WEB_URL", "web"), ("$REPORTS_URL", "temps_reader")]
    {
        check_eq!(role_of(&cluster, url)?, role, "the role of {url}");
    }
    for url in [old_url.replace(":5432/", ":6432/"), old_url] {
        let refusal = role_of(&cluster, &url);
        check!(refusal.as_ref().is_err_and(|error| error.to_string().contains("FATAL")), "{refusal:?}");
    }
    cli.text(&["deployments", "rollback", "-p", "shop"])?;
    writer.await_progress()?;
    writer.stop();
    check_eq!(writer.since(began).failures, [""; 0], "failed requests");

    let read = |sql| cli.run(&["databases", "connect", DATABASE, "--read-only", "--", "-XAt", "-c", sql]);
    check_eq!(read("select count(*) > 0 from shop_row")?.stdout, "t\n", "the reader's result");
    let refusal = read("begin read write; delete from shop_row")?;
    check!(refusal.stderr.contains("permission denied"), "{refusal:?}");
    check_eq!(
        query(&cluster, DATABASE, "select session_user, current_user")?,
        "temps_operator_1|app",
        "the operator"
    );
    check!(
        cli.text(&["databases", "export", DATABASE, "--sql", "-"])?.contains("shop_row"),
        "the export lacks the table"
    );
    cluster.close()
}

/// Checks that updating a database from version 0.15 replaces its pools while clients use them.
pub(crate) fn check_new_pools(cluster: &Cluster) -> Result {
    let database = run(cluster, &format!("show {DATABASE}"))?;
    check_eq!(database["links"][0]["direct_variable"], "DATABASE_URL_DIRECT", "{database}");
    wait::until("the old pools to be removed", TIMEOUT, || {
        cluster.containers_of(DATABASE).is_ok_and(|entries| {
            let mut names = entries.iter().map(|entry| entry.container.label("environment"));
            names.all(|name| !name.starts_with("pool-") || name.ends_with("-b"))
        })
    })?;
    check_eq!(role_of(cluster, "$DATABASE_URL")?, "app", "the role through the new pool");
    let encrypted = "select bool_or(ssl) from pg_stat_replication join pg_stat_ssl using (pid)";
    check_eq!(query(cluster, DATABASE, encrypted)?, "f", "whether replication is encrypted twice");
    Ok(())
}

/// Connects from an instance of the application, with TLS.
fn role_of(cluster: &Cluster, url: &str) -> Result<String> {
    let command = format!("PGSSLMODE=require psql -XAt {url} -c 'select current_user'");
    Ok(cluster.cli().text(&["exec", "-p", "shop", "--", "sh", "-c", &command])?.trim().to_owned())
}
