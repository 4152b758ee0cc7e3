//! The forms of nodes and public addresses, and the search of the home page.

use std::cell::Cell;

use serde_json::{Value, json};
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::json_list;
use temps_tests::error::Result;

use crate::walk::Walk;

pub(crate) const FORMS: &[&str] = &[
    "home.html",
    "CreateJoinToken",
    "AddAddress",
    "RemoveAddress",
    "CordonNode",
    "UncordonNode",
    "DrainNode",
    "RebootNode",
    "RemoveNode",
];

const NODES: &[&str] = &["nodes", "list"];
const UNCORDON: &[&str] = &["nodes", "uncordon", "n3"];

#[test]
#[ignore = "needs Chromium"]
fn forms_work_in_a_browser() -> Result {
    let cluster = Cluster::start_with(Backend::Processes, 3, "15s")?;
    cluster.cli().text(&["projects", "create", "shop"])?;
    let walk = Walk::start(&cluster, FORMS)?;
    // A short list has a search field only while it is being searched.
    walk.form("home.html", "/?q=o").fill("q", "Sho").accepts_any_text().shows("shop").hides("zoo").run();
    join_token(&cluster, &walk);
    addresses(&cluster, &walk);
    scheduling(&walk);
    removal(&cluster, &walk)?;
    walk.finish()?;
    cluster.close()
}

fn join_token(cluster: &Cluster, walk: &Walk) {
    walk.form("CreateJoinToken", "/nodes")
        .acts_untouched()
        .fill("ttl", "2h")
        .fill("uses", "7")
        .invalid("ttl", "2", "needs a unit")
        .invalid("uses", "1001", "at most 1000")
        .shows("Lets 7 machines join within 2h")
        .shows("temps server --join")
        .reads_with(|| Ok(cluster.cli().text(&["audit"])?.matches("for 7 machines").count().into()))
        .run();
}

fn addresses(cluster: &Cluster, walk: &Walk) {
    const ADDRESS: &str = "lb.example.test";
    let read = || {
        let list = cluster.cli().json(&["cluster", "address", "list"])?;
        Ok(json_list(&list, "addresses").iter().map(|a| json!([a["address"], a["method"]])).collect())
    };
    walk.form("AddAddress", "/addresses")
        .fill("address", ADDRESS)
        .fill("method", "balancer")
        .invalid("address", "a b", "not an IP address or DNS name")
        .invalid("interface", "eth0", "only be set for a virtual address")
        .invalid("settings", "token=not-for-a-balancer", "does not accept")
        .says("The public address lb.example.test was saved")
        .reads_with(read)
        .expects(|addresses| *addresses == json!([[ADDRESS, "balancer"]]))
        .undo(&["cluster", "address", "rm", ADDRESS, "-y"])
        .run();
    walk.form("RemoveAddress", "/addresses")
        .asks("Remove the public address lb.example.test")
        .says("The public address lb.example.test was removed")
        .reads_with(read)
        .expects(|addresses| *addresses == json!([]))
        .undo(&["cluster", "address", "add", ADDRESS, "--balancer"])
        .run();
}

fn scheduling(walk: &Walk) {
    let is_set = |flag: &Value| *flag == true;
    walk.form("CordonNode", "/nodes/3")
        .says("n3 is cordoned")
        .reads(NODES, "/nodes/2/cordoned")
        .expects(is_set)
        .undo(UNCORDON)
        .run();
    walk.form("UncordonNode", "/nodes/3")
        .says("n3 accepts new instances again")
        .reads(NODES, "/nodes/2/cordoned")
        .expects(|flag| *flag == false)
        .undo(&["nodes", "cordon", "n3"])
        .run();
    walk.form("DrainNode", "/nodes/3")
        .asks("Drain n3")
        .says("The drain of n3 has started")
        .reads(NODES, "/nodes/2/drained")
        .expects(is_set)
        .undo(UNCORDON)
        .run();
    // The server only writes a request into its data directory, which nothing watches here.
    walk.form("RebootNode", "/nodes/3")
        .asks("Drain and reboot n3")
        .says("n3 reboots as soon as it is drained")
        .reads(NODES, "/nodes/2/rebooting")
        .expects(is_set)
        .undo(UNCORDON)
        .run();
}

/// A removal cannot be undone, so each round removes another node.
fn removal(cluster: &Cluster, walk: &Walk) -> Result {
    let (cli, victim) = (cluster.cli_at(&[0]), Cell::new(3));
    let name = || format!("n{}", victim.get());
    cli.text(UNCORDON)?;
    cli.text(&["nodes", "drain", &name()])?;
    walk.form("RemoveNode", || Ok(format!("/nodes/{}", victim.get())))
        .asks(|| Ok(format!("Permanently remove {} from the cluster", name())))
        .says(|| Ok(format!("{} was removed", name())))
        .reads_with(|| Ok(json_list(&cli.json(NODES)?, "nodes").iter().any(|n| n["name"] == name()).into()))
        .expects(|exists| *exists == false)
        .undo_with(|| {
            victim.set(2);
            cli.text(&["nodes", "drain", &name()]).map(drop)
        })
        .run();
    Ok(())
}
