use crate::apply::apply;
use crate::command::{Action, Command, Entry, LOG_FORMAT, NewNode, Observation, Rejection, Resource};
use crate::model::{
    Artifact, ClusterState, DesiredState, Endpoint, InstanceId, NodeId, ObservedState, Phase, ProcessSpec,
    Source, Spec,
};
use crate::nodes::assignment::assignment;
use crate::plan::plan;
use crate::routing::table::Route;
use crate::routing::table_builder::routes;

mod addresses;
mod backups;
mod builders;
mod database_limits;
mod databases;
mod derived;
mod drains;
mod early_start;
mod jobs;
mod lifecycle;
mod machines;
mod memory;
mod migrations;
mod outages;
mod panics;
mod prepare;
mod previews;
mod reach;
mod reasons;
mod recovery;
mod schema;
mod smoke_test;
mod strategies;
mod takeover;
mod traffic;
mod volumes;
mod workers;

/// A three-node test cluster whose agents act immediately, one observation at a time.
pub(crate) struct Cluster {
    state: ClusterState,
    now: u64,
    seq: u64,
    /// The log format of the entries that the test writes.
    format: u16,
}

fn new_node(n: u64) -> NewNode {
    NewNode {
        name: format!("n{n}"),
        control_addr: String::new(),
        edge_peer: format!("10.0.0.{n}:7401"),
        edge_http: String::new(),
        version: String::new(),
        fingerprint: format!("f{n}"),
        token_hash: (n > 1).then(|| "j".to_owned()),
    }
}

impl Cluster {
    /// Returns the first route in the first node's routing table.
    fn route(&self) -> Route {
        routes(&self.state, NodeId(1)).routes.iter().next().unwrap().clone()
    }

    pub(crate) fn into_state(self) -> ClusterState {
        self.state
    }

    fn new() -> Self {
        let mut cluster = Self { state: ClusterState::default(), now: 1_000, seq: 0, format: LOG_FORMAT };
        cluster.write(Command::Init { domain: "localhost".to_owned(), token_hash: "aa".to_owned() });
        cluster.write(Command::CreateJoinToken { hash: "j".to_owned(), ttl: 9_000, uses: 2 });
        for n in 1..=3 {
            cluster.write(Command::AddNode(new_node(n)));
        }
        cluster
    }

    fn write(&mut self, command: Command) {
        self.try_write(command).unwrap();
    }

    fn try_write(&mut self, command: Command) -> Result<Resource, Rejection> {
        let (clock, wall_time) = (self.now, self.now);
        let entry =
            Entry { version: self.format, clock, wall_time, key: None, actor: "ann".to_owned(), command };
        let index = self.state.index + 1;
        apply(&mut self.state, index, &entry).result()
    }

    fn deploy(&mut self, digest: char) {
        self.deploy_with(bundle(digest), web_spec(3));
    }

    fn deploy_with(&mut self, source: Source, spec: Spec) {
        self.write(deploy_command("shop", source, spec));
    }

    /// Runs the planner and applies its plans until a plan is empty. Returns descriptions of all applied
    /// actions.
    fn plan(&mut self) -> Vec<String> {
        let mut descriptions = Vec::new();
        loop {
            let actions = plan(&self.state, self.now).actions;
            if actions.is_empty() {
                return descriptions;
            }
            descriptions.extend(actions.iter().filter_map(describe_action));
            self.write(Command::Plan { revision: self.state.revision, actions });
        }
    }

    fn observe(&mut self, node: NodeId, observation: Observation) {
        self.seq += 1;
        self.write(Command::Report { node, boot: 1, seq: self.seq, observations: vec![observation] });
    }

    fn report_ready(&mut self, id: u64) {
        self.report_state(id, ObservedState::Ready);
    }

    fn report_state(&mut self, id: u64, observed: ObservedState) {
        let instance = InstanceId(id);
        let node = self.state.instances[&instance].node;
        let endpoint = Some(Endpoint { address: format!("127.0.0.1:{id}"), incarnation: "1".to_owned() });
        let observation = Observation::Instance {
            instance,
            observed,
            endpoint,
            attempts: 2,
            last_check: Some("answered 503".to_owned()),
            log_tail: if observed == ObservedState::Unready {
                vec!["no database".to_owned()]
            } else {
                Vec::new()
            },
            exit: None,
        };
        self.observe(node, observation);
    }

    /// Makes every edge acknowledge the newest routing table.
    fn ack_routing_tables(&mut self) {
        for node in 1..=3 {
            if assignment(&self.state, NodeId(node)).awaited_index.is_some() {
                self.observe(NodeId(node), Observation::Applied { index: self.state.index });
            }
        }
    }

    fn serving_ids(&self) -> Vec<u64> {
        self.state.instances.values().filter(|i| i.is_serving()).map(|i| i.id.0).collect()
    }
}

fn deploy_command(project: &str, source: Source, spec: Spec) -> Command {
    deploy_command_in(project, "production", source, spec)
}

fn deploy_command_in(project: &str, environment: &str, source: Source, spec: Spec) -> Command {
    let (project, environment) = (project.to_owned(), environment.to_owned());
    Command::Deploy {
        project,
        environment,
        source,
        spec,
        supersede: false,
        upload_time: None,
        build_of: None,
        turn: None,
        no_rollback: false,
        basis: None,
    }
}

fn web_spec(instances: u32) -> Spec {
    let web = ProcessSpec { command: "./web".to_owned(), http: true, instances, ..ProcessSpec::default() };
    Spec { processes: [("web".to_owned(), web)].into(), ..Spec::default() }
}

fn bundle(digest: char) -> Source {
    Source::Bundle { bundle: Artifact::bundle(digest.to_string().repeat(64), 1) }
}

fn describe_action(action: &Action) -> Option<String> {
    match action {
        Action::Start { slot, node, .. } => Some(format!("start {slot} on {node}")),
        Action::StartSmokeTest { instance } => Some(format!("test {instance}")),
        Action::Admit { instance } => Some(format!("admit {instance}")),
        Action::Drain { instance, .. } => Some(format!("drain {instance}")),
        Action::Stop { instance, .. } => Some(format!("stop {instance}")),
        Action::Revert { .. } => Some("revert".to_owned()),
        Action::Fail { .. } => Some("fail".to_owned()),
        Action::End { phase, .. } => Some(phase.as_str().to_owned()),
        Action::Build { node, .. } => Some(format!("build on {node}")),
        Action::RunReleaseCommand { node, .. } => Some(format!("release command on {node}")),
        Action::StartJob { job, release, node, .. } => Some(format!("job {job} of {release} on {node}")),
        Action::Proceed { .. } => Some("proceed".to_owned()),
        Action::DeleteEnvironment { .. } => Some("forget".to_owned()),
        Action::Sleep { .. } => Some("sleep".to_owned()),
        Action::Expire { .. } => Some("expire".to_owned()),
        Action::ExpireArchive { .. } => Some("expire archive".to_owned()),
        Action::Rebalance { instance } => Some(format!("rebalance {instance}")),
        Action::Begin { .. }
        | Action::Judge { .. }
        | Action::Excuse { .. }
        | Action::Retarget { .. }
        | Action::RecordWait { .. }
        | Action::Advance { .. }
        | Action::Hold { .. }
        | Action::Watch { .. }
        | Action::RequestFinalReports { .. }
        | Action::CloseReleaseCommand { .. }
        | Action::ReportDegraded { .. }
        | Action::Database { .. }
        | Action::ReportOverdue { .. }
        | Action::ReportRecovered { .. } => None,
    }
}

pub(crate) fn with_first_release() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.deploy('a');
    assert_eq!(cluster.plan(), ["start 0 on n1", "start 1 on n2", "start 2 on n3"]);
    for id in 1..=3 {
        cluster.report_ready(id);
    }
    assert_eq!(cluster.plan(), ["admit i1", "admit i2", "admit i3"]);
    cluster.ack_routing_tables();
    assert_eq!(cluster.plan(), [""; 0]);
    cluster.now += 120_000;
    assert_eq!(cluster.plan(), ["succeeded"]);
    cluster
}

/// Returns a cluster in mid-rollout: the first new instance is serving, and the first old instance has just
/// started draining.
fn with_first_drain() -> Cluster {
    let mut cluster = with_first_release();
    cluster.deploy('b');
    cluster.plan();
    cluster.report_ready(4);
    cluster.plan();
    cluster.ack_routing_tables();
    assert_eq!(cluster.plan(), ["drain i1"]);
    cluster
}

#[test]
fn rolling_deploy_replaces_instances_one_at_a_time() {
    let mut cluster = with_first_release();
    cluster.deploy('b');
    for (old, new, node) in [(1, 4, 1), (2, 5, 2), (3, 6, 3)] {
        assert_eq!(cluster.plan(), [format!("start {} on n{node}", new - 4)]);
        assert_eq!(cluster.plan(), [""; 0], "nothing happens until the new instance is healthy");
        cluster.report_ready(new);
        assert_eq!(cluster.plan(), [format!("admit i{new}")]);
        assert_eq!(cluster.serving_ids().len(), 4);
        assert_eq!(cluster.plan(), [""; 0], "the old instance stays until every edge routes to the new one");
        cluster.ack_routing_tables();
        assert_eq!(cluster.plan(), [format!("drain i{old}")]);
        cluster.observe(NodeId(node), Observation::Drained { instance: InstanceId(old) });
        assert_eq!(cluster.plan(), [""; 0], "an edge may still route to the old instance");
        cluster.ack_routing_tables();
        cluster.observe(NodeId(node), Observation::Drained { instance: InstanceId(old) });
        assert_eq!(cluster.plan(), [format!("stop i{old}")]);
        cluster.report_state(old, ObservedState::Gone);
    }
    cluster.plan();
    cluster.now += 120_000;
    assert_eq!(cluster.plan(), ["succeeded"]);
    assert_eq!(cluster.serving_ids(), [4, 5, 6]);
}

#[test]
fn drain_ends_at_timeout() {
    let mut cluster = with_first_drain();
    for in_flight in [12, 0] {
        cluster.observe(NodeId(1), Observation::Draining { instance: InstanceId(1), in_flight });
    }
    let lines: Vec<_> = cluster.state.events.values().map(|e| e.kind.describe()).collect();
    let drain_lines = lines.iter().filter(|l| l.contains("draining")).collect::<Vec<_>>();
    assert_eq!(
        drain_lines,
        ["Old container draining (12 active connections)"],
        "only the first report emits an event"
    );
    cluster.now += 5_000;
    cluster.ack_routing_tables();
    let wake_at = plan(&cluster.state, cluster.now).wake_at;
    assert_eq!(
        wake_at,
        Some(cluster.now + 30_000),
        "the drain timeout starts once every edge has the new routing table"
    );
    cluster.now += 29_999;
    assert_eq!(cluster.plan(), [""; 0]);
    cluster.now += 1;
    assert_eq!(cluster.plan(), ["stop i1"]);
}

#[test]
fn slow_drain_does_not_roll_back_healthy_release() {
    let mut spec = web_spec(2);
    spec.deploy.drain_timeout = 2 * spec.deploy.deadline;
    let mut cluster = Cluster::new();
    cluster.deploy_with(bundle('a'), spec.clone());
    cluster.plan();
    for id in [1, 2] {
        cluster.report_ready(id);
    }
    cluster.settle();
    cluster.deploy_with(bundle('b'), spec.clone());
    cluster.plan();
    for (old, new) in [(2, 3), (1, 4)] {
        cluster.report_ready(new);
        cluster.plan();
        cluster.ack_routing_tables();
        assert_eq!(cluster.plan(), [format!("drain i{old}")]);
        cluster.ack_routing_tables();
        cluster.now += spec.deploy.drain_timeout - 1;
        assert_eq!(cluster.plan(), [""; 0], "the instance gets the full drain timeout");
        cluster.now += 1;
        assert_eq!(cluster.plan(), [format!("stop i{old}")]);
        cluster.report_removed(old);
        cluster.plan();
        // The deadline restarts for the next instance.
        cluster.now += spec.deploy.deadline - 1;
        assert!(!cluster.plan().contains(&"revert".to_owned()));
    }
    cluster.now += 120_000;
    cluster.plan();
    assert_eq!(cluster.serving_ids(), [3, 4]);
}

#[test]
fn unhealthy_new_instance_rolls_back_and_keeps_old_instances() {
    let mut cluster = with_first_release();
    cluster.deploy('b');
    cluster.plan();
    cluster.report_state(4, ObservedState::Unready);
    assert_eq!(cluster.plan(), ["revert", "stop i4"]);
    cluster.report_state(4, ObservedState::Gone);
    assert_eq!(cluster.plan(), ["rolled_back"]);
    assert_eq!(cluster.serving_ids(), [1, 2, 3]);
    let cause = cluster.state.deployments.values().next_back().unwrap().cause.as_ref().unwrap();
    assert_eq!(cause.describe(), "health check of i4 on n1 failed 3 times; last result: answered 503");
    assert_eq!(cause.log_tail(), ["no database"]);
}

#[test]
fn replaces_instance_of_lost_node_and_drains_surplus_on_return() {
    let mut cluster = with_first_release();
    cluster.write(Command::Liveness { lost: vec![NodeId(2)], returned: vec![] });
    assert_eq!(cluster.plan(), ["start 1 on n1"]);
    cluster.report_ready(4);
    cluster.plan();
    for node in [1, 3] {
        cluster.observe(NodeId(node), Observation::Applied { index: cluster.state.index });
    }
    assert_eq!(cluster.plan(), [""; 0]);
    cluster.write(Command::Liveness { lost: vec![], returned: vec![NodeId(2)] });
    cluster.ack_routing_tables();
    let actions = cluster.plan();
    assert!(matches!(&actions[..], [action] if action.starts_with("drain")), "{actions:?}");
}

#[test]
fn returning_node_gets_full_drain_timeout() {
    let mut cluster = with_first_drain();
    cluster.write(Command::Liveness { lost: vec![NodeId(1)], returned: vec![] });
    cluster.plan();
    cluster.now += 3_600_000;
    cluster.write(Command::Liveness { lost: vec![], returned: vec![NodeId(1)] });
    assert!(
        !cluster.plan().contains(&"stop i1".to_owned()),
        "the node's edge kept routing to the instance while it was lost"
    );
    cluster.ack_routing_tables();
    cluster.now += 29_999;
    assert!(!cluster.plan().contains(&"stop i1".to_owned()));
    cluster.now += 1;
    assert!(cluster.plan().contains(&"stop i1".to_owned()));
}

#[test]
fn routes_to_unhealthy_instances_only_if_none_is_healthy() {
    let mut cluster = with_first_release();
    let backend_list = |cluster: &Cluster| {
        let route = cluster.route();
        route.backends.iter().map(|c| (c.node.0, c.weight)).collect::<Vec<_>>()
    };
    assert_eq!(cluster.route().hosts, ["shop.localhost"]);
    assert_eq!(backend_list(&cluster), [(1, 1), (2, 1), (3, 1)]);
    cluster.report_state(2, ObservedState::Unready);
    assert_eq!(backend_list(&cluster), [(1, 1), (3, 1)]);
    cluster.report_state(1, ObservedState::Unready);
    cluster.report_state(3, ObservedState::Unready);
    assert_eq!(backend_list(&cluster), [(1, 1), (2, 1), (3, 1)], "unhealthy instances are the fallback");
    let local_targets = cluster.route().local_targets;
    assert_eq!(local_targets.iter().map(|t| t.draining).collect::<Vec<_>>(), [false]);
}

#[test]
fn draining_instance_still_serves_forwarded_requests() {
    let mut cluster = with_first_drain();
    assert_eq!(cluster.state.instances[&InstanceId(1)].desired, DesiredState::Drain);
    let route = cluster.route();
    assert!(route.backends.iter().all(|c| c.node != NodeId(1) || c.release.0 == 2));
    let drain_flags: Vec<_> = route.local_targets.iter().map(|t| (t.instance.0, t.draining)).collect();
    assert_eq!(drain_flags, [(1, true), (4, false)]);
    cluster.ack_routing_tables();
    let route = cluster.route();
    let remaining_ids: Vec<_> = route.local_targets.iter().map(|t| t.instance.0).collect();
    assert_eq!(remaining_ids, [4], "the instance is removed once every live edge has the new table");
    assert_eq!(cluster.state.deployments.values().next_back().unwrap().phase, Phase::Stepping);
}

#[test]
fn silent_node_of_an_old_instance_does_not_fail_the_release() {
    let mut cluster = with_first_drain();
    let deadline = cluster.state.instances.values().find_map(|i| i.drain_deadline).unwrap();
    cluster.state.deployments.update_where(|d| d.phase.is_active(), |d| d.deadline = Some(deadline));
    cluster.now = deadline + Spec::default().deploy.stop_grace + 15_000;
    assert!(!cluster.plan().contains(&"revert".to_owned()));
    cluster.now += 60_000;
    assert!(cluster.plan().contains(&"revert".to_owned()));
}
