//! Upgrades a cluster with the data that `tests/released` cannot hold: images, volumes and databases.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Instant;

use jiff::Timestamp;
use temps_tests::app::App;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::{Deployment, json_list, json_str};
use temps_tests::databases::{self, DATABASE, TIMEOUT, Writer};
use temps_tests::error::Result;
use temps_tests::load::{Load, RequestMix};
use temps_tests::services::conda;
use temps_tests::stateful::{self, Data};
use temps_tests::{check, check_eq, parallel, paths};

#[test]
#[ignore = "needs Docker"]
fn cluster_of_0_15_keeps_its_data_through_the_upgrade() -> Result {
    check_upgrade_from((0, 15))
}

#[test]
#[ignore = "needs Docker"]
fn cluster_of_0_16_keeps_its_data_through_the_upgrade() -> Result {
    check_upgrade_from((0, 16))
}

#[test]
#[ignore = "needs Docker"]
fn cluster_of_0_17_keeps_its_data_through_the_upgrade() -> Result {
    check_upgrade_from((0, 17))
}

/// The old program makes every image and backup that the new one restores. No request fails at any time.
fn check_upgrade_from(version: (u32, u32)) -> Result {
    let mut cluster = start_old_cluster(version)?;
    let first_deployment = deploy_two_releases(&cluster)?;
    let volume_backup = VolumeBackup::create(&cluster)?;
    databases::create_with_shop(&cluster, "--copies 3 --pool")?;
    databases::await_ready(&cluster)?;

    let (began, mut writer) = (Instant::now(), Writer::start(&cluster));
    let loads = [
        Load::start(cluster.edges(), RequestMix::short_requests("hello.localhost").at_half_rate()),
        stateful::start_load(&cluster),
    ];
    let restore_point = RestorePoint::now(&cluster, &writer)?;
    upgrade(&mut cluster, || writer.await_progress())?;
    parallel::both(
        || restore_point.restore(&cluster),
        || {
            roll_back(&cluster, &first_deployment)?;
            run_job(&cluster, 2)?;
            volume_backup.restore(&cluster)
        },
    )?;

    writer.stop();
    check_eq!(writer.since(began).failures, [""; 0], "failed writes to the database");
    writer.check_nothing_is_lost(&cluster)?;
    for load in loads {
        let report = load.stop()?;
        check!(report.has_no_failures(), "{}", report.table());
    }
    let database = databases::await_ready(&cluster)?;
    check_eq!(json_list(&database, "copies").len(), 3, "the copies of {database}");
    cluster.await_equal_hashes()?;
    cluster.close()
}

/// A backup of the volumes, and what it must contain.
struct VolumeBackup {
    id: String,
    source: Data,
    checksums: BTreeMap<String, String>,
    min_rows: u64,
}

impl VolumeBackup {
    fn create(cluster: &Cluster) -> Result<Self> {
        stateful::deploy(cluster, &[])?;
        let source = Data::current(cluster)?;
        source.add_uploads("saved", 500_000)?;
        let (checksums, min_rows) = (source.checksums()?, source.row_count()?);
        let id = json_str(&stateful::run_task_ok(cluster, &["backup"])?, "backup");
        source.add_uploads("later", 100_000)?;
        Ok(Self { id, source, checksums, min_rows })
    }

    fn restore(&self, cluster: &Cluster) -> Result {
        check_eq!(Data::current(cluster)?, self.source, "the volumes after the upgrade");
        self.source.check_database(self.min_rows)?;
        stateful::run_task_ok(cluster, &["restore", "--backup", &self.id])?;
        let restored = Data::current(cluster)?;
        check_eq!(restored.checksums()?, self.checksums, "the restored uploads");
        restored.check_database(self.min_rows)
    }
}

/// A moment to which the database can be restored, and bounds for its number of rows then.
pub(crate) struct RestorePoint {
    time: Timestamp,
    rows: RangeInclusive<u64>,
}

impl RestorePoint {
    pub(crate) fn now(cluster: &Cluster, writer: &Writer) -> Result<Self> {
        writer.await_progress()?;
        let (min_rows, time) = (count_rows(cluster, DATABASE)?, Timestamp::now());
        // Wait for another write, because an earlier commit becomes visible only once the standby has confirmed
        // it.
        writer.await_progress()?;
        Ok(Self { time, rows: min_rows..=count_rows(cluster, DATABASE)? })
    }

    pub(crate) fn restore(&self, cluster: &Cluster) -> Result {
        databases::run(cluster, &format!("restore {DATABASE} --to {} --as restored --copies 1", self.time))?;
        let rows = count_rows(cluster, "restored")?;
        check!(self.rows.contains(&rows), "{rows} rows were restored, expected {:?}", self.rows);
        Ok(())
    }
}

pub(crate) fn start_old_cluster(version: (u32, u32)) -> Result<Cluster> {
    let binary = paths::released_binary(version)?;
    conda::find_program("restic")?;
    let archive = databases::base_image_archive()?;
    let cluster = Cluster::start_with_binary(Backend::Docker, &binary)?;
    parallel::all(3, |node| {
        databases::load_base_image(&cluster, node, &archive)?;
        stateful::install_restic(&cluster, node)
    })?;
    Ok(cluster)
}

/// Builds two releases with a job, runs the job, and returns the first deployment.
fn deploy_two_releases(cluster: &Cluster) -> Result<Deployment> {
    let app = |version| {
        App::quick(version)?
            // Allow extra time, because the rollback runs while the database is being restored.
            .set("deploy.deadline", "120s")?
            .env("MIGRATE_MS", "100")?
            .set("jobs.report.command", "/hello migrate")?
            .set("jobs.report.schedule", "0 0 29 2 *")
    };
    let first_deployment = cluster.deploy_ok(&app("v1")?)?;
    cluster.deploy_ok(&app("v2")?)?;
    run_job(cluster, 1)?;
    Ok(first_deployment)
}

/// Upgrades one node at a time, through version 0.17 if the cluster is older. Runs `check` after each step.
pub(crate) fn upgrade(cluster: &mut Cluster, check: impl Fn() -> Result) -> Result {
    if paths::version_of(&cluster.cli().binary)? < (0, 17) {
        cluster.upgrade_in_turn(&paths::released_binary((0, 17))?, &check)?;
    }
    cluster.upgrade_in_turn(&paths::temps_binary()?, check)
}

/// Removes the image from the engines first, so that the nodes must load what the old program stored.
fn roll_back(cluster: &Cluster, target: &Deployment) -> Result {
    cluster.await_no_stray_containers("hello", 3, TIMEOUT)?;
    parallel::all(3, |node| databases::docker(cluster, node, &["rmi", "--force", &target.image]).map(drop))?;
    cluster.cli().text(&["deployments", "rollback", "-p", "hello", "-y"])?;
    cluster.await_settled("hello", 3, "v1")?;
    for entry in cluster.containers_of("hello")?.iter().filter(|entry| entry.container.is_running()) {
        check_eq!(entry.container.image, target.image, "the image after the rollback");
    }
    Ok(())
}

/// Runs the job, which must then have `run_count` successful runs.
fn run_job(cluster: &Cluster, run_count: usize) -> Result {
    cluster.cli().text(&["jobs", "run", "report", "-p", "hello"])?;
    let job = cluster.cli().json(&["jobs", "show", "report", "-p", "hello"])?;
    let states: Vec<_> = json_list(&job, "runs").iter().map(|run| json_str(run, "state")).collect();
    check_eq!(states, vec!["succeeded"; run_count], "the runs of {job}");
    Ok(())
}

fn count_rows(cluster: &Cluster, database: &str) -> Result<u64> {
    Ok(databases::query(cluster, database, "select count(*) from shop_row")?.parse()?)
}
