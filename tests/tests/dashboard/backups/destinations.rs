//! Backup destinations, in a real object store and in a directory.

use std::fs;
use std::time::Duration;

use serde_json::Value;
use temps_tests::cluster::Cluster;
use temps_tests::error::Result;
use temps_tests::services::garage::{BUCKET, Garage, READ_WRITE_KEY, REGION, SECRET_KEY, WRITE_ONLY_KEY};
use temps_tests::wait;

use super::{check_page, settings};
use crate::walk::Walk;

const PAGE: &str = "/cluster";
const LIST: (&str, &str) = ("backups", "places");

pub(super) fn walk(cluster: &Cluster, walk: &Walk) -> Result {
    let (cli, garage) = (cluster.cli(), Garage::start(cluster.root(), cluster.host_ip())?);
    cli.text(&["cluster", "recovery-key", "--file", "recovery.key"])?;
    let [first, second] = ["first", "second"].map(|name| cluster.root().join(name).display().to_string());
    [&first, &second].into_iter().try_for_each(fs::create_dir)?;
    cli.text(&["backups", "add", "nas", "--to", &first])?;
    let read = |name| settings(cluster, LIST, name, &["to", "endpoint", "every_ms", "is_default"]);

    let bucket = format!("s3://{BUCKET}/temps");
    walk.form("SaveDestination", PAGE)
        .button("Add destination")
        .fill("name", "offsite")
        .fill("to", &bucket)
        .fill("endpoint", &garage.endpoint)
        .fill("region", REGION)
        .fill("access_key", READ_WRITE_KEY)
        .fill("secret_key", SECRET_KEY)
        .invalid("name", "nas", "nas already exists")
        .invalid("every", "6", "with its unit")
        .invalid_with(&[("access_key", WRITE_ONLY_KEY)], "write_only", "may not read")
        .says("The destination offsite was added. A backup was saved to offsite")
        .reads_with(|| read("offsite"))
        .expects(|destination| destination["to"] == *bucket)
        .undo(&["backups", "rm", "offsite"])
        .run();

    // The backup that follows proves that the stored secret key was kept.
    walk.form("SaveDestination", PAGE)
        .having("name", "offsite")
        .fill("every", "6h")
        .invalid_with(&[("every", "1m"), ("secret_key", SECRET_KEY)], "every", "must be 5m to")
        .says("The destination offsite was changed. A backup was saved")
        .reads_with(|| read("offsite"))
        .expects(|destination| destination["every_ms"] == 6 * 3_600_000)
        .undo(&["backups", "add", "offsite", "--every", "24h"])
        .run();

    walk.form("SaveDestination", PAGE)
        .having("name", "nas")
        .fill("to", &second)
        .invalid_with(&[("to", "backups"), ("secret_key", SECRET_KEY)], "to", "not an absolute path")
        .asks("nas is in use by the images")
        .says("The destination nas was changed")
        .reads_with(|| read("nas"))
        .expects(|destination| destination["to"] == *second)
        .undo(&["backups", "add", "nas", "--to", &first, "--accept", "abandon:nas"])
        .run();

    walk.form("BackUpNow", PAGE)
        .having("name", "offsite")
        .says("A backup was saved to offsite: temps-")
        .reads_with(|| settings(cluster, LIST, "offsite", &["last"]))
        .then(|| check_page(walk))
        .run();
    check_loss_keeps_counting(walk)?;

    walk.form("MakeDefaultDestination", PAGE)
        .having("name", "offsite")
        .asks("Make offsite the default destination instead of nas")
        .says("offsite is now the default")
        .reads_with(|| read("offsite"))
        .expects(|destination| destination["is_default"] == true)
        .undo(&["backups", "protect", "nas"])
        .run();

    cli.text(&["backups", "protect", "nas"])?;
    cli.text(&["backups", "rm", "offsite", "--accept", "abandon:offsite"])?;
    walk.form("RemoveDestination", PAGE)
        .having("name", "nas")
        .asks("nas is in use by the cluster's settings and secrets")
        .says("The destination nas was removed")
        .reads_with(|| read("nas"))
        .expects(Value::is_null)
        .undo(&["backups", "add", "nas", "--to", &first])
        .run();
    Ok(())
}

fn check_loss_keeps_counting(walk: &Walk) -> Result {
    walk.open(PAGE)?;
    let losses = || walk.chrome.text("table.report");
    let first = losses()?;
    wait::until("the age of the backup to grow", Duration::from_secs(30), || {
        losses().is_ok_and(|now| now != first)
    })
}
