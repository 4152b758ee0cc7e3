//! Previews of branches and pull requests.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use serde_json::Value;
use temps_tests::app::App;
use temps_tests::browser::{Browser, Page};
use temps_tests::cluster::Cluster;
use temps_tests::forge::{Forge, TOKEN};
use temps_tests::repository::Repository;
use temps_tests::trouble::{Result, Trouble};
use temps_tests::{check, check_eq, wait};

/// How long a deployment may take on a busy machine.
const SOON: Duration = Duration::from_secs(60);
/// Within this, nothing of a closed pull request is left on any node.
const GONE: Duration = Duration::from_secs(120);

fn preview(cluster: &Cluster, project: &str, name: &str) -> Result<Value> {
    let all = cluster.cli().json(&["previews", "list", "-p", project])?;
    let all = all["previews"].as_array().cloned().unwrap_or_default();
    Ok(all.into_iter().find(|one| one["environment"] == name).unwrap_or_default())
}

/// Opens a preview at a node, with the password that the command line tells or without.
fn open(cluster: &Cluster, edge: SocketAddr, (project, name): (&str, &str), known: bool) -> Result<Page> {
    let told = cluster.cli().json(&["previews", "open", name, "-p", project])?;
    let password = told["password"].as_str().unwrap_or_default();
    let login = format!("Basic {}", STANDARD.encode(format!("preview:{password}")));
    let headers: &[(&str, &str)] = if known { &[("authorization", &login)] } else { &[] };
    let host = format!("{name}-{project}.localhost");
    Browser::open(edge, &host)?.ask(Method::GET, "/", headers, "")
}

/// Files and directories on all nodes that are named after an environment, or that have its name in a record or log of theirs.
fn traces(cluster: &Cluster, environment: &str) -> Vec<PathBuf> {
    fn walk(place: &Path, environment: &str, found: &mut Vec<PathBuf>) {
        for entry in fs::read_dir(place).into_iter().flatten().flatten() {
            let path = entry.path();
            let name = entry.file_name().to_string_lossy().into_owned();
            if path.is_dir() && !path.is_symlink() {
                // The log of what happened keeps names, and so does the history until it is old.
                if !matches!(name.as_str(), "raft" | "history") {
                    walk(&path, environment, found);
                }
            }
            let is_record = name.ends_with(".json") || name.ends_with(".log");
            let has = || fs::read_to_string(&path).is_ok_and(|text| text.contains(environment));
            if name.contains(environment) || (is_record && has()) {
                found.push(path);
            }
        }
    }
    let mut found = Vec::new();
    for node in &cluster.nodes {
        walk(node.dir(), environment, &mut found);
    }
    found
}

/// Whether a node still has a pushed commit.
fn keeps(cluster: &Cluster, project: &str, commit: &str) -> bool {
    cluster.nodes.iter().any(|node| {
        let repository = node.dir().join(format!("repositories/{project}.git"));
        let found = Command::new("git").arg("-C").arg(repository).args(["cat-file", "-e", commit]).output();
        found.is_ok_and(|found| found.status.success())
    })
}

/// A branch without an environment gets one, with a password, its own variables, and an end.
pub(crate) fn lived(cluster: &mut Cluster) -> Result {
    let of = ("look", "feature-new");
    let repository = Repository::of(cluster, of.0)?;
    let marks = cluster.root().join("marks");
    fs::write(&marks, "")?;
    let mark = |word: &str| format!("sh -c 'echo {word} in $TEMPS_ENVIRONMENT >> {}'", marks.display());
    let app = App::named(of.0, "v1")?
        .set("preview.sleep_after", "8s")?
        .set("preview.create", mark("created"))?
        .set("preview.delete", mark("deleted"))?;
    repository.commit(&app, "Begin")?;
    repository.git(&["push", "temps", "main"])?;
    cluster.cli().text(&["env", "set", "-p", of.0, "KEY=CANARY-production"])?;
    cluster.cli().text(&["env", "set", "-p", of.0, "-e", "preview", "SHARED=for previews"])?;

    repository.git(&["checkout", "-q", "-b", "feature/new"])?;
    let commit = repository.commit(&app.clone().env("VERSION", "v2")?, "Add a page")?;
    let said = repository.git(&["push", "temps", "feature/new"])?;
    check!(said.contains("http://feature-new-look.localhost"), "the push does not say where it is: {said}");
    let edge = cluster.nodes[1].shape.edge;
    check_eq!(open(cluster, edge, of, false)?.status, 401, "without the password");
    let page = open(cluster, edge, of, true)?;
    check_eq!((page.status, page.header("x-robots-tag")), (200, "noindex, nofollow"), "{page:?}");
    check!(page.text().contains("v2"), "{page:?}");
    let variables = cluster.cli().text(&["run", "-p", of.0, "-e", of.1, "--", "env"])?;
    check!(variables.contains("SHARED=for previews") && !variables.contains("CANARY"), "{variables}");
    check_eq!(fs::read_to_string(&marks)?, "created in feature-new\n", "its commands");

    // Nobody looks at it, and then somebody does.
    let asleep = || preview(cluster, of.0, of.1).is_ok_and(|preview| preview["standing"] == "asleep");
    wait::until("the preview to sleep", SOON, asleep)?;
    let runs = || {
        let status = cluster.cli().json(&["status", "-p", of.0, "-e", of.1]).unwrap_or_default();
        let instances = status["environments"][0]["instances"].as_array().cloned().unwrap_or_default();
        instances.iter().any(|one| !matches!(one["state"].as_str(), Some("gone" | "exited" | "lost")))
    };
    wait::until("its instance to stop", SOON, || !runs())?;
    check_eq!(open(cluster, edge, of, false)?.status, 401, "a stranger does not wake it");
    check!(!runs(), "a stranger woke it");
    let page = open(cluster, edge, of, true)?;
    check!(page.status == 200 && page.text().contains("v2"), "{page:?}");

    check!(
        !traces(cluster, of.1).is_empty() && keeps(cluster, of.0, &commit),
        "nothing is found of what there is"
    );
    repository.git(&["push", "temps", ":feature/new"])?;
    wait::until("nothing of it to be left", GONE, || {
        preview(cluster, of.0, of.1).is_ok_and(|preview| preview.is_null())
            && traces(cluster, of.1).is_empty()
            && !keeps(cluster, of.0, &commit)
    })
    .map_err(|why| Trouble::new(format!("{why}: {:?}", traces(cluster, of.1))))?;
    check_eq!(
        fs::read_to_string(&marks)?,
        "created in feature-new\ndeleted in feature-new\n",
        "its commands"
    );
    let page = Browser::open(edge, "look.localhost")?.get("/")?;
    check!(page.status == 200 && page.text().contains("v1"), "production changed: {page:?}");
    Ok(())
}

/// The cluster finds commits and pull requests, tells the forge, and builds a stranger's once somebody has read it.
pub(crate) fn followed(cluster: &mut Cluster) -> Result {
    let forge = Forge::start(cluster)?;
    let repository = Repository::of(cluster, "shop")?;
    repository.git(&["remote", "add", "forge", &forge.repository.to_string_lossy()])?;
    let app = App::named("shop", "v1")?;
    let first = repository.commit(&app, "Begin")?;
    repository.git(&["push", "-q", "forge", "main"])?;
    let (token, url) = (cluster.root().join("token"), format!("http://{}/ann/shop", forge.address));
    fs::write(&token, TOKEN)?;
    let token = token.to_string_lossy();
    let connect =
        ["repositories", "connect", &url, "--forge", "forgejo", "--token-file", &token, "-p", "shop"];
    let refused = cluster.cli().run(&connect)?;
    check!(refused.code != 0 && refused.stderr.contains("private"), "{refused:#?}");
    cluster.cli().text(&[&connect[..], &["--allow-private"]].concat())?;

    let edge = cluster.nodes[0].shape.edge;
    let live = |version: &str| {
        let page = Browser::open(edge, "shop.localhost").and_then(|mut browser| browser.get("/"));
        page.is_ok_and(|page| page.text().contains(version))
    };
    let state = |commit: &str, word: &str| {
        forge.known().statuses.iter().any(|(of, told)| of == commit && told["state"] == word)
    };
    wait::until("the first commit to be live", SOON, || live("v1"))?;
    wait::until("the forge to be told", SOON, || state(&first, "success"))?;

    // The leader dies with a push under way.
    let second = repository.commit(&app.clone().env("VERSION", "v2")?, "Go on")?;
    repository.git(&["push", "-q", "forge", "main"])?;
    cluster.cli().text(&["repositories", "sync", "-p", "shop"])?;
    let leader = cluster.leader()?;
    cluster.nodes[leader].kill()?;
    cluster.heal()?;
    wait::until("the second commit to be live", GONE, || live("v2"))?;
    wait::until("the forge to be told", SOON, || state(&second, "success"))?;
    let listed = cluster.cli().json(&["deployments", "list", "-p", "shop"])?;
    let of_second = listed["deployments"].as_array().into_iter().flatten();
    check_eq!(of_second.filter(|d| d["commit"]["hash"] == second.as_str()).count(), 1, "{listed}");

    repository.git(&["checkout", "-q", "-b", "checkout"])?;
    let third = repository.commit(&app.clone().env("VERSION", "v3")?, "Add a checkout")?;
    repository.git(&[
        "push",
        "-q",
        "forge",
        "checkout",
        "HEAD:refs/pull/42/head",
        "HEAD:refs/pull/43/head",
    ])?;
    forge.open(42, "checkout", &third, "ann");
    forge.open(43, "checkout", &third, "eve");
    cluster.cli().text(&["repositories", "sync", "-p", "shop"])?;
    let comment = |number: u64, part: &str| {
        forge.known().comments.iter().any(|(of, text)| *of == number && text.contains(part))
    };
    wait::until("the preview to be live", SOON, || comment(42, "live at http://pr-42-shop.localhost"))?;
    check!(open(cluster, edge, ("shop", "pr-42"), true)?.text().contains("v3"), "another version");
    wait::until("the stranger to be told", SOON, || comment(43, "temps previews approve 43"))?;
    check!(preview(cluster, "shop", "pr-43")?.is_null(), "a stranger's commit was built");
    let ran = cluster.cli().run(&["previews", "approve", "43", &third[..8], "-p", "shop"])?;
    check!(ran.code == 2 && ran.stderr.contains(&third), "the beginning of a hash can be forged: {ran:#?}");
    cluster.cli().text(&["previews", "approve", "43", &third, "-p", "shop"])?;
    wait::until("the approved commit to be live", SOON, || comment(43, "live at"))?;
    check_eq!(forge.known().comments.len(), 2, "one comment for each");

    check!(!traces(cluster, "pr-42").is_empty(), "nothing is found of what there is");
    forge.known().pulls.clear();
    cluster.cli().text(&["repositories", "sync", "-p", "shop"])?;
    let left = || [traces(cluster, "pr-42"), traces(cluster, "pr-43")].concat();
    wait::until("nothing of closed pull requests to be left", GONE, || left().is_empty())
        .map_err(|why| Trouble::new(format!("{why}: {:?}", left())))?;
    check!(live("v2"), "production changed");
    cluster.cli().text(&["repositories", "rm", "-p", "shop"])?;
    Ok(())
}
