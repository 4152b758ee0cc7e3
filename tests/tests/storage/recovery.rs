//! `temps recover` with only a real bucket and the recovery key.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use jiff::{SignedDuration, Timestamp};
use serde_json::Value;
use temps_tests::clients::cli::CliOutput;
use temps_tests::clients::http_client;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::bucket::add_tls_bucket;
use temps_tests::cluster::deployment::{json_list, json_str};
use temps_tests::databases::{self, DATABASE, TIMEOUT, Writer, await_database, fixture, holder_of, query};
use temps_tests::error::{Context, Result};
use temps_tests::services::garage::{BUCKET, Garage, READ_WRITE_KEY, REGION};
use temps_tests::services::tls_proxy::TlsProxy;
use temps_tests::services::webhook::WebhookReceiver;
use temps_tests::stateful::{self, Data, PROJECT};
use temps_tests::{check, check_eq, parallel, paths, wait};

use crate::volume_backups::create_recovery_key;

const MINUTE: Duration = Duration::from_secs(60);

/// Everything that survives the loss of the machines.
struct Offsite {
    garage: Garage,
    _proxy: TlsProxy,
    flags: String,
}

impl Offsite {
    fn add(cluster: &mut Cluster) -> Result<Self> {
        let (key, (garage, proxy)) = (create_recovery_key(cluster)?, add_tls_bucket(cluster)?);
        let flags = format!(
            "--from s3://{BUCKET}/temps --s3-endpoint https://{} --region {REGION} --access-key {READ_WRITE_KEY} --secret-key-file {} --key-file {key} --json",
            proxy.address,
            cluster.root().join("s3.key").display()
        );
        Ok(Self { garage, _proxy: proxy, flags })
    }

    fn arguments(&self) -> Vec<&str> {
        self.flags.split(' ').collect()
    }

    /// Runs the command on the newest machine, which then is the whole cluster.
    fn recover(&self, cluster: &mut Cluster, flags: &[&str]) -> Result<CliOutput> {
        let output = cluster.nodes[0].recover(&[&self.arguments(), flags].concat())?;
        cluster.use_recovered_token(0).context(&output.stderr).map(|()| output)
    }
}

/// Adds a machine whose engine has no image, and that reaches no registry.
fn add_machine(cluster: &mut Cluster, name: &str) -> Result {
    let mut node = cluster.new_node(name, "15s")?;
    node.root_certificates = Some(cluster.root().join("roots.pem"));
    cluster.nodes.push(node);
    Ok(())
}

fn replace_all_machines(cluster: &mut Cluster, name: &str) -> Result {
    cluster.nodes.iter_mut().try_for_each(|node| node.destroy())?;
    cluster.nodes.clear();
    add_machine(cluster, name)
}

fn item<'a>(report: &'a Value, kind: &str) -> &'a Value {
    json_list(report, "items").iter().find(|item| item["kind"] == kind).unwrap_or(&Value::Null)
}

/// Sends one request, without waiting.
fn check_page(cluster: &Cluster, project: &str, path: &str, text: &str) -> Result {
    let page = http_client::get(cluster.edges()[0].address, &format!("{project}.localhost"), path)?;
    check!(
        page.status == 200 && page.text().contains(text),
        "{project} responds with {}: {}",
        page.status,
        page.text()
    );
    Ok(())
}

fn await_all_offsite(cluster: &Cluster) -> Result {
    let mut view = Value::Null;
    let result = wait::until("everything to be off-site", TIMEOUT, || {
        view = cluster.cli().json(&["backups"]).unwrap_or_default();
        !view.is_null()
            && json_list(&view, "exposures").iter().all(|e| e["all_machines"]["extent"] != "everything")
    });
    result.context(view)
}

#[test]
#[ignore = "needs Docker"]
fn one_command_recovers_databases_volumes_and_applications() -> Result {
    let mut cluster = databases::start_cluster(3)?;
    parallel::all(3, |node| stateful::install_restic(&cluster, node))?;
    let (offsite, receiver) = (Offsite::add(&mut cluster)?, WebhookReceiver::subscribe(&cluster)?);
    cluster.cli().text(&["backups", "protect", "offsite"])?;
    for version in ["v1", "v2"] {
        let app = stateful::app()?
            .env("VERSION", version)?
            .env("MIGRATE_MS", "100")?
            .set("deploy.deadline", "300s")?;
        let app =
            app.set("jobs.report.command", "/hello migrate")?.set("jobs.report.schedule", "* * * * *")?;
        stateful::deploy_app(&cluster, &app.with_file("version", version), &[])?;
    }
    let data = Data::current(&cluster)?;
    data.add_uploads("photos", 2_000_000)?;
    let (checksums, rows) = (data.checksums()?, data.row_count()?);
    stateful::run_task_ok(&cluster, &["backup"])?;

    let mut writer = write_for_a_minute(&cluster)?;
    let (lost_at, lost_on_clock) = (Instant::now(), Timestamp::now());
    cluster.nodes.iter_mut().try_for_each(|node| node.power_off())?;
    writer.exclude(&[0, 1, 2]);
    replace_all_machines(&mut cluster, "n4")?;
    writer.stop();
    writer.exclude(&[]);
    let check_report = |cluster: &Cluster, output: CliOutput| -> Result<Timestamp> {
        check_eq!(output.code, 0, "{}{}", output.stderr, output.stdout);
        check_page(cluster, PROJECT, "/", "v2")?;
        check_page(cluster, "shop", "/rows", " ")?;
        let restored_to =
            json_str(item(&output.json()?, "database"), "restored_to").parse().context(output.stdout)?;
        let loss = lost_on_clock.duration_since(restored_to).max(SignedDuration::ZERO).unsigned_abs();
        check!(loss <= MINUTE, "the last {loss:?} are lost");
        let count = writer.check_rows_before(cluster, lost_at - loss)?;
        writeln!(
            io::stderr(),
            "recovered in {:?}, with all {count} rows up to {loss:?} before the loss",
            output.elapsed
        )?;
        Ok(restored_to)
    };

    let effects = || offsite.garage.count_writes().map(|writes| (writes, receiver.received_webhooks().len()));
    let effects_before = effects()?;
    check!(
        effects_before.0 > 0 && effects_before.1 > 0,
        "the real cluster had no effects: {effects_before:?}"
    );
    let output = offsite.recover(&mut cluster, &["--rehearse"])?;
    check_report(&cluster, output)?;
    check_rehearsal_is_harmless(&cluster)?;
    replace_all_machines(&mut cluster, "n5")?;
    check_eq!(effects()?, effects_before, "writes to the bucket and notifications after the rehearsal");

    for step in ["Downloading image 2", "restoring its data"] {
        cluster.nodes[0].interrupt_recovery(&offsite.arguments(), step)?;
    }
    let (output, recovered_at) = (offsite.recover(&mut cluster, &[])?, Timestamp::now().to_string());
    let restored_to = check_report(&cluster, output)?;
    let restored = Data::current(&cluster)?;
    restored.check_database(rows)?;
    check!(restored.checksums()? == checksums, "the restored uploads differ");
    query(&cluster, DATABASE, "create table afterwards as select 1")?;
    databases::cli(&cluster).text(&["deployments", "rollback", "-p", PROJECT])?;
    check_page(&cluster, PROJECT, "/", "v1")?;

    for (index, name) in [(1, "n6"), (2, "n7")] {
        add_machine(&mut cluster, name)?;
        cluster.join(index)?;
    }
    check_eq!(json_list(&databases::await_ready(&cluster)?, "copies").len(), 3, "the copies");
    await_all_offsite(&cluster)?;
    wait::until("the job to run on its schedule", TIMEOUT, || {
        let job = cluster.cli().json(&["jobs", "show", "report", "-p", PROJECT]).unwrap_or_default();
        json_list(&job, "runs")
            .iter()
            .any(|run| run["state"] == "succeeded" && json_str(run, "started_at") > recovered_at)
    })?;
    wait::until("the status to be good", TIMEOUT, || cluster.cli().text(&["status", "--check"]).is_ok())?;
    databases::run(&cluster, &format!("restore {DATABASE} --to {restored_to} --as earlier --copies 1"))?;
    let earlier = query(&cluster, "earlier", "select to_regclass('afterwards'), count(*) > 0 from shop_row")?;
    check_eq!(earlier, "|t", "a moment from before the recovery");
    cluster.await_equal_hashes()?;
    drop(offsite);
    cluster.close()
}

/// Creates the database, writes to it, and returns a minute after its creation. It takes longer if the machine is too
/// slow to deploy the shop in that time.
fn write_for_a_minute(cluster: &Cluster) -> Result<Writer> {
    let (created_at, (writer, first_rows_at)) = parallel::both(
        || databases::run(cluster, &format!("create {DATABASE} --for shop --pool")).map(|_| Instant::now()),
        || {
            await_database(&cluster.cli(), "a standby", |database| {
                holder_of(database, "synchronous").is_some()
            })?;
            databases::cli(cluster).text(&["deploy", "-p", "shop", &fixture("shop")])?;
            let writer = Writer::start(cluster);
            writer.await_progress().map(|()| (writer, Timestamp::now().to_string()))
        },
    )?;
    await_all_offsite(cluster)?;
    await_database(&cluster.cli(), "the first rows to be archived", |database| {
        json_str(&database["backups"], "restorable_until") > first_rows_at
    })?;
    writer.await_progress()?;
    wait::sleep(MINUTE.saturating_sub(created_at.elapsed()))?;
    writeln!(
        io::stderr(),
        "the machines are lost {:?} after the database was created",
        created_at.elapsed()
    )?;
    Ok(writer)
}

fn check_rehearsal_is_harmless(cluster: &Cluster) -> Result {
    query(cluster, DATABASE, "delete from shop_row")?;
    databases::await_ready(cluster)?;
    for line in
        ["backups run offsite", "volumes backup -p store", "databases update shop-db --backups-to offsite"]
    {
        let output = databases::cli(cluster).run(&line.split(' ').collect::<Vec<_>>())?;
        check!(output.code != 0 && output.stderr.contains("rehearsal"), "{line}: {output:?}");
    }
    let processes: Vec<_> =
        cluster.instances(PROJECT)?.into_iter().map(|instance| instance.process).collect();
    check_eq!(processes, ["web"], "the instances of a rehearsal");
    let jobs = cluster.cli().text(&["jobs", "list", "-p", PROJECT])?;
    check!(jobs.contains("paused"), "{jobs}");
    Ok(())
}

/// Version 0.15 backed up no images, so the database's image is rebuilt, and the application must be deployed again.
#[test]
#[ignore = "needs Docker"]
fn one_command_recovers_the_data_of_0_15() -> Result {
    let (binary, archive) = (paths::released_binary((0, 15))?, databases::base_image_archive()?);
    let load_images = |cluster: &Cluster| {
        databases::load_base_image(cluster, 0, &archive).and_then(|()| stateful::install_restic(cluster, 0))
    };
    let mut cluster = Cluster::start_n_with_binary(Backend::Docker, 1, &binary)?;
    load_images(&cluster)?;
    let offsite = Offsite::add(&mut cluster)?;
    stateful::deploy(&cluster, &[("to", "offsite")])?;
    databases::run(&cluster, &format!("create {DATABASE} --backups-to offsite"))?;
    cluster.cli().text(&["backups", "run", "offsite"])?;
    let rows = Data::current(&cluster)?.row_count()?;
    stateful::run_task_ok(&cluster, &["backup"])?;
    query(&cluster, DATABASE, "create table orders as select generate_series(1, 236)")?;
    databases::run(&cluster, &format!("backup {DATABASE}"))?;

    cluster.use_binary(&paths::temps_binary()?);
    replace_all_machines(&mut cluster, "n2")?;
    load_images(&cluster)?;
    let output = offsite.recover(&mut cluster, &[])?;
    let report = output.json()?;
    let states = ["database", "volumes", "application"].map(|kind| json_str(item(&report, kind), "state"));
    check!(output.code == 1 && states == ["done", "done", "blocked"], "{report:#}");
    let repeated = offsite.recover(&mut cluster, &["--detailed-exit-code"])?;
    check_eq!(repeated.code, 9, "the exit code after which `cluster create` continues");
    let status = cluster.cli().run(&["status", "--check"])?;
    check!(status.code != 0 && format!("{status:?}").contains("deploy it from its source"), "{status:?}");
    check_eq!(query(&cluster, DATABASE, "select count(*) from orders")?, "236", "the restored rows");
    stateful::deploy(&cluster, &[("to", "offsite")])?;
    Data::current(&cluster)?.check_database(rows)?;
    check_eq!(offsite.recover(&mut cluster, &[])?.code, 0, "the exit code once everything is back");
    drop(offsite);
    cluster.close()
}

#[test]
#[ignore = "needs Docker"]
fn one_command_recovers_valkey() -> Result {
    let mut cluster = databases::start_cluster(1)?;
    let offsite = Offsite::add(&mut cluster)?;
    databases::run(&cluster, "create queue --engine valkey")?;
    databases::run(&cluster, "create pages --engine valkey --cache")?;
    databases::valkey(&cluster, "queue", "set order 7")?;
    // The first destination protects a database from its creation, so its first backup is older than the key.
    databases::run(&cluster, "backup queue")?;
    let url = databases::run(&cluster, "url queue")?;
    await_all_offsite(&cluster)?;
    replace_all_machines(&mut cluster, "n2")?;
    let output = offsite.recover(&mut cluster, &[])?;
    check_eq!(output.code, 0, "{}{}", output.stderr, output.stdout);
    check!(output.stdout.contains("started empty"), "{}", output.stdout);
    check_eq!(databases::valkey(&cluster, "queue", "incr order")?, "8", "the recovered key");
    check_eq!(databases::valkey(&cluster, "pages", "incr visits")?, "1", "a key of the cache");
    check_eq!(databases::run(&cluster, "url queue")?, url, "the URL");
    databases::run(&cluster, "backup queue")?;
    drop(offsite);
    cluster.close()
}
