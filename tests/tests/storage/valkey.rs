//! Managed Valkey, with real Sentinel, Celery and BullMQ.

use std::fs;
use std::io::{self, Write};
use std::time::{Duration, Instant};

use temps_tests::clients::dashboard::{sign_in, url_at};
use temps_tests::cluster::Cluster;
use temps_tests::cluster::deployment::{json_list, json_str};
use temps_tests::databases::{
    self, DATABASE, Member, TIMEOUT, Writer, await_database, await_ready, docker, holder_of, run, valkey,
};
use temps_tests::error::{Context, Result};
use temps_tests::services::webhook::WebhookReceiver;
use temps_tests::{check, check_eq, faults, parallel, stateful, wait};

use crate::databases::reboot_all;

const PROJECTS: [&str; 2] = ["celery", "bullmq"];
const MAX_OUTAGE: Duration = Duration::from_secs(10);

#[test]
#[ignore = "needs Docker"]
fn valkey_imports_restores_rotates_and_refuses_what_it_lacks() -> Result {
    let cluster = databases::start_cluster(1)?;
    let created = run(&cluster, &format!("create {DATABASE} --engine valkey --for shop"))?;
    check!(created["engine"] == "valkey" && created["links"][0]["variable"] == "REDIS_URL", "{created}");
    check!(created["major_version"] == 8 && created["needs_update"] == false, "{created}");
    check_reply(&cluster, DATABASE, "-n 3 set order 7 ex 5000", "OK")?;
    check_reply(&cluster, DATABASE, "info memory", "maxmemory_policy:noeviction")?;
    check_reply(&cluster, DATABASE, "config get primaryauth", "NOPERM")?;
    check_longest_queues(&cluster)?;

    run(&cluster, &format!("backup {DATABASE}"))?;
    let (dump, before) = (cluster.root().join("dump.rdb").display().to_string(), jiff::Timestamp::now());
    check_reply(&cluster, DATABASE, "-n 3 incr order", "8")?;
    run(&cluster, &format!("backup {DATABASE}"))?;
    run(&cluster, &format!("restore {DATABASE} --to {before} --as earlier"))?;
    check_reply(&cluster, "earlier", "-n 3 get order", "7")?;
    run(&cluster, &format!("export {DATABASE} {dump}"))?;

    run(&cluster, &format!("import earlier {dump} --check"))?;

    create_cache_in_the_dashboard(&cluster)?;
    let content = fs::read(&dump)?;
    fs::write(format!("{dump}.part"), &content[..content.len() - 12])?;
    for (line, reason) in [
        (&*format!("import pages {dump}.part"), "not a complete RDB file"),
        (&format!("import earlier {dump}"), "not empty"),
        (&format!("import pages {dump} --jobs 2"), "only for PostgreSQL"),
        ("export pages - --sql", "only for PostgreSQL"),
        ("cutover pages", "only for PostgreSQL"),
        ("link pages --for shop --pool", "only for PostgreSQL"),
        ("url pages --read-only", "only for PostgreSQL"),
        ("update pages --set work_mem=16MB", "only for PostgreSQL"),
        ("backup pages", "a cache has no backups"),
        ("restore pages --as other", "a cache has no backups"),
        ("create other --cache", "only Valkey"),
    ] {
        let output =
            databases::cli(&cluster).run(&format!("databases {line}").split(' ').collect::<Vec<_>>())?;
        check!(output.code != 0 && output.stderr.contains(reason), "{line}: {output:?}");
    }
    check_eq!(run(&cluster, &format!("import pages {dump}"))?["keys"], 1, "imported keys");
    check_reply(&cluster, "pages", "-n 3 get order", "8")?;
    let expiry = valkey(&cluster, DATABASE, "-n 3 ttl order")?;
    check_eq!(
        valkey(&cluster, "pages", "-n 3 ttl order")?.len(),
        expiry.len(),
        "the digits of the time to live"
    );

    let url = json_str(&run(&cluster, &format!("url {DATABASE}"))?, "url");
    let login = format!("auth {}", url.split([':', '@']).nth(2).unwrap_or_default());
    check_reply(&cluster, DATABASE, &login, "OK")?;
    run(&cluster, &format!("rotate {DATABASE}"))?;
    check_reply(&cluster, DATABASE, &login, "WRONGPASS")?;
    run(&cluster, &format!("update {DATABASE} --memory 384M"))?;
    check_reply(&cluster, DATABASE, "-n 3 get order", "8")?;
    cluster.close()
}

fn check_longest_queues(cluster: &Cluster) -> Result {
    check_reply(cluster, DATABASE, "rpush mail a b", "2")?;
    check_reply(cluster, DATABASE, "-n 2 zadd retry 1 a 2 b 3 c", "3")?;
    let expected = serde_json::json!([
        { "name": "retry", "database": 2, "kind": "zset", "length": 3 },
        { "name": "mail", "database": 0, "kind": "list", "length": 2 },
    ]);
    wait::until("the longest queues", TIMEOUT, || {
        run(cluster, &format!("show {DATABASE}"))
            .is_ok_and(|shown| shown["activity"]["longest_queues"] == expected)
    })?;
    let text = databases::cli(cluster).text(&["databases", "show", DATABASE])?;
    check!(text.contains("LONGEST QUEUES") && text.contains("retry (database 2)"), "{text}");
    check_reply(cluster, DATABASE, "del mail", "1")?;
    check_reply(cluster, DATABASE, "-n 2 del retry", "1")
}

fn create_cache_in_the_dashboard(cluster: &Cluster) -> Result {
    let chrome = sign_in(cluster, "dora", 0)?;
    chrome.open(&url_at(cluster, 0, "/databases"))?;
    chrome.fill_input("#valkey [name=name]", "pages")?;
    chrome.click("#valkey [name=cache]")?;
    chrome.click("#valkey button")?;
    wait::until("the cache", TIMEOUT, || {
        run(cluster, "show pages").is_ok_and(|cache| cache["state"] == "ready")
    })?;
    chrome.await_text("main", "of 256M")?;
    let page = chrome.text("main")?;
    check!(page.contains("Valkey cache") && !page.contains("WAL") && !page.contains("Restor"), "{page}");
    check!(page.contains("Version 8 on debian:13-slim"), "{page}");
    check_reply(cluster, "pages", "info memory", "maxmemory_policy:allkeys-lru")
}

fn check_reply(cluster: &Cluster, database: &str, line: &str, expected: &str) -> Result {
    let reply = valkey(cluster, database, line)?;
    check!(reply.split_whitespace().any(|word| word == expected), "the reply to {line:?} is {reply:?}");
    Ok(())
}

#[test]
#[ignore = "needs Docker"]
fn valkey_runs_celery_and_bullmq_through_reboots_and_a_lost_machine_timed() -> Result {
    let mut cluster = databases::start_cluster(3)?;
    databases::load_tools_image(&cluster)?;
    let receiver = WebhookReceiver::subscribe(&cluster)?;
    run(&cluster, &format!("create {DATABASE} --engine valkey"))?;
    wait::until("every Sentinel to log in", MAX_OUTAGE, || {
        // Expect six connections: each Sentinel has one for commands, and one for its subscription.
        valkey(&cluster, DATABASE, "client list").is_ok_and(|list| list.matches("user=sentinel").count() == 6)
    })?;
    for project in PROJECTS {
        cluster.create_project(project)?;
        run(&cluster, &format!("link {DATABASE} --for {project}"))?;
        databases::cli(&cluster).text(&[
            "deploy",
            "-p",
            project,
            &databases::fixture(&format!("queues/{project}")),
        ])?;
    }
    let writers = PROJECTS.map(|project| Writer::start_for(&cluster, project, Duration::from_millis(100)));
    let began = Instant::now();
    reboot_all(&mut cluster, &writers)?;
    for (project, writer) in PROJECTS.iter().zip(&writers) {
        writeln!(io::stderr(), "{project} in a rolling reboot: {:?}", writer.since(began))?;
        check_eq!(writer.since(began).failures, [""; 0], "failed requests of {project}");
        let now = Instant::now();
        let _ = wait::until("every job to run", TIMEOUT, || writer.check_rows_before(&cluster, now).is_ok());
        writer.check_rows_before(&cluster, now).context(project)?;
    }

    let primary = Member::with_role(&cluster, "primary")?;
    writers.iter().for_each(|writer| writer.exclude(&[primary.node]));
    let lost_at = Instant::now();
    cluster.nodes[primary.node].power_off()?;
    for (project, writer) in PROJECTS.iter().zip(&writers) {
        writer.await_progress()?;
        let gap = writer.since(lost_at).longest_gap;
        writeln!(io::stderr(), "{project} resumed {gap:?} after the loss of a machine")?;
        check!(gap <= MAX_OUTAGE, "{project} could queue no job for {gap:?}");
    }
    for line in ["scard done:celery", "zcard bull:rows:completed"] {
        let before = valkey(&cluster, DATABASE, line)?;
        wait::until("the workers to resume", TIMEOUT, || {
            valkey(&cluster, DATABASE, line).is_ok_and(|count| count != before)
        })?;
    }
    receiver.await_notification("database_failover", &format!("from {}", primary.name), TIMEOUT)?;
    drop(writers);
    cluster.close()
}

#[test]
#[ignore = "needs Docker"]
fn valkey_moves_grows_and_is_never_led_by_an_empty_copy() -> Result {
    let mut cluster = databases::start_cluster(3)?;
    parallel::all(3, |node| stateful::install_restic(&cluster, node))?;
    run(&cluster, &format!("create {DATABASE} --engine valkey --copies 1"))?;
    check_reply(&cluster, DATABASE, "incr steps", "1")?;
    let node = cluster.nodes[Member::with_role(&cluster, "primary")?.node].name.clone();
    databases::cli(&cluster).text(&["nodes", "drain", &node])?;
    await_ready(&cluster)?;
    cluster.cli().text(&["nodes", "uncordon", &node])?;
    run(&cluster, &format!("update {DATABASE} --copies 3"))?;
    run(&cluster, &format!("update {DATABASE} --memory 384M"))?;
    check_reply(&cluster, DATABASE, "incr steps", "2")?;

    // The primary loses its files, and its container restarts before Sentinel notices anything.
    let primary = Member::with_role(&cluster, "primary")?;
    delete_files(&cluster, &primary)?;
    primary.pids(&cluster, "valkey-server")?.into_iter().try_for_each(faults::sigkill)?;
    await_successor(&cluster, &primary)?;
    check_reply(&cluster, DATABASE, "incr steps", "3")?;

    // The primary hangs on a working machine, so the copy exits by itself after a minute.
    let primary = Member::with_role(&cluster, "primary")?;
    primary.pids(&cluster, "valkey-server")?.into_iter().try_for_each(faults::freeze)?;
    await_successor(&cluster, &primary)?;
    check_reply(&cluster, DATABASE, "incr steps", "4")?;

    cut_off_the_primary(&cluster)?;
    await_ready(&cluster)?;
    cluster.power_off(&[0, 1, 2])?;
    cluster.power_on(&[0, 1, 2])?;
    wait::until("all copies", TIMEOUT, || {
        check_reply(&cluster, DATABASE, "info replication", "connected_slaves:2").is_ok()
    })?;
    check_reply(&cluster, DATABASE, "incr steps", "5")?;

    let (primary, standby) =
        (Member::with_role(&cluster, "primary")?, Member::with_role(&cluster, "standby")?);
    delete_files(&cluster, &primary)?;
    cluster.power_off(&[0, 1, 2])?;
    cluster.power_on(&[0, 1, 2])?;
    await_database(&cluster.cli(), "all copies to wait", |database| {
        let mut copies = json_list(database, "copies").iter();
        copies.all(|copy| {
            copy["role"] == if copy["name"] == *primary.name { "starting" } else { "disconnected" }
        })
    })?;
    check!(run(&cluster, &format!("promote {DATABASE} {}", primary.name)).is_err(), "an empty copy leads");
    run(&cluster, &format!("promote {DATABASE} {}", standby.name))?;
    await_ready(&cluster)?;
    check_reply(&cluster, DATABASE, "incr steps", "6")?;
    cluster.close()
}

#[test]
#[ignore = "needs Docker"]
fn valkey_keeps_its_primary_and_its_clients_through_a_stall_and_a_long_script() -> Result {
    const SCRIPT: &str = "redis.call('incr', 'runs') local stop = redis.call('time')[1] + 15 \
        while redis.call('time')[1] + 0 < stop do end return 'finished'";
    let cluster = databases::start_cluster(3)?;
    run(&cluster, &format!("create {DATABASE} --engine valkey"))?;
    let primary = Member::with_role(&cluster, "primary")?;
    let send = |command: &[&str]| {
        let cli = cluster.cli_at(&[(primary.node + 1) % 3]);
        cli.text(&[&["databases", "connect", DATABASE, "--"], command].concat())
    };
    let pids = primary.pids(&cluster, "valkey-server")?;
    let (reply, ()) = parallel::both(
        || send(&["blpop", "jobs", "0"]),
        || {
            wait::until("the worker to wait", TIMEOUT, || {
                check_reply(&cluster, DATABASE, "info clients", "blocked_clients:1").is_ok()
            })?;
            pids.iter().copied().try_for_each(faults::freeze)?;
            wait::sleep(Duration::from_secs(15))?;
            pids.iter().copied().try_for_each(faults::thaw)?;
            let reply = send(&["eval", SCRIPT, "0"]);
            send(&["lpush", "jobs", "first"])?;
            check_eq!(reply?.trim(), "finished", "the script's reply");
            Ok(())
        },
    )?;
    check!(reply.contains("first"), "the waiting worker got {reply:?}");
    check_eq!(Member::with_role(&cluster, "primary")?.name, primary.name, "the primary");
    check_reply(&cluster, DATABASE, "get runs", "1")?;
    cluster.close()
}

/// With five machines, two copies can be cut off together. Their Sentinels then have a majority, but the cluster's
/// quorum is on the other side.
#[test]
#[ignore = "needs Docker"]
fn valkey_keeps_its_primary_when_two_copies_are_cut_off() -> Result {
    let cluster = databases::start_cluster(5)?;
    run(&cluster, &format!("create {DATABASE} --engine valkey"))?;
    let primary = Member::with_role(&cluster, "primary")?;
    let standby = Member::with_role(&cluster, "standby")?;
    let database = await_ready(&cluster)?;
    let nodes = json_list(&database, "copies").iter().map(|copy| cluster.node_index(&json_str(copy, "node")));
    let mut standby_nodes = nodes.collect::<Result<Vec<_>>>()?;
    standby_nodes.retain(|node| *node != primary.node);
    let primary_port = watched_port(&cluster, &primary)?;

    while_cut_off(&cluster, &standby_nodes, || {
        await_copies_down(&cluster, primary.node)?;
        wait::until("the primary to serve alone", TIMEOUT, || {
            let command = ["databases", "connect", DATABASE, "--", "set", "order", "confirmed"];
            cluster.cli_at(&[primary.node]).text(&command).is_ok_and(|reply| reply.trim() == "OK")
        })?;
        check_eq!(watched_port(&cluster, &standby)?, primary_port, "the primary of the standbys' Sentinels");
        Ok(())
    })?;
    check_eq!(Member::with_role(&cluster, "primary")?.name, primary.name, "the primary");

    // The primary returns first, and finds only the standby that has missed its last writes.
    standby_nodes.retain(|node| *node != standby.node);
    let cli = cluster.cli_at(&standby_nodes);
    while_cut_off(&cluster, &[primary.node, standby.node], || {
        await_copies_down(&cluster, standby_nodes[0])?;
        docker(&cluster, standby.node, &["pause", &standby.container.id]).map(drop)
    })?;
    let database = await_database(&cli, "a primary", |database| holder_of(database, "primary").is_some())?;
    check_eq!(
        json_str(holder_of(&database, "primary").unwrap_or_default(), "name"),
        primary.name,
        "the primary"
    );
    check_reply(&cluster, DATABASE, "get order", "confirmed")?;
    cluster.close()
}

fn while_cut_off(cluster: &Cluster, minority: &[usize], work: impl FnOnce() -> Result) -> Result {
    let others = (0..cluster.nodes.len()).filter(|node| !minority.contains(node));
    let peers = others.map(|node| Ok(cluster.nodes[node].netns()?.address())).collect::<Result<Vec<_>>>()?;
    minority.iter().try_for_each(|node| cluster.nodes[*node].netns()?.partition_from(&peers))?;
    work()?;
    minority.iter().try_for_each(|node| cluster.nodes[*node].netns()?.rejoin(&peers))
}

fn await_copies_down(cluster: &Cluster, observer: usize) -> Result {
    await_database(&cluster.cli_at(&[observer]), "two copies to be down", |database| {
        json_list(database, "copies").iter().filter(|copy| copy["role"] == "down").count() == 2
    })
    .map(drop)
}

/// Returns the port of the copy that a copy's Sentinel regards as the primary.
fn watched_port(cluster: &Cluster, copy: &Member) -> Result<String> {
    let script = "/^sentinel monitor/ { print $5; found = 1 } END { exit !found }";
    docker(cluster, copy.node, &["exec", &copy.container.id, "awk", script, "/run/database/sentinel.conf"])
}

/// Cuts the primary off. It must close its own port, because the applications on its machine could still reach it.
fn cut_off_the_primary(cluster: &Cluster) -> Result {
    let primary = Member::with_role(cluster, "primary")?;
    let is_open =
        || docker(cluster, primary.node, &["exec", &primary.container.id, "valkey-cli", "ping"]).is_ok();
    check!(is_open(), "the primary's port is closed");
    let network = |offset: usize| cluster.nodes[(primary.node + offset) % 3].netns();
    let peers = [network(1)?.address(), network(2)?.address()];
    network(0)?.partition_from(&peers)?;
    wait::until("the primary to close its port", Duration::from_secs(6), || !is_open())?;
    await_successor(cluster, &primary)?;
    network(0)?.rejoin(&peers)
}

fn delete_files(cluster: &Cluster, copy: &Member) -> Result {
    docker(cluster, copy.node, &["exec", &copy.container.id, "rm", "-r", "/data/appendonlydir"]).map(drop)
}

fn await_successor(cluster: &Cluster, primary: &Member) -> Result {
    await_database(&cluster.cli_at(&[(primary.node + 1) % 3]), "a failover", |database| {
        holder_of(database, "primary").is_some_and(|copy| copy["name"] != *primary.name)
    })
    .map(drop)
}
