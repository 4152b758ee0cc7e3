//! Computes the oldest log format that can represent a command and everything it contains.
//!
//! The format of the command itself is in its [properties](Command::properties). The matches here list every
//! variant of the enums that commands contain, so a new variant fails to compile until it is assigned a log
//! format.

#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

use super::{
    ASSETS_FORMAT, DATABASES_FORMAT, FIRST_FORMAT, FORMAT_0_16, JOBS_FORMAT, LIFECYCLE_FORMAT,
    MACHINES_FORMAT, NETWORK_FORMAT, PREVIEWS_FORMAT, REFS_FORMAT, SECRETS_FORMAT, TIMINGS_FORMAT,
    VOLUMES_FORMAT, newest_feature,
};
use crate::command::{
    AcmeUpdate, Action, BackupCommand, Command, DatabaseRequest, DatabaseStep, Observation,
    RepositoryCommand, StoreWrite,
};
use crate::model::{
    Cause, DatabaseEngine, DatabasePart, DatabaseRole, MigrationOutcome, NodeFacts, Reason, Shortages, Topic,
    TrafficStats,
};

pub(super) fn for_command(command: &Command) -> u16 {
    command.properties().format.max(for_contents(command))
}

/// Returns the log format that the values inside a command need. It may be newer than the format that
/// introduced the command. The log schema test reports each new field or variant that must be added here.
#[expect(clippy::wildcard_enum_match_arm, reason = "the contents of a new command are as new as the command")]
fn for_contents(command: &Command) -> u16 {
    match command {
        _ if command.basis().is_some() => super::FORMAT_0_18,
        Command::Deploy { source, spec, no_rollback: true, .. } => {
            newest_feature(source, spec).format.max(super::FORMAT_0_17)
        }
        Command::Redeploy { no_rollback: true, .. }
        | Command::Certify(AcmeUpdate::Failed { earliest_retry_at: Some(_), .. })
        | Command::Backups(BackupCommand::AddDestination { is_write_only: true, .. })
        | Command::Rollback { secrets: Some(_), .. } => super::FORMAT_0_17,
        Command::Volumes(crate::command::VolumeCommand::Adopt { environment: Some(_), .. }) => {
            super::FORMAT_0_18
        }
        Command::SetSecrets(change) if !change.withdraw.is_empty() => super::FORMAT_0_17,
        Command::Deploy { source, spec, upload_time, .. } => newest_feature(source, spec)
            .format
            .max(max_required_format([(upload_time.is_some(), TIMINGS_FORMAT)])),
        Command::Plan { actions, .. } => newest(actions.iter().map(for_action)),
        Command::Report { observations, .. } => newest(observations.iter().map(for_observation)),
        Command::AddChannel(channel) => newest(channel.topics.iter().copied().map(for_topic)),
        Command::SetSettings(change) => {
            newest(change.set.0.keys().chain(&change.unset).map(|setting| setting.log_format()))
        }
        Command::SetAcme { acme: Some(acme), .. } => max_required_format([
            (acme.dns.is_some(), PREVIEWS_FORMAT),
            (acme.external_account.is_some() || acme.profile.is_some(), LIFECYCLE_FORMAT),
        ]),
        Command::Database { request, .. }
            if request.link().is_some_and(|link| {
                link.role != DatabaseRole::Owner || link.allows_reset || link.is_inferred
            }) =>
        {
            FORMAT_0_16
        }
        Command::DatabaseStore { write: StoreWrite::Report(report), .. }
            if report.revision > 0 || report.follows_standby || report.invalid_indexes.is_some() =>
        {
            super::FORMAT_0_17
        }
        Command::DatabaseStore { write: StoreWrite::Migration(report), .. }
            if report.missed_rows || report.outcome == MigrationOutcome::Waiting =>
        {
            super::FORMAT_0_17
        }
        Command::DatabaseStore { write: StoreWrite::Report(report), .. }
            if report.logins.is_some() || report.missing_role.is_some() =>
        {
            FORMAT_0_16
        }
        Command::Scale { instances, .. } if instances.values().any(|n| *n == 0) => LIFECYCLE_FORMAT,
        Command::AddDomain { name, .. } if name.starts_with("*.") => LIFECYCLE_FORMAT,
        Command::PutCertificate(certificate) if certificate.environment.is_some() => LIFECYCLE_FORMAT,
        Command::Repositories(RepositoryCommand::Connect(new))
            if new.api_url.is_some() || new.app_id.is_some() =>
        {
            REFS_FORMAT
        }
        Command::SetSecrets(change) if change.set.values().any(|secret| secret.value.is_binary()) => {
            REFS_FORMAT
        }
        Command::Database { request: DatabaseRequest::Create(new), .. }
            if !new.changes.parameters.is_empty()
                || new.engine != DatabaseEngine::Postgres
                || new.is_cache =>
        {
            FORMAT_0_16
        }
        Command::Database { request: DatabaseRequest::Update { changes, .. }, .. }
            if !changes.parameters.is_empty() =>
        {
            FORMAT_0_16
        }
        Command::DatabaseStore { write: StoreWrite::Report(report), .. }
            if report.shortages != Shortages::default() =>
        {
            FORMAT_0_16
        }
        Command::Backups(BackupCommand::Attempted { outcome: Ok(backup), .. }) if backup.cannot_delete => {
            super::FORMAT_0_18
        }
        Command::Backups(BackupCommand::Attempted { outcome: Ok(backup), .. })
            if backup.contents.is_some() =>
        {
            FORMAT_0_16
        }
        Command::DatabaseStore { write: StoreWrite::Report(report), .. } if report.protocol > 0 => {
            FORMAT_0_16
        }
        _ => FIRST_FORMAT,
    }
}

fn newest(formats: impl Iterator<Item = u16>) -> u16 {
    formats.max().unwrap_or(FIRST_FORMAT)
}

/// Returns the newest log format that any of the used features requires.
fn max_required_format<const N: usize>(features: [(bool, u16); N]) -> u16 {
    newest(features.into_iter().filter(|(is_used, _)| *is_used).map(|(_, format)| format))
}

fn for_action(action: &Action) -> u16 {
    match action {
        Action::Start { reason, .. } | Action::Drain { reason, .. } | Action::Stop { reason, .. } => {
            newest(reason.iter().map(for_reason))
        }
        Action::Revert { cause, .. } | Action::Fail { cause, .. } => for_cause(cause),
        Action::Judge { .. } | Action::Retarget { .. } | Action::RecordWait { .. } => FORMAT_0_16,
        Action::RequestFinalReports { .. } | Action::StartSmokeTest { .. } => FORMAT_0_16,
        Action::CloseReleaseCommand { .. } => super::FORMAT_0_17,
        Action::StartJob { .. } => JOBS_FORMAT,
        Action::Database { step, .. } => match step {
            DatabaseStep::Run { part: DatabasePart::AlternatePool(_), .. }
            | DatabaseStep::Remove(DatabasePart::AlternatePool(_)) => FORMAT_0_16,
            DatabaseStep::EndSession(_)
            | DatabaseStep::AddCopy(_)
            | DatabaseStep::Run { .. }
            | DatabaseStep::Stop(_)
            | DatabaseStep::Remove(_)
            | DatabaseStep::BeginSwitch(_)
            | DatabaseStep::AdvanceSwitch
            | DatabaseStep::AbortSwitch => DATABASES_FORMAT,
            DatabaseStep::SetProblems(problems) => {
                problems.iter().map(|open| open.problem.log_format()).fold(DATABASES_FORMAT, u16::max)
            }
            DatabaseStep::RetirePool(_) | DatabaseStep::AdvanceRotation => FORMAT_0_16,
            DatabaseStep::FinishRemoval | DatabaseStep::Forget => super::FORMAT_0_18,
            DatabaseStep::MoveBackups | DatabaseStep::ReturnBackups => super::FORMAT_0_18,
        },
        Action::Sleep { .. } | Action::Expire { .. } => PREVIEWS_FORMAT,
        Action::Rebalance { .. }
        | Action::ReportDegraded { .. }
        | Action::ReportOverdue { .. }
        | Action::ReportRecovered { .. } => MACHINES_FORMAT,
        Action::ExpireArchive { .. } => ASSETS_FORMAT,
        Action::DeleteEnvironment { .. } => LIFECYCLE_FORMAT,
        Action::Begin { .. }
        | Action::Build { .. }
        | Action::RunReleaseCommand { .. }
        | Action::Proceed { .. }
        | Action::Admit { .. }
        | Action::Advance { .. }
        | Action::Hold { .. }
        | Action::Watch { .. }
        | Action::End { .. } => FIRST_FORMAT,
    }
}

fn for_reason(reason: &Reason) -> u16 {
    match reason {
        Reason::CommandAbandoned => FORMAT_0_16,
        Reason::VolumesReplaced => VOLUMES_FORMAT,
        Reason::JobRun { .. } | Reason::JobTimedOut | Reason::JobCancelled | Reason::JobAbandoned => {
            JOBS_FORMAT
        }
        Reason::Reconnect => FORMAT_0_16,
        Reason::EarlyStart { .. } | Reason::ImageRebuilt { .. } => TIMINGS_FORMAT,
        Reason::NodeDegraded { .. } | Reason::Rebalanced { .. } => MACHINES_FORMAT,
        Reason::Step { .. }
        | Reason::Deployment { .. }
        | Reason::ReleaseCommand { .. }
        | Reason::Refill { .. }
        | Reason::RolledBack { .. }
        | Reason::Crashed { .. }
        | Reason::Terminated { .. }
        | Reason::Unhealthy { .. }
        | Reason::NodeLost { .. }
        | Reason::NodeDrained { .. }
        | Reason::NodeReturned { .. }
        | Reason::Uncordoned { .. }
        | Reason::ScaleUp
        | Reason::ScaleDown
        | Reason::ProcessRemoved
        | Reason::OutdatedRelease
        | Reason::Drained
        | Reason::DrainTimedOut
        | Reason::Exited => FIRST_FORMAT,
    }
}

fn for_cause(cause: &Cause) -> u16 {
    match cause {
        Cause::WorkerErrors { .. } | Cause::Migration { .. } | Cause::SmokeTest { .. } => FORMAT_0_16,
        Cause::Build { out_of_memory: true, .. } | Cause::HomePage { .. } => super::FORMAT_0_17,
        Cause::Unserved { .. } => MACHINES_FORMAT,
        Cause::Exited { .. }
        | Cause::Unhealthy { .. }
        | Cause::CrashLoop { .. }
        | Cause::Traffic { .. }
        | Cause::Deadline { .. }
        | Cause::Build { .. }
        | Cause::Schema { .. }
        | Cause::ReleaseCommand { .. }
        | Cause::Cancelled { .. } => FIRST_FORMAT,
    }
}

fn for_observation(observation: &Observation) -> u16 {
    match observation {
        Observation::Facts(facts) => for_facts(facts),
        Observation::BuildFailed { out_of_memory: true, .. } => super::FORMAT_0_17,
        Observation::Instance { exit: Some(exit), .. } if exit.disk_full => super::FORMAT_0_18,
        Observation::Storing { .. } => TIMINGS_FORMAT,
        Observation::FailingRequests { .. }
        | Observation::ErrorLines { .. }
        | Observation::SmokeTested { .. } => FORMAT_0_16,
        Observation::Hung { .. } => MACHINES_FORMAT,
        Observation::Built { image, .. } => {
            max_required_format([(image.architecture().is_some(), NETWORK_FORMAT)])
        }
        Observation::PreviewRequested { .. } => PREVIEWS_FORMAT,
        Observation::Archived { result, .. } if result.home_status.is_some() => super::FORMAT_0_17,
        Observation::Archived { .. } => ASSETS_FORMAT,
        Observation::Traffic { stats, .. } => for_traffic(stats),
        Observation::Baseline { baseline, .. } => for_traffic(&baseline.stats),
        Observation::Instance { .. }
        | Observation::Draining { .. }
        | Observation::Drained { .. }
        | Observation::DrainTimedOut { .. }
        | Observation::Applied { .. }
        | Observation::Artifact { .. }
        | Observation::BuildFailed { .. } => FIRST_FORMAT,
    }
}

fn for_facts(facts: &NodeFacts) -> u16 {
    let NodeFacts {
        arch,
        memory,
        unreachable_peers,
        public_ips,
        disk_size,
        runtime: _,
        labels: _,
        free_disk: _,
        problem: _,
    } = facts;
    max_required_format([
        (arch.is_some(), NETWORK_FORMAT),
        (memory.is_some() || !unreachable_peers.is_empty() || !public_ips.is_empty(), MACHINES_FORMAT),
        (disk_size.is_some(), FORMAT_0_16),
    ])
}

fn for_topic(topic: Topic) -> u16 {
    match topic {
        Topic::AppDown
        | Topic::AppRecovered
        | Topic::OutOfMemory
        | Topic::NodeDegraded
        | Topic::NodeRecovered
        | Topic::QuorumLost
        | Topic::QuorumRestored
        | Topic::AddressFailed => MACHINES_FORMAT,
        Topic::JobFailed | Topic::JobMissed => JOBS_FORMAT,
        Topic::Blocked | Topic::Unblocked | Topic::WorkerErrors => FORMAT_0_16,
        Topic::Problem | Topic::Warning | Topic::Resolved => super::FORMAT_0_17,
        Topic::VolumeFailed => VOLUMES_FORMAT,
        Topic::DatabaseFailover | Topic::DatabaseDegraded | Topic::DatabaseRecovered => DATABASES_FORMAT,
        Topic::PreviewRemoved => REFS_FORMAT,
        Topic::BackupFailed => SECRETS_FORMAT,
        Topic::Started
        | Topic::Succeeded
        | Topic::RolledBack
        | Topic::Failed
        | Topic::Cancelled
        | Topic::NodeLost
        | Topic::NodeReturned
        | Topic::NodeDrained
        | Topic::NodeRemoved
        | Topic::QuorumAtRisk
        | Topic::CertificateFailed
        | Topic::CertificateExpiring
        | Topic::DiskLow
        | Topic::Test => FIRST_FORMAT,
    }
}

fn for_traffic(stats: &TrafficStats) -> u16 {
    let needs = |format: u16| (*stats != stats.clone().for_log_format(format - 1), format);
    max_required_format([needs(FORMAT_0_16), needs(ASSETS_FORMAT)])
}
