//! A preview has containers and volumes of its own, and nothing of it is left in the end.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use temps_tests::app::App;
use temps_tests::browser::Browser;
use temps_tests::cluster::Cluster;
use temps_tests::trouble::{Context, Result};
use temps_tests::{check, check_eq, wait};

const LIMIT: Duration = Duration::from_secs(120);

fn git(directory: &Path, words: &[&str]) -> Result {
    let named = ["-c", "user.name=Ann", "-c", "user.email=ann@example.com"];
    let ran = Command::new("git").args(named).args(words).current_dir(directory).output().context("git")?;
    check!(ran.status.success(), "{words:?}: {}", String::from_utf8_lossy(&ran.stderr));
    Ok(())
}

/// Containers and volumes of the preview, on all machines.
fn belongings(cluster: &Cluster) -> Result<Vec<String>> {
    let mut found = Vec::new();
    for node in 0..cluster.nodes.len() {
        let engine = cluster.engine(node)?;
        let containers = engine.containers_of("shown")?;
        let own = containers.iter().filter(|one| one.label("environment") == "feature-x");
        found.extend(own.map(|one| one.name.clone()));
        found.extend(engine.volumes()?.into_iter().filter(|name| name.contains("-shown.feature-x.")));
    }
    Ok(found)
}

pub(crate) fn shown(cluster: &mut Cluster) -> Result {
    let app = App::named("shown", "v1")?.set("volumes.data", "/data")?.set("preview.sleep_after", "6s")?;
    cluster.deploy_well(&app)?;
    let directory = cluster.write(&app.clone().env("VERSION", "v2")?)?;
    let place = Path::new(&directory);
    git(place, &["init", "-q", "-b", "feature/x"])?;
    git(place, &["add", "."])?;
    git(place, &["commit", "-q", "-m", "Add a page"])?;
    cluster.cli().text(&["deploy", "shown", &directory, "--preview", "-y"])?;
    check_eq!(belongings(cluster)?.len(), 2, "a container and a volume: {:?}", belongings(cluster)?);

    let opened = cluster.cli().json(&["previews", "open", "feature/x", "-p", "shown"])?;
    let password = opened["password"].as_str().unwrap_or_default();
    let login = format!("Basic {}", STANDARD.encode(format!("preview:{password}")));
    let edge = cluster.nodes[0].shape.edge;
    let open = || {
        let mut browser = Browser::open(edge, "feature-x-shown.localhost")?;
        browser.ask(Method::GET, "/", &[("authorization", &login)], "")
    };
    check!(open()?.text().contains("v2"), "another version");
    wait::until("the preview to sleep", LIMIT, || belongings(cluster).is_ok_and(|left| left.len() == 1))?;
    check_eq!(open()?.status, 200, "it does not wake");

    cluster.cli().text(&["previews", "rm", "feature/x", "-p", "shown"])?;
    wait::until("nothing of it to be left", LIMIT, || belongings(cluster).is_ok_and(|left| left.is_empty()))?;
    check!(Browser::open(edge, "shown.localhost")?.get("/")?.text().contains("v1"), "production changed");
    Ok(())
}
