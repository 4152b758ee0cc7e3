//! Build logs, with one directory per deployment.
//!
//! `log` and its rotated files have the same format as instance logs. `exit.json` marks the log as complete,
//! and is removed if the deployment is built again.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::PathBuf;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use temps_core::model::DeploymentId;
use temps_ledger::wall_clock;

use super::steps::Steps;
use crate::files;
use crate::logs::{
    LOG_FILES, LineSplitter, LogLine, MAX_FILE_BYTES, RotatedLog, Source, TAIL_LINES, Until, last_lines,
    lines, to_printable,
};
use crate::mask::{PendingOutput, SecretMask};
use crate::supervise::EXIT_FILE;

#[derive(Clone, Debug)]
pub struct BuildLogs {
    dir: PathBuf,
}

impl BuildLogs {
    /// Opens the log directory. Marks the log of any build that a server exit interrupted as complete.
    pub(super) fn open(dir: PathBuf) -> io::Result<Self> {
        files::create_private_dir(&dir)?;
        let logs = Self { dir };
        for (_, dir) in logs.list()? {
            if dir.join(LOG_FILES[0]).exists() {
                files::write(&dir.join(EXIT_FILE), b"{}")?;
            }
        }
        Ok(logs)
    }

    /// Whether this node has a build log for the deployment.
    #[must_use]
    pub fn has_log(&self, deployment: DeploymentId) -> bool {
        self.log_dir(deployment).join(LOG_FILES[0]).exists()
    }

    /// Streams the last `tail` lines, then, depending on `until`, follows the log until the build finishes.
    /// The stream is empty if this node has no such log.
    pub fn lines(
        &self,
        deployment: DeploymentId,
        tail: usize,
        until: Until,
    ) -> BoxStream<'static, io::Result<LogLine>> {
        lines(self.log_dir(deployment), tail, until).boxed()
    }

    /// Creates or reopens the build log of a deployment.
    pub(super) fn start(&self, deployment: DeploymentId) -> io::Result<BuildLog> {
        let dir = self.log_dir(deployment);
        files::create_private_dir(&dir)?;
        let mut log = BuildLog {
            log: RotatedLog::new(&dir, MAX_FILE_BYTES),
            splitter: LineSplitter::new(Source::Out),
            mask: SecretMask::default(),
            pending_output: BTreeMap::new(),
            steps: Steps::default(),
            is_finished: false,
            dir,
        };
        let is_retry = log.dir.join(LOG_FILES[0]).exists();
        // Write a line before removing the exit marker, so that readers see the log as started and
        // unfinished.
        log.write_status(if is_retry { "building again" } else { "building" });
        files::remove_file(&log.dir.join(EXIT_FILE))?;
        Ok(log)
    }

    /// Removes the build log of every deployment that is not in `keep`.
    pub(super) fn prune(&self, keep: &BTreeSet<DeploymentId>) -> io::Result<()> {
        let mut pruned = self.list()?.into_iter().filter(|(deployment, _)| !keep.contains(deployment));
        pruned.try_for_each(|(_, dir)| files::remove_tree(&dir))
    }

    fn log_dir(&self, deployment: DeploymentId) -> PathBuf {
        self.dir.join(deployment.0.to_string())
    }

    fn list(&self) -> io::Result<Vec<(DeploymentId, PathBuf)>> {
        let mut dirs = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            let entry = entry?;
            if let Ok(number) = entry.file_name().to_string_lossy().parse() {
                dirs.push((DeploymentId(number), entry.path()));
            }
        }
        Ok(dirs)
    }
}

/// Writer for a build log. Dropping it marks the log as complete.
pub(super) struct BuildLog {
    dir: PathBuf,
    log: RotatedLog,
    splitter: LineSplitter,
    pub(super) mask: SecretMask,
    /// Output that is not logged yet, keyed by step and stream because steps run concurrently.
    pending_output: BTreeMap<(String, i64), PendingOutput>,
    pub(super) steps: Steps,
    is_finished: bool,
}

impl BuildLog {
    /// Appends a step's output.
    pub(super) fn write_output(&mut self, step: &str, stream: i64, bytes: &[u8]) {
        let output = self.mask.feed(self.pending_output.entry((step.to_owned(), stream)).or_default(), bytes);
        self.append(&output);
    }

    /// Logs the unterminated last lines of a finished step, or of all steps if `step` is `None`.
    pub(super) fn flush_output(&mut self, step: Option<&str>) {
        let ended = self.pending_output.extract_if(.., |(name, _), _| step.is_none_or(|step| step == name));
        let lines: Vec<_> =
            ended.map(|(_, mut pending)| self.mask.finish(&mut pending, Bytes::new())).collect();
        for line in lines.iter().filter(|line| !line.is_empty()) {
            self.append(line);
            self.append(b"\n");
        }
    }

    fn append(&mut self, bytes: &[u8]) {
        let lines = self.splitter.feed(wall_clock(), bytes);
        if !lines.is_empty() {
            self.log.write(&lines);
        }
    }

    /// Appends a status line from Temps itself.
    pub(super) fn write_status(&mut self, line: &str) {
        let partial_line = self.splitter.finish(wall_clock());
        self.log.write(&partial_line);
        self.append(format!("{}\n", self.mask.apply(line.trim_end())).as_bytes());
    }

    /// Flushes the log and returns its last lines.
    pub(super) fn tail(&mut self) -> Vec<String> {
        let partial_line = self.splitter.finish(wall_clock());
        self.log.write(&partial_line);
        last_lines(&self.dir, TAIL_LINES).iter().map(|line| to_printable(line.as_bytes())).collect()
    }

    /// Writes the final status line and closes the log.
    pub(super) fn finish(mut self, line: &str) {
        self.write_status(line);
        self.is_finished = true;
    }
}

impl Drop for BuildLog {
    fn drop(&mut self) {
        if !self.is_finished {
            self.flush_output(None);
            self.write_status("cancelled");
        }
        if let Err(error) = files::write(&self.dir.join(EXIT_FILE), b"{}") {
            tracing::warn!(%error, "failed to mark build log as complete");
        }
    }
}
