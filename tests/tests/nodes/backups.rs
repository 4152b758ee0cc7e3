//! Scheduled backups to a real S3 server, and to each node's disk.

use std::fs;
use std::time::Duration;

use temps_tests::app::App;
use temps_tests::clients::http_client;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, with_cluster};
use temps_tests::error::Result;
use temps_tests::services::garage::{BUCKET, Garage, READ_WRITE_KEY, REGION, SECRET_KEY, WRITE_ONLY_KEY};
use temps_tests::{check, wait};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A write-only key is enough for a backup that the recovery key opens, but only if it is declared. A wrong key
/// shows the store's reason.
#[test]
#[ignore = "needs Garage"]
fn uploads_backup_to_bucket() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let (garage, cli) =
            (Garage::start(cluster.root(), std::net::Ipv4Addr::LOCALHOST.into())?, cluster.cli());
        let [recovery_key, secret_file, backup] =
            ["recovery.key", "s3.key", "downloaded.age"].map(|name| cluster.root().join(name));
        cli.text(&["cluster", "recovery-key", "--file", &recovery_key.to_string_lossy()])?;
        let add = |secret: &str, flags: &[&str]| {
            fs::write(&secret_file, secret)?;
            let (to, secret_path) = (format!("s3://{BUCKET}/temps/live"), secret_file.to_string_lossy());
            let store = ["--to", &to, "--s3-endpoint", &garage.endpoint, "--region", REGION];
            let key = ["--access-key", WRITE_ONLY_KEY, "--secret-key-file", &secret_path];
            cli.run(&[&["backups", "add", "offsite"][..], &store, &key, flags].concat())
        };
        for (secret, reason) in [("wrong", "(AccessDenied: "), (SECRET_KEY, "add --write-only")] {
            let refusal = add(secret, &[])?;
            check!(refusal.code == 6 && refusal.stderr.contains(reason), "{refusal:?}");
            check!(!refusal.stderr.contains('<'), "{refusal:?}");
            check!(cli.json(&["backups"])?["places"][0].is_null(), "the destination was added");
        }

        let added = add(SECRET_KEY, &["--write-only"])?;
        check!(added.code == 0 && added.stdout.contains("ok, write-only"), "{added:?}");
        let refusal = cli.run(&["backups", "protect", "offsite", "-y"])?;
        check!(refusal.code == 6 && refusal.stderr.contains("a key that may read, list"), "{refusal:?}");
        let destination = cli.json(&["backups", "add", "offsite", "--every", "6h"])?;
        check!(destination["is_write_only"] == true && destination["failure"].is_null(), "{destination}");
        let file = destination["last"]["file"].as_str().unwrap_or_default();
        garage.download(&format!("temps/live/{file}"), &backup)?;
        cli.text(&[
            "backups",
            "check",
            &backup.to_string_lossy(),
            "--key-file",
            &recovery_key.to_string_lossy(),
        ])?;

        for node in &cluster.nodes {
            check!(
                !fs::read_to_string(node.log_path())?.contains(SECRET_KEY),
                "{} logged the key",
                node.name
            );
        }
        Ok(())
    })
}

/// Cloudflare R2 shows its endpoint with the bucket's name. The files stay where released versions have put them.
#[test]
#[ignore = "needs Garage"]
fn endpoint_with_the_name_of_the_bucket_works_up_to_a_recovery() -> Result {
    let mut cluster = Cluster::start_with(Backend::Processes, 1, "15s")?;
    let garage = Garage::start(cluster.root(), std::net::Ipv4Addr::LOCALHOST.into())?;
    let [key, secret] =
        ["recovery.key", "s3.key"].map(|name| cluster.root().join(name).display().to_string());
    fs::write(&secret, SECRET_KEY)?;
    cluster.deploy_ok(&App::quick("v1")?)?;
    let cli = cluster.cli();
    cli.text(&["cluster", "recovery-key", "--file", &key])?;
    let (to, endpoint) = (format!("s3://{BUCKET}/temps"), format!("{}/{BUCKET}", garage.endpoint));
    let flags = [
        "--s3-endpoint",
        &endpoint,
        "--region",
        REGION,
        "--access-key",
        READ_WRITE_KEY,
        "--secret-key-file",
        &secret,
    ];

    let refusal = cli.run(&[&["backups", "add", "other", "--to", "s3://other"][..], &flags].concat())?;
    check!(
        refusal.code != 0 && refusal.stderr.contains("the endpoint already names a bucket"),
        "{refusal:?}"
    );

    let added = cli.run(&[&["backups", "add", "offsite", "--to", &to][..], &flags].concat())?;
    check!(added.code == 0 && added.stderr.contains(&format!("s3://{BUCKET}/{BUCKET}/temps")), "{added:?}");

    // A wrong secret does not replace the key, which the rest of this test needs.
    let repeat =
        || cli.run(&[&["backups", "add", "offsite", "--to", &to, "--every", "6h"][..], &flags].concat());
    fs::write(&secret, "wrong")?;
    let refusal = repeat()?;
    check!(refusal.code == 6 && refusal.stderr.contains("offsite keeps its current key"), "{refusal:?}");
    check!(cli.json(&["backups"])?["places"][0]["every_ms"] == 86_400_000, "the destination was replaced");
    fs::write(&secret, SECRET_KEY)?;
    let repeated = repeat()?;
    check!(repeated.code == 0 && repeated.stdout.contains("ok, the default"), "{repeated:?}");

    let file = wait::find("the bundle to be off-site", TIMEOUT, || {
        let view = cli.json(&["backups"]).ok()?;
        let images = view["exposures"].as_array()?.iter().find(|exposure| exposure["kind"] == "images")?;
        let file = view["places"][0]["last"]["file"].as_str()?;
        (images["all_machines"]["extent"] == "nothing").then(|| file.to_owned())
    })?;
    garage.download(&format!("{BUCKET}/temps/{file}"), &cluster.root().join("downloaded.age"))?;

    cluster.nodes[0].destroy()?;
    cluster.nodes[0] = cluster.new_node("n2", "15s")?;
    let output = cluster.nodes[0].recover(&[&["--from", &to, "--key-file", &key][..], &flags].concat())?;
    check!(output.code == 0, "{output:#?}");
    cluster.use_recovered_token(0)?;
    let page = http_client::get(cluster.nodes[0].config.edge_addr, "hello.localhost", "/")?;
    check!(page.status == 200 && page.text().contains("v1"), "{}", page.text());
    drop(garage);
    cluster.close()
}

/// The error of a follower's background task is visible on the other nodes, and clears without a restart.
#[test]
#[ignore = "slow"]
fn failing_daily_backup_is_a_problem_until_it_succeeds() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let leader = cluster.leader()?;
        let cli = cluster.cli_at(&[leader]);
        let follower = (leader + 1) % cluster.nodes.len();
        let obstacle = cluster.nodes[follower].dir().join("backups");
        fs::write(&obstacle, "")?;
        let recovery_key = cluster.root().join("recovery.key");
        cli.text(&["cluster", "recovery-key", "--file", &recovery_key.to_string_lossy()])?;
        // Once the follower has the key, a restart makes it try the backup at once.
        cluster.cli_at(&[follower]).text(&["backups", "list"])?;
        cluster.nodes[follower].kill()?;
        cluster.nodes[follower].restart()?;

        let (code, text) = wait::find("the problem", 3 * TIMEOUT, || {
            let output = cli.run(&["status", "--check"]).ok()?;
            let text = format!("{}{}", output.stdout, output.stderr);
            text.contains("the daily local backup").then_some((output.code, text))
        })?;
        check!(code != 0 && text.contains(&*obstacle.to_string_lossy()), "exit code {code}: {text}");
        let log = fs::read_to_string(cluster.nodes[follower].log_path())?;
        check!(log.matches("the daily local backup").count() == 2, "the error is logged too often: {log}");

        fs::remove_file(&obstacle)?;
        wait::until("the check to pass", TIMEOUT, || cli.text(&["status", "--check"]).is_ok())?;
        check!(fs::read_dir(&obstacle)?.count() == 1, "no backup was saved");
        Ok(())
    })
}
