//! Why a deployment failed or was rolled back.

use serde::{Deserialize, Serialize};

use super::finding::Finding;
use super::worker_errors::ErrorJump;
use crate::model::id::{DeploymentId, InstanceId, Millis, NodeId};

/// The reason a deployment failed or was rolled back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// An instance exited before it became ready, or failed to start.
    Exited {
        instance: InstanceId,
        node: NodeId,
        /// `exit code 1`, `signal 9`, or an error message.
        #[serde(rename = "how")]
        exit_reason: String,
        /// Last lines of the instance's log.
        log_tail: Vec<String>,
    },
    /// An instance failed its health check `failures` times in a row.
    Unhealthy {
        instance: InstanceId,
        node: NodeId,
        /// Number of consecutive failed checks, equal to the unhealthy threshold.
        failures: u32,
        /// Result of the last health check.
        last_check: String,
        /// Last lines of the instance's log at the time of the failure.
        #[serde(default)]
        log_tail: Vec<String>,
    },
    /// Instances repeatedly exited after becoming healthy.
    CrashLoop {
        crashes: u32,
        /// Describes the most recent exit.
        #[serde(rename = "how")]
        exit_reason: String,
        /// Last lines of the log of the instance that crashed last.
        log_tail: Vec<String>,
    },
    /// The release's error rate or latency exceeded the limit.
    Traffic { finding: Finding },
    /// No instance became healthy in time.
    Deadline {
        /// The timeout that expired.
        #[serde(rename = "after")]
        timeout: Millis,
        /// Human-readable description of what the deployment was waiting for.
        waiting_for: String,
        /// Last log lines of the instance that the deployment was waiting for, if any. Captured when the
        /// instance first returned its most recent health check error.
        #[serde(default)]
        log_tail: Vec<String>,
    },
    /// The image build failed.
    Build {
        node: NodeId,
        #[serde(rename = "why")]
        reason: String,
        /// Last lines of the build log.
        log_tail: Vec<String>,
        /// Whether the build needed more memory than the node had free. Always `false` before log format 22.
        #[serde(default, skip_serializing_if = "crate::model::is_default")]
        out_of_memory: bool,
    },
    /// The new release and the running release do not support a common database schema version.
    Schema {
        /// Explains the conflict and how to resolve it.
        #[serde(rename = "why")]
        reason: String,
    },
    /// The release command failed or timed out, or its node was lost.
    ReleaseCommand {
        /// The instance that ran the command.
        instance: InstanceId,
        node: NodeId,
        #[serde(rename = "why")]
        reason: String,
        /// Last lines of the command's output.
        log_tail: Vec<String>,
    },
    /// The release command failed a migration check: it would harm the application, it has already done so,
    /// or its rehearsal could not run.
    Migration {
        reason: String,
        /// Lines that show the evidence and tell the user what to do.
        details: Vec<String>,
        /// Last lines of the release command's output.
        log_tail: Vec<String>,
    },
    /// The smoke test failed or timed out.
    SmokeTest {
        instance: InstanceId,
        node: NodeId,
        reason: String,
        /// Last lines of the smoke test's output.
        log_tail: Vec<String>,
    },
    /// Too many requests reached no instance. The release is not at fault, so it stays live.
    Unserved {
        /// Number of requests that reached no instance.
        failed: u64,
        /// Total number of requests during the deployment.
        requests: u64,
    },
    /// The home page responds with a server error, although it worked in the previous release.
    HomePage { status: u16, previous_status: u16 },
    /// A worker logs far more errors than before, and `rollback.on_worker_errors` is set.
    WorkerErrors { jump: ErrorJump },
    /// An operator cancelled the deployment.
    Cancelled {
        #[serde(rename = "by")]
        actor: String,
    },
    /// A deployment that was requested together with this one has failed.
    OtherService { deployment: DeploymentId },
}

impl Cause {
    /// Returns a one-sentence description without a trailing period, referring to nodes by ID.
    #[must_use]
    pub fn describe(&self) -> String {
        self.describe_with(&|node| node.to_string())
    }

    /// Like [`Cause::describe`], but uses `node_name` to name nodes.
    #[must_use]
    pub fn describe_with(&self, node_name: &dyn Fn(NodeId) -> String) -> String {
        match self {
            Cause::Exited { instance, node, exit_reason, .. } => {
                let node = node_name(*node);
                format!("{instance} on {node} ended before it was healthy ({exit_reason})")
            }
            Cause::Unhealthy { instance, node, failures, last_check, .. } => {
                let node = node_name(*node);
                format!(
                    "health check of {instance} on {node} failed {failures} times; last result: {last_check}"
                )
            }
            Cause::CrashLoop { crashes, exit_reason, .. } => {
                format!("crash loop: {crashes} exits after becoming healthy (last: {exit_reason})")
            }
            Cause::Traffic { finding } => finding.describe(),
            Cause::HomePage { status, previous_status } => {
                format!("the home page responds with status {status}, previously {previous_status}")
            }
            Cause::WorkerErrors { jump } => jump.describe(),
            Cause::Schema { reason } | Cause::Migration { reason, .. } => reason.clone(),
            Cause::Deadline { timeout, waiting_for, .. } => {
                format!(
                    "no new instance became healthy within {} while waiting for {waiting_for}",
                    crate::text::duration(*timeout)
                )
            }
            Cause::Build { node, reason, .. } => {
                format!("the build on {} failed: {reason}", node_name(*node))
            }
            Cause::ReleaseCommand { node, reason, .. } => {
                format!("the release command on {} failed: {reason}", node_name(*node))
            }
            Cause::SmokeTest { instance, node, reason, .. } => {
                format!("the smoke test of {instance} on {} failed: {reason}", node_name(*node))
            }
            Cause::Unserved { failed, requests } => {
                format!("{failed} of {requests} requests reached no instance")
            }
            Cause::Cancelled { actor } => format!("cancelled by {actor}"),
            Cause::OtherService { deployment } => {
                format!("cancelled, because deployment {deployment} did not succeed")
            }
        }
    }

    /// Returns additional lines to display below the cause's description.
    #[must_use]
    pub fn details(&self) -> &[String] {
        if let Cause::Migration { details, .. } = self { details } else { &[] }
    }

    /// Returns the last log lines of the failed instance or build.
    #[must_use]
    pub fn log_tail(&self) -> &[String] {
        match self {
            Cause::Exited { log_tail, .. }
            | Cause::Unhealthy { log_tail, .. }
            | Cause::Deadline { log_tail, .. }
            | Cause::CrashLoop { log_tail, .. }
            | Cause::Build { log_tail, .. }
            | Cause::Migration { log_tail, .. }
            | Cause::SmokeTest { log_tail, .. }
            | Cause::ReleaseCommand { log_tail, .. } => log_tail,
            Cause::Traffic { .. }
            | Cause::Schema { .. }
            | Cause::Unserved { .. }
            | Cause::HomePage { .. }
            | Cause::WorkerErrors { .. }
            | Cause::OtherService { .. }
            | Cause::Cancelled { .. } => &[],
        }
    }
}
