//! Files of earlier releases, and releases that lose their pages.

use std::collections::BTreeSet;

use http::Method;
use serde_json::Value;
use temps_tests::app::App;
use temps_tests::browser::{self, Browser};
use temps_tests::cluster::{Cluster, DEPLOYMENT};
use temps_tests::deployment::{Deployment, list};
use temps_tests::trouble::Result;
use temps_tests::{check, check_eq, wait};

const HOST: &str = "shop.localhost";
/// `ann:secret`.
const LOGIN: (&str, &str) = ("authorization", "Basic YW5uOnNlY3JldA==");

fn hashed(stem: &str, version: u32) -> String {
    format!("/js/{stem}.a1b2c3d{version}.js")
}

/// A site in a directory that no framework uses. Its page names the entry script alone.
fn shop(version: u32) -> Result<App> {
    let mut app = App::named("shop", &format!("v{version}"))?
        .env("SITE", "www")?
        .file("www/index.html", &format!("<script src={}></script>", hashed("main", version)))
        .file(&format!("www/js/plain{version}.js"), "not hashed")
        .file(&format!("www{}.map", hashed("main", version)), "source");
    for stem in ["main", "lazy", "private-data"] {
        app = app.file(&format!("www{}", hashed(stem, version)), &format!("{stem} of v{version}"));
    }
    Ok(app)
}

/// The distinct responses of all edges: the body of a success, or else the status.
fn responses(cluster: &Cluster, path: &str, headers: &[(&str, &str)]) -> Result<Vec<String>> {
    let mut seen = BTreeSet::new();
    for edge in cluster.edges() {
        let page = Browser::open(edge.address, HOST)?.ask(Method::GET, path, headers, "")?;
        seen.insert(if page.status == 200 { page.text() } else { page.status.to_string() });
    }
    Ok(seen.into_iter().collect())
}

fn await_responses(cluster: &Cluster, path: &str, expected: &str) -> Result {
    wait::until(&format!("every edge to respond to {path} with {expected}"), DEPLOYMENT, || {
        responses(cluster, path, &[LOGIN]).is_ok_and(|seen| seen == [expected])
    })
}

fn receipt(cluster: &Cluster, number: u64) -> Result<Value> {
    Ok(cluster.cli().json(&["deployments", "metrics", &number.to_string()])?["receipt"].take())
}

fn last_line(deployment: &Deployment) -> &str {
    deployment.events.iter().rfind(|event| event.kind == "ended").map_or("", |event| &event.text)
}

pub(crate) fn not_from_volumes(cluster: &mut Cluster) -> Result {
    let upload = "/js/uploads/photo.0f1e2d3c.png";
    let app = |version| shop(version)?.set("project.name", "uploads")?.set("volumes.up", "/www/js/uploads");
    let deployment = cluster.deploy_well(&app(1)?.file(&format!("www{upload}"), "seed"))?;
    check_eq!(
        browser::get(cluster.edges()[0].address, "uploads.localhost", upload)?.text(),
        "seed",
        "the volume"
    );
    let files = wait::find("the archive", DEPLOYMENT, || {
        let listed = cluster.cli().json(&["assets", "list", "-p", "uploads"]).ok()?;
        list(&listed, "archives").first()?["files"].as_u64().filter(|files| *files > 0)
    })?;
    check_eq!(files, 2, "the entry script and the lazy chunk\n{}", deployment.story());
    Ok(())
}

pub(crate) fn archived(cluster: &mut Cluster) -> Result {
    let first = cluster.deploy_well(&shop(1)?)?;
    let configured = toml::Table::from_iter([("www/js".to_owned(), "/js".into())]);
    cluster.deploy_well(&shop(2)?.set("assets.directories", configured)?)?;
    let protected = shop(3)?.env("LOGIN", "ann:secret")?.set("routes.basic_auth", "LOGIN")?;
    cluster.deploy_well(&protected)?;

    // Nobody has requested these while their release ran.
    await_responses(cluster, &hashed("lazy", 1), "lazy of v1")?;
    await_responses(cluster, &format!("{}?dpl=1", hashed("lazy", 2)), "lazy of v2")?;
    check_eq!(responses(cluster, "/js/plain2.js", &[LOGIN])?, ["not hashed"], "a configured directory");
    for path in [
        hashed("private-data", 1),
        hashed("private-data", 2),
        format!("{}.map", hashed("main", 1)),
        "/js/plain1.js".into(),
    ] {
        check_eq!(responses(cluster, &path, &[LOGIN])?, ["404"], "{path}");
    }
    check_eq!(responses(cluster, &hashed("lazy", 1), &[])?, ["401"], "without the password");
    cluster.cli().text(&["maintenance", "on", "-p", "shop"])?;
    await_responses(cluster, &hashed("lazy", 1), "503")?;
    cluster.cli().text(&["maintenance", "off", "-p", "shop"])?;

    let listed = cluster.cli().json(&["assets", "list", "-p", "shop"])?;
    let files: Vec<_> = list(&listed, "archives").iter().map(|archive| archive["files"].as_u64()).collect();
    check_eq!(files, [Some(2), Some(3), Some(2)], "{listed}");
    cluster.cli().text(&["assets", "purge", "-p", "shop", &format!("r{}", first.release), "-y"])?;
    await_responses(cluster, &hashed("lazy", 1), "404")?;

    // The receipt of a deployment during which one file comes from an archive, and one does not.
    let number = cluster.deploy_detached(&shop(4)?.set("rollback.watch", "4s")?)?;
    cluster.await_deployment(number, "watching", DEPLOYMENT, |deployment| deployment.has("watching"))?;
    check_eq!(
        responses(cluster, &hashed("lazy", 2), &[])?,
        ["lazy of v2"],
        "after the purge of another release"
    );
    check_eq!(
        responses(cluster, &hashed("lazy", 3), &[("referer", "/")])?,
        ["404"],
        "it was behind a password"
    );
    let ended = cluster.await_end(number, DEPLOYMENT)?;
    check_eq!(last_line(&ended), "Deployment complete. 3 errors.", "{}", ended.story());
    let receipt = receipt(cluster, number)?;
    check!(receipt["assets_recovered"] == 3 && receipt["assets_missed"] == 3, "{receipt}");
    Ok(())
}

/// Deploys while a visitor requests these paths in turn, through all edges.
fn deploy_while_visiting(cluster: &Cluster, app: &App, paths: &[&str]) -> Result<Deployment> {
    let visit = || {
        for (edge, path) in cluster.edges().iter().flat_map(|edge| paths.iter().map(move |path| (edge, path)))
        {
            let _ = browser::get(edge.address, "pages.localhost", path);
        }
    };
    visit();
    let number = cluster.deploy_detached(app)?;
    wait::find("the end of the deployment", DEPLOYMENT, || {
        visit();
        cluster.deployment(number).ok().filter(|deployment| deployment.ended)
    })
}

pub(crate) fn lost_pages(cluster: &mut Cluster) -> Result {
    let site = |version, pages: &[&str]| {
        let app = App::named("pages", version)?.env("SITE", "www")?.set("rollback.watch", "8s")?;
        Result::Ok(pages.iter().fold(app, |app, page| app.file(&format!("www/{page}.html"), version)))
    };
    cluster.deploy_well(&site("v1", &["index", "a", "b", "sale"])?.set("rollback.watch", "0s")?)?;

    // Half of the traffic is for the removed page, and a quarter comes from a scanner.
    let paths = [["/sale.html"; 4].as_slice(), &["/", "/a.html", "/wp-login.php", "/.env"]].concat();
    let good = deploy_while_visiting(cluster, &site("v2", &["index", "a", "b"])?, &paths)?;
    check!(good.phase == "succeeded" && !last_line(&good).contains("Zero"), "{}", good.story());

    let paths = ["/", "/a.html", "/b.html", "/wp-login.php"];
    let empty = deploy_while_visiting(cluster, &site("v3", &[])?.set("rollback.watch", "40s")?, &paths)?;
    check!(empty.phase == "rolled_back" && empty.reason.contains("got 404 on paths"), "{}", empty.story());
    check!(receipt(cluster, empty.number)?["pages_missed"].as_u64() >= Some(10), "{}", empty.story());
    check_eq!(
        browser::get(cluster.edges()[0].address, "pages.localhost", "/")?.text(),
        "v2",
        "after the rollback"
    );

    let meant =
        deploy_while_visiting(cluster, &site("v4", &[])?.set("rollback.not_found_limit", "100%")?, &paths)?;
    check!(meant.phase == "succeeded" && !last_line(&meant).contains("Zero"), "{}", meant.story());
    Ok(())
}
