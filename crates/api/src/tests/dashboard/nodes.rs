//! Tests for the node pages and for the node status shown on every page.

use std::collections::BTreeMap;

use temps_core::command::{Action, Command, Observation};
use temps_core::model::{
    ClusterState, DeploymentId, EnvironmentId, Event, EventId, EventKind, InstanceId, NodeFacts, NodeId,
    ObservedState, Reason, ReleaseId,
};
use temps_ledger::Ledger;
use temps_wire::proto::DrainNodeRequest;

use super::super::cluster::{Cluster, deploy, deploy_build, digest};
use super::Browser;

/// Starts a serving instance of the first release on `node`.
async fn start_serving_instance(cluster: &Cluster, node: u64) {
    deploy(&cluster.client(), "v1").await;
    let start_action = Action::Start {
        environment: EnvironmentId(1),
        deployment: None,
        release: ReleaseId(1),
        process: "web".to_owned(),
        slot: 0,
        node: NodeId(node),
        reason: Some(Reason::ScaleUp),
    };
    cluster.apply_plan(vec![start_action]).await;
    let ready_observation = Observation::Instance {
        instance: InstanceId(1),
        observed: ObservedState::Ready,
        endpoint: None,
        attempts: 1,
        last_check: Some("200 in 3ms".to_owned()),
        log_tail: Vec::new(),
        exit: None,
    };
    cluster.report(node, ready_observation).await;
    cluster.apply_plan(vec![Action::Admit { instance: InstanceId(1) }]).await;
}

fn status_banner(page: &str) -> &str {
    let offset = page.find("<div class=\"strip\"").expect("the page has a status banner");
    &page[offset..page.find("<main").unwrap()]
}

#[tokio::test]
async fn node_pages_show_same_status_as_cli() {
    let join_event = Event {
        id: EventId::default(),
        wall_time: 1_000,
        deployment: None,
        environment: None,
        kind: EventKind::NodeJoined { node: NodeId(2) },
    };
    let events = [(join_event.id, join_event)].into();
    let cluster = Cluster::start_from(3, ClusterState { events, ..ClusterState::default() }).await;
    start_serving_instance(&cluster, 2).await;
    let facts = NodeFacts {
        problem: Some("the engine does not answer".to_owned()),
        labels: BTreeMap::from([("zone".to_owned(), "b".to_owned()), ("disk".to_owned(), "ssd".to_owned())]),
        free_disk: Some(42_000_000_000),
        ..NodeFacts::default()
    };
    cluster.report(2, Observation::Facts(facts)).await;
    let request = DrainNodeRequest { node: 2 };
    cluster.client().call(|mut api| async move { api.drain_node(request).await }).await.unwrap();
    let browser = Browser::sign_in(&cluster).await;
    let control_addr = cluster.nodes[1].address.as_str();
    for path in ["/nodes", "/nodes/2"] {
        let page = browser.get(path).await.text;
        for expected in [
            "up, draining, degraded",
            "the engine does not answer",
            "disk=ssd,zone=b",
            "42GB",
            control_addr,
            "127.0.0.1:2",
        ] {
            assert!(page.contains(expected), "{path} should contain {expected}: {page}");
        }
    }
    let page = browser.get("/nodes/2").await.text;
    for expected in ["<td>n2</td>", "i1 (web of shop, production)", "200 in 3ms"] {
        assert!(page.contains(expected), "{expected}: {page}");
    }
    for link in
        ["<a href=\"/instances/1\">i1</a>", "<a href=\"/projects/shop/production\">shop / production</a>"]
    {
        assert!(page.contains(link), "{link}: {page}");
    }
    assert!(status_banner(&page).contains("node-2: draining, degraded"), "{}", status_banner(&page));
    // Events from earlier days are shown with their date.
    let past_event_html =
        "<time data-style=\"short\" datetime=\"1970-01-01T00:00:01Z\">1970-01-01 00:00:01</time>";
    assert!(
        page.contains(past_event_html) && page.contains("<time data-style=\"short\" datetime=\"2"),
        "{page}"
    );
    let page = browser.get("/nodes").await.text;
    assert!(page.contains("All 3 nodes are up") && page.contains("up, leader</span>"), "{page}");
    assert!(!browser.get("/nodes/3").await.text.contains("<td>i1</td>"), "i1 runs on another node");
}

#[tokio::test]
async fn draining_node_lists_remaining_build() {
    let cluster = Cluster::start(2).await.with_containers().await;
    let id = DeploymentId(deploy_build(&cluster.client(), "source").await);
    let build_action = Action::Build { deployment: id, node: NodeId(2) };
    cluster.apply_plan(vec![Action::Begin { deployment: id }, build_action]).await;
    let browser = Browser::sign_in(&cluster).await;
    cluster.write(Command::DrainNode { node: NodeId(2) }).await;
    let page = browser.get("/nodes/2").await.text;
    assert!(page.contains("build (shop, production)"), "{page}");
}

#[tokio::test]
async fn removing_node_with_unique_data_requires_force() {
    let cluster = Cluster::start(3).await;
    start_serving_instance(&cluster, 2).await;
    let browser = Browser::sign_in(&cluster).await;
    assert!(
        !browser.get("/nodes/3").await.text.contains("RemoveNode"),
        "a node that is up has no such button"
    );
    // Only node 2 stores the running release's artifact.
    cluster.report(2, Observation::Artifact { digest: digest("v1"), stored: true }).await;
    cluster.write(Command::Liveness { lost: vec![NodeId(2), NodeId(3)], returned: Vec::new() }).await;
    cluster.write(Command::Liveness { lost: Vec::new(), returned: vec![NodeId(3)] }).await;
    let page = browser.get("/nodes/2").await.text;
    assert!(page.contains("only node-2 stores the artifact of release r1 of"), "{page}");
    assert!(page.matches("data-form=\"RemoveNode\"").count() == 1 && !page.contains("--force"), "{page}");
    let mut unforced = browser.fill("/nodes/2", "RemoveNode", &[("force", "on")]).await;
    unforced.fields.retain(|(name, _)| name != "force");
    browser.send(&unforced).await.refused("", "only node-2 stores the artifact");
    let outcome = browser.submit("/nodes/2", "RemoveNode", &[]).await;
    let outcome = outcome
        .asked("Permanently remove node-2 from the cluster?")
        .asked("If the node comes back, its instances will be stopped.")
        .asked("Data stored only on this node will be lost")
        .asked("the artifact of release r1");
    assert_eq!(outcome.done("node-2 was removed").path, "/nodes");
    assert!(!cluster.log.state().nodes.contains_key(&NodeId(2)));
    assert!(!browser.get("/nodes").await.text.contains("node-2"));
}

#[tokio::test]
async fn join_token_has_requested_ttl_and_uses() {
    let cluster = Cluster::start(1).await;
    let browser = Browser::sign_in(&cluster).await;
    let create_join_token = async |ttl: &str, uses: &str| {
        browser.submit("/nodes", "CreateJoinToken", &[("ttl", ttl), ("uses", uses)]).await
    };
    let outcome = create_join_token("2h", "3").await;
    assert!(outcome.page.contains("Lets 3 machines join within 2h"), "{}", outcome.page);
    assert!(outcome.secret().starts_with("temps server --join"));
    let state = cluster.log.state();
    let token = state.join_tokens.values().next_back().unwrap();
    assert_eq!((token.uses, token.expires_at.saturating_sub(state.clock) / 60_000), (3, 120));
    for (ttl, uses, field, expected_text) in [
        ("2", "1", "ttl", "needs a unit"),
        ("0s", "1", "ttl", "greater than zero"),
        ("744h", "1", "ttl", "at most"),
        ("1h", "many", "uses", "whole number"),
        ("1h", "0", "uses", "greater than zero"),
        ("1h", "1001", "uses", "at most 1000"),
    ] {
        create_join_token(ttl, uses).await.refused(field, expected_text);
    }
}

#[tokio::test]
async fn node_list_flags_edges_with_stale_routes() {
    let cluster = Cluster::start(2).await;
    start_serving_instance(&cluster, 1).await;
    let browser = Browser::sign_in(&cluster).await;
    let index = cluster.log.state().index;
    cluster.report(1, Observation::Applied { index }).await;
    let page = browser.get("/nodes").await.text;
    let [node1_offset, node2_offset] = ["/nodes/1\"", "/nodes/2\""].map(|link| page.find(link).expect(link));
    let warning_offsets: Vec<_> = page.match_indices(">stale routes<").map(|(offset, _)| offset).collect();
    assert!(
        warning_offsets.len() == 1 && node1_offset < node2_offset && node2_offset < warning_offsets[0],
        "only node-2 is flagged: {page}"
    );
    cluster.report(2, Observation::Applied { index }).await;
    assert!(!browser.get("/nodes").await.text.contains("stale routes"));
}

#[tokio::test]
async fn manages_addresses_runs_doctor_and_reboots_nodes() {
    let cluster = Cluster::start(3).await;
    let browser = Browser::sign_in(&cluster).await;
    assert!(browser.get("/doctor").await.text.contains("temps cluster address add"));
    let add = async |address, method, settings| {
        let values = [("address", address), ("method", method), ("settings", settings)];
        let outcome = browser.submit("/addresses", "AddAddress", &values).await;
        assert!(!outcome.page.contains("CANARY") && !outcome.question.contains("CANARY"), "{}", outcome.page);
        outcome
    };
    let (ip, hetzner) = ("203.0.113.7", "floating hetzner");
    add(ip, hetzner, "tokn=CANARY").await.refused("settings", "valid settings: token");
    add(ip, "", "").await.refused("method", "required");
    add("lb.example.com", "virtual", "").await.refused("address", "must be an IP address");
    let outcome = add(ip, hetzner, "token=CANARY\r\n").await.done("203.0.113.7 was saved");
    assert!(outcome.question.is_empty() && outcome.page.contains("<td>203.0.113.7</td>"), "{}", outcome.page);
    add(ip, hetzner, "token=CANARY2").await.asked("Replace the settings of 203.0.113.7").done("was saved");
    add(ip, "balancer", "").await.refused("address", "remove it first");
    let outcome = browser.submit("/addresses", "RemoveAddress", &[]).await.asked(ip).done("was removed");
    assert!(!outcome.page.contains("<td>203.0.113.7</td>"));
    let outcome = browser.submit("/nodes/2", "RebootNode", &[]).await.asked("Drain and reboot node-2");
    assert!(outcome.done("node-2 reboots").page.contains("up, rebooting"));
    browser.submit("/nodes/3", "RebootNode", &[]).await.refused("", "node-2 is rebooting");
}

#[tokio::test]
async fn uncordon_cancels_only_the_drain_that_its_page_showed() {
    let cluster = Cluster::start(3).await;
    let browser = Browser::sign_in(&cluster).await;
    browser.submit("/nodes/2", "CordonNode", &[]).await.done("node-2 is cordoned");
    assert!(browser.get("/nodes").await.text.contains("up, cordoned"));
    let earlier = browser.fill("/nodes/2", "UncordonNode", &[]).await;
    browser.submit("/nodes/2", "DrainNode", &[]).await.asked("Drain node-2").done("drain of node-2");
    browser.send(&earlier).await.refused("", "node-2 is now up, drain");
    assert!(cluster.log.state().nodes[&NodeId(2)].draining);
    browser.submit("/nodes/2", "UncordonNode", &[]).await.done("node-2 accepts new instances again");
    assert!(!cluster.log.state().nodes[&NodeId(2)].cordoned);
}

#[tokio::test]
async fn without_a_quorum_no_page_claims_that_nodes_or_applications_are_up() {
    let cluster = Cluster::start(3).await;
    start_serving_instance(&cluster, 2).await;
    let browser = Browser::sign_in(&cluster).await;
    cluster.nodes[0].ledger.lose_quorum();
    for (path, expected) in [
        ("/", "<h1>The state of the applications is unknown</h1>"),
        ("/nodes", "<h1>This node has no quorum</h1>"),
        ("/nodes/1", "this node, no quorum</span>"),
        ("/nodes/2", "unknown</span>"),
        ("/doctor", "no quorum: nothing can be changed"),
    ] {
        let page = browser.get(path).await.text;
        assert!(page.contains(expected), "{path}: {page}");
        for claim in ["nodes up", "are up", ">up", "leader<", "normally", "is live", "no application is down"]
        {
            assert!(!page.contains(claim), "{path} has {claim:?}: {page}");
        }
    }
}

#[tokio::test]
async fn home_page_finds_a_project_by_any_part_of_its_name() {
    let cluster = Cluster::start(1).await;
    deploy(&cluster.client(), "v1").await;
    cluster.create_project("mail").await;
    let browser = Browser::sign_in(&cluster).await;
    for search in ["sho", "Shop", "+HOP+"] {
        let page = browser.get(&format!("/?q={search}")).await.text;
        assert!(page.contains("/projects/shop/") && !page.contains("/projects/mail/"), "{search}: {page}");
    }
}
