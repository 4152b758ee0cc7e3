//! A cluster's state with the real planner, a clock that the test advances, and agents whose work takes no time.

use temps_core::apply::apply;
use temps_core::backups;
use temps_core::command::{
    AddressCommand, BackupCommand, Command, Entry, ImageReport, LOG_FORMAT, NewChannel, Observation,
};
use temps_core::model::{
    AddressMethod, Artifact, ArtifactKind, BackupTarget, ClusterState, DAY, DesiredState, Endpoint,
    EnvironmentId, Exit, Instance, Millis, NodeFacts, NodeId, ObservedState, ProcessSpec, Receiver, Redacted,
    RuntimeKind, SavedBackup, Source, Spec,
};
use temps_core::nodes::assignment::assignment;
use temps_core::plan::plan;
use temps_core::problems::{self, Clocks, Freshness, Problem, ProblemKind};
use temps_ledger::{Ledger, wall_clock};
use temps_schedule::next_time;

use crate::tests::cluster::{Cluster, artifact, digest};

pub(super) const MINUTE: Millis = 60_000;
/// The production environment of the project `shop`.
pub(super) const SHOP: EnvironmentId = EnvironmentId(1);
pub(super) const ADDRESS: &str = "127.0.0.1";
pub(super) const DESTINATION: &str = "offsite";
const TICK: Millis = 10_000;

#[derive(Clone)]
pub(super) struct World {
    pub(super) state: ClusterState,
    pub(super) now: Millis,
    /// How far entries are backdated. This replaces advancing the wall clock, because the API reads the real one.
    pub(super) age: Millis,
    pub(super) freshness: Freshness,
    pub(super) starts_instances: bool,
}

impl World {
    /// Returns three nodes with an application, a public address, backups and a notification channel.
    pub(super) async fn healthy(cluster: &Cluster) -> Self {
        // Give the nodes real addresses, because `temps doctor` connects to all of these ports.
        for node in &cluster.nodes {
            let [control_addr, edge_peer, edge_http] = [(); 3].map(|()| node.address.clone());
            let (node, version) = (node.identity.node, "1".into());
            cluster.write(Command::UpdateNode { node, control_addr, edge_peer, edge_http, version }).await;
        }
        let state = ClusterState::clone(&cluster.log.state());
        let mut world =
            Self { now: state.clock, state, age: 0, freshness: Freshness::Current, starts_instances: true };
        (1..=3).for_each(|node| world.report_facts(node, |_| {}));
        world.deploy("production", |_| {});
        world.add_address();
        world.add_backups();
        world.add_channel("team");
        world
    }

    #[track_caller]
    pub(super) fn write(&mut self, command: Command) {
        let (index, wall_time) = (self.state.index + 1, wall_clock() - self.age);
        let entry = Entry {
            version: LOG_FORMAT,
            clock: self.now,
            wall_time,
            key: None,
            actor: "test".into(),
            command,
        };
        apply(&mut self.state, index, &entry).result().unwrap();
    }

    pub(super) fn report(&mut self, node: NodeId, observation: Observation) {
        self.write(Command::Report { node, boot: 1, seq: self.state.index, observations: vec![observation] });
    }

    pub(super) fn report_facts(&mut self, node: u64, change: impl FnOnce(&mut NodeFacts)) {
        let mut facts = NodeFacts { runtime: Some(RuntimeKind::Docker), ..NodeFacts::default() };
        change(&mut facts);
        self.report(NodeId(node), Observation::Facts(facts));
    }

    pub(super) fn crash(&mut self, instance: &Instance) {
        self.report_instance(
            instance,
            ObservedState::Exited,
            Some(Exit { code: Some(1), ..Exit::default() }),
        );
    }

    pub(super) fn newest_instance(&self) -> Instance {
        self.state.instances.values().next_back().unwrap().clone()
    }

    pub(super) fn deploy(&mut self, environment: &str, change: impl FnOnce(&mut Spec)) {
        self.begin_deployment(environment, change);
        self.advance(3 * MINUTE);
    }

    pub(super) fn begin_deployment(&mut self, environment: &str, change: impl FnOnce(&mut Spec)) {
        let web = ProcessSpec { command: "./web".into(), http: true, instances: 2, ..ProcessSpec::default() };
        let mut spec = Spec { processes: [("web".to_owned(), web)].into(), ..Spec::default() };
        change(&mut spec);
        let context = artifact(&self.state.index.to_string());
        let source = Source::Build {
            context,
            dockerfile: "Dockerfile".into(),
            timeout: MINUTE,
            options: Default::default(),
        };
        let (project, environment) = ("shop".into(), environment.into());
        self.write(Command::Deploy {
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
        });
        self.finish_build();
    }

    pub(super) fn finish_build(&mut self) {
        self.settle();
        let (deployment, builder) =
            self.state.deployments.values().rev().find_map(|d| Some((d.id, d.builder?))).unwrap();
        let digest = digest(&format!("image {deployment}"));
        let kind =
            ArtifactKind::Image { id: format!("sha256:{digest}"), total_bytes: 1_000, architecture: None };
        let image = Artifact { digest: digest.clone(), bytes: 10, kind };
        self.report(builder, Observation::Built { deployment, image });
        for node in 1..=3 {
            self.report(NodeId(node), Observation::Artifact { digest: digest.clone(), stored: true });
        }
        self.advance(TICK);
    }

    pub(super) fn shop_image(&self) -> Artifact {
        self.state.release(self.state.environments[&SHOP].current).unwrap().artifact.clone().unwrap()
    }

    /// Saves the cluster's state and all images.
    pub(super) fn back_up(&mut self) {
        let located_at = self.state.backup_destinations[DESTINATION].located_at;
        let images: Vec<_> =
            self.state.releases.values().filter_map(|release| release.artifact.clone()).collect();
        for report in images.into_iter().map(ImageReport::Saved) {
            self.write(Command::Backups(BackupCommand::Images {
                name: DESTINATION.into(),
                located_at,
                report,
            }));
        }
        let contents = backups::contents(&self.state).map(Box::new);
        let outcome = Ok(SavedBackup { taken_at: wall_clock(), contents, ..SavedBackup::default() });
        self.write(Command::Backups(BackupCommand::Attempted { name: DESTINATION.into(), outcome }));
    }

    pub(super) fn add_channel(&mut self, name: &str) {
        self.write(Command::AddChannel(NewChannel {
            name: name.into(),
            receiver: Receiver::Webhook { host: "chat.invalid".into() },
            secret: Redacted("{}".into()),
            root_cert: None,
            projects: [].into(),
            topics: [].into(),
            allow_private: false,
        }));
    }

    pub(super) fn advance(&mut self, duration: Millis) {
        self.settle();
        for _ in 0..duration / TICK {
            self.now += TICK;
            self.settle();
        }
    }

    /// Advances the clock while the leader records problems.
    pub(super) fn record_for(&mut self, duration: Millis) {
        for _ in 0..duration / TICK {
            self.advance(TICK);
            if let Some(command) = problems::plan_records(&self.state, &self.clocks()) {
                self.write(command);
            }
        }
    }

    pub(super) fn clocks(&self) -> Clocks {
        Clocks { now: self.now, wall_now: wall_clock(), next_time }
    }

    pub(super) fn problems(&self) -> Vec<Problem> {
        problems::list(&self.state, &self.clocks(), self.freshness, &|_| true)
    }

    pub(super) fn problem(&self, kind: ProblemKind) -> Problem {
        let all = self.problems();
        all.iter()
            .find(|problem| problem.kind == kind)
            .unwrap_or_else(|| panic!("no {kind:?} in {all:?}"))
            .clone()
    }

    fn add_address(&mut self) {
        let name = "balancer.invalid";
        self.write(Command::Addresses(AddressCommand::Add {
            address: name.into(),
            method: AddressMethod::Balancer,
            basis: None,
        }));
        // Put a loopback address directly into the state, so that the probe of `temps doctor` stays on this
        // machine. The command would reject it.
        let mut address = self.state.addresses.remove(name).unwrap();
        address.nodes = [NodeId(1), NodeId(2)].into();
        self.state.addresses.insert(ADDRESS.into(), address);
    }

    fn add_backups(&mut self) {
        self.write(Command::SetRecoveryKey {
            recipient: format!("age1{}", "q".repeat(58)),
            verifier: digest("key"),
        });
        let target = BackupTarget::Bucket {
            endpoint: "https://storage.invalid".into(),
            bucket: "backups".into(),
            prefix: String::new(),
            region: "auto".into(),
            access_key: "key".into(),
            secret_key: Redacted("secret".into()),
        };
        let name = || DESTINATION.to_owned();
        self.write(Command::Backups(BackupCommand::AddDestination {
            name: name(),
            target,
            interval: DAY,
            is_write_only: false,
        }));
        self.back_up();
        self.back_up();
    }

    /// Runs the planner and the agents until they have nothing to do.
    fn settle(&mut self) {
        for _ in 0..200 {
            let (revision, actions) = (self.state.revision, plan(&self.state, self.now).actions);
            let is_idle = actions.is_empty();
            if !is_idle {
                self.write(Command::Plan { revision, actions });
            }
            for node in self.state.up_nodes().map(|node| node.id).collect::<Vec<_>>() {
                self.run_agent(node);
            }
            if is_idle && self.state.revision == revision {
                return;
            }
        }
        panic!("the cluster does not settle: {:?}", plan(&self.state, self.now).actions);
    }

    fn run_agent(&mut self, node: NodeId) {
        if assignment(&self.state, node).awaited_index.is_some() {
            self.report(node, Observation::Applied { index: self.state.index });
        }
        for instance in self.state.instances_on(node).cloned().collect::<Vec<_>>() {
            match (instance.desired, instance.observed) {
                (DesiredState::Run, ObservedState::Pending) if self.starts_instances => {
                    self.report_instance(&instance, ObservedState::Ready, None);
                }
                (DesiredState::Drain, _) if !instance.drained => {
                    self.report(node, Observation::Drained { instance: instance.id });
                }
                (DesiredState::Stop, observed) if observed != ObservedState::Gone => {
                    let exit = instance.exit.clone().unwrap_or(Exit { requested: true, ..Exit::default() });
                    self.report_instance(&instance, ObservedState::Gone, Some(exit));
                }
                _ => {}
            }
        }
    }

    fn report_instance(&mut self, instance: &Instance, observed: ObservedState, exit: Option<Exit>) {
        let address = self.state.nodes[&instance.node].edge_http.clone();
        let observation = Observation::Instance {
            instance: instance.id,
            observed,
            endpoint: exit.is_none().then(|| Endpoint { address, incarnation: "1".into() }),
            attempts: 1,
            last_check: None,
            log_tail: Vec::new(),
            exit,
        };
        self.report(instance.node, observation);
    }
}
