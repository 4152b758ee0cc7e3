//! Tests for cordoning, draining and removing nodes.

use temps_wire::proto::{Instance, InstanceStory, LeftOnNode, Node, NodeDetail, StoryLine};
use tonic::Status;

use super::TestUser;

fn node_n2() -> Node {
    Node { id: 2, name: "n2".to_owned(), status: "up".to_owned(), ..Node::default() }
}

fn draining_node(remaining: Vec<LeftOnNode>) -> NodeDetail {
    let node = Node { draining: true, cordoned: true, ..node_n2() };
    NodeDetail { node: Some(node), left: remaining, events: Vec::new() }
}

fn web_instance(reason: &str, stuck: bool) -> LeftOnNode {
    LeftOnNode {
        instance: "i7".to_owned(),
        project: "shop".to_owned(),
        environment: "production".to_owned(),
        process: "web".to_owned(),
        state: "serving".to_owned(),
        why: reason.to_owned(),
        stuck,
    }
}

async fn user_with_one_node() -> TestUser {
    let user = TestUser::new().await;
    user.cluster().nodes = vec![node_n2()];
    user
}

#[tokio::test]
async fn drain_waits_until_node_is_empty() {
    let user = user_with_one_node().await;
    let waiting_instance = web_instance("waiting for its replacement i9 on n1 to start serving", false);
    user.cluster().node_details = vec![
        draining_node(vec![waiting_instance.clone()]),
        draining_node(vec![waiting_instance]),
        draining_node(vec![web_instance("finishing in-flight work", false)]),
        draining_node(vec![]),
    ];
    let output = user.run("nodes drain n2").await;
    assert_eq!((output.code, output.stdout.as_str()), (0, "No instances are left on n2.\n"));
    assert_eq!(
        output.stderr,
        "\
i7 (web of shop, production): waiting for its replacement i9 on n1 to start serving
i7 (web of shop, production): finishing in-flight work
i7 (web of shop, production): no longer on this node
Remove the node with  temps nodes rm n2
Return the node to service with  temps nodes uncordon n2
"
    );
    assert_eq!(user.cluster().mutating_calls[0].0, "drain_node");
}

#[tokio::test]
async fn drain_timeout_reports_remaining_instances() {
    let user = user_with_one_node().await;
    user.cluster().node_details = vec![draining_node(vec![web_instance("its volumes are on n2", true)])];
    let output = user.run("nodes drain n2 --timeout 1s").await;
    assert_eq!(output.code, 5, "{output:?}");
    assert!(
        output.stderr.contains("warning: i7 (web of shop, production): its volumes are on n2\n"),
        "{output:?}"
    );
    assert!(output.stderr.contains("n2 is not drained after 1s; draining continues\n"), "{output:?}");
    let output = user.run("nodes drain n2 --timeout 1s --json").await;
    let value: serde_json::Value = serde_json::from_str(&output.stdout).unwrap();
    assert_eq!((output.code, &value["drained"]), (5, &serde_json::json!(false)));
    assert_eq!(value["left"][0]["instance"], "i7");
}

#[tokio::test]
async fn drain_can_detach_and_stops_when_node_is_uncordoned() {
    let user = user_with_one_node().await;
    let output = user.run("nodes drain n2 --detach").await;
    assert_eq!((output.code, output.stdout.as_str()), (0, "n2 is being drained.\n"));
    user.cluster().node_details = vec![NodeDetail { node: Some(node_n2()), ..NodeDetail::default() }];
    let output = user.run("nodes drain n2").await;
    assert_eq!(output.code, 6);
    assert!(output.stderr.contains("n2 was uncordoned, which cancelled the drain"), "{output:?}");
}

#[tokio::test]
async fn refused_drain_exits_with_conflict_and_cluster_message() {
    let user = user_with_one_node().await;
    user.cluster().queued_errors = vec![Status::already_exists("node n2 cannot be drained")];
    let output = user.run("nodes drain n2").await;
    assert_eq!((output.code, output.stderr.as_str()), (6, "error: node n2 cannot be drained\n"));
}

#[tokio::test]
async fn cordon_and_uncordon_explain_their_effect() {
    let user = user_with_one_node().await;
    let output = user.run("nodes cordon n2").await;
    assert_eq!(
        output.stdout,
        "n2 is cordoned: no new instances are placed on it, and existing instances keep running.\n"
    );
    let output = user.run("nodes uncordon n2").await;
    assert_eq!(output.stdout, "n2 accepts new instances again.\n");
    user.cluster().no_change = true;
    assert_eq!(user.run("nodes cordon n2").await.stdout, "n2 is already cordoned.\n");
    assert_eq!(user.run("nodes uncordon n2").await.stdout, "n2 is not cordoned.\n");
    let output = user.run("nodes cordon n9").await;
    assert_eq!((output.code, output.stderr.as_str()), (1, "error: there is no node \"n9\"\n  known: n2\n"));
}

#[tokio::test]
async fn removing_node_requires_confirmation() {
    let mut user = user_with_one_node().await;
    let output = user.run("nodes rm n2").await;
    assert_eq!(output.code, 2, "{output:?}");
    assert!(output.stderr.contains("-y"), "{output:?}");
    assert!(user.cluster().node_removals.is_empty());
    let output = user.run("nodes rm n2 -y").await;
    assert_eq!((output.code, output.stdout.as_str()), (0, "n2 was removed.\n"));
    user.is_terminal = true;
    user.stdin = "y\n".to_owned();
    assert_eq!(user.run("nodes rm n2 --force").await.code, 0);
    let requests: Vec<_> = user.cluster().node_removals.iter().map(|r| (r.node, r.force)).collect();
    assert_eq!(requests, [(2, false), (2, true)]);
}

#[tokio::test]
async fn show_lists_instances_remaining_on_node() {
    let user = user_with_one_node().await;
    user.cluster().node_details = vec![draining_node(vec![web_instance("its volumes are on n2", true)])];
    let output = user.run("nodes show n2").await;
    assert!(output.stdout.contains("  Status    up, draining\n"), "{output:?}");
    assert!(
        output.stdout.contains("  Left      i7 (web of shop, production): its volumes are on n2\n"),
        "{output:?}"
    );
    let output = user.run("nodes show n2 --json").await;
    let value: serde_json::Value = serde_json::from_str(&output.stdout).unwrap();
    assert_eq!((&value["draining"], &value["left"][0]["stuck"]), (&true.into(), &true.into()));
}

#[tokio::test]
async fn why_command_prints_instance_history() {
    let user = user_with_one_node().await;
    let instance = Instance {
        id: "i7".to_owned(),
        process: "web".to_owned(),
        node: "n2".to_owned(),
        release: 3,
        state: "draining".to_owned(),
        project: "shop".to_owned(),
        environment: "production".to_owned(),
        ..Instance::default()
    };
    let line = |second: u64, kind: &str, text: &str| StoryLine {
        wall_ms: 52_260_000 + second * 1_000,
        kind: kind.to_owned(),
        text: text.to_owned(),
    };
    let lines = vec![
        line(1, "started", "Started on n2 for step 1 of 3 of deployment #42 (rolling)"),
        line(2, "healthy", "Health check passed (attempt 3)"),
        line(3, "withdrawn", "Withdrawn from routing: node n2 is drained"),
    ];
    user.cluster().instance_history =
        Some(InstanceStory { instance: Some(instance), lines, waiting: Vec::new() });
    let output = user.run("deployments why i7").await;
    assert_eq!(
        (output.code, output.stdout.as_str()),
        (
            0,
            "\
i7  web of shop (production), release r3, on n2: draining
14:31:01  Started on n2 for step 1 of 3 of deployment #42 (rolling)
14:31:02  Health check passed (attempt 3)
14:31:03  Withdrawn from routing: node n2 is drained
"
        )
    );
    let output = user.run("deployments why 7 --json").await;
    let value: serde_json::Value = serde_json::from_str(&output.stdout).unwrap();
    assert_eq!(value["story"][2]["kind"], "withdrawn");
    assert_eq!(user.run("deployments why i8").await.code, 1);
}

#[tokio::test]
async fn refuses_a_cluster_with_a_node_from_before_0_17_unless_that_is_lost() {
    let user = TestUser::new().await;
    for (version, status, code) in [("0.16.0", "up", 6), ("0.16.0", "lost", 0), ("0.17.0", "up", 0)] {
        let (version, status) = (version.to_owned(), status.to_owned());
        user.cluster().nodes =
            vec![temps_wire::proto::Node { name: "n1".to_owned(), version, status, ..Default::default() }];
        let output = user.run("assets list -p shop").await;
        let names_remedy = output.stderr.contains("n1 (0.16.0); upgrade every node to 0.17");
        assert_eq!((output.code, names_remedy), (code, code == 6), "{output:?}");
    }
}
