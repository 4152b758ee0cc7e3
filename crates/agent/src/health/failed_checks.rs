//! Stores the response to an instance's failed health check until the instance is healthy.
//!
//! The response is served as part of the instance's log, so only users who may read logs can see it. It is
//! not written to the log itself, for two reasons. Only the engine can write a container's log. Also, the
//! last lines of a log are copied into the replicated state, where a response that may contain secrets does
//! not belong.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::stream::{self, BoxStream, StreamExt};
use temps_core::model::{InstanceId, Spec};
use temps_core::nodes::assignment::InstanceTask;
use temps_core::text::escape::to_printable;
use temps_logs::Archive;
use tokio::sync::broadcast;

use super::probe::UnexpectedResponse;
use crate::archive::origin_of;
use crate::logs::{self, LogLine, MAX_TAIL_LINE_BYTES, RetainedLogs, Source, Until};

/// Capacity of the broadcast channel. A log reader that falls further behind misses responses.
const MAX_UNREAD_RESPONSES: usize = 64;

/// Stores the response to the latest failed health check of each instance on this node.
pub(crate) struct FailedChecks {
    stored: RetainedLogs,
    /// Keeps every response for searches.
    archive: Arc<Archive>,
    recorded: broadcast::Sender<(InstanceId, Arc<[LogLine]>)>,
}

impl FailedChecks {
    pub(crate) fn open(dir: PathBuf, archive: Arc<Archive>) -> io::Result<Self> {
        Ok(Self {
            stored: RetainedLogs::open(dir)?,
            archive,
            recorded: broadcast::Sender::new(MAX_UNREAD_RESPONSES),
        })
    }

    /// Replaces the stored response of an instance. `spec` is the configuration of the instance's release.
    /// Does blocking I/O.
    pub(super) fn record(
        &self,
        task: &InstanceTask,
        spec: Option<&Spec>,
        mut secrets: Vec<Vec<u8>>,
        response: &UnexpectedResponse,
    ) -> io::Result<()> {
        let (id, at) = (task.instance.id, temps_ledger::wall_clock());
        let to_line =
            |text: String| LogLine { at, source: Source::Check, is_complete: true, bytes: text.into() };
        secrets.extend(variables_of(task, spec));
        let texts = describe(response, &secrets);
        let lines: Arc<[LogLine]> = texts.iter().cloned().map(to_line).collect();
        let mut copy = self.stored.start_copy(id, &format!("{} ({})", task.project, task.environment))?;
        lines.iter().for_each(|line| copy.write(line));
        self.stored.finish_copy(copy)?;
        // Ignore the error, which only means that no client is following a log.
        let _ = self.recorded.send((id, lines));
        self.archive.add_check(task.instance.environment, &origin_of(&task.instance), at, &texts)
    }

    pub(super) fn forget(&self, instance: InstanceId) -> io::Result<()> {
        self.stored.remove(instance)
    }

    /// Deletes old responses, with the same retention limits as for logs.
    pub(crate) fn evict(&self) -> io::Result<()> {
        self.stored.evict()
    }

    /// Streams the lines of an instance's stored response.
    pub(crate) fn stored_lines(&self, instance: InstanceId) -> BoxStream<'static, io::Result<LogLine>> {
        logs::lines(self.stored.log_dir(instance), usize::MAX, Until::Now).boxed()
    }

    /// Streams the lines of the responses that are recorded for an instance from now on.
    pub(crate) fn new_lines(&self, instance: InstanceId) -> BoxStream<'static, io::Result<LogLine>> {
        let responses = stream::unfold(self.recorded.subscribe(), move |mut receiver| async move {
            loop {
                match receiver.recv().await {
                    Ok((id, lines)) if id == instance => return Some((lines.to_vec(), receiver)),
                    Ok(_) | Err(broadcast::error::RecvError::Lagged(_)) => {}
                    Err(broadcast::error::RecvError::Closed) => return None,
                }
            }
        });
        responses.flat_map(stream::iter).map(Ok).boxed()
    }
}

/// Returns a line for the request and its status, followed by the indented start of the body.
fn describe(response: &UnexpectedResponse, secrets: &[Vec<u8>]) -> Vec<String> {
    let url = to_printable(response.url.as_bytes(), MAX_TAIL_LINE_BYTES);
    let heading = format!("temps: health check GET {url} answered {}", response.status);
    match response.body.excerpt(secrets) {
        Ok(lines) => {
            [format!("{heading}:")].into_iter().chain(lines.iter().map(|l| format!("  {l}"))).collect()
        }
        Err(description) => vec![format!("{heading} with {description}")],
    }
}

/// Returns the instance's variables. They are masked like its secrets, because a debug page may list them. Values
/// from `temps.toml` are exempt, because they are often common words such as `production`.
fn variables_of(task: &InstanceTask, spec: Option<&Spec>) -> Vec<Vec<u8>> {
    let variables = task.variables.iter();
    let variables =
        variables.filter(|(name, value)| spec.and_then(|s| s.variables.get(*name)) != Some(*value));
    variables.map(|(_, value)| value.file_content()).collect()
}
