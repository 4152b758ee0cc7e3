//! In-memory fakes of a node's components.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt, unfold};
use parking_lot::Mutex;
use temps_core::command::Reply;
use temps_core::history::{NodeSeries, Point, Resolution, Span, sum_by_minute};
use temps_core::model::{
    ClusterState, DeploymentId, EnvironmentId, Index, InstanceId, Millis, NodeId, ReleaseId, Traffic,
};
use temps_ledger::{Leadership, Ledger, LedgerError, MemoryLedger, Proposal};
use temps_logs::requests::PathRow;
use temps_logs::{Archive, Encoder, Limits, Origin, Page, Query};
use temps_wire::proto::{CommandInput, CommandOutput, InstanceLogLine, StartCommand};
use temps_wire::states::LogStream;
use tokio::sync::watch;

use crate::backends::{
    Artifacts, BuildLogs, Commands, FindImageError, Images, LogSource, Membership, MetricsHistory, Push,
    Repositories, ResolvedImage, StoredArtifact, UsageByInstance,
};

/// One node's view of the shared replicated log. Tests can disconnect the node.
pub(super) struct NodeLedger {
    node: NodeId,
    log: Arc<MemoryLedger>,
    leadership: watch::Sender<Leadership>,
    has_lost_quorum: AtomicBool,
    is_isolated: AtomicBool,
    hung_barriers: AtomicU64,
    clock_offset: AtomicU64,
}

impl NodeLedger {
    pub(super) fn new(node: NodeId, log: Arc<MemoryLedger>) -> Self {
        let leadership = watch::Sender::new(*log.leadership().borrow());
        Self {
            node,
            log,
            leadership,
            has_lost_quorum: AtomicBool::new(false),
            is_isolated: AtomicBool::new(false),
            hung_barriers: AtomicU64::new(0),
            clock_offset: AtomicU64::new(0),
        }
    }

    pub(super) fn lose_quorum(&self) {
        self.has_lost_quorum.store(true, Ordering::SeqCst);
        self.leadership.send_replace(Leadership { term: 1, leader: None });
    }

    pub(super) fn regain_quorum(&self) {
        self.has_lost_quorum.store(false, Ordering::SeqCst);
        self.leadership.send_replace(*self.log.leadership().borrow());
    }

    /// Simulates a leader that has not yet noticed the loss of its quorum, so read barriers hang.
    pub(super) fn isolate(&self) {
        self.is_isolated.store(true, Ordering::SeqCst);
    }

    pub(super) fn hung_barriers(&self) -> u64 {
        self.hung_barriers.load(Ordering::SeqCst)
    }

    pub(super) fn advance_clock(&self, millis: Millis) {
        self.clock_offset.fetch_add(millis, Ordering::SeqCst);
    }

    fn check_quorum(&self) -> Result<(), LedgerError> {
        let has_lost_quorum = self.has_lost_quorum.load(Ordering::SeqCst);
        if has_lost_quorum { Err(LedgerError::NoQuorum { reason: "cut off".to_owned() }) } else { Ok(()) }
    }
}

#[async_trait]
impl Ledger for NodeLedger {
    fn node(&self) -> NodeId {
        self.node
    }

    fn state(&self) -> Arc<ClusterState> {
        self.log.state()
    }

    fn changes(&self) -> watch::Receiver<Index> {
        self.log.changes()
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }

    async fn propose(&self, proposal: Proposal) -> Result<Reply, LedgerError> {
        self.check_quorum()?;
        self.log.propose(proposal).await
    }

    async fn barrier(&self) -> Result<Index, LedgerError> {
        self.check_quorum()?;
        if self.is_isolated.load(Ordering::SeqCst) {
            self.hung_barriers.fetch_add(1, Ordering::SeqCst);
            std::future::pending::<()>().await;
        }
        self.log.barrier().await
    }

    fn time_since_contact(&self) -> BTreeMap<NodeId, Duration> {
        BTreeMap::new()
    }

    fn now(&self) -> Millis {
        self.log.now() + self.clock_offset.load(Ordering::SeqCst)
    }
}

#[derive(Default)]
pub(super) struct FakeArtifacts {
    contents: Mutex<BTreeMap<String, Bytes>>,
    /// While a test holds this lock, opening a file hangs.
    pub(super) disk: tokio::sync::Mutex<()>,
}

#[async_trait]
impl Artifacts for FakeArtifacts {
    async fn has(&self, digest: &str) -> bool {
        self.contents.lock().contains_key(digest)
    }

    async fn open(&self, digest: &str, offset: u64) -> io::Result<StoredArtifact> {
        let content = self.contents.lock().get(digest).cloned().ok_or(io::ErrorKind::NotFound)?;
        let size = content.len() as u64;
        let remaining_bytes = content.slice(usize::try_from(offset).unwrap()..);
        Ok(StoredArtifact { bytes: size, content: Box::pin(io::Cursor::new(remaining_bytes)) })
    }

    fn open_file(&self, digest: &str) -> io::Result<std::fs::File> {
        drop(self.disk.blocking_lock());
        let mut file = tempfile::tempfile()?;
        io::Write::write_all(&mut file, self.contents.lock().get(digest).ok_or(io::ErrorKind::NotFound)?)?;
        Ok(file)
    }

    fn scratch_file(&self, _: u64) -> io::Result<std::fs::File> {
        tempfile::tempfile()
    }

    async fn store(
        &self,
        digest: &str,
        _: u64,
        content: BoxStream<'static, io::Result<Bytes>>,
    ) -> io::Result<()> {
        let chunks: Vec<Bytes> = content.try_collect().await?;
        self.contents.lock().insert(digest.to_owned(), chunks.concat().into());
        Ok(())
    }
}

/// Fake instance logs whose lines the test supplies.
pub(super) struct FakeLogs {
    lines: watch::Sender<Vec<InstanceLogLine>>,
    /// A real archive, which gets every line as one of the first environment and release.
    pub(super) archive: Archive,
    encoders: Mutex<BTreeMap<u64, Encoder>>,
    _dir: tempfile::TempDir,
}

impl Default for FakeLogs {
    fn default() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let archive = Archive::open(dir.path().to_owned(), Limits { keep: Millis::MAX, max_bytes: u64::MAX });
        Self { lines: watch::Sender::new(Vec::new()), archive, encoders: Mutex::default(), _dir: dir }
    }
}

impl FakeLogs {
    pub(super) fn write(&self, instance: u64, wall_ms: u64, text: &'static str) {
        self.write_to("out", instance, wall_ms, text);
    }

    pub(super) fn write_to(&self, stream: &str, instance: u64, wall_ms: u64, text: &'static str) {
        let line = InstanceLogLine {
            instance,
            wall_ms,
            stream: stream.to_owned(),
            text: Bytes::from_static(text.as_bytes()),
        };
        let mut encoders = self.encoders.lock();
        let encoder = encoders.entry(instance).or_default();
        encoder.push(wall_ms, LogStream::from_name(stream).unwrap(), true, text.as_bytes());
        let origin = Origin {
            instance: Some(InstanceId(instance)),
            release: Some(ReleaseId(1)),
            process: "web".to_owned(),
        };
        self.archive.append_output(EnvironmentId(1), &origin, &encoder.take().unwrap()).unwrap();
        self.lines.send_modify(|lines| lines.push(line));
    }
}

#[async_trait]
impl LogSource for FakeLogs {
    async fn search(&self, query: Query) -> io::Result<Page> {
        self.archive.search(&query, &<[u8]>::to_vec, 0, &|| false)
    }

    async fn count_paths(
        &self,
        environment: EnvironmentId,
        period: Range<Millis>,
    ) -> io::Result<Vec<PathRow>> {
        self.archive.count_paths(environment, period, &<[u8]>::to_vec, &|| false)
    }

    fn lines(
        &self,
        instances: Vec<InstanceId>,
        follow: bool,
        tail: u32,
    ) -> BoxStream<'static, InstanceLogLine> {
        let lines_rx = self.lines.subscribe();
        let existing_lines = lines_rx.borrow().clone();
        let mut backlog = Vec::new();
        for instance in &instances {
            let instance_lines: Vec<_> =
                existing_lines.iter().filter(|line| line.instance == instance.0).cloned().collect();
            backlog
                .extend(instance_lines[instance_lines.len().saturating_sub(tail as usize)..].iter().cloned());
        }
        let live_lines = unfold((lines_rx, existing_lines.len()), move |(mut lines_rx, mut position)| {
            let instances = instances.clone();
            async move {
                loop {
                    let next_line = lines_rx.borrow_and_update().get(position).cloned();
                    match next_line {
                        Some(line) => {
                            position += 1;
                            if instances.contains(&InstanceId(line.instance)) {
                                return Some((line, (lines_rx, position)));
                            }
                        }
                        None => lines_rx.changed().await.ok()?,
                    }
                }
            }
        });
        let backlog = stream::iter(backlog);
        if follow { backlog.chain(live_lines).boxed() } else { backlog.boxed() }
    }
}

/// Fake command runner: prints its node and the command, echoes its input, and exits with code 7.
pub(super) struct EchoRunner(pub(super) NodeId);

impl Commands for EchoRunner {
    fn run(
        &self,
        start: StartCommand,
        input: BoxStream<'static, CommandInput>,
    ) -> BoxStream<'static, Result<CommandOutput, String>> {
        let output = |text: Bytes| Ok(CommandOutput { stream: "out".to_owned(), text, exit_code: None });
        let instance_note = start.instance.map(|id| format!(" beside i{id}")).unwrap_or_default();
        let header = format!("{}{instance_note} {}: ", self.0, start.words.join(" "));
        let exit = CommandOutput { exit_code: Some(7), ..CommandOutput::default() };
        let echoed_input = input.map(move |input| output(input.typed));
        stream::iter([output(header.into())]).chain(echoed_input).chain(stream::iter([Ok(exit)])).boxed()
    }
}

impl Repositories for EchoRunner {
    fn receive(
        &self,
        push: Push,
        input: BoxStream<'static, Bytes>,
    ) -> BoxStream<'static, Result<CommandOutput, String>> {
        let output = |text: Bytes| Ok(CommandOutput { stream: "out".to_owned(), text, exit_code: None });
        let header = format!("{} {} {}\n", push.project, push.directory, push.token.0);
        stream::iter([output(header.into())]).chain(input.map(output)).boxed()
    }
}

/// Records membership changes.
#[derive(Default)]
pub(super) struct FakeMembership {
    /// The `yield_leadership` and `remove_member` calls, in order.
    pub(super) calls: Mutex<Vec<String>>,
    pub(super) members: Mutex<Vec<(NodeId, String)>>,
}

#[async_trait]
impl Membership for FakeMembership {
    async fn add_member(&self, node: NodeId, control: String) -> Result<(), String> {
        self.members.lock().push((node, control));
        Ok(())
    }

    async fn yield_leadership(&self, node: NodeId) -> Result<(), String> {
        self.calls.lock().push(format!("yield {node}"));
        Ok(())
    }

    async fn remove_member(&self, node: NodeId) -> Result<(), String> {
        self.calls.lock().push(format!("remove {node}"));
        Ok(())
    }
}

/// Fake build logs whose lines the test supplies.
pub(super) struct FakeBuildLogs {
    /// The lines of each build, and whether that build has finished.
    logs: watch::Sender<BTreeMap<DeploymentId, (Vec<InstanceLogLine>, bool)>>,
}

impl Default for FakeBuildLogs {
    fn default() -> Self {
        Self { logs: watch::Sender::new(BTreeMap::new()) }
    }
}

impl FakeBuildLogs {
    pub(super) fn write(&self, deployment: u64, wall_ms: u64, text: &'static str) {
        let line = InstanceLogLine {
            instance: 0,
            wall_ms,
            stream: "out".to_owned(),
            text: Bytes::from_static(text.as_bytes()),
        };
        self.logs.send_modify(|logs| logs.entry(DeploymentId(deployment)).or_default().0.push(line));
    }

    pub(super) fn finish(&self, deployment: u64) {
        self.logs.send_modify(|logs| logs.entry(DeploymentId(deployment)).or_default().1 = true);
    }
}

impl BuildLogs for FakeBuildLogs {
    fn lines(
        &self,
        deployment: DeploymentId,
        follow: bool,
        tail: u32,
    ) -> Option<BoxStream<'static, InstanceLogLine>> {
        let logs_rx = self.logs.subscribe();
        let existing_lines = logs_rx.borrow().get(&deployment)?.0.clone();
        let start_index = if tail == 0 { 0 } else { existing_lines.len().saturating_sub(tail as usize) };
        if !follow {
            return Some(stream::iter(existing_lines.into_iter().skip(start_index)).boxed());
        }
        let lines = unfold((logs_rx, start_index), move |(mut logs_rx, position)| async move {
            loop {
                let (next_line, is_finished) = {
                    let logs = logs_rx.borrow_and_update();
                    let (lines, is_finished) = &logs[&deployment];
                    (lines.get(position).cloned(), *is_finished)
                };
                match next_line {
                    Some(line) => return Some((line, (logs_rx, position + 1))),
                    None if is_finished => return None,
                    None => logs_rx.changed().await.ok()?,
                }
            }
        });
        Some(lines.boxed())
    }
}

/// Metrics history supplied by the test. Ignores the requested resolution.
#[derive(Default)]
pub(super) struct FakeHistory {
    pub(super) series: Mutex<BTreeMap<EnvironmentId, NodeSeries>>,
    pub(super) usage: Mutex<BTreeMap<EnvironmentId, UsageByInstance>>,
    /// If set, `series` never returns.
    pub(super) should_hang: AtomicBool,
}

#[async_trait]
impl MetricsHistory for FakeHistory {
    async fn series(&self, environment: EnvironmentId, span: Span) -> NodeSeries {
        if self.should_hang.load(Ordering::SeqCst) {
            std::future::pending::<()>().await;
        }
        fn retain_span<T>(points: &mut Vec<Point<T>>, span: Span) {
            points.retain(|point| (span.from..span.to).contains(&point.at));
        }
        let mut series = self.series.lock().get(&environment).cloned().unwrap_or_default();
        retain_span(&mut series.traffic, span);
        series.releases.values_mut().for_each(|points| retain_span(points, span));
        series
    }

    async fn usage(&self, environment: EnvironmentId, span: Span) -> UsageByInstance {
        let mut usage = self.usage.lock().get(&environment).cloned().unwrap_or_default();
        usage.values_mut().for_each(|points| points.retain(|p| (span.from..span.to).contains(&p.at)));
        usage
    }

    async fn traffic(&self, from: u64, to: u64) -> BTreeMap<EnvironmentId, Vec<Point<Traffic>>> {
        let environments: Vec<_> = self.series.lock().keys().copied().collect();
        let span = Span { from, to, step: Resolution::TenSeconds };
        let mut traffic = BTreeMap::new();
        for id in environments {
            traffic.insert(id, sum_by_minute(self.series(id, span).await.traffic));
        }
        traffic
    }
}

/// A fake container engine that returns a preset lookup result. If no result is set, it reports that the node
/// has no container runtime.
#[derive(Default)]
pub(super) struct FakeEngine {
    pub(super) result: Mutex<Option<Result<ResolvedImage, FindImageError>>>,
    /// The image reference and `pull` flag of each lookup so far.
    pub(super) lookups: Mutex<Vec<(String, bool)>>,
}

impl FakeEngine {
    pub(super) fn set_image(&self, id: &str, warning: &str) {
        let warning = Some(warning.to_owned()).filter(|warning| !warning.is_empty());
        *self.result.lock() =
            Some(Ok(ResolvedImage { id: id.to_owned(), has_external_name: Some(true), warning }));
    }

    pub(super) fn set_error(&self, error: FindImageError) {
        *self.result.lock() = Some(Err(error));
    }
}

#[async_trait]
impl Images for FakeEngine {
    async fn find(&self, reference: &str, pull: bool) -> Result<ResolvedImage, FindImageError> {
        self.lookups.lock().push((reference.to_owned(), pull));
        self.result.lock().clone().unwrap_or(Err(FindImageError::NoContainers))
    }

    async fn check_login(&self, _: &str, _: &temps_core::command::NewLogin) -> crate::backends::LoginCheck {
        crate::backends::LoginCheck::Accepted
    }
}

#[async_trait]
impl crate::backends::Volumes for FakeEngine {
    async fn list(&self, _: EnvironmentId) -> Option<Vec<String>> {
        None
    }
}
