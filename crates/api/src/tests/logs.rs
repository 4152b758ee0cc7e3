use temps_core::command::{Action, Command, Observation};
use temps_core::model::{
    DeploymentId, EnvironmentId, Exit, InstanceId, NodeId, ObservedState, ReleaseId, Role,
};
use temps_identity::token::ApiToken;
use temps_ledger::{Ledger, wall_clock};
use temps_logs::requests::{PathCounts, PathRow, Report, RequestLine};
use temps_wire::client::Api;
use temps_wire::proto::{GetPathsRequest, LogLine, LogsRequest};
use tokio::time::timeout;
use tonic::Streaming;

use super::cluster::{Cluster, deploy};
use super::timers::HANG_TIMEOUT;
use crate::auth::followers::MAX_FOLLOWED_LOGS;

/// Starts an instance of deployment #1 on `node` and reports it as starting.
pub(super) async fn start_instance(cluster: &Cluster, slot: u32, node: u64) {
    let node = NodeId(node);
    let action = Action::Start {
        environment: EnvironmentId(1),
        deployment: Some(DeploymentId(1)),
        release: ReleaseId(1),
        process: "web".to_owned(),
        slot,
        node,
        reason: None,
    };
    let begin_action = Action::Begin { deployment: DeploymentId(1) };
    let actions = if slot == 0 { vec![begin_action, action] } else { vec![action] };
    cluster.write(Command::Plan { revision: cluster.log.state().revision, actions }).await;
    let instance = InstanceId(u64::from(slot) + 1);
    let observation = Observation::Instance {
        instance,
        observed: ObservedState::Starting,
        endpoint: None,
        attempts: 0,
        last_check: None,
        log_tail: Vec::new(),
        exit: None,
    };
    let report = Command::Report { node, boot: 1, seq: instance.0, observations: vec![observation] };
    cluster.write(report).await;
}

/// Returns a logs request for `shop` (production).
fn shop_request() -> LogsRequest {
    let (project, environment) = ("shop".to_owned(), "production".to_owned());
    LogsRequest { project, environment, tail: 10, ..LogsRequest::default() }
}

async fn shop_logs(cluster: &Cluster, follow: bool, tail: u32) -> Streaming<LogLine> {
    open_logs(cluster, LogsRequest { follow, tail, ..shop_request() }).await
}

async fn open_logs(cluster: &Cluster, request: LogsRequest) -> Streaming<LogLine> {
    let client = cluster.client_for_node(0);
    let response = client.send(&request, Api::logs);
    response.await.unwrap()
}

/// Reports that an instance on the first node has exited and has been removed.
async fn report_exit(cluster: &Cluster, instance: u64, exit: Exit) {
    for (step, observed) in (0..).zip([ObservedState::Exited, ObservedState::Gone]) {
        let observation = Observation::Instance {
            instance: InstanceId(instance),
            observed,
            endpoint: None,
            attempts: 0,
            last_check: None,
            log_tail: Vec::new(),
            exit: Some(exit.clone()),
        };
        let seq = 100 * instance + step;
        cluster
            .write(Command::Report { node: NodeId(1), boot: 1, seq, observations: vec![observation] })
            .await;
    }
}

#[tokio::test]
async fn reads_exited_instance_logs_by_instance_and_deployment() {
    let cluster = Cluster::start(1).await;
    deploy(&cluster.client(), "v1").await;
    let node_logs = &cluster.nodes[0].logs;
    for (slot, text) in (0..).zip(["last words", "stopped", "runs"]) {
        start_instance(&cluster, slot, 1).await;
        node_logs.write(u64::from(slot) + 1, 10 * u64::from(slot), text);
    }
    report_exit(&cluster, 1, Exit { code: Some(1), ..Exit::default() }).await;
    report_exit(&cluster, 2, Exit { requested: true, ..Exit::default() }).await;
    let request_for = |instance, deployment| LogsRequest { instance, deployment, ..shop_request() };
    let read_logs = async |request| remaining_lines(open_logs(&cluster, request).await).await;
    assert_eq!(read_logs(request_for(None, None)).await, ["last words", "stopped", "runs"]);
    assert_eq!(read_logs(request_for(Some(1), None)).await, ["last words"]);
    assert_eq!(read_logs(request_for(None, Some(1))).await, ["last words", "stopped", "runs"]);
    // In follow mode, the stream begins with the existing lines.
    let mut lines = shop_logs(&cluster, true, 10).await;
    assert_eq!(next_line(&mut lines).await, "i1 node-1 last words");

    // After the next deployment, the default view omits instances that were stopped on request, but keeps
    // those that crashed.
    deploy(&cluster.client(), "v2").await;
    assert_eq!(read_logs(request_for(None, None)).await, ["last words", "runs"]);
    assert_eq!(read_logs(request_for(None, Some(1))).await, ["last words", "stopped", "runs"]);
    assert!(read_logs(request_for(None, Some(2))).await.is_empty());
    for (instance, deployment, expected) in
        [(Some(9), None, "there is no instance i9"), (None, Some(9), "there is no deployment #9")]
    {
        let client = cluster.client();
        let result =
            client.call(|mut api| async move { api.logs(request_for(instance, deployment)).await }).await;
        let message = result.err().map(|error| error.to_string()).unwrap_or_default();
        assert!(message.contains(expected), "{message}");
    }
}

async fn next_line(lines: &mut Streaming<LogLine>) -> String {
    let line = timeout(HANG_TIMEOUT, lines.message()).await.unwrap().unwrap().unwrap();
    format!("{} {} {}", line.instance, line.node, String::from_utf8_lossy(&line.text))
}

async fn remaining_lines(mut lines: Streaming<LogLine>) -> Vec<String> {
    let mut texts = Vec::new();
    while let Some(line) = timeout(HANG_TIMEOUT, lines.message()).await.unwrap().unwrap() {
        texts.push(String::from_utf8(line.text.to_vec()).unwrap());
    }
    texts
}

#[tokio::test]
async fn merges_lines_from_all_nodes_by_time() {
    let cluster = Cluster::start(2).await;
    deploy(&cluster.client(), "v1").await;
    start_instance(&cluster, 0, 1).await;
    start_instance(&cluster, 1, 2).await;
    cluster.nodes[0].logs.write(1, 10, "a");
    cluster.nodes[1].logs.write(2, 20, "b");
    cluster.nodes[0].logs.write(1, 30, "c");
    cluster.nodes[0].logs.write(99, 25, "of another environment");
    assert_eq!(remaining_lines(shop_logs(&cluster, false, 10).await).await, ["a", "b", "c"]);
    // The tail limit applies to each instance.
    assert_eq!(remaining_lines(shop_logs(&cluster, false, 1).await).await, ["b", "c"]);
}

#[tokio::test]
async fn reports_unreachable_node() {
    let mut cluster = Cluster::start(2).await;
    deploy(&cluster.client(), "v1").await;
    start_instance(&cluster, 0, 1).await;
    start_instance(&cluster, 1, 2).await;
    cluster.nodes[0].logs.write(1, 10, "a");
    cluster.nodes[1].stop().await;
    let notice = "temps: cannot read the log: node node-2 does not respond";
    assert_eq!(remaining_lines(shop_logs(&cluster, false, 10).await).await, ["a", notice]);
}

#[tokio::test]
async fn one_token_follows_a_limited_number_of_logs() {
    let cluster = Cluster::start(1).await;
    deploy(&cluster.client(), "v1").await;
    let (client, request) = (cluster.client(), LogsRequest { follow: true, ..shop_request() });
    let mut streams = Vec::new();
    for _ in 0..MAX_FOLLOWED_LOGS {
        streams.push(client.send(&request, Api::logs).await.unwrap());
    }
    let refusal = client.send(&request, Api::logs).await.unwrap_err().to_string();
    assert!(refusal.contains("already follows 100 logs"), "{refusal}");

    let token = ApiToken::random(cluster.admin_token.fingerprint());
    cluster.register_token("colleague", &token, Role::Viewer).await;
    cluster.client_with_token(&token).send(&request, Api::logs).await.unwrap();

    streams.pop();
    let follow_again = async { while client.send(&request, Api::logs).await.is_err() {} };
    timeout(HANG_TIMEOUT, follow_again).await.unwrap();
}

#[tokio::test]
async fn follow_picks_up_new_instances() {
    let cluster = Cluster::start(2).await;
    deploy(&cluster.client(), "v1").await;
    start_instance(&cluster, 0, 1).await;
    cluster.nodes[0].logs.write(1, 10, "a");
    let mut lines = shop_logs(&cluster, true, 10).await;
    assert_eq!(next_line(&mut lines).await, "i1 node-1 a");
    cluster.nodes[0].logs.write(1, 20, "b");
    assert_eq!(next_line(&mut lines).await, "i1 node-1 b");
    cluster.nodes[1].logs.write(2, 30, "c");
    start_instance(&cluster, 1, 2).await;
    assert_eq!(next_line(&mut lines).await, "i2 node-2 c");
    cluster.nodes[1].logs.write(2, 40, "d");
    assert_eq!(next_line(&mut lines).await, "i2 node-2 d");
}

/// Has the edge of a node report a failed checkout at i1, and two slow pages.
pub(super) fn report_failure(cluster: &Cluster, node: usize, at: u64) {
    let (release, path) = (Some(ReleaseId(1)), "POST /checkout".to_owned());
    let row = |path: &str, requests, failed, micros| PathRow {
        path: path.to_owned(),
        release,
        counts: PathCounts { requests, failed, micros },
    };
    let paths = vec![row(&path, 5, 1, 5_000), row("GET /", 2, 0, 3_000_000)];
    let (instance, request_id) = (Some(InstanceId(1)), format!("id-{at}"));
    let line = RequestLine {
        at,
        path,
        status: Some(500),
        duration: 30,
        instance,
        release,
        request_id,
        has_failed: true,
        reason: None,
    };
    let report = Report { environment: EnvironmentId(1), paths, lines: vec![line], has_dropped_lines: false };
    cluster.nodes[node].logs.archive.add_report(report, &|_| "web".to_owned(), &<[u8]>::to_vec, at).unwrap();
}

fn failure_line(at: u64) -> String {
    format!("ERROR POST /checkout 500 30ms instance=i1 release=r1 request_id=id-{at}")
}

#[tokio::test]
async fn request_id_leads_to_the_traceback_on_another_node() {
    let cluster = Cluster::start(2).await;
    deploy(&cluster.client(), "v1").await;
    for (instance, at, text) in [
        (1, 5_000, "ERROR of an earlier request"),
        (2, 9_990, "ERROR of another instance"),
        (1, 9_990, "TypeError: no country"),
        (1, 9_990, "    at rate (taxes.js:7)"),
        (1, 9_995, "GET / 200"),
    ] {
        cluster.nodes[1].logs.write(instance, at, text);
    }
    report_failure(&cluster, 0, 10_000);
    let lines = open_logs(&cluster, LogsRequest { search: "id-10000".to_owned(), ..shop_request() }).await;
    assert_eq!(
        remaining_lines(lines).await,
        ["TypeError: no country", "    at rate (taxes.js:7)", &failure_line(10_000)]
    );
    // The state has no such instance, but an archive has its log.
    let lines = open_logs(&cluster, LogsRequest { instance: Some(2), ..shop_request() }).await;
    assert_eq!(remaining_lines(lines).await, ["ERROR of another instance"]);
}

#[tokio::test]
async fn search_pages_back_across_nodes_and_names_a_silent_one() {
    let mut cluster = Cluster::start(3).await;
    deploy(&cluster.client(), "v1").await;
    for (at, text) in (1..).zip(["order a", "order b", "other", "order c"]) {
        cluster.nodes[at as usize % 2].logs.write(at % 2 + 1, at, text);
    }
    let request = LogsRequest { search: "ORDER".to_owned(), tail: 2, ..shop_request() };
    let mut lines = open_logs(&cluster, request.clone()).await;
    let until = lines.message().await.unwrap().unwrap().earlier;
    assert_eq!(remaining_lines(lines).await, ["order b", "order c"]);
    cluster.nodes[2].stop().await;
    let earlier = remaining_lines(open_logs(&cluster, LogsRequest { until, ..request.clone() }).await).await;
    assert!(
        earlier.len() == 2 && earlier[0] == "order a" && earlier[1].contains("logs on node node-3"),
        "{earlier:?}"
    );

    for (request, reason) in [
        (LogsRequest { since: "soon".to_owned(), ..request.clone() }, "is not a time"),
        (LogsRequest { search: "a\nb".to_owned(), ..request.clone() }, "several lines"),
        (LogsRequest { context: 101, ..request.clone() }, "limited to 100"),
        (LogsRequest { follow: true, until: "1h".to_owned(), ..request }, "has no end"),
    ] {
        let refusal = cluster.client().send(&request, Api::logs).await.unwrap_err().to_string();
        assert!(refusal.contains(reason), "{refusal}");
    }
}

#[tokio::test]
async fn followed_search_continues_its_past_without_repeating_it() {
    let cluster = Cluster::start(2).await;
    deploy(&cluster.client(), "v1").await;
    start_instance(&cluster, 0, 1).await;
    let now = wall_clock();
    cluster.nodes[0].logs.write(1, now - 2, "ERROR past");
    report_failure(&cluster, 1, now - 1);
    let mut lines =
        open_logs(&cluster, LogsRequest { follow: true, level: "error".to_owned(), ..shop_request() }).await;
    assert_eq!(next_line(&mut lines).await, "i1 node-1 ERROR past");
    assert_eq!(next_line(&mut lines).await, format!(" node-2 {}", failure_line(now - 1)));
    cluster.nodes[0].logs.write(1, now, "fine");
    cluster.nodes[0].logs.write(1, now, "ERROR new");
    assert_eq!(next_line(&mut lines).await, "i1 node-1 ERROR new");
    for _ in 0..2 {
        let at = wall_clock();
        report_failure(&cluster, 1, at);
        assert_eq!(next_line(&mut lines).await, format!(" node-2 {}", failure_line(at)));
    }
}

#[tokio::test]
async fn paths_are_added_up_over_the_nodes() {
    let cluster = Cluster::start(2).await;
    deploy(&cluster.client(), "v1").await;
    report_failure(&cluster, 0, wall_clock() - 7_200_000);
    (0..2).for_each(|node| report_failure(&cluster, node, wall_clock()));
    let (client, LogsRequest { project, environment, .. }) = (cluster.client(), shop_request());
    let request = GetPathsRequest { project, environment, ..GetPathsRequest::default() };
    for (since, until, failed) in [("", "", 2), ("3h", "", 3), ("3h", "1h", 1)] {
        let request = GetPathsRequest { since: since.to_owned(), until: until.to_owned(), ..request.clone() };
        let paths = client.send(&request, Api::get_paths).await.unwrap();
        let ([worst], slowest) = (&paths.most_failed[..], &paths.most_time[0]) else { panic!("{paths:?}") };
        assert_eq!(
            (&*worst.search, worst.release, worst.failed, worst.requests),
            ("POST /checkout ", Some(1), failed, 5 * failed)
        );
        assert_eq!((&*slowest.path, slowest.total_ms, slowest.mean_ms), ("GET /", 3_000 * failed, 1_500));
    }
    let refusal =
        client.send(&GetPathsRequest { release: Some(9), ..request }, Api::get_paths).await.unwrap_err();
    assert!(refusal.to_string().contains("there is no release r9"), "{refusal}");
}

#[tokio::test]
async fn followed_search_for_a_path_adds_new_tracebacks() {
    let cluster = Cluster::start(1).await;
    deploy(&cluster.client(), "v1").await;
    start_instance(&cluster, 0, 1).await;
    let mut lines = open_logs(
        &cluster,
        LogsRequest { follow: true, search: "POST /checkout ".to_owned(), ..shop_request() },
    )
    .await;
    for _ in 0..2 {
        let at = wall_clock();
        cluster.nodes[0].logs.write(1, at, "TypeError: no country");
        report_failure(&cluster, 0, at + 1);
        assert_eq!(next_line(&mut lines).await, "i1 node-1 TypeError: no country");
        assert_eq!(next_line(&mut lines).await, format!(" node-1 {}", failure_line(at + 1)));
    }
}

#[tokio::test]
async fn misspelled_process_is_not_an_empty_log() {
    let cluster = Cluster::start(1).await;
    deploy(&cluster.client(), "v1").await;
    start_instance(&cluster, 0, 1).await;
    let lines = open_logs(&cluster, LogsRequest { process: "wbe".to_owned(), ..shop_request() }).await;
    assert_eq!(
        remaining_lines(lines).await,
        ["temps: there is no process \"wbe\" now; the processes are release, web"]
    );
}
