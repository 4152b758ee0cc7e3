//! The receiving side of `git push`. The refs are in the replicated log and not in a repository, so the server
//! speaks git's push protocol itself. Git stores the objects, and the hook deploys them.

mod advertisement;
mod objects;
mod packets;
mod request;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use temps_api::backends::{Push, PushStage, Repositories};
use temps_core::command::{Command, RefChanges, RefTarget};
use temps_core::model::DeploymentId;
use temps_core::pushed_refs;
use temps_ledger::Proposal;
use temps_project::git::FILES_REF_PREFIX;
use temps_wire::proto::CommandOutput;
use tokio::io::AsyncReadExt;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use crate::GitCaches;
use crate::protocol::{PUSH_FILE, PushReport, RefOutcome};
use crate::workspace::Workspace;
use packets::{Band, FLUSH, PacketReader};
use request::PushRequest;

/// Number of output chunks buffered for a slow client.
const OUTPUT_QUEUE_LEN: usize = 16;
/// Maximum number of refs in one log entry. On a busy node, processing an entry with thousands of refs could
/// take longer than the leader's lease.
const REFS_PER_ENTRY: usize = 250;
const CHUNK_BYTES: usize = 32 * 1024;
/// Interval between empty packets, which keep proxies from closing a quiet connection.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

type OutputSender = mpsc::Sender<Result<CommandOutput, String>>;

/// A push whose commands have been read.
struct Session<'a> {
    caches: &'a GitCaches,
    push: &'a Push,
    request: PushRequest,
    output: &'a OutputSender,
}

impl Repositories for GitCaches {
    fn receive(
        &self,
        push: Push,
        input: BoxStream<'static, Bytes>,
    ) -> BoxStream<'static, Result<CommandOutput, String>> {
        let (tx, rx) = mpsc::channel(OUTPUT_QUEUE_LEN);
        let caches = self.clone();
        let task = AbortOnDropHandle::new(tokio::spawn(async move {
            let result = receive(&caches, &push, input, &tx).await;
            let final_output =
                result.map(|()| CommandOutput { exit_code: Some(0), ..CommandOutput::default() });
            // Ignore send errors, because the client may have disconnected.
            let _ = tx.send(final_output).await;
        }));
        stream::unfold((rx, task), async |(mut rx, task)| Some((rx.recv().await?, (rx, task)))).boxed()
    }
}

async fn receive(
    caches: &GitCaches,
    push: &Push,
    input: BoxStream<'static, Bytes>,
    output: &OutputSender,
) -> Result<(), String> {
    // The workspace keeps the advertised objects in the cache.
    let mut workspace = None;
    if push.stage != PushStage::Request {
        let state = caches.0.ledger.state();
        let format = advertisement::expected_format(&state, &push.project);
        let cached =
            workspace.insert(Workspace::open(&caches.0, &push.project, format).await?).complete_hashes();
        let cached = cached.await?;
        send(output, advertisement::encode(&state, push, format, &cached)).await;
    }
    if push.stage == PushStage::Advertisement {
        return Ok(());
    }
    let mut reader = PacketReader::new(input);
    let mut request = match PushRequest::read(&mut reader).await {
        Ok(Some(request)) => request,
        Ok(None) => return Ok(()),
        Err(error) if push.stage == PushStage::Full => return Err(error),
        // The HTTP response has already begun, so its status cannot carry the error.
        Err(error) => {
            send(output, packets::encode_in_band(Band::Messages, format!("error: {error}\n").as_bytes()))
                .await;
            return Ok(());
        }
    };
    if let Some(project) = caches.0.ledger.state().project(&push.project) {
        let find = |name: &String| {
            Some((name.clone(), project.pushed_refs.get(&push.directory, name)?.hash.clone()))
        };
        request.push.recorded = request.references().filter_map(find).collect();
        request.push.may_have_forgotten = project.pushed_refs.all().count() >= pushed_refs::FORMER_MAX_REFS;
    }
    let session = Session { caches, push, request, output };
    let result = tokio::select! {
        result = session.process(workspace, reader.into_rest()) => result,
        never = session.keep_alive() => match never {},
    };
    session.send_report(result).await;
    Ok(())
}

impl Session<'_> {
    async fn process(
        &self,
        workspace: Option<Workspace>,
        pack: BoxStream<'static, Bytes>,
    ) -> Result<PushReport, String> {
        let workspace = match workspace.filter(|workspace| workspace.format == self.request.format) {
            Some(workspace) => workspace,
            None => Workspace::open(&self.caches.0, &self.push.project, self.request.format).await?,
        };
        let deploy = async {
            let json = serde_json::to_vec(&self.request.push).map_err(|error| error.to_string())?;
            std::fs::write(workspace.path.join(PUSH_FILE), json).map_err(|error| error.to_string())?;
            // A push that only deletes has no pack.
            if !self.request.push.updates.is_empty() {
                objects::store(&workspace, &self.request, pack).await?;
            }
            self.run_hook(&workspace).await
        };
        let report = tokio::select! {
            report = deploy => report?,
            reason = workspace.wait_until_disk_full() => return Err(reason),
        };
        let refs = self.accepted_refs(&report);
        // Cache first, so that the objects are there once the refs are visible.
        let has_capacity = workspace.cache_has_capacity();
        let targets = refs.values().flatten().filter(|target| has_capacity || target.deployment.is_some());
        let hashes = targets.map(|target| target.hash.as_str()).collect();
        workspace.cache_objects(hashes).await;
        if let Err(error) = self.record(&workspace, refs).await {
            self.print(format!("warning: the cluster did not record the pushed refs: {error}\n").as_bytes())
                .await;
        }
        Ok(report)
    }

    async fn run_hook(&self, workspace: &Workspace) -> Result<PushReport, String> {
        let map_error = |error| format!("cannot run the hook on this node: {error}");
        // One pipe keeps the lines of stdout and stderr in order.
        let mut command = workspace.command("/bin/sh").await?;
        command.args(["-c", "exec \"$0\" receive 2>&1"]).arg(&self.caches.0.program);
        workspace.set_hook_env(&mut command, &self.push.token, &self.push.directory, None)?;
        let mut process = workspace.sandbox.spawn(&mut command).map_err(map_error)?;
        if let Some(mut stdout) = process.child.stdout.take() {
            let mut buffer = vec![0; CHUNK_BYTES];
            while let Ok(n @ 1..) = stdout.read(&mut buffer).await {
                self.print(&buffer[..n]).await;
            }
        }
        let status = process.child.wait().await.map_err(map_error)?;
        workspace.read_report().ok_or_else(|| format!("the node stopped reading the commit ({status})"))
    }

    /// Returns the new target of each ref that the hook accepted.
    fn accepted_refs(&self, report: &PushReport) -> BTreeMap<String, Option<RefTarget>> {
        let push = &self.request.push;
        let updates = push.updates.iter().map(|update| (&update.reference, Some(&update.commit)));
        let state = self.caches.0.ledger.state();
        let recorded = state.project(&self.push.project).map(|project| &project.pushed_refs);
        let mut refs = BTreeMap::new();
        for (name, hash) in updates.chain(push.deletions.iter().map(|name| (name, None))) {
            if let Some(RefOutcome::Accepted { deployment }) = report.get(name)
                && !name.starts_with(FILES_REF_PREFIX)
            {
                // A branch whose commit is skipped stays tied to its environment.
                let previous = recorded.and_then(|recorded| recorded.get(&self.push.directory, name));
                let previous = previous.filter(|_| name.starts_with(pushed_refs::BRANCH_PREFIX));
                let deployment =
                    deployment.map(DeploymentId).or(previous.and_then(|previous| previous.deployment));
                refs.insert(name.clone(), hash.map(|hash| RefTarget { hash: hash.clone(), deployment }));
            }
        }
        refs
    }

    async fn record(
        &self,
        workspace: &Workspace,
        refs: BTreeMap<String, Option<RefTarget>>,
    ) -> Result<(), String> {
        let (ledger, Push { project, directory, sender, stage, .. }) = (&self.caches.0.ledger, self.push);
        let state = ledger.state();
        // Treat the project as existing if any ref was deployed. This node's state may lag behind, and not
        // yet contain the newly created project.
        let has_project =
            state.project(project).is_some() || refs.values().flatten().any(|r| r.deployment.is_some());
        if refs.is_empty() || !has_project {
            return Ok(());
        }
        let kind = match stage {
            PushStage::Request => objects::clone_kind(workspace, &self.request).await,
            PushStage::Full | PushStage::Advertisement => None,
        };
        let refs = Vec::from_iter(refs);
        for part in refs.chunks(REFS_PER_ENTRY) {
            let command = Command::RecordRefs(RefChanges {
                project: project.clone(),
                directory: directory.clone(),
                refs: part.iter().cloned().collect(),
                sender: kind.map(|kind| (sender.clone(), kind)),
            });
            let reply = ledger.propose(Proposal { key: None, actor: sender.clone(), command }).await;
            reply
                .map_err(|error| error.to_string())?
                .result()
                .map(drop)
                .map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// Reports the status of each ref, which ends the push.
    async fn send_report(&self, result: Result<PushReport, String>) {
        if let Err(error) = &result {
            self.print(format!("error: {error}\n").as_bytes()).await;
        }
        let report = result.unwrap_or_default();
        let status_of = |name: &String| match report.get(name) {
            Some(RefOutcome::Accepted { .. }) => format!("ok {name}"),
            Some(RefOutcome::Refused { reason }) => {
                format!("ng {name} {}", temps_project::git::sanitize(reason))
            }
            None => format!("ng {name} the push failed"),
        };
        let mut bytes = Vec::new();
        if self.request.has_capability("report-status") {
            let statuses = self.request.references().map(status_of);
            bytes = packets::encode_lines(std::iter::once("unpack ok".to_owned()).chain(statuses));
        }
        if self.has_side_band() {
            bytes = [&packets::encode_in_band(Band::Data, &bytes)[..], FLUSH].concat();
        }
        send(self.output, bytes).await;
    }

    async fn print(&self, text: &[u8]) {
        if self.has_side_band() {
            send(self.output, packets::encode_in_band(Band::Messages, text)).await;
        }
    }

    async fn keep_alive(&self) -> std::convert::Infallible {
        loop {
            tokio::time::sleep(KEEPALIVE_INTERVAL).await;
            if self.has_side_band() {
                send(self.output, packets::encode(&[Band::Data as u8])).await;
            }
        }
    }

    fn has_side_band(&self) -> bool {
        self.request.has_capability("side-band-64k")
    }
}

/// Sends whole packets. Only the advertisement and the report are large enough to be split, and nothing else is
/// sent between their parts.
async fn send(output: &OutputSender, packets: Vec<u8>) {
    for chunk in packets.chunks(2 * CHUNK_BYTES) {
        let chunk =
            CommandOutput { stream: "out".to_owned(), text: Bytes::copy_from_slice(chunk), exit_code: None };
        // If the client has disconnected, this task is about to be aborted.
        let _ = output.send(Ok(chunk)).await;
    }
}
