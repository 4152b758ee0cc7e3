//! The forms of backups, registries, keys, notification channels and connected repositories.

mod channels;
mod destinations;
mod keys;
mod repositories;

use serde_json::Value;
use temps_tests::check_eq;
use temps_tests::clients::chrome::Viewport;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::error::Result;

use crate::walk::Walk;

pub(crate) const FORMS: &[&str] = &[
    "SaveDestination",
    "BackUpNow",
    "MakeDefaultDestination",
    "RemoveDestination",
    "SaveChannel",
    "TestChannel",
    "RemoveChannel",
    "SaveRepository",
    "SyncRepository",
    "ApprovePreview",
    "RenewPreviewPassword",
    "RemovePreview",
    "DisconnectRepository",
    "SetRegistry",
    "RemoveRegistry",
    "RotateVolumeKey",
    "RotateCa",
    "FinishCaRotation",
];

#[test]
#[ignore = "needs Chromium, Garage, Gitea and aiosmtpd"]
fn forms_work_in_a_browser() -> Result {
    let cluster = Cluster::start_with(Backend::Processes, 1, "15s")?;
    cluster.create_project("shop")?;
    let walk = Walk::start(&cluster, FORMS)?;
    walk.chrome.set_time_zone("Asia/Tokyo")?;
    destinations::walk(&cluster, &walk)?;
    channels::walk(&cluster, &walk)?;
    repositories::walk(&cluster, &walk)?;
    // This is last, because a new CA ends the validity of the cluster's token.
    keys::walk(&cluster, &walk)?;
    walk.finish()?;
    cluster.close()
}

/// Reads some fields of the entry `name` in a list. Returns null if there is no such entry.
fn settings(cluster: &Cluster, (command, list): (&str, &str), name: &str, fields: &[&str]) -> Result<Value> {
    let output = cluster.cli().json(&[command, "list"])?;
    let mut entries = output[list].as_array().into_iter().flatten();
    let entry = entries.find(|entry| entry["name"] == name || entry["project"] == name);
    Ok(entry
        .map_or(Value::Null, |entry| fields.iter().map(|field| (*field, entry[*field].clone())).collect()))
}

/// Checks that the page shows all its times in Tokyo's zone, and that it fits a phone with all its forms open.
fn check_page(walk: &Walk) -> Result {
    let chrome = &walk.chrome;
    let wrong_times = chrome.evaluate(
        r"const inTokyo = time => new Date(Date.parse(time.dateTime) + 9 * 3600e3).toISOString().slice(11, 19);
          const times = [...document.querySelectorAll('main time:not([data-style=ago])')];
          return times.filter(time => !time.textContent.endsWith(inTokyo(time))).map(time => time.outerHTML)
              .concat(document.querySelector('main').innerText.match(/\d\d:\d\d:\d\d(Z| UTC)/g) ?? [])",
    )?;
    check_eq!(wrong_times, Value::Array(Vec::new()), "times in another zone");
    chrome.set_viewport(Viewport { width: 375, dark: false })?;
    let overflow = chrome.evaluate(
        "document.querySelectorAll('main details').forEach(details => details.open = true);
         return document.documentElement.scrollWidth - document.documentElement.clientWidth",
    );
    let tables = chrome.check_tables_fit();
    chrome.set_viewport(Viewport { width: 1280, dark: false })?;
    check_eq!(overflow?, 0, "pixels beyond a phone's screen");
    tables
}
