//! Failovers and switchovers of managed databases, with real PostgreSQL, Patroni, PgBouncer and Django.

use std::io::Write;
use std::time::{Duration, Instant};

use temps_tests::clients::dashboard::{sign_in, url_at};
use temps_tests::cluster::Cluster;
use temps_tests::cluster::deployment::{deployment_number, json_list};
use temps_tests::databases::{
    self, DATABASE, Member, TIMEOUT, Writer, await_database, await_ready, holder_of, query, run,
};
use temps_tests::error::{Result, TestError};
use temps_tests::services::webhook::WebhookReceiver;
use temps_tests::{check, check_eq, faults, parallel, stateful, wait};

/// The failover happens in the watch period of a good release, which stays live.
#[test]
#[ignore = "needs Docker"]
fn postgres_loses_no_confirmed_row_with_its_machine() -> Result {
    let mut cluster = databases::start_cluster(3)?;
    let receiver = WebhookReceiver::subscribe(&cluster)?;
    databases::create_with_shop(&cluster, "")?;
    let (writer, primary) = (Writer::start(&cluster), Member::with_role(&cluster, "primary")?);
    cluster.cli().text(&["projects", "set", "shop", "rollback.watch=1m"])?;
    let restart = databases::cli(&cluster).json(&["restart", "-p", "shop", "--until-live"])?;
    writer.await_progress()?;
    writer.exclude(&[primary.node]);
    cluster.nodes[primary.node].power_off()?;
    writer.await_progress()?;
    writer.check_nothing_is_lost(&cluster)?;
    receiver.await_notification("database_failover", &format!("from {}", primary.name), TIMEOUT)?;
    let deployment = cluster.await_finished(deployment_number(&restart)?, TIMEOUT)?;
    check_eq!(deployment.phase, "succeeded", "{}", deployment.timeline());
    let status = cluster.cli().json(&["status", "-p", "shop"])?;
    check_eq!(status["environments"][0]["release"], deployment.release, "{status:#}");
    drop(writer);
    cluster.close()
}

#[test]
#[ignore = "needs Docker"]
fn postgres_fails_no_request_in_switchovers_updates_reboots_and_drains() -> Result {
    let mut cluster = databases::start_cluster(3)?;
    parallel::all(3, |node| stateful::install_restic(&cluster, node))?;
    databases::create_with_shop(&cluster, "--pool")?;
    let (mut writer, began) = (Writer::start(&cluster), Instant::now());
    let check_requests = |writer: &Writer, step: &str| -> Result {
        writer.await_progress()?;
        check_eq!(writer.since(began).failures, [""; 0], "failed requests after {step}");
        Ok(())
    };

    let standby = Member::with_role(&cluster, "standby")?;
    run(&cluster, &format!("switch {DATABASE} --to {}", standby.name))?;
    check_eq!(Member::with_role(&cluster, "primary")?.name, standby.name, "the primary");
    check_requests(&writer, "a switchover")?;

    run(&cluster, &format!("update {DATABASE} --memory 512M --extension pgvector"))?;
    check_eq!(query(&cluster, DATABASE, "show shared_buffers")?, "128MB", "the buffers");
    check_eq!(query(&cluster, DATABASE, "select '[0,3]'::vector <-> '[4,0]'")?, "5", "a distance");
    check_requests(&writer, "an update")?;

    reboot_all(&mut cluster, std::slice::from_ref(&writer))?;
    check_requests(&writer, "a rolling reboot")?;

    let primary = Member::with_role(&cluster, "primary")?;
    let [name, other] = [0, 1].map(|offset| cluster.nodes[(primary.node + offset) % 3].name.clone());
    databases::cli(&cluster).text(&["nodes", "drain", &name])?;
    let refusal = databases::cli(&cluster).run(&["nodes", "drain", &other])?;
    check!(refusal.stderr.contains("cannot accept writes without this copy"), "{refusal:?}");
    cluster.cli().text(&["nodes", "uncordon", &name])?;
    await_ready(&cluster)?;
    writer.stop();
    let writes = writer.since(began);
    check_eq!(writes.failures, [""; 0], "failed requests after a drain");
    writer.check_nothing_is_lost(&cluster)?;
    writeln!(std::io::stderr(), "{writes:?}")?;
    cluster.close()
}

pub(crate) fn reboot_all(cluster: &mut Cluster, writers: &[Writer]) -> Result {
    let (cli, mut count) = (databases::cli(cluster), 0);
    let command = std::thread::spawn(move || cli.text(&["nodes", "reboot", "--all"]));
    while !command.is_finished() {
        if let Some(node) = cluster.nodes.iter().position(|node| node.take_reboot_request()) {
            writers.iter().for_each(|writer| writer.exclude(&[node]));
            writers.iter().try_for_each(Writer::await_progress)?;
            cluster.nodes[node].shut_down()?;
            writers.iter().try_for_each(Writer::await_progress)?;
            cluster.nodes[node].power_on()?;
            let edge = cluster.nodes[node].config.edge_addr;
            wait::until("the edge to be in service", TIMEOUT, || {
                temps_tests::clients::http_client::get(edge, "balancer.invalid", "/.well-known/temps/health")
                    .is_ok_and(|page| page.status == 200)
            })?;
            writers.iter().for_each(|writer| writer.exclude(&[]));
            count += 1;
        }
        wait::sleep(Duration::from_millis(100))?;
    }
    command.join().map_err(|_| TestError::new("a thread panicked"))??;
    check_eq!(count, 3, "reboots");
    Ok(())
}

/// A single copy moves, grows to three, and loses the two that have every write.
#[test]
#[ignore = "needs Docker"]
fn postgres_moves_grows_and_never_promotes_a_stale_copy_by_itself() -> Result {
    let mut cluster = databases::start_cluster(3)?;
    let receiver = WebhookReceiver::subscribe(&cluster)?;
    run(&cluster, &format!("create {DATABASE} --copies 1"))?;
    query(&cluster, DATABASE, "create table kept as select 7 as n")?;
    let old_node = cluster.nodes[Member::with_role(&cluster, "primary")?.node].name.clone();
    databases::cli(&cluster).text(&["nodes", "drain", &old_node])?;
    let database = await_ready(&cluster)?;
    check!(json_list(&database, "copies").iter().all(|copy| copy["node"] != *old_node), "{database}");
    cluster.cli().text(&["nodes", "uncordon", &old_node])?;
    run(&cluster, &format!("update {DATABASE} --copies 3"))?;

    let [primary, synchronous, standby] =
        databases::faults::ROLES.map(|role| Member::with_role(&cluster, role));
    let (victims, standby) = ([primary?, synchronous?], standby?);
    // The standby misses a write that is archived.
    let receivers = freeze_replication(&cluster, &standby)?;
    query(&cluster, DATABASE, "update kept set n = 100")?;
    let before_loss = jiff::Timestamp::now();
    run(&cluster, &format!("backup {DATABASE}"))?;
    for victim in &victims {
        cluster.engine(victim.node)?.pause_container(&victim.container.id)?;
    }
    receivers.into_iter().try_for_each(faults::thaw)?;
    receiver.await_notification("database_degraded", "has no primary", TIMEOUT)?;
    let status = cluster.cli().run(&["status", "--check"])?;
    check!(status.code == 9 && status.stdout.contains("temps databases promote"), "{status:?}");

    let chrome = sign_in(&cluster, "dora", 0)?;
    chrome.open(&url_at(&cluster, 0, "/databases"))?;
    chrome.click(&format!("a[href='/databases/{DATABASE}']"))?;
    chrome.await_text("main", "passed")?;
    chrome.check_tables_fit()?;
    chrome.click_and_confirm("form[data-form=PromoteCopy] button")?;
    await_database(&cluster.cli(), "the promotion", |database| {
        holder_of(database, "primary").is_some_and(|copy| copy["name"] == *standby.name)
    })?;
    for victim in &victims {
        cluster.engine(victim.node)?.remove(&victim.container.id)?;
    }
    interrupt_rewind(&cluster, &victims[0])?;
    chrome.await_text("main", "synchronous")?;
    check_eq!(query(&cluster, DATABASE, "update kept set n = n + 1 returning n")?, "8", "the row");
    wait::until("both copies of the abandoned timeline to follow the new one", TIMEOUT, || {
        victims
            .iter()
            .all(|victim| query_copy(&cluster, victim, &["table kept"]).is_ok_and(|row| row.trim() == "8"))
    })?;
    receiver.await_notification("database_recovered", DATABASE, TIMEOUT)?;
    chrome.click(&format!("a[href$='/{}/logs']", standby.name))?;
    chrome.await_text("main", "All levels")?;
    chrome.open(&format!("{}?q=selected", chrome.url()?))?;
    chrome.await_text("main", "selected new timeline ID")?;
    drop(chrome);
    run(&cluster, &format!("backup {DATABASE}"))?;
    run(&cluster, &format!("restore {DATABASE} --to {before_loss} --as lost --copies 1"))?;
    check_eq!(query(&cluster, "lost", "table kept")?, "100", "the write that the promotion lost");

    let standby = Member::with_role(&cluster, "standby")?;
    cluster.nodes[standby.node].power_off()?;
    receiver.await_notification(
        "database_degraded",
        &format!("lost its standby {}", standby.name),
        TIMEOUT,
    )?;
    cluster.close()
}

#[test]
#[ignore = "needs Docker"]
fn postgres_replaces_a_standby_whose_wal_is_gone() -> Result {
    let cluster = databases::start_cluster(3)?;
    let receiver = WebhookReceiver::subscribe(&cluster)?;
    run(&cluster, &format!("create {DATABASE}"))?;
    let (primary, standby) =
        (Member::with_role(&cluster, "primary")?, Member::with_role(&cluster, "standby")?);
    let receivers = freeze_replication(&cluster, &standby)?;
    query(&cluster, DATABASE, "create table kept as select 7 as n")?;
    let limits = [
        "alter system set max_slot_wal_keep_size = 64",
        "alter system set wal_keep_size = 0",
        "select pg_reload_conf()",
    ];
    query_copy(&cluster, &primary, &limits)?;
    let needed = query_copy(&cluster, &primary, &["select pg_walfile_name(pg_current_wal_lsn())"])?;
    let is_gone =
        format!("select min(name) > '{}' from pg_ls_waldir() where length(name) = 24", needed.trim());
    wait::until("the primary to delete the WAL", TIMEOUT, || {
        query_copy(&cluster, &primary, &["select pg_switch_wal()", "checkpoint", &is_gone])
            .is_ok_and(|rows| rows.ends_with("t\n"))
    })?;
    query_copy(&cluster, &primary, &["alter system reset all", "select pg_reload_conf()"])?;
    receivers.into_iter().try_for_each(faults::thaw)?;

    receiver.await_notification(
        "database_degraded",
        &format!("lost its standby {}", standby.name),
        TIMEOUT,
    )?;
    receiver.await_notification("database_recovered", DATABASE, 3 * TIMEOUT)?;
    let replacement = Member::with_role(&cluster, "standby")?;
    check_eq!(replacement.name, "copy-4", "the standby");
    check_eq!(query_copy(&cluster, &replacement, &["table kept"])?, "7\n", "its row");
    cluster.close()
}

/// Runs statements on one copy, as the superuser.
fn query_copy(cluster: &Cluster, copy: &Member, statements: &[&str]) -> Result<String> {
    let mut arguments = vec!["exec", "-p", DATABASE, "-e", &copy.name, "--", "psql", "-XAt", "-d", "app"];
    arguments.extend(statements.iter().flat_map(|statement| ["-c", statement]));
    cluster.cli().text(&arguments)
}

/// Waits until the primary has dropped the silent standby, and returns the processes to thaw.
pub(crate) fn freeze_replication(cluster: &Cluster, standby: &Member) -> Result<Vec<u32>> {
    let receivers = standby.pids(cluster, "postgres: temps: walreceiver")?;
    receivers.iter().copied().try_for_each(faults::freeze)?;
    wait::until("the standby to be dropped", TIMEOUT, || {
        query(cluster, DATABASE, "select count(*) from pg_stat_replication").is_ok_and(|count| count == "1")
    })?;
    Ok(receivers)
}

/// Kills pg_rewind once it has overwritten files. The copy must not start on them.
fn interrupt_rewind(cluster: &Cluster, copy: &Member) -> Result {
    let written_bytes = |pid: &u32| {
        faults::read_proc_file(*pid, "io")
            .lines()
            .find_map(|line| line.strip_prefix("wchar: ")?.parse::<u64>().ok())
    };
    let is_writing = |pid: &u32| {
        faults::read_proc_file(*pid, "comm") == "pg_rewind\n" && written_bytes(pid) > Some(1 << 20)
    };
    let engine = cluster.engine(copy.node)?;
    faults::sigkill(wait::find("a rewind", TIMEOUT, || engine.pids().into_iter().find(is_writing))?)?;
    wait::until("the copy to discard its files", TIMEOUT, || {
        let log = cluster.cli().text(&["logs", "-p", DATABASE, "-e", &copy.name]);
        log.is_ok_and(|log| log.contains("the last rewind did not finish"))
    })
}

/// On each of two machines, three clients hold a lock: one is idle, one keeps getting responses, and one has stopped reading.
#[test]
#[ignore = "needs Docker"]
fn postgres_releases_the_locks_of_a_lost_machine() -> Result {
    const CLIENTS: [&str; 3] = [
        r"-c '\! sleep 600'",
        "-c \"do 'begin loop raise notice ''busy''; perform pg_sleep(0.1); end loop; end'\" 2>/dev/null",
        "-c \"copy (select repeat('x', 1000) from generate_series(1, 100000)) to stdout\" | sleep 600",
    ];
    let mut cluster = databases::start_cluster(3)?;
    run(&cluster, &format!("create {DATABASE} --for idle --copies 1"))?;
    databases::cli(&cluster).text(&["deploy", "-p", "idle", &databases::fixture("idle")])?;
    let primary = Member::with_role(&cluster, "primary")?.node;
    let [survivor, victim] = [1, 2].map(|offset| (primary + offset) % 3);
    let await_locks = |cluster: &Cluster, node: usize, count: usize, timeout| {
        let sql = format!("select count(*) from pg_locks where locktype = 'advisory' and objid = {node}");
        let cli = cluster.cli_at(&[primary]);
        wait::until(&format!("{count} locks of machine {node}"), timeout, || {
            cli.text(&["databases", "connect", DATABASE, "--", "-Atc", &sql])
                .is_ok_and(|text| text.trim() == count.to_string())
        })
    };
    for node in [survivor, victim] {
        let container = databases::idle_client(&cluster, node)?;
        for client in CLIENTS {
            let script =
                format!("psql \"$DATABASE_URL\" -c 'select pg_advisory_lock_shared({node})' {client}");
            databases::docker(&cluster, node, &["exec", "--detach", &container.id, "sh", "-c", &script])?;
        }
        await_locks(&cluster, node, CLIENTS.len(), TIMEOUT)?;
    }
    cluster.nodes[victim].power_off()?;
    await_locks(&cluster, victim, 0, Duration::from_secs(30))?;
    await_locks(&cluster, survivor, CLIENTS.len(), TIMEOUT)?;
    cluster.close()
}
