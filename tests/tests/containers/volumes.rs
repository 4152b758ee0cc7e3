//! Where instances run, and what stays there.

use std::time::Duration;

use http::Method;
use temps_tests::app::App;
use temps_tests::browser::{self, Browser};
use temps_tests::cluster::Cluster;
use temps_tests::hook::Hook;
use temps_tests::trouble::Result;
use temps_tests::{check, check_eq, wait};

/// What was written is there for the next release, and for the one that is gone back to.
pub(crate) fn kept(cluster: &mut Cluster) -> Result {
    let app = |version: &str| {
        App::named("stored", version)?
            .set("processes.web.instances", 2)?
            .set("volumes.data", "/data")?
            .env("FILE", "/data/lines")
    };
    let edge = cluster.nodes[0].shape.edge;
    let mut expected = String::new();
    let mut write = |line: &str| -> Result {
        let page = Browser::open(edge, "stored.localhost")?.ask(Method::POST, "/file", &[], line)?;
        check_eq!(page.status, 200, "{}", page.text());
        expected.push_str(line);
        let page = Browser::open(edge, "stored.localhost")?.get("/file")?;
        check_eq!(page.text(), expected.clone(), "what the volume holds");
        Ok(())
    };
    cluster.deploy_well(&app("v1")?)?;
    write("one\n")?;
    cluster.deploy_well(&app("v2")?)?;
    write("two\n")?;
    cluster.cli().text(&["deployments", "rollback", "-p", "stored", "-y"])?;
    write("three\n")?;
    let all = cluster.containers_of("stored")?;
    let mut homes: Vec<usize> = all.iter().map(|placed| placed.node).collect();
    homes.dedup();
    check_eq!(homes.len(), 1, "nodes of what shares a volume");
    let volumes = cluster.engine(homes[0])?.volumes()?;
    let named =
        volumes.iter().filter(|name| name.starts_with("temps-") && name.contains("-stored.production.data."));
    check_eq!(named.count(), 1, "{volumes:?}");
    Ok(())
}

/// Only nodes with the wanted labels; where there are none, that is said at once.
pub(crate) fn placed(cluster: &mut Cluster) -> Result {
    let app = |version: &str, disk: &str| {
        App::named("placed", version)?.set("placement.require.disk", disk)?.set("processes.web.instances", 4)
    };
    cluster.deploy_well(&app("v1", "ssd")?)?;
    let all = cluster.containers_of("placed")?;
    check_eq!(all.len(), 4, "containers");
    for placed in &all {
        let name = &cluster.nodes[placed.node].name;
        check!(matches!(name.as_str(), "n1" | "n2"), "{} runs on {name}", placed.container.name);
    }
    let dir = cluster.write(&app("v2", "tape")?)?;
    let ran = cluster.cli().run(&["deploy", "-p", "placed", &dir, "-y"])?;
    check!(ran.code != 0, "{ran:#?}");
    check!(ran.stderr.contains("disk=tape") && ran.stderr.contains("n3"), "unclear: {}", ran.stderr);
    cluster.settled("placed", 4, "v1")
}

/// An exclusive process with a volume keeps running while the other machines are off, and stays stopped once its own is removed.
pub(crate) fn without_quorum(shared: &mut Cluster) -> Result {
    const LIMIT: Duration = Duration::from_secs(90);
    let mut cluster = Cluster::start_with(shared.ground(), 3, "3s")?;
    let hook = Hook::subscribe(&cluster)?;
    let notified =
        |topic: &str| wait::until(topic, LIMIT, || hook.told().iter().any(|one| one.body["topic"] == topic));
    let app =
        App::named("db", "v1")?.set("processes.web.instances", 1)?.set("processes.web.exclusive", true)?;
    cluster.deploy_well(&app.set("volumes.data", "/data")?.env("FILE", "/data/rows")?)?;
    let home = cluster.place_of(&cluster.instances("db")?[0].node)?;
    let (edge, others) = (cluster.nodes[home].shape.edge, [(home + 1) % 3, (home + 2) % 3]);
    Browser::open(edge, "db.localhost")?.ask(Method::POST, "/file", &[], "row")?;
    let running = cluster.applications("db");

    others.iter().try_for_each(|node| cluster.nodes[*node].power_off())?;
    notified("quorum_lost")?;
    let ran = cluster.cli_at(&[home]).run(&["status", "--check"])?;
    check!(ran.code == 9 && ran.stdout.contains("no quorum"), "{ran:#?}");
    check_eq!(browser::get(edge, "db.localhost", "/file")?.text(), "row", "the data without a quorum");
    others.iter().try_for_each(|node| cluster.nodes[*node].power_on())?;
    notified("quorum_restored")?;
    check_eq!(cluster.applications("db"), running, "its process");

    cluster.nodes[home].power_off()?;
    notified("app_down")?;
    let (cli, name) = (cluster.cli_at(&others), cluster.nodes[home].name.clone());
    wait::until("the removal", LIMIT, || cli.text(&["nodes", "rm", &name, "--force", "-y"]).is_ok())?;
    let refused = cli.run(&["start", "-p", "db"])?;
    check!(refused.code == 6 && refused.stderr.contains("--empty-volumes"), "{refused:#?}");
    check!(cluster.applications("db").is_empty(), "it runs on an empty volume");
    cli.text(&["start", "-p", "db", "--empty-volumes"])?;
    let edge = cluster.nodes[others[0]].shape.edge;
    wait::until("it to serve", LIMIT, || {
        browser::get(edge, "db.localhost", "/").is_ok_and(|page| page.status == 200)
    })?;
    cluster.close()
}
