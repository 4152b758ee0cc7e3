//! Formats events as timeline lines.

use super::EventKind;
use crate::model::{Incidents, NodeId, Phase};
use crate::text;

impl EventKind {
    /// Returns the event's timeline text, without the timestamp and instance. Nodes are shown by ID.
    #[must_use]
    pub fn describe(&self) -> String {
        self.describe_with(&|node| node.to_string())
    }

    /// Like [`EventKind::describe`], but uses `node_name` to name nodes.
    #[must_use]
    pub fn describe_with(&self, node_name: &dyn Fn(NodeId) -> String) -> String {
        match self {
            EventKind::Accepted { release, bytes, source, actor, queued_behind, rollback_target } => {
                let mut line = match rollback_target {
                    Some(target) => format!("Rollback to {target} accepted (release {release}"),
                    None if source.is_empty() => {
                        format!("Release {release} stored (bundle: {}", text::bytes(*bytes))
                    }
                    None => format!("Release {release} accepted ({source}"),
                };
                line.push_str(&format!(", by {actor})"));
                if let Some(predecessor) = queued_behind {
                    line.push_str(&format!(", waiting for {predecessor}"));
                }
                line
            }
            EventKind::Building { node } => format!("Build started on {}", node_name(*node)),
            EventKind::BuildPostponed { node } => format!(
                "Build postponed: a more urgent build needs {}. It starts again when a node is free",
                node_name(*node)
            ),
            EventKind::Storing { node } => format!("Storing the image on {}", node_name(*node)),
            EventKind::Built { bytes, .. } => format!("Build completed (image: {})", text::bytes(*bytes)),
            EventKind::AssetsArchived { release, files: 0, problem, .. } => {
                format!(
                    "Assets of {release} not archived (warning: {})",
                    problem.as_deref().unwrap_or("none")
                )
            }
            EventKind::AssetsArchived { release, files, bytes, problem } => {
                let warning =
                    problem.as_ref().map(|problem| format!("; warning: {problem}")).unwrap_or_default();
                let plural_suffix = if *files == 1 { "" } else { "s" };
                format!(
                    "Assets of {release} archived ({files} file{plural_suffix}, {}{warning})",
                    text::bytes(*bytes)
                )
            }
            EventKind::AssetsPurged { releases, actor } => {
                let releases: Vec<_> = releases.iter().map(ToString::to_string).collect();
                format!("Archived assets of {} purged by {actor}", releases.join(", "))
            }
            EventKind::ReleaseCommandStarted { .. } => "Release command started".to_owned(),
            EventKind::ReleaseCommandDone { .. } => "Release command completed".to_owned(),
            EventKind::Starting { .. } => "New container starting".to_owned(),
            EventKind::Healthy { attempts, .. } => format!("Health check passed (attempt {attempts})"),
            EventKind::Admitted { .. } => "Traffic shifting to new container".to_owned(),
            EventKind::Unhealthy { last_check, .. } => format!("Health check failing ({last_check})"),
            EventKind::Draining { in_flight, is_new, .. } => {
                format!("{} container draining ({in_flight} active connections)", new_or_old(*is_new))
            }
            EventKind::Drained { .. } => "All connections drained".to_owned(),
            EventKind::DrainTimedOut { aborted, .. } => {
                let connections = if *aborted == 1 { "connection" } else { "connections" };
                format!(
                    "Drain timeout expired with {aborted} {connections} still open; {}",
                    text::DRAIN_ADVICE
                )
            }
            EventKind::Removed { killed: false, is_new, .. } => {
                format!("{} container removed", new_or_old(*is_new))
            }
            EventKind::Removed { killed: true, is_new, .. } => {
                format!("{} container removed (warning: killed after the grace period)", new_or_old(*is_new))
            }
            EventKind::Crashed { exit_reason, .. } => format!("Container ended by itself ({exit_reason})"),
            EventKind::TrafficShifted { percent: 100, .. } => "All requests go to new containers".to_owned(),
            EventKind::TrafficShifted { percent, hold } => {
                format!("{percent}% of requests go to new containers for {}", text::duration(*hold))
            }
            EventKind::Paused { actor } => {
                format!("Paused by {actor}; the deployment will wait after the current step")
            }
            EventKind::Resumed { actor } => format!("Resumed by {actor}"),
            EventKind::Promoted { skip_all_holds: false, actor } => {
                format!("The wait for the next step was skipped by {actor}")
            }
            EventKind::Promoted { skip_all_holds: true, actor } => {
                format!("All remaining waits were skipped by {actor}")
            }
            EventKind::Analyzed { finding } => finding.describe(),
            EventKind::Watching { duration } => {
                format!("All containers replaced, watching for {}", text::duration(*duration))
            }
            EventKind::Reverting { cause, to: Some(to) } => {
                format!("Rolling back to {to}: {}", cause.describe_with(node_name))
            }
            EventKind::Reverting { cause, to: None } => {
                format!(
                    "Stopping the release (no previous release to roll back to): {}",
                    cause.describe_with(node_name)
                )
            }
            EventKind::Failed { cause, release } => {
                format!("Release {release} stays live despite a failure: {}", cause.describe_with(node_name))
            }
            EventKind::Unserved { failed, requests } => {
                format!("{failed} of {requests} requests reached no instance; the release stays live")
            }
            EventKind::AppDown { process } => format!("Down: no instance of {process} is serving"),
            EventKind::AppRecovered { downtime } => format!("Recovered after {}", text::duration(*downtime)),
            EventKind::OutOfMemory { instance, node } => {
                format!("Instance {instance} on {} ran out of memory", node_name(*node))
            }
            EventKind::Machine { change } => change.describe(node_name),
            EventKind::Migration { change } => change.describe(),
            EventKind::Data { change } => change.describe(node_name),
            EventKind::SmokeTestStarted { .. } => "Smoke test started".to_owned(),
            EventKind::SmokeTestPassed { .. } => "Smoke test passed".to_owned(),
            EventKind::Target { change } => change.describe(node_name),
            EventKind::JobProblem { job, problem } => format!("Job {job} {}", problem.describe()),
            EventKind::VolumeTaskFailed { task, failure } => {
                format!("The {} of the volumes failed: {}", task.as_str(), failure.describe(node_name))
            }
            EventKind::VolumesReplaced { task, node } => {
                format!("The {} of the volumes is complete: they are on {}", task.as_str(), node_name(*node))
            }
            EventKind::Database { change } => format!("The database {}", change.describe(node_name)),
            EventKind::VolumeMissing { volume, node } => {
                format!("The volume {volume} is missing on {}", node_name(*node))
            }
            EventKind::Ended { phase, errors, incidents } => describe_end(*phase, *errors, *incidents),
            EventKind::Scaled { process, instances } => format!("Scaled {process} to {instances}"),
            EventKind::Stopped { actor } => format!("Stopped by {actor}: requests now get a 503 response"),
            EventKind::Asleep => "Idle preview put to sleep: the next request wakes it".to_owned(),
            EventKind::Awake => "Preview woken by a request".to_owned(),
            EventKind::Started { actor } => format!("Started again by {actor}"),
            EventKind::DomainsSkipped { names } => {
                format!(
                    "Skipped domains that now belong to another project or environment: {}",
                    names.join(", ")
                )
            }
            EventKind::SettingsChanged(change) => change.describe(),
            EventKind::DomainAdded { name, actor } => format!("Domain {name} added by {actor}"),
            EventKind::DomainRemoved { name, actor } => format!("Domain {name} removed by {actor}"),
            EventKind::CertificateIssued { names, issuer, actor: Some(actor) } => {
                format!("Certificate for {} (issued by {issuer}) uploaded by {actor}", names.join(", "))
            }
            EventKind::CertificateIssued { names, issuer, actor: None } => {
                format!("Certificate for {} issued by {issuer}", names.join(", "))
            }
            EventKind::CertificateRemoved { names, actor } => {
                format!("Certificate for {} removed by {actor}", names.join(", "))
            }
            EventKind::CertificateFailed { name, reason } => format!("No certificate for {name}: {reason}"),
            EventKind::CertificateExpiring { names, days } => {
                format!(
                    "Certificate for {} expires {} and will not be renewed automatically",
                    names.join(", "),
                    format_days_left(*days)
                )
            }
            EventKind::BackupFailed { destination, reason } => {
                format!("Backup to {destination} failed: {reason}")
            }
            EventKind::MaintenanceStarted { actor } => {
                format!("Maintenance started by {actor}: requests now get a 503 response")
            }
            EventKind::MaintenanceEnded { actor } => format!("Maintenance ended by {actor}"),
            EventKind::NodeLost { node } => format!("Node {} lost", node_name(*node)),
            EventKind::QuorumAtRisk { up_count, total, .. } => {
                format!(
                    "Quorum at risk: {up_count} of {total} nodes are left, and losing one more blocks all changes"
                )
            }
            EventKind::DiskLow { node, free_bytes } => {
                format!("Disk of node {} nearly full ({} free)", node_name(*node), text::bytes(*free_bytes))
            }
            EventKind::NodeReturned { node } => format!("Node {} returned", node_name(*node)),
            EventKind::NodeJoined { node } => format!("Node {} joined", node_name(*node)),
            EventKind::NodeCordoned { node, actor } => {
                format!("Node {} cordoned by {actor}", node_name(*node))
            }
            EventKind::NodeUncordoned { node, actor } => {
                format!("Node {} uncordoned by {actor}", node_name(*node))
            }
            EventKind::NodeDraining { node, actor } => {
                format!(
                    "Node {} draining, requested by {actor}: its instances are being moved",
                    node_name(*node)
                )
            }
            EventKind::NodeDrained { node } => {
                format!("Node {} drained, no instances remain", node_name(*node))
            }
            EventKind::NodeRemoved { name, actor, .. } => format!("Node {name} removed by {actor}"),
        }
    }
}

fn new_or_old(is_new: bool) -> &'static str {
    if is_new { "New" } else { "Old" }
}

fn describe_end(phase: Phase, errors: Option<u64>, incidents: Incidents) -> String {
    let summary = match phase {
        Phase::Succeeded => "Deployment complete.",
        Phase::RolledBack => "Rolled back.",
        Phase::Cancelled => "Cancelled.",
        Phase::Superseded => return "Superseded by a newer deployment.".to_owned(),
        Phase::Failed => "Deployment failed.",
        Phase::Queued
        | Phase::Building
        | Phase::Releasing
        | Phase::Stepping
        | Phase::Watching
        | Phase::Reverting => "Deployment ended.",
    };
    let sentences: String = incidents.describe().map(|sentence| format!(" {sentence}.")).collect();
    let errors = match errors {
        None => String::new(),
        Some(0) if incidents.lacks_counts => " No failed requests were reported.".to_owned(),
        Some(0) if phase == Phase::Failed || !sentences.is_empty() => " No requests failed.".to_owned(),
        Some(0) => " Zero errors.".to_owned(),
        Some(1) => " 1 error.".to_owned(),
        Some(n) => format!(" {n} errors."),
    };
    format!("{summary}{errors}{sentences}")
}

/// Formats a number of days, such as `in 3 days`.
fn format_days_left(days: u64) -> String {
    match days {
        0 => "within a day".to_owned(),
        1 => "in 1 day".to_owned(),
        days => format!("in {days} days"),
    }
}
