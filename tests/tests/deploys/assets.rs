//! Asset archives of earlier releases, and rollback of releases that return 404 for pages that used to exist.

use std::collections::BTreeSet;

use http::Method;
use serde_json::Value;
use temps_tests::app::App;
use temps_tests::clients::http_client::{self, HttpClient};
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::{Deployment, deployment_number, json_list};
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT, with_cluster};
use temps_tests::error::Result;
use temps_tests::{check, check_eq, wait};

const HOST: &str = "shop.localhost";
/// Basic auth header for `ann:secret`.
const AUTH_HEADER: (&str, &str) = ("authorization", "Basic YW5uOnNlY3JldA==");

fn hashed_path(stem: &str, version: u32) -> String {
    format!("/js/{stem}.a1b2c3d{version}.js")
}

/// Returns a site served from a directory name that no framework uses. Its page references only the entry
/// script.
fn shop_app(version: u32) -> Result<App> {
    let mut app = App::named("shop", &format!("v{version}"))?
        .env("SITE", "www")?
        .with_file("www/index.html", &format!("<script src={}></script>", hashed_path("main", version)))
        .with_file(&format!("www/js/plain{version}.js"), "not hashed")
        .with_file(&format!("www{}.map", hashed_path("main", version)), "source");
    for stem in ["main", "lazy", "private-data"] {
        app = app.with_file(&format!("www{}", hashed_path(stem, version)), &format!("{stem} of v{version}"));
    }
    Ok(app)
}

/// Requests `path` from every edge and returns the distinct results: the body for a 200 response, otherwise
/// the status code.
fn distinct_responses(cluster: &Cluster, path: &str, headers: &[(&str, &str)]) -> Result<Vec<String>> {
    let mut responses = BTreeSet::new();
    for edge in cluster.edges() {
        let page = HttpClient::connect(edge.address, HOST)?.send(Method::GET, path, headers, "")?;
        responses.insert(if page.status == 200 { page.text() } else { page.status.to_string() });
    }
    Ok(responses.into_iter().collect())
}

fn await_responses(cluster: &Cluster, path: &str, expected: &str) -> Result {
    wait::until(&format!("every edge to respond to {path} with {expected}"), DEPLOY_TIMEOUT, || {
        distinct_responses(cluster, path, &[AUTH_HEADER]).is_ok_and(|responses| responses == [expected])
    })
}

fn deployment_receipt(cluster: &Cluster, number: u64) -> Result<Value> {
    Ok(cluster.cli().json(&["deployments", "metrics", &number.to_string()])?["receipt"].take())
}

fn final_message(deployment: &Deployment) -> &str {
    deployment.events.iter().rfind(|event| event.kind == "ended").map_or("", |event| &event.text)
}

#[test]
#[ignore = "needs Docker"]
fn files_in_a_volume_are_not_archived() -> Result {
    with_cluster(Backend::Docker, |cluster| {
        let upload_path = "/js/uploads/photo.0f1e2d3c.png";
        let app =
            |version| shop_app(version)?.set("project.name", "uploads")?.set("volumes.up", "/www/js/uploads");
        let deployment = cluster.deploy_ok(&app(1)?.with_file(&format!("www{upload_path}"), "seed"))?;
        check_eq!(
            http_client::get(cluster.edges()[0].address, "uploads.localhost", upload_path)?.text(),
            "seed",
            "the file in the volume"
        );
        let file_count = wait::find("the archive", DEPLOY_TIMEOUT, || {
            let listing = cluster.cli().json(&["assets", "list", "-p", "uploads"]).ok()?;
            json_list(&listing, "archives").first()?["files"].as_u64().filter(|file_count| *file_count > 0)
        })?;
        check_eq!(file_count, 2, "the entry script and the lazy chunk\n{}", deployment.timeline());
        Ok(())
    })
}

#[test]
#[ignore = "slow"]
fn hashed_assets_outlive_their_release_until_they_are_purged() -> Result {
    with_cluster(Backend::Processes, serves_old_assets_until_purged)
}

#[test]
#[ignore = "needs Docker"]
fn hashed_assets_outlive_their_release_until_they_are_purged_on_containers() -> Result {
    with_cluster(Backend::Docker, serves_old_assets_until_purged)
}

fn serves_old_assets_until_purged(cluster: &mut Cluster) -> Result {
    let first_deployment = cluster.deploy_ok(&shop_app(1)?)?;
    let directories = toml::Table::from_iter([("www/js".to_owned(), "/js".into())]);
    cluster.deploy_ok(&shop_app(2)?.set("assets.directories", directories)?)?;
    let protected_app = shop_app(3)?.env("LOGIN", "ann:secret")?.set("routes.basic_auth", "LOGIN")?;
    cluster.deploy_ok(&protected_app)?;

    // These files were never requested while their release was live.
    await_responses(cluster, &hashed_path("lazy", 1), "lazy of v1")?;
    await_responses(cluster, &format!("{}?dpl=1", hashed_path("lazy", 2)), "lazy of v2")?;
    check_eq!(
        distinct_responses(cluster, "/js/plain2.js", &[AUTH_HEADER])?,
        ["not hashed"],
        "a configured directory"
    );
    for path in [
        hashed_path("private-data", 1),
        hashed_path("private-data", 2),
        format!("{}.map", hashed_path("main", 1)),
        "/js/plain1.js".into(),
    ] {
        check_eq!(distinct_responses(cluster, &path, &[AUTH_HEADER])?, ["404"], "{path}");
    }
    check_eq!(distinct_responses(cluster, &hashed_path("lazy", 1), &[])?, ["401"], "without the password");
    cluster.cli().text(&["maintenance", "on", "-p", "shop"])?;
    await_responses(cluster, &hashed_path("lazy", 1), "503")?;
    cluster.cli().text(&["maintenance", "off", "-p", "shop"])?;

    let listing = cluster.cli().json(&["assets", "list", "-p", "shop"])?;
    let file_counts: Vec<_> =
        json_list(&listing, "archives").iter().map(|archive| archive["files"].as_u64()).collect();
    check_eq!(file_counts, [Some(2), Some(3), Some(2)], "{listing}");
    cluster.cli().text(&[
        "assets",
        "purge",
        "-p",
        "shop",
        &format!("r{}", first_deployment.release),
        "-y",
    ])?;
    await_responses(cluster, &hashed_path("lazy", 1), "404")?;

    // Check the final error counts of a deployment during which one file is served from an archive and
    // another is missing.
    let directory = cluster.write_app(&shop_app(4)?.set("rollback.watch", "15s")?)?;
    let accepted =
        cluster.cli().json(&["deploy", &directory, "-y", "--detach", "--accept", "no-password"])?;
    let number = deployment_number(&accepted)?;
    cluster.await_deployment(number, "watching", DEPLOY_TIMEOUT, |deployment| {
        deployment.has_event("watching")
    })?;
    check_eq!(
        distinct_responses(cluster, &hashed_path("lazy", 2), &[])?,
        ["lazy of v2"],
        "after the purge of another release"
    );
    check_eq!(
        distinct_responses(cluster, &hashed_path("lazy", 3), &[("referer", "/")])?,
        ["404"],
        "an asset of a password-protected release"
    );
    let deployment = cluster.await_finished(number, DEPLOY_TIMEOUT)?;
    check_eq!(final_message(&deployment), "Deployment complete. 3 errors.", "{}", deployment.timeline());
    let receipt = deployment_receipt(cluster, number)?;
    check!(receipt["assets_recovered"] == 3 && receipt["assets_missed"] == 3, "{receipt}");
    Ok(())
}

/// Deploys `app` while requesting each of `paths` through every edge.
fn deploy_while_visiting(cluster: &Cluster, app: &App, paths: &[&str]) -> Result<Deployment> {
    let visit = || {
        for (edge, path) in cluster.edges().iter().flat_map(|edge| paths.iter().map(move |path| (edge, path)))
        {
            let _ = http_client::get(edge.address, "pages.localhost", path);
        }
    };
    visit();
    let number = cluster.deploy_detached(app)?;
    wait::find("the deployment to finish", DEPLOY_TIMEOUT, || {
        visit();
        cluster.deployment(number).ok().filter(|deployment| deployment.ended)
    })
}

#[test]
#[ignore = "slow"]
fn a_release_that_loses_its_pages_is_rolled_back() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let site_app = |version, pages: &[&str]| {
            let app = App::named("pages", version)?.env("SITE", "www")?.set("rollback.watch", "8s")?;
            Result::Ok(
                pages.iter().fold(app, |app, page| app.with_file(&format!("www/{page}.html"), version)),
            )
        };
        cluster.deploy_ok(&site_app("v1", &["index", "a", "b", "sale"])?.set("rollback.watch", "0s")?)?;

        // Half of the traffic is for the removed page, and a quarter comes from a scanner.
        let paths = [["/sale.html"; 4].as_slice(), &["/", "/a.html", "/wp-login.php", "/.env"]].concat();
        let good_deployment = deploy_while_visiting(cluster, &site_app("v2", &["index", "a", "b"])?, &paths)?;
        check!(
            good_deployment.phase == "succeeded" && !final_message(&good_deployment).contains("Zero"),
            "{}",
            good_deployment.timeline()
        );

        let paths = ["/", "/a.html", "/b.html", "/wp-login.php"];
        let empty_site_deployment =
            deploy_while_visiting(cluster, &site_app("v3", &[])?.set("rollback.watch", "40s")?, &paths)?;
        check!(
            empty_site_deployment.phase == "rolled_back"
                && empty_site_deployment.reason.contains("got 404 on paths"),
            "{}",
            empty_site_deployment.timeline()
        );
        check!(
            deployment_receipt(cluster, empty_site_deployment.number)?["pages_missed"].as_u64() >= Some(10),
            "{}",
            empty_site_deployment.timeline()
        );
        check_eq!(
            http_client::get(cluster.edges()[0].address, "pages.localhost", "/")?.text(),
            "v2",
            "after the rollback"
        );

        let no_limit_deployment = deploy_while_visiting(
            cluster,
            &site_app("v4", &[])?.set("rollback.not_found_limit", "100%")?,
            &paths,
        )?;
        check!(
            no_limit_deployment.phase == "succeeded" && !final_message(&no_limit_deployment).contains("Zero"),
            "{}",
            no_limit_deployment.timeline()
        );
        Ok(())
    })
}
