//! Assembles a node: opens its components, wires them together and spawns their tasks.

use std::sync::Arc;

use anyhow::Result;
use temps_agent::store::Store;
use temps_agent::{Agent, AgentOptions};
use temps_api::ApiContext;
use temps_control::{
    AddressMover, BackupEncoder, BackupSaver, CertificateManager, DailyBackups, Duty, JobTimer,
    LivenessMonitor, Notifier, PathSource, PathWatcher, ProblemReporter, QuorumAlarm, RepositoryWatcher,
    Scheduler, VolumeTimer,
};
use temps_core::model::{ClusterState, NodeId};
use temps_core::routing::table::EdgeReport;
use temps_databases::DatabaseServer;
use temps_git::{GitCaches, GitFetcher};
use temps_history::History;
use temps_identity::resolver::SniCertificates;
use temps_identity::seal::Seal;
use temps_identity::{ClusterCa, NodeIdentity};
use temps_ledger::{Ledger, wall_clock};
use temps_logs::{Archive, Limits};
use temps_offsite::{ImageSaver, ImageSources, PackageSaver};
use temps_raft::{GrpcTransport, OpenOptions, RaftLedger, SnapshotSettings, StoreKey};
use temps_volumes::VolumeNode;
use temps_wire::backup::Backup;
use temps_wire::peers::Peers;
use temps_wire::serve::serve;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tracing::error;

use super::adapters::commands::CommandAdapter;
use super::adapters::{ArtifactAdapter, HistoryAdapter, LogAdapter, MembershipAdapter, PeerFetcher};
use super::membership::{enrollment, recovery, removal};
use super::tasks::Tasks;
use super::{StartMode, authorities, domain, edge, expiry, publish, runtime};
use crate::config::Config;

/// A node's core components, on which all other components depend.
pub(crate) struct Node {
    pub(super) config: Config,
    pub(super) identity: Arc<NodeIdentity>,
    pub(super) peers: Peers,
    pub(super) ledger: RaftLedger,
    runtime: runtime::SelectedRuntime,
    boot: u64,
    sockets: EdgeSockets,
}

/// Named listening sockets that the edge inherits from a service manager.
pub(super) type EdgeSockets = Arc<Vec<(String, std::net::TcpListener)>>;

impl Node {
    pub(super) async fn open(
        config: Config,
        identity: Arc<NodeIdentity>,
        runtime: runtime::SelectedRuntime,
        boot: u64,
        sockets: EdgeSockets,
    ) -> Result<Self> {
        let peers = Peers::new(&identity);
        let ledger = RaftLedger::open(OpenOptions {
            key: StoreKey::derive(&identity.key_pem),
            node: identity.node,
            address: config.advertise_addr.clone(),
            data_dir: config.data_dir.clone(),
            timings: config.timings,
            snapshots: SnapshotSettings::default(),
            transport: Arc::new(GrpcTransport::new(peers.clone())),
            applier: super::failed_entry::applier(Arc::clone(&identity)),
        })
        .await?;
        Ok(Self { config, identity, peers, ledger, runtime, boot, sockets })
    }

    /// Stops the node's tasks and the ledger. The edge and instances keep running.
    pub(super) async fn close(&self, tasks: Tasks) {
        tasks.stop().await;
        self.ledger.shutdown().await;
    }

    /// Stops everything on this node, including the edge and instances. Called after the node was removed
    /// from the cluster.
    pub(super) async fn stop_after_removal(&self, tasks: Tasks) -> Result<()> {
        error!("this node was removed from its cluster; stopping its edge and all instances");
        removal::record_removal(&self.config.data_dir)?;
        removal::linger_for_commit(&self.ledger).await;
        self.close(tasks).await;
        Err(removal::stop_node(&self.config, &self.identity, &self.runtime).await)
    }

    pub(super) fn id(&self) -> NodeId {
        self.identity.node
    }

    pub(super) async fn start(
        &self,
        listener: TcpListener,
        (link, fingerprint): (temps_edge::Link, u64),
        start_mode: &StartMode,
    ) -> Result<Tasks> {
        let ledger: Arc<dyn Ledger> = Arc::new(self.ledger.clone());
        let link = Arc::new(link);
        let pid_file = self.config.data_dir.join("edge.pid");
        let store = Arc::new(Store::open(temps_edge::EdgeConfig::artifacts_dir(&self.config.data_dir))?);
        let components = runtime::open(
            &self.config,
            &self.identity,
            &self.runtime,
            Arc::clone(&store),
            Arc::clone(&ledger),
        )
        .await?;
        let runtime = Arc::clone(&components.runtime);
        let image_sources = ImageSources {
            ledger: Arc::clone(&ledger),
            store: Arc::clone(&store),
            peers: Arc::new(PeerFetcher::new(Arc::clone(&ledger), self.peers.clone(), Arc::clone(&store))),
        };
        let agent = Agent::new(AgentOptions {
            archive: Arc::new(open_archive(&self.config)?),
            ledger: Arc::clone(&ledger),
            data_dir: self.config.data_dir.clone(),
            runtime: components.runtime,
            builder: components.builder,
            store: Arc::clone(&store),
            fetch: Arc::clone(&image_sources.peers),
            edge: link.reports(),
            boot: self.boot,
            labels: self.config.labels.clone(),
            public_ips: self.config.edge_public_ips.clone(),
            disk_paths: components.disk_paths,
            lease: self.config.lease,
            seal: Seal::from_identity(&self.identity),
        })?;
        let local_view = agent.local_view();
        let history = Arc::new(History::open(self.config.data_dir.join("history"))?);
        let repositories =
            GitCaches::new(&self.config.data_dir, self.config.advertise_addr.clone(), Arc::clone(&ledger))?;
        let context = ApiContext {
            ledger: Arc::clone(&ledger),
            identity: Arc::clone(&self.identity),
            peers: self.peers.clone(),
            membership: Arc::new(MembershipAdapter(self.ledger.clone())),
            artifacts: Arc::new(ArtifactAdapter(store)),
            logs: Arc::new(LogAdapter(agent.logs(), agent.archive())),
            commands: Arc::new(CommandAdapter { commands: agent.commands(), ledger: Arc::clone(&ledger) }),
            repositories: Arc::new(repositories.clone()),
            push_tokens: Arc::default(),
            build_logs: components.build_logs,
            images: components.images,
            volumes: components.volumes,
            engine_check: components.engine_check,
            database_image: temps_databases::build_context,
            trusted_proxies: self.config.edge_trusted_proxies.iter().map(ToString::to_string).collect(),
            uploads: Arc::default(),
            history: Arc::new(HistoryAdapter(Arc::clone(&history))),
            followers: Arc::default(),
            sign_in_limiter: Arc::default(),
            pending_sign_outs: Arc::default(),
            refusals: Arc::default(),
            edge: link.reports(),
            has_reported: agent.has_reported(),
            has_quorum: None,
        };
        let commands = Arc::clone(&context.commands);
        let fetcher = Arc::new(GitFetcher::new(repositories.clone(), context.clone()));
        let api = temps_api::routes(context.clone());
        let paths = path_source(context.clone());
        let volume_node = Arc::new(VolumeNode {
            ledger: Arc::clone(&ledger),
            peers: self.peers.clone(),
            data_dir: self.config.data_dir.clone(),
            cluster: runtime::cluster_id(&self.identity)?,
            seal: Seal::from_identity(&self.identity),
            engine: components.volume_engine,
        });
        let peer_routes = self.ledger.routes().merge(temps_volumes::peer_routes(Arc::clone(&volume_node)));
        let routes = temps_api::guard(Routes::from(api.into_axum_router().merge(peer_routes)), &context);

        let mut tasks = Tasks::default();
        let cert_resolver = Arc::new(SniCertificates::default());
        cert_resolver.set_authorities(&self.identity, &authorities::load(&self.config.data_dir));
        let identity = Arc::clone(&self.identity);
        let api_resolver = Arc::clone(&cert_resolver);
        tasks.spawn_fallible(|shutdown| async move {
            Ok(serve(listener, &identity, api_resolver, routes, shutdown.cancelled_owned()).await?)
        });
        tasks.spawn(|shutdown| temps_api::log_audit_entries(Arc::clone(&ledger), shutdown));
        let webhook_socket = temps_edge::EdgeConfig::webhook_socket_path(&self.config.data_dir);
        tasks.spawn_endless(temps_api::serve_webhooks(webhook_socket, context));
        tasks.spawn_fallible(|shutdown| sync_peer_keys(Arc::clone(&ledger), self.peers.clone(), shutdown));
        enrollment::bootstrap_cluster(self, start_mode).await?;
        tasks.spawn_fallible(|shutdown| enrollment::ensure_membership(self, start_mode, shutdown));
        // Everything below changes the cluster or this machine, which only the rules of a supported format may decide.
        tasks.hold_until(super::old_format::wait_for_switch(Arc::clone(&ledger)));
        tasks.spawn_endless(self.ledger.clone().reconcile_members());
        if let Some(configured) = self.config.domain.clone() {
            tasks.spawn_endless(domain::warn_if_ignored(Arc::clone(&ledger), configured));
        }

        tasks.spawn_fallible(|shutdown| edge::write_pid_file(link.reports(), pid_file, shutdown));
        tasks.spawn_fallible(|shutdown| edge::replace_if_outdated(Arc::clone(&link), fingerprint, shutdown));
        tasks.spawn_endless(edge::monitor(Arc::clone(&ledger), link.reports(), fingerprint));
        let history_ledger = Arc::clone(&ledger);
        let on_flush = move |result| _ = history_ledger.tasks().record("the saving of metrics", result);
        tasks.spawn(|shutdown| Arc::clone(&history).run(link.reports(), on_flush, shutdown));
        let record_usage =
            move |environment, instance, usage, at| history.record_usage(environment, instance, usage, at);
        tasks.spawn_endless(temps_agent::host::usage::run_sampler(
            Arc::clone(&ledger),
            Arc::clone(&runtime),
            record_usage,
        ));
        tasks.spawn_endless(temps_agent::log_blocked_ports(Arc::clone(&ledger)));

        let seal = Seal::from_identity(&self.identity);
        let reports = link.reports();
        let tls = publish::TlsContext {
            identity: Arc::clone(&self.identity),
            seal: seal.clone(),
            resolver: cert_resolver,
            data_dir: self.config.data_dir.clone(),
        };
        tasks.spawn_fallible(|shutdown| {
            publish::publish_routing_tables(
                self.id(),
                Arc::clone(&ledger),
                link,
                tls,
                local_view,
                runtime,
                shutdown,
            )
        });
        let (archive, socket) =
            (agent.archive(), temps_edge::EdgeConfig::requests_socket_path(&self.config.data_dir));
        tasks.spawn(|shutdown| archive.run(socket, shutdown));
        tasks.spawn(|shutdown| agent.run(shutdown));
        tasks.spawn(|shutdown| repositories.run(shutdown));
        if !recovery::is_trial(&self.config.data_dir) {
            tasks.spawn(|shutdown| temps_volumes::run(volume_node, shutdown));
            tasks.spawn_endless(super::old_pools::reset_sessions(Arc::clone(&ledger), commands));
            tasks.spawn(|shutdown| PathWatcher::new(Arc::clone(&ledger), paths).run(shutdown));
            let databases = DatabaseServer::new(ledger);
            tasks.spawn_endless(databases.run(self.config.data_dir.clone()));
            self.spawn_controllers(&mut tasks, seal, reports, fetcher, image_sources)?;
        }
        Ok(tasks)
    }

    /// Spawns the tasks that modify the cluster or contact external systems. Skipped when a backup is
    /// restored with `--trial`.
    fn spawn_controllers(
        &self,
        tasks: &mut Tasks,
        seal: Seal,
        edge: watch::Receiver<EdgeReport>,
        fetcher: Arc<GitFetcher>,
        image_sources: ImageSources,
    ) -> Result<()> {
        let ledger = || -> Arc<dyn Ledger> { Arc::new(self.ledger.clone()) };
        let Config { data_dir, lease, .. } = &self.config;
        let cluster_id = self.identity.ca_fingerprint()?.to_string();
        let ca = self.identity.ca();
        let encoder: BackupEncoder = Arc::new(move |state| encode_backup(&ca, state));

        // These tasks run on every node.
        let is_listening_on = edge::listens_on_ip_predicate(&self.config, &self.sockets);
        tasks.spawn_endless(temps_agent::host::addresses::serve(ledger(), data_dir.clone(), is_listening_on));
        tasks.spawn(|shutdown| {
            QuorumAlarm::new(ledger(), seal.clone(), cluster_id.clone(), *lease).run(shutdown)
        });
        tasks
            .spawn_endless(DailyBackups::new(ledger(), Arc::clone(&encoder), data_dir.join("backups")).run());
        tasks.spawn_endless(expiry::announce(ledger(), Arc::clone(&self.identity)));
        tasks.spawn_endless(temps_control::report_task_failures(ledger()));

        // These tasks are idle unless this node is the leader.
        tasks.spawn(|shutdown| Scheduler::new(ledger()).run(shutdown));
        tasks.spawn(|shutdown| LivenessMonitor::new(ledger(), *lease).run(shutdown));
        tasks.spawn(|shutdown| CertificateManager::new(ledger(), seal.clone()).run(shutdown));
        tasks.spawn(|shutdown| RepositoryWatcher::new(ledger(), seal.clone(), fetcher).run(shutdown));
        tasks.spawn(|shutdown| AddressMover::new(ledger(), seal.clone(), edge).run(shutdown));
        tasks.spawn(|shutdown| ImageSaver::new(image_sources, seal.clone()).run(shutdown));
        tasks.spawn(|shutdown| {
            PackageSaver::new(ledger(), seal.clone(), data_dir.join("package")).run(shutdown)
        });
        tasks.spawn(|shutdown| Notifier::new(ledger(), seal, cluster_id).run(shutdown));
        tasks.spawn(|shutdown| ProblemReporter::new(ledger()).run(shutdown));
        tasks.spawn(|shutdown| JobTimer::new(ledger()).run(shutdown));
        tasks.spawn(|shutdown| VolumeTimer::new(ledger()).run(shutdown));
        let short_id = runtime::cluster_id(&self.identity)?;
        tasks.spawn(|shutdown| BackupSaver::new(ledger(), encoder, short_id).run(shutdown));
        Ok(())
    }
}

fn open_archive(config: &Config) -> Result<Archive> {
    let max_bytes = temps_agent::store::disk_size(&config.data_dir)? / 100 * config.log_disk_percent;
    Ok(Archive::open(Archive::dir_in(&config.data_dir), Limits { keep: config.log_keep, max_bytes }))
}

fn path_source(context: ApiContext) -> PathSource {
    Box::new(move |environment, period| {
        let context = context.clone();
        Box::pin(async move { temps_api::count_paths(&context, environment, period).await.0 })
    })
}

fn encode_backup(ca: &ClusterCa, state: &ClusterState) -> Result<Vec<u8>, String> {
    Backup::new(ca.clone(), state.clone(), wall_clock())
        .write_with_recovery_key()
        .map_err(|error| error.to_string())
}

/// Keeps `peers` in sync with the cluster state, so that connections only accept the registered node keys.
async fn sync_peer_keys(ledger: Arc<dyn Ledger>, peers: Peers, shutdown: CancellationToken) -> Result<()> {
    let mut changes = ledger.changes();
    loop {
        changes.mark_unchanged();
        peers.update_keys(&ledger.state());
        tokio::select! {
            () = shutdown.cancelled() => return Ok(()),
            changed = changes.changed() => changed?,
        }
    }
}
