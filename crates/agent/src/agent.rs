//! The node agent, which runs until the server shuts down. Instances keep running after the agent stops.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use temps_core::model::InstanceId;
use temps_core::nodes::assignment::InstanceTask;
use temps_ledger::Ledger;
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use crate::archive::LogArchive;
use crate::files;
use crate::health::failed_checks::FailedChecks;
use crate::logs::{LogLine, Start, Until};
use crate::options::AgentOptions;
use crate::reconciler::{Reconciler, release_mtime};
use crate::runtime::exec::{Exec, ExecTarget};
use crate::runtime::{InstanceJob, Runtime};
use crate::secrets::InstanceSecrets;
use crate::store::Store;
use crate::view::LocalView;

/// Interval at which the agent reconciles even without events, to handle timeouts.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(250);

/// Reconciles the instances on one node with the node's assignment.
pub struct Agent {
    options: AgentOptions,
    view: watch::Sender<LocalView>,
    has_reported: watch::Sender<bool>,
    failed_checks: Arc<FailedChecks>,
    archive: LogArchive,
}

impl Agent {
    /// Creates the agent and its data directory. Starts nothing.
    ///
    /// # Errors
    /// Fails if the data directory is unusable.
    pub fn new(options: AgentOptions) -> io::Result<Self> {
        files::create_private_dir(&options.data_dir)?;
        Ok(Self {
            failed_checks: Arc::new(FailedChecks::open(
                options.data_dir.join("failed-checks"),
                Arc::clone(&options.archive),
            )?),
            archive: LogArchive::new(&options),
            options,
            view: watch::Sender::new(LocalView::default()),
            has_reported: watch::Sender::new(false),
        })
    }

    /// Subscribes to the local view of this node's instances. The view updates immediately and needs no
    /// quorum.
    #[must_use]
    pub fn local_view(&self) -> watch::Receiver<LocalView> {
        self.view.subscribe()
    }

    /// Becomes true once the node has reported what happened to its instances while the server was down.
    #[must_use]
    pub fn has_reported(&self) -> watch::Receiver<bool> {
        self.has_reported.subscribe()
    }

    /// Returns a handle for reading instance logs. The handle stays valid while the agent runs.
    #[must_use]
    pub fn logs(&self) -> InstanceLogs {
        InstanceLogs {
            secrets: InstanceSecrets::new(&self.options),
            failed_checks: Arc::clone(&self.failed_checks),
        }
    }

    /// Returns a handle for the archive of logs, which the caller must run.
    #[must_use]
    pub fn archive(&self) -> LogArchive {
        self.archive.clone()
    }

    /// Returns a handle for running interactive commands. The handle stays valid while the agent runs.
    #[must_use]
    pub fn commands(&self) -> CommandRunner {
        let AgentOptions { runtime, store, ledger, .. } = &self.options;
        CommandRunner { runtime: Arc::clone(runtime), store: Arc::clone(store), ledger: Arc::clone(ledger) }
    }

    /// Reconciles the node with its assignment until `shutdown` is cancelled, then stops the agent's
    /// background tasks. Instances keep running.
    pub async fn run(self, shutdown: CancellationToken) {
        let mut ledger_changes = self.options.ledger.changes();
        let mut leadership = self.options.ledger.leadership();
        let mut last_leadership = *leadership.borrow_and_update();
        let mut store_changes = self.options.store.subscribe();
        let mut edge_updates = self.options.edge.clone();
        let (mut reconciler, mut events) = Reconciler::new(self.options, self.view, self.failed_checks);
        let mut tick = tokio::time::interval(RECONCILE_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        reconciler.initialize();
        loop {
            // A closed channel only disables its own `select!` branch, so the loop keeps ticking.
            tokio::select! {
                () = shutdown.cancelled() => return reconciler.shutdown().await,
                Ok(()) = ledger_changes.changed() => {}
                Ok(()) = leadership.changed() => {
                    let current_leadership = *leadership.borrow_and_update();
                    if current_leadership != last_leadership {
                        last_leadership = current_leadership;
                        reconciler.request_barrier();
                    }
                }
                Ok(()) = edge_updates.changed() => {}
                Ok(()) = store_changes.changed() => {}
                Some(event) = events.recv() => reconciler.handle_event(event),
                _ = tick.tick() => {}
            }
            while let Ok(event) = events.try_recv() {
                reconciler.handle_event(event);
            }
            reconciler.reconcile();
            if reconciler.has_reported_everything() {
                self.has_reported.send_replace(true);
            }
        }
    }
}

/// Reads logs of this node's instances, with their secrets masked.
#[derive(Clone)]
pub struct InstanceLogs {
    secrets: InstanceSecrets,
    failed_checks: Arc<FailedChecks>,
}

impl InstanceLogs {
    /// Streams the last `tail` log lines of an instance, and keeps following the log if `until` is
    /// `Until::Exited`. The stream is empty if the instance is not on this node.
    ///
    /// If a response to a failed health check is stored, the stream begins with that response, even if it is
    /// newer than the log lines. The stored response is omitted if `tail` is 0.
    pub fn lines(
        &self,
        instance: InstanceId,
        tail: usize,
        until: Until,
    ) -> BoxStream<'static, io::Result<LogLine>> {
        let failed_check =
            if tail > 0 { self.failed_checks.stored_lines(instance) } else { stream::empty().boxed() };
        let output = self.secrets.logs(instance, Start::Tail(tail), until);
        if until == Until::Now {
            return failed_check.chain(output).boxed();
        }
        // End the merged stream when the instance's output ends. A `None` item is appended to the output to
        // mark its end.
        let output = output.map(Some).chain(stream::iter([None]));
        let new_lines = self.failed_checks.new_lines(instance);
        let lines = async move {
            let stored: Vec<_> = failed_check.collect().await;
            // A response that is recorded while the stream starts comes from both sources.
            let stored_at = stored.iter().flatten().next().map(|line| line.at);
            let new_lines = new_lines.try_filter(move |line| std::future::ready(Some(line.at) != stored_at));
            let merged = stream::select(output, new_lines.map(Some));
            stream::iter(stored).chain(merged.scan((), |_, line| std::future::ready(line)))
        };
        stream::once(lines).flatten().boxed()
    }
}

/// Runs interactive commands on this node. Their output is not masked: the caller can read the secrets anyway,
/// and a dump must arrive unchanged.
#[derive(Clone)]
pub struct CommandRunner {
    runtime: Arc<dyn Runtime>,
    store: Arc<Store>,
    ledger: Arc<dyn Ledger>,
}

impl CommandRunner {
    /// Runs a command in an existing instance until it exits or the client disconnects.
    ///
    /// # Errors
    /// Returns a user-facing message if the command cannot run.
    pub async fn exec_in_instance(&self, instance: InstanceId, exec: Exec) -> Result<(), String> {
        self.runtime.exec(ExecTarget::Instance(instance), exec).await
    }

    /// Runs a standalone command with the same environment that an instance of `task` would have.
    ///
    /// # Errors
    /// Returns a user-facing message if the command cannot run.
    pub async fn exec_standalone(&self, task: InstanceTask, exec: Exec) -> Result<(), String> {
        if !self.store.has(&task.artifact.digest) {
            return Err("this node no longer has the release's artifact; try again".to_owned());
        }
        let artifact_path = self.store.path(&task.artifact.digest);
        let state = self.ledger.state();
        let mtime = release_mtime(&state, task.instance.release);
        let node_name = state.node_name(self.ledger.node());
        let job = InstanceJob { task, node_name, artifact_path, mtime };
        self.runtime.exec(ExecTarget::OneOff(&job), exec).await
    }
}
