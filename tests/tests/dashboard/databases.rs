//! The forms of databases, volumes and jobs, and secrets as files. They share one cluster with containers.

mod application;
mod managed;

use std::time::Duration;

use serde_json::json;
use temps_tests::clients::chrome::Viewport;
use temps_tests::error::Result;
use temps_tests::{check_eq, databases, parallel, stateful};

use crate::walk::Walk;

pub(crate) const FORMS: &[&str] = &[
    "CreateDatabase",
    "UpdateDatabase",
    "LinkDatabase",
    "UnlinkDatabase",
    "RotateDatabase",
    "BackUpDatabase",
    "RestoreDatabase",
    "RemoveDatabase",
    "SwitchDatabase",
    "PromoteCopy",
    "BackUpVolumes",
    "CancelVolumeTask",
    "RestoreVolumes",
    "AdoptVolume",
    "MoveVolumes",
    "RemoveVolume",
    "RunJob",
    "CancelJob",
    "PauseJob",
    "ResumeJob",
];

const TIMEOUT: Duration = Duration::from_secs(120);

#[test]
#[ignore = "needs Docker and Chromium"]
fn forms_work_in_a_browser() -> Result {
    let cluster = databases::start_cluster(3)?;
    parallel::all(3, |node| stateful::install_restic(&cluster, node))?;
    application::deploy(&cluster)?;
    let walk = Walk::start(&cluster, FORMS)?;
    // The databases start while the application's forms are submitted.
    managed::create(&cluster, &walk);
    application::jobs(&cluster, &walk)?;
    application::volumes(&cluster, &walk)?;
    managed::change(&cluster, &walk)?;
    application::secret_files(&cluster, &walk)?;
    walk.finish()?;
    cluster.close()
}

/// Checks that a phone shows all links and buttons of the tables at `path` without scrolling sideways.
fn check_fits_a_phone(walk: &Walk, path: &str) -> Result {
    walk.chrome.set_viewport(Viewport { width: 375, dark: false })?;
    walk.open(path)?;
    let outside = walk.chrome.evaluate(
        "document.querySelectorAll('main details').forEach(details => details.open = true);
        return [...document.querySelectorAll('td a, main button, main select')]
            .filter(control => control.getBoundingClientRect().right > document.documentElement.clientWidth)
            .map(control => control.textContent)",
    )?;
    check_eq!(outside, json!([]), "what is off the screen at {path}");
    walk.chrome.set_viewport(Viewport { width: 1_280, dark: false })
}
