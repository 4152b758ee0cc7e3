use std::collections::BTreeMap;

use super::{MAX_IDEMPOTENCY_KEYS, apply};
use crate::command::{
    Action, Command, Entry, LOG_FORMAT, NewNode, Observation, Outcome, Rejection, Reply, Resource,
};
use crate::model::{
    Artifact, ClusterState, DeploymentId, Exit, InstanceId, Maintenance, NodeId, ObservedState, Phase,
    ProcessSpec, Redacted, Source, Spec, Variables, Verdict,
};
use crate::nodes::assignment::{Assignment, AssignmentUpdater, assignment};
use crate::routing::table_builder::TableBuilder;

mod access;
mod archives;
mod audit;
mod audit_retention;
mod cluster_domain;
mod commits;
mod containers;
mod domains;
mod format_switch;
mod isolation;
mod lifecycle;
mod nodes;
mod notify;
mod previews;
mod prune;
mod pushed_refs;
mod recovery;
mod removal;
mod route_options;
mod second_factor;
mod secrets;
mod settings;
mod shared_certificates;
mod shared_domains;

#[derive(Clone, Default)]
struct Cluster {
    state: ClusterState,
    clock: u64,
    /// Routing tables and assignments computed for the first node.
    table_builder: TableBuilder,
    assignment_updater: AssignmentUpdater,
    assignment: Assignment,
}

impl Cluster {
    fn new() -> Self {
        let (table_builder, assignment_updater) =
            (TableBuilder::new(NodeId(1)), AssignmentUpdater::new(NodeId(1)));
        let mut cluster = Self { clock: 1_000, table_builder, assignment_updater, ..Self::default() };
        cluster.write_ok(Command::Init { domain: "localhost".to_owned(), token_hash: "aa".to_owned() });
        cluster.write_ok(Command::AddNode(new_node("n1", None)));
        cluster.observe(1, Observation::Artifact { digest: "a".repeat(64), stored: true });
        cluster.observe(2, Observation::Artifact { digest: "b".repeat(64), stored: true });
        cluster
    }

    fn write_with_key(&mut self, key: Option<&str>, command: Command) -> Reply {
        let entry = Entry {
            version: LOG_FORMAT,
            clock: self.clock,
            wall_time: self.clock,
            key: key.map(str::to_owned),
            actor: "ann".to_owned(),
            command,
        };
        let index = self.state.index + 1;
        let reply = apply(&mut self.state, index, &entry);
        self.assignment_updater.update(&mut self.assignment, &self.state);
        assert_eq!(self.assignment, assignment(&self.state, NodeId(1)), "after {:?}", entry.command);
        reply
    }

    fn write(&mut self, command: Command) -> Reply {
        self.write_with_key(None, command)
    }

    fn write_ok(&mut self, command: Command) -> Resource {
        self.write(command).result().unwrap()
    }

    fn write_err(&mut self, command: Command) -> String {
        self.write(command).result().unwrap_err().to_string()
    }

    fn observe(&mut self, seq: u64, observation: Observation) -> Reply {
        self.write(Command::Report { node: NodeId(1), boot: 1, seq, observations: vec![observation] })
    }

    fn apply_action(&mut self, action: Action) {
        self.write_ok(Command::Plan { revision: self.state.revision, actions: vec![action] });
    }

    /// Runs the command and lets its deployment succeed immediately.
    fn succeed(&mut self, command: Command) -> DeploymentId {
        let Resource::Deployment(deployment) = self.write_ok(command) else { panic!("no deployment") };
        self.apply_action(Action::Begin { deployment });
        let release = self.state.deployments[&deployment].to;
        self.apply_action(Action::Judge { release, verdict: Verdict::Good, cause: None });
        self.apply_action(Action::End { deployment, phase: Phase::Succeeded });
        deployment
    }
}

fn new_node(name: &str, token: Option<&str>) -> NewNode {
    NewNode {
        name: name.to_owned(),
        control_addr: "127.0.0.1:7400".to_owned(),
        edge_peer: "127.0.0.1:7401".to_owned(),
        edge_http: "127.0.0.1:80".to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        fingerprint: format!("f-{name}"),
        token_hash: token.map(str::to_owned),
    }
}

fn spec() -> Spec {
    let mut spec = Spec::default();
    let web = ProcessSpec { command: "./web".to_owned(), http: true, instances: 3, ..ProcessSpec::default() };
    spec.processes.insert("web".to_owned(), web);
    spec
}

fn deploy(digest: char, spec: Spec) -> Command {
    Command::Deploy {
        project: "shop".to_owned(),
        environment: "production".to_owned(),
        source: Source::Bundle { bundle: Artifact::bundle(digest.to_string().repeat(64), 1_200_000) },
        spec,
        supersede: false,
        upload_time: None,
        build_of: None,
        turn: None,
        no_rollback: false,
        basis: None,
    }
}

fn rollback(to: Option<u64>) -> Command {
    Command::Rollback {
        project: "shop".to_owned(),
        environment: "production".to_owned(),
        to: to.map(DeploymentId),
        secrets: None,
        basis: None,
    }
}

#[test]
fn repeated_idempotency_key_returns_first_reply() {
    let mut cluster = Cluster::new();
    let first_reply = cluster.write_with_key(Some("k1"), deploy('a', spec()));
    let second_reply = cluster.write_with_key(Some("k1"), deploy('b', spec()));
    assert_eq!(first_reply, second_reply);
    assert_eq!(cluster.state.deployments.len(), 1);
    for n in 0..=MAX_IDEMPOTENCY_KEYS {
        cluster.write_with_key(Some(&format!("x{n}")), Command::CreateProject { name: "shop".to_owned() });
    }
    assert_eq!(cluster.state.replies.len(), MAX_IDEMPOTENCY_KEYS, "the reply cache is bounded");
}

#[test]
fn identical_deploy_is_a_no_op() {
    let mut cluster = Cluster::new();
    let first = cluster.succeed(deploy('a', spec()));
    let reply = cluster.write(deploy('a', spec()));
    assert_eq!(reply.outcome, Outcome::NoChange(Resource::Deployment(first)));
    let variables = Variables::from([("COLOUR".to_owned(), Redacted("blue".to_owned()))]);
    let (project, environment) = ("shop".to_owned(), "production".to_owned());
    cluster.write_ok(Command::SetVariables { project, environment, set: variables, remove: vec![] });
    assert!(
        matches!(cluster.write(deploy('a', spec())).outcome, Outcome::Done(_)),
        "changed variables create a new release"
    );
}

#[test]
fn rollback_picks_last_different_successful_release() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.write_err(rollback(None)), r#"there is no project "shop""#);
    let first = cluster.succeed(deploy('a', spec()));
    assert!(cluster.write_err(rollback(None)).ends_with("deployments it can roll back to: none"));
    let second_id = cluster.succeed(deploy('b', spec()));
    let Resource::Deployment(failed_id) = cluster.write_ok(deploy('c', spec())) else { panic!() };
    cluster.apply_action(Action::Begin { deployment: failed_id });
    cluster.apply_action(Action::End { deployment: failed_id, phase: Phase::RolledBack });

    let reason = cluster.write_err(rollback(Some(failed_id.0)));
    assert_eq!(
        reason,
        format!("shop production cannot roll back to {failed_id}; deployments it can roll back to: {first}")
    );
    let rollback_id = cluster.succeed(rollback(None));
    let release_of = |id: DeploymentId| cluster.state.deployments[&id].to;
    assert_eq!(release_of(rollback_id), release_of(first));
    assert_eq!(
        cluster.write(rollback(Some(rollback_id.0))).outcome,
        Outcome::NoChange(Resource::Deployment(rollback_id))
    );
    let roll_forward_id = cluster.succeed(rollback(Some(second_id.0)));
    assert_eq!(cluster.state.deployments[&roll_forward_id].to, cluster.state.deployments[&second_id].to);
}

#[test]
fn rollback_undoes_unfinished_deployment_and_is_idempotent() {
    let mut cluster = Cluster::new();
    cluster.succeed(deploy('a', spec()));
    let current_id = cluster.succeed(deploy('b', spec()));
    let release_of = |cluster: &Cluster, resource| {
        let Resource::Deployment(id) = resource else { panic!("{resource:?}") };
        cluster.state.deployments[&id].to
    };
    for started in [false, true] {
        let Resource::Deployment(unwanted_id) = cluster.write_ok(deploy('c', spec())) else { panic!() };
        if started {
            cluster.apply_action(Action::Begin { deployment: unwanted_id });
        }
        let first_rollback = cluster.write_ok(rollback(None));
        assert_eq!(
            release_of(&cluster, first_rollback),
            release_of(&cluster, Resource::Deployment(current_id)),
            "started: {started}"
        );
        assert_eq!(cluster.write_ok(rollback(None)), first_rollback);
        assert_eq!(cluster.write_ok(rollback(Some(current_id.0))), first_rollback);
    }
    assert_eq!(cluster.state.deployments.len(), 6);
}

#[test]
fn rejects_rollback_when_no_node_stores_the_artifact() {
    let mut cluster = Cluster::new();
    cluster.succeed(deploy('a', spec()));
    cluster.succeed(deploy('b', spec()));
    cluster.observe(3, Observation::Artifact { digest: "a".repeat(64), stored: false });
    assert!(cluster.write_err(rollback(Some(1))).contains("roll back to: none"));
}

#[test]
fn new_deployment_supersedes_queued_and_waits_for_running() {
    let mut cluster = Cluster::new();
    let Resource::Deployment(running_id) = cluster.write_ok(deploy('a', spec())) else { panic!() };
    cluster.apply_action(Action::Begin { deployment: running_id });
    let Resource::Deployment(queued_id) = cluster.write_ok(deploy('b', spec())) else { panic!() };
    cluster.apply_action(Action::Begin { deployment: queued_id });
    assert_eq!(
        cluster.state.deployments[&queued_id].phase,
        Phase::Queued,
        "only one deployment runs at a time"
    );
    cluster.write_ok(deploy('c', spec()));
    let phases: Vec<_> = cluster.state.deployments.values().map(|d| d.phase).collect();
    assert_eq!(phases, [Phase::Stepping, Phase::Superseded, Phase::Queued]);
}

#[test]
fn cancel_accepts_only_unfinished_deployments() {
    let mut cluster = Cluster::new();
    let finished_id = cluster.succeed(deploy('a', spec()));
    let reason = cluster.write_err(Command::Cancel { deployment: finished_id, basis: None });
    assert!(reason.contains("has ended (succeeded)") && reason.contains("rollback"), "{reason}");
    let Resource::Deployment(running_id) = cluster.write_ok(deploy('b', spec())) else { panic!() };
    cluster.apply_action(Action::Begin { deployment: running_id });
    cluster.write_ok(Command::Cancel { deployment: running_id, basis: None });
    assert_eq!(cluster.state.deployments[&running_id].cancelled_by.as_deref(), Some("ann"));
    assert_eq!(
        cluster.write_err(Command::Cancel { deployment: DeploymentId(99), basis: None }),
        "there is no deployment #99"
    );
}

#[test]
fn rejects_plan_based_on_stale_revision() {
    let mut cluster = Cluster::new();
    let revision = cluster.state.revision;
    let Resource::Deployment(deployment) = cluster.write_ok(deploy('a', spec())) else { panic!() };
    let reply = cluster.write(Command::Plan { revision, actions: vec![Action::Begin { deployment }] });
    assert!(matches!(reply.result(), Err(Rejection::Stale { .. })));
    assert_eq!(cluster.state.deployments[&deployment].phase, Phase::Queued);
}

#[test]
fn ignores_stale_and_duplicate_reports() {
    let mut cluster = Cluster::new();
    let Resource::Deployment(deployment) = cluster.write_ok(deploy('a', spec())) else { panic!() };
    cluster.apply_action(Action::Begin { deployment });
    let release = cluster.state.deployments[&deployment].to;
    let environment = cluster.state.deployments[&deployment].environment;
    let (process, node) = ("web".to_owned(), NodeId(1));
    cluster.apply_action(Action::Start {
        environment,
        deployment: Some(deployment),
        release,
        process,
        slot: 0,
        node,
        reason: None,
    });
    let observation = |observed, exit: Option<Exit>| Observation::Instance {
        instance: InstanceId(1),
        observed,
        endpoint: None,
        attempts: 1,
        last_check: None,
        log_tail: Vec::new(),
        exit,
    };
    cluster.observe(10, observation(ObservedState::Ready, None));
    cluster.observe(9, observation(ObservedState::Starting, None));
    assert_eq!(
        cluster.state.instances[&InstanceId(1)].observed,
        ObservedState::Ready,
        "an older report is ignored"
    );
    let crash = Exit { code: Some(1), ..Exit::default() };
    cluster.observe(11, observation(ObservedState::Exited, Some(crash.clone())));
    cluster.observe(12, observation(ObservedState::Exited, Some(crash)));
    cluster.observe(13, observation(ObservedState::Ready, None));
    assert_eq!(
        cluster.state.instances[&InstanceId(1)].observed,
        ObservedState::Exited,
        "an exited instance stays exited"
    );
    assert_eq!(cluster.state.deployments[&deployment].crashes, 1, "a crash is counted once");
    let bad_report = Command::Report {
        node: NodeId(7),
        boot: 1,
        seq: 1,
        observations: vec![observation(ObservedState::Gone, None)],
    };
    assert_eq!(cluster.write_err(bad_report), "there is no node n7");
}

#[test]
fn join_tokens_expire_and_are_used_up() {
    let mut cluster = Cluster::new();
    let join_command = |name, token| Command::AddNode(new_node(name, token));
    assert!(cluster.write_err(join_command("n2", None)).starts_with("a join token is required"));
    assert!(cluster.write_err(join_command("n2", Some("zz"))).starts_with("the join token is unknown"));
    cluster.write_ok(Command::CreateJoinToken { hash: "j".to_owned(), ttl: 1_000, uses: 1 });
    assert_eq!(cluster.write_ok(join_command("n2", Some("j"))), Resource::Node(NodeId(2)));
    assert_eq!(
        cluster.write_ok(join_command("n2", Some("j"))),
        Resource::Node(NodeId(2)),
        "the same node may retry its join"
    );
    assert!(cluster.write_err(join_command("n3", Some("j"))).starts_with("the join token was already used"));
    cluster.write_ok(Command::CreateJoinToken { hash: "k".to_owned(), ttl: 1_000, uses: 1 });
    cluster.clock += 1_000;
    assert!(cluster.write_err(join_command("n3", Some("k"))).starts_with("the join token has expired"));
}

#[test]
fn two_environments_cannot_claim_one_domain() {
    let mut cluster = Cluster::new();
    let mut domain_spec = spec();
    domain_spec.routes.domains = vec!["shop.test".to_owned()];
    cluster.write_ok(deploy('a', domain_spec.clone()));
    let Command::Deploy { source, .. } = deploy('b', spec()) else { panic!() };
    let blog_deploy = Command::Deploy {
        project: "blog".to_owned(),
        environment: "production".to_owned(),
        source,
        spec: domain_spec,
        supersede: false,
        upload_time: None,
        build_of: None,
        turn: None,
        no_rollback: false,
        basis: None,
    };
    let reason = cluster.write_err(blog_deploy);
    assert!(reason.starts_with(r#"the domain "shop.test" belongs to project "shop""#), "{reason}");
    assert!(cluster.state.project("blog").is_none(), "a refusal changes nothing");
}

#[test]
fn rejects_invalid_spec_with_a_reason() {
    type Mutation = fn(&mut Spec);
    let cases: [(&str, Mutation); 9] = [
        ("a release needs at least one process", |s| s.processes = [].into()),
        ("must have 1 to 1000 instances, not 0", |s| web_mut(s).instances = 0),
        ("needs a command", |s| " ".clone_into(&mut web_mut(s).command)),
        ("only one process", |s| {
            let copy = web_mut(s).clone();
            s.processes.insert("api".to_owned(), copy);
        }),
        ("cannot both be 0", |s| s.deploy.max_surge = 0),
        ("no release could succeed", |s| s.health.start_period = 3_600_000),
        ("health.path must start with /", |s| s.health.path = "up".to_owned()),
        (r#"must be written "a.test""#, |s| s.routes.domains = vec!["A.test.".to_owned()]),
        ("NUL byte", |s| {
            s.variables.insert("A".to_owned(), Redacted("\0".to_owned()));
        }),
    ];
    for (expected, mutate) in cases {
        let mut cluster = Cluster::new();
        let mut bad_spec = spec();
        mutate(&mut bad_spec);
        let reason = cluster.write_err(deploy('a', bad_spec));
        assert!(reason.contains(expected), "{reason:?} should say {expected:?}");
        assert!(cluster.state.projects.is_empty());
    }
}

fn web_mut(spec: &mut Spec) -> &mut ProcessSpec {
    spec.processes.get_mut("web").unwrap()
}

#[test]
fn scaling_needs_a_known_process() {
    let mut cluster = Cluster::new();
    let scale = |process: &str, n| Command::Scale {
        project: "shop".to_owned(),
        environment: "production".to_owned(),
        instances: BTreeMap::from([(process.to_owned(), n)]),
    };
    cluster.succeed(deploy('a', spec()));
    assert_eq!(cluster.write_err(scale("api", 2)), r#"there is no process "api"; the processes are: web"#);
    cluster.write_ok(scale("web", 5));
    let environment = cluster.state.environment("shop", "production").unwrap();
    assert_eq!(cluster.state.desired_count(environment, &spec(), "web"), 5);
    assert!(matches!(cluster.write(scale("web", 5)).outcome, Outcome::NoChange(_)));
}

#[test]
fn maintenance_mode_appears_in_routes_and_events() {
    let mut cluster = Cluster::new();
    let enable_command = |message: Option<&str>, retry_after| Command::SetMaintenance {
        project: "shop".to_owned(),
        environment: "production".to_owned(),
        on: Some(Maintenance { message: message.map(str::to_owned), retry_after }),
        basis: None,
    };
    let disable_command = || Command::SetMaintenance {
        project: "shop".to_owned(),
        environment: "production".to_owned(),
        on: None,
        basis: None,
    };
    assert_eq!(cluster.write_err(enable_command(None, 60)), r#"there is no project "shop""#);
    cluster.succeed(deploy('a', spec()));
    let long_message = "x".repeat(501);
    for message in ["", " ", "a\nb", "\u{7f}", long_message.as_str()] {
        assert!(
            cluster.write_err(enable_command(Some(message), 60)).starts_with("the message must be 1 to 500")
        );
    }
    for seconds in [0, 86_401] {
        assert!(cluster.write_err(enable_command(None, seconds)).contains("must be 1 to 86400 seconds"));
    }
    let in_maintenance = |cluster: &Cluster| {
        crate::routing::table_builder::routes(&cluster.state, NodeId(1))
            .routes
            .iter()
            .any(|r| r.maintenance.is_some())
    };
    assert!(!in_maintenance(&cluster));

    let revision = cluster.state.revision;
    let message = "\u{e4}".repeat(500);
    cluster.write_ok(enable_command(Some(&message), 60));
    assert!(in_maintenance(&cluster));
    assert_eq!(cluster.state.revision, revision + 1);
    assert!(matches!(cluster.write(enable_command(Some(&message), 60)).outcome, Outcome::NoChange(_)));
    cluster.write_ok(disable_command());
    assert!(!in_maintenance(&cluster));
    assert!(matches!(cluster.write(disable_command()).outcome, Outcome::NoChange(_)));
    let lines: Vec<_> = cluster.state.events.values().rev().take(2).map(|e| e.kind.describe()).collect();
    assert_eq!(
        lines,
        ["Maintenance ended by ann", "Maintenance started by ann: requests now get a 503 response"]
    );
}

#[test]
fn clock_is_monotonic_and_newer_log_formats_are_rejected() {
    let mut cluster = Cluster::new();
    cluster.clock = 500;
    cluster.write_ok(Command::CreateProject { name: "late".to_owned() });
    assert_eq!(cluster.state.clock, 1_000);
    let entry = Entry {
        version: LOG_FORMAT + 1,
        clock: 2_000,
        wall_time: 0,
        key: None,
        actor: String::new(),
        command: Command::CreateProject { name: "x".to_owned() },
    };
    let reply = apply(&mut cluster.state, 99, &entry);
    assert!(matches!(reply.outcome, Outcome::Rejected(Rejection::Invalid { .. })));
    assert!(cluster.state.project("x").is_none());
}
