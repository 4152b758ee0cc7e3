//! What backups do when their storage is full, and how much they download, with real restic and Garage.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::Command;

use jiff::{SignedDuration, Timestamp};
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::bucket::add_tls_bucket;
use temps_tests::cluster::deployment::{json_list, json_str};
use temps_tests::error::Result;
use temps_tests::machine::capture_stdout;
use temps_tests::services::garage::BUCKET;
use temps_tests::stateful::{self, Data, run_task, run_task_ok, show};
use temps_tests::{check, check_eq};

use crate::volume_backups::{SmallDisk, create_recovery_key, largest_file, repository_path, restic_command};

const MB: u64 = 1_000_000;

fn start_node() -> Result<Cluster> {
    let cluster = Cluster::start_with(Backend::Docker, 1, "15s")?;
    stateful::install_restic(&cluster, 0)?;
    create_recovery_key(&cluster)?;
    Ok(cluster)
}

fn restic(cluster: &Cluster, repository: &str, arguments: &[&str]) -> Result {
    let mut command = restic_command(repository, &cluster.cli().text(&["volumes", "key"])?)?;
    command.args(arguments);
    capture_stdout(command, "restic").map(drop)
}

/// Makes the newest backup this many days old.
fn backdate(cluster: &Cluster, repository: &str, days: i64) -> Result {
    let time = (Timestamp::now() - SignedDuration::from_hours(24 * days)).strftime("%F %T").to_string();
    restic(cluster, repository, &["rewrite", "--forget", "--new-time", &time, "latest"])
}

/// Deploys the application with the lowest retention, which still keeps one backup for each of the last seven
/// days.
fn lower_retention(cluster: &Cluster, destination: &str) -> Result {
    let mut app = stateful::app()?.set("backup.to", destination)?.set("backup.keep_last", 1)?;
    for period in ["daily", "weekly", "monthly"] {
        app = app.set(&format!("backup.keep_{period}"), 0)?;
    }
    stateful::deploy_app(cluster, &app, &[])
}

/// Makes backups of 400 and 300 days ago. The first has 50 MB that the second lacks.
fn make_history(cluster: &Cluster, data: &Data, repository: &str) -> Result {
    data.add_uploads("old/file", 50 * MB)?;
    run_task_ok(cluster, &["backup"])?;
    backdate(cluster, repository, 400)?;
    fs::remove_dir_all(data.uploads.join("old"))?;
    // Delete the index. The first backup must survive that.
    fs::read_dir(Path::new(repository).join("index"))?
        .try_for_each(|entry| fs::remove_file(entry?.path()))?;
    data.add_uploads("new", 5 * MB)?;
    run_task_ok(cluster, &["backup"])?;
    check_eq!(json_list(&show(cluster), "backups").len(), 2, "the number of backups");
    backdate(cluster, repository, 300)
}

fn expect_failure(cluster: &Cluster, text: &str, backup_count: usize) -> Result {
    let task = run_task(cluster, &["backup"])?;
    check!(json_str(&task, "detail").contains(text), "{task}");
    check_eq!(json_list(&show(cluster), "backups").len(), backup_count, "the number of backups");
    Ok(())
}

fn fill(file: &Path) -> Result {
    let result = io::copy(&mut io::repeat(0), &mut File::create(file)?);
    check!(result.is_err_and(|error| error.kind() == io::ErrorKind::StorageFull), "the disk is not full");
    Ok(())
}

fn used_bytes(dir: &str) -> Result<u64> {
    let mut command = Command::new("du");
    command.args(["--summarize", "--bytes", dir]);
    let output = capture_stdout(command, "du")?;
    Ok(output.split('\t').next().and_then(|bytes| bytes.parse().ok()).unwrap_or_default())
}

#[test]
#[ignore = "needs Docker"]
fn volumes_download_only_new_data_and_free_a_bucket_over_its_quota() -> Result {
    let mut cluster = start_node()?;
    let (garage, proxy) = add_tls_bucket(&mut cluster)?;
    stateful::deploy(&cluster, &[("to", "offsite")])?;
    let data = Data::current(&cluster)?;
    let repository = format!("s3:{}/{BUCKET}/temps/{}", garage.endpoint, repository_path(&data));
    let download = || -> Result<u64> {
        let before = proxy.response_bytes();
        run_task_ok(&cluster, &["backup"])?;
        Ok(proxy.response_bytes() - before)
    };
    data.add_uploads("old/first", 100 * MB)?;
    let first = download()?;
    data.add_uploads("old/second", 5 * MB)?;
    let second = download()?;
    backdate(&cluster, &repository, 31)?;
    backdate(&cluster, &repository, 32)?;
    fs::remove_dir_all(data.uploads.join("old"))?;
    let after_month = download()?;
    check!((100 * MB..115 * MB).contains(&first), "the first backup downloaded {first} bytes");
    // Allow for one old pack, whose turn it may be to be verified.
    check!((5 * MB..30 * MB).contains(&second), "5 MB of changes downloaded {second} bytes");
    check!((105 * MB..130 * MB).contains(&after_month), "a month's check downloaded {after_month} bytes");

    garage.set_quota(100 * MB)?;
    expect_failure(&cluster, "quota", 3)?;
    lower_retention(&cluster, "offsite")?;
    run_task_ok(&cluster, &["backup"])?;
    restic(&cluster, &repository, &["check", "--read-data", "--no-lock"])?;
    drop((proxy, garage));
    cluster.close()
}

#[test]
#[ignore = "needs Docker"]
fn volumes_free_a_disk_without_a_free_byte_and_keep_the_last_good_backup() -> Result {
    let cluster = start_node()?;
    let disk = SmallDisk(cluster.root().join("nas"));
    disk.mount("size=700m")?;
    cluster.cli().text(&["backups", "add", "nas", "--to", &disk.0.to_string_lossy()])?;
    stateful::deploy(&cluster, &[("to", "nas")])?;
    let data = Data::current(&cluster)?;
    let repository = disk.0.join(repository_path(&data)).to_string_lossy().into_owned();
    make_history(&cluster, &data, &repository)?;
    let (checksums, bytes) = (data.checksums()?, used_bytes(&repository)?);

    // Leave less free space than the reserve, so that backups keep failing.
    disk.mount("remount,size=200m")?;
    fill(&disk.0.join("filler"))?;
    expect_failure(&cluster, "is full", 2)?;
    lower_retention(&cluster, "nas")?;
    expect_failure(&cluster, "is full", 1)?;
    let freed = bytes.saturating_sub(used_bytes(&repository)?);
    check!(freed > 30 * MB, "only {freed} bytes were freed");
    let backup = json_str(&show(&cluster)["backups"][0], "id");
    run_task_ok(&cluster, &["restore", "--backup", &backup])?;
    check!(Data::current(&cluster)?.checksums()? == checksums, "the last good backup is damaged");

    fs::remove_file(disk.0.join("filler"))?;
    disk.mount("remount,size=700m")?;
    run_task_ok(&cluster, &["backup"])?;

    // A lost pack is noticed at once, although no checksum is wrong.
    fs::remove_file(largest_file(Path::new(&repository))?)?;
    expect_failure(&cluster, "the backups are damaged", 1)?;
    run_task_ok(&cluster, &["backup"])?;
    restic(&cluster, &repository, &["check", "--read-data", "--no-lock"])?;
    drop(disk);
    cluster.close()
}

#[test]
#[ignore = "needs root"]
fn cluster_backup_replaces_only_the_oldest_one_on_a_full_disk() -> Result {
    let cluster = Cluster::start_with(Backend::Processes, 1, "15s")?;
    create_recovery_key(&cluster)?;
    let disk = SmallDisk(cluster.root().join("nas"));
    disk.mount("size=4m")?;
    let last_file = || -> Result<String> {
        Ok(json_str(&cluster.cli().json(&["backups"])?["places"][0]["last"], "file").to_owned())
    };
    cluster.cli().text(&["backups", "add", "nas", "--to", &disk.0.to_string_lossy()])?;
    let first = last_file()?;
    let ending = first.rsplit('_').next().unwrap_or_default();
    let old_backup = |day: u32| disk.0.join(format!("temps-2020-01-{day:02}T030000Z_{ending}"));
    (1..=30).try_for_each(|day| fs::write(old_backup(day), vec![0; 100_000]))?;
    fill(&disk.0.join("filler"))?;
    cluster.cli().text(&["backups", "run", "nas"])?;
    check!(disk.0.join(last_file()?).is_file(), "the new backup is missing");
    check!((1..=30).all(|day| old_backup(day).exists() == (day > 1)), "the wrong backups were deleted");
    drop(disk);
    cluster.close()
}
