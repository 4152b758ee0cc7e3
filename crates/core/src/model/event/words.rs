//! The words of events, as they stand in timelines.

use super::What;
use crate::model::{NodeId, Phase};
use crate::text;

impl What {
    /// The text of the timeline line, without time and instance; nodes are called by their numbers.
    #[must_use]
    pub fn line(&self) -> String {
        self.line_with(&|node| node.to_string())
    }

    /// As [`What::line`], with nodes called as `name` says. The wording is the article's where the article
    /// has the line.
    #[must_use]
    pub fn line_with(&self, name: &dyn Fn(NodeId) -> String) -> String {
        match self {
            What::Accepted { release, bytes, source, by, after, back_to } => {
                let mut line = match back_to {
                    Some(to) => format!("Rollback to {to} accepted (release {release}"),
                    None if source.is_empty() => {
                        format!("Release {release} stored (bundle: {}", text::bytes(*bytes))
                    }
                    None => format!("Release {release} accepted ({source}"),
                };
                line.push_str(&format!(", by {by})"));
                if let Some(after) = after {
                    line.push_str(&format!(", waiting for {after}"));
                }
                line
            }
            What::Building { node } => format!("Build started on {}", name(*node)),
            What::Built { bytes, .. } => format!("Build completed (image: {})", text::bytes(*bytes)),
            What::AssetsArchived { release, files: 0, problem, .. } => {
                format!(
                    "Assets of {release} not archived (warning: {})",
                    problem.as_deref().unwrap_or("none")
                )
            }
            What::AssetsArchived { release, files, bytes, problem } => {
                let warning = problem.as_ref().map(|why| format!("; warning: {why}")).unwrap_or_default();
                let plural = if *files == 1 { "" } else { "s" };
                format!(
                    "Assets of {release} archived ({files} file{plural}, {}{warning})",
                    text::bytes(*bytes)
                )
            }
            What::AssetsPurged { releases, by } => {
                let releases: Vec<_> = releases.iter().map(ToString::to_string).collect();
                format!("Archived assets of {} purged by {by}", releases.join(", "))
            }
            What::ReleaseStarted { .. } => "Release command started".to_owned(),
            What::ReleaseDone { .. } => "Release command completed".to_owned(),
            What::Starting { .. } => "New container starting".to_owned(),
            What::Healthy { attempts, .. } => format!("Health check passed (attempt {attempts})"),
            What::Admitted { .. } => "Traffic shifting to new container".to_owned(),
            What::Unhealthy { last_check, .. } => format!("Health check failing ({last_check})"),
            What::Draining { in_flight, new, .. } => {
                format!("{} container draining ({in_flight} active connections)", age(*new))
            }
            What::Drained { .. } => "All connections drained".to_owned(),
            What::DrainTimedOut { cut, .. } => format!("Drain timeout passed, {cut} connections cut"),
            What::Removed { killed: false, new, .. } => format!("{} container removed", age(*new)),
            What::Removed { killed: true, new, .. } => {
                format!("{} container removed (warning: killed after the stop grace)", age(*new))
            }
            What::Crashed { how, .. } => format!("Container ended by itself ({how})"),
            What::Share { percent: 100, .. } => "All requests go to new containers".to_owned(),
            What::Share { percent, hold } => {
                format!("{percent}% of requests go to new containers for {}", text::duration(*hold))
            }
            What::Paused { by } => format!("Paused by {by}, waits after this step"),
            What::Resumed { by } => format!("Resumed by {by}"),
            What::Promoted { all: false, by } => format!("Promoted to the next step by {by}"),
            What::Promoted { all: true, by } => format!("Promoted past all holds by {by}"),
            What::Judged { finding } => finding.sentence(),
            What::Watching { millis } => {
                format!("All containers replaced, watching for {}", text::duration(*millis))
            }
            What::Reverting { cause, to: Some(to) } => {
                format!("Rolling back to {to}: {}", cause.sentence_with(name))
            }
            What::Reverting { cause, to: None } => {
                format!("Stopping, there is no release to go back to: {}", cause.sentence_with(name))
            }
            What::Failed { cause, stays } => {
                format!("Release {stays} stays, but {}", cause.sentence_with(name))
            }
            What::Unserved { failed, requests } => {
                format!("{failed} of {requests} requests reached no instance; the release stays")
            }
            What::AppDown { process } => format!("Down: no instance of {process} serves"),
            What::AppRecovered { after } => format!("Recovered after {}", text::duration(*after)),
            What::OutOfMemory { instance, node } => {
                format!("Instance {instance} on {} ran out of memory", name(*node))
            }
            What::Machine { change } => change.line(name),
            What::Ended { phase, errors } => ended(*phase, *errors),
            What::Scaled { process, instances } => format!("Scaled {process} to {instances}"),
            What::Stopped { by } => format!("Stopped by {by}: requests are answered 503"),
            What::Asleep => "Asleep, as nobody asked for it: the next request starts it".to_owned(),
            What::Awake => "Awake again, as somebody asked for it".to_owned(),
            What::Started { by } => format!("Started again by {by}"),
            What::NamesStay { names } => {
                format!(
                    "Without {}: another project or environment has it now, and keeps it",
                    names.join(", ")
                )
            }
            What::SettingsChanged(changed) => changed.line(),
            What::DomainAdded { name, by } => format!("Domain {name} added by {by}"),
            What::DomainRemoved { name, by } => format!("Domain {name} removed by {by}"),
            What::CertificateIssued { names, issuer, by: Some(by) } => {
                format!("Certificate for {} by {issuer} given by {by}", names.join(", "))
            }
            What::CertificateIssued { names, issuer, by: None } => {
                format!("Certificate for {} issued by {issuer}", names.join(", "))
            }
            What::CertificateRemoved { names, by } => {
                format!("Certificate for {} removed by {by}", names.join(", "))
            }
            What::CertificateFailed { name, why } => format!("No certificate for {name}: {why}"),
            What::CertificateExpiring { names, days } => {
                format!("Certificate for {} ends {}, and nothing renews it", names.join(", "), in_days(*days))
            }
            What::BackupFailed { place, why } => format!("No backup was saved at {place}: {why}"),
            What::MaintenanceBegan { by } => {
                format!("Maintenance begun by {by}: requests are answered 503")
            }
            What::MaintenanceEnded { by } => format!("Maintenance ended by {by}"),
            What::NodeLost { node } => format!("Node {} lost", name(*node)),
            What::QuorumAtRisk { up, of, .. } => {
                format!("Quorum at risk: {up} of {of} nodes are left, all of them needed to change anything")
            }
            What::DiskLow { node, free } => {
                format!("Disk of node {} nearly full ({} free)", name(*node), text::bytes(*free))
            }
            What::NodeReturned { node } => format!("Node {} returned", name(*node)),
            What::NodeJoined { node } => format!("Node {} joined", name(*node)),
            What::NodeCordoned { node, by } => format!("Node {} cordoned by {by}", name(*node)),
            What::NodeUncordoned { node, by } => format!("Node {} uncordoned by {by}", name(*node)),
            What::NodeDraining { node, by } => {
                format!("Node {} draining, asked by {by}: what runs there moves", name(*node))
            }
            What::NodeDrained { node } => format!("Node {} drained, nothing is left there", name(*node)),
            What::NodeRemoved { name, by, .. } => format!("Node {name} removed by {by}"),
        }
    }
}

fn age(new: bool) -> &'static str {
    if new { "New" } else { "Old" }
}

fn ended(phase: Phase, errors: Option<u64>) -> String {
    let head = match phase {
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
    match errors {
        None => head.to_owned(),
        Some(0) if phase == Phase::Failed => format!("{head} No request did."),
        Some(0) => format!("{head} Zero errors."),
        Some(1) => format!("{head} 1 error."),
        Some(n) => format!("{head} {n} errors."),
    }
}

/// `in 3 days`.
fn in_days(days: u64) -> String {
    match days {
        0 => "within a day".to_owned(),
        1 => "in 1 day".to_owned(),
        days => format!("in {days} days"),
    }
}
