//! Computes the oldest log format that can represent a command and everything it contains.
//!
//! Every variant and every field of [`Spec`] is listed here, so adding one fails to compile until it is
//! assigned a log format.

#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

use super::{
    ASSETS_FORMAT, DATABASES_FORMAT, FIRST_FORMAT, JOBS_FORMAT, LIFECYCLE_FORMAT, MACHINES_FORMAT,
    NETWORK_FORMAT, PREVIEWS_FORMAT, RECOVERY_FORMAT, REFS_FORMAT, SECRETS_FORMAT, TIMINGS_FORMAT,
    VOLUMES_FORMAT,
};
use crate::command::{
    Access, AcmeUpdate, Action, AddressCommand, BackupCommand, CaRotation, Command, LOG_FORMAT, Lifecycle,
    NotifyCommand, Observation, Reboot, RepositoryCommand,
};
use crate::model::{Health, NodeFacts, Reason, RollbackRules, Setting, Source, Spec, Topic, TrafficStats};

pub(super) fn for_command(command: &Command) -> u16 {
    match command {
        Command::Upgrade => LOG_FORMAT,
        Command::RecordRefs(_) => REFS_FORMAT,
        Command::Jobs(_) => JOBS_FORMAT,
        Command::Volumes(_) => VOLUMES_FORMAT,
        Command::Database { .. } | Command::DatabaseStore { .. } => DATABASES_FORMAT,
        Command::Deploy { spec, upload_time: Some(_), .. } => TIMINGS_FORMAT.max(for_spec(spec)),
        Command::Deploy { source, spec, .. } => for_source(source).max(for_spec(spec)),
        Command::Plan { actions, .. } => actions.iter().map(for_action).max().unwrap_or(FIRST_FORMAT),
        Command::Report { observations, .. } => {
            observations.iter().map(for_observation).max().unwrap_or(FIRST_FORMAT)
        }
        Command::SetAcme { acme: Some(acme) } => max_required_format([
            (acme.dns.is_some(), PREVIEWS_FORMAT),
            (acme.external_account.is_some() || acme.profile.is_some(), LIFECYCLE_FORMAT),
        ]),
        Command::AddChannel(channel) => {
            channel.topics.iter().copied().map(for_topic).max().unwrap_or(FIRST_FORMAT)
        }
        Command::Addresses(
            AddressCommand::Add { .. }
            | AddressCommand::Remove { .. }
            | AddressCommand::Offer { .. }
            | AddressCommand::Assign { .. }
            | AddressCommand::Applied { .. },
        )
        | Command::Reboot(Reboot::Begin { .. } | Reboot::Shutdown { .. } | Reboot::End { .. })
        | Command::Lifecycle(Lifecycle::StartEmpty { .. }) => MACHINES_FORMAT,
        Command::Scale { instances, .. } => {
            max_required_format([(instances.values().any(|n| *n == 0), LIFECYCLE_FORMAT)])
        }
        Command::AddDomain { name, .. } => max_required_format([(name.starts_with("*."), LIFECYCLE_FORMAT)]),
        Command::PutCertificate(certificate) => {
            max_required_format([(certificate.environment.is_some(), LIFECYCLE_FORMAT)])
        }
        Command::Repositories(RepositoryCommand::Connect(new))
            if new.api_url.is_some() || new.app_id.is_some() =>
        {
            REFS_FORMAT
        }
        Command::Repositories(RepositoryCommand::SetProblems { .. })
        | Command::Notify(NotifyCommand::Refused { .. }) => REFS_FORMAT,
        Command::Repositories(
            RepositoryCommand::Connect(_)
            | RepositoryCommand::Disconnect { .. }
            | RepositoryCommand::Poll { .. }
            | RepositoryCommand::Approve { .. }
            | RepositoryCommand::Polled { .. }
            | RepositoryCommand::Handled { .. }
            | RepositoryCommand::RenewPreviewPassword { .. },
        ) => PREVIEWS_FORMAT,
        Command::SetSecrets(change) if change.set.values().any(|secret| secret.value.is_binary()) => {
            REFS_FORMAT
        }
        Command::SetSecrets(_)
        | Command::SetRegistry(_)
        | Command::RotateCa(CaRotation::Begin { .. } | CaRotation::Finish)
        | Command::Backups(
            BackupCommand::AddDestination { .. }
            | BackupCommand::RemoveDestination { .. }
            | BackupCommand::SaveNow { .. }
            | BackupCommand::Attempted { .. },
        ) => SECRETS_FORMAT,
        Command::Lifecycle(Lifecycle::PurgeAssets { .. }) => ASSETS_FORMAT,
        Command::SetSettings(change) => {
            let changes = |setting| change.set.0.contains_key(&setting) || change.unset.contains(&setting);
            let asset_settings = [Setting::NotFoundLimit, Setting::ArchiveAssets, Setting::KeepAssets];
            max_required_format([
                (changes(Setting::StartInterval), TIMINGS_FORMAT),
                (asset_settings.into_iter().any(changes), ASSETS_FORMAT),
            ])
        }
        Command::SetRecoveryKey { .. } => RECOVERY_FORMAT,
        Command::RemoveCertificate { .. }
        | Command::Lifecycle(
            Lifecycle::Stop { .. }
            | Lifecycle::Start { .. }
            | Lifecycle::Remove { .. }
            | Lifecycle::ResetScale { .. }
            | Lifecycle::RunCommand { .. },
        ) => LIFECYCLE_FORMAT,
        Command::Access(
            Access::RevokeToken { .. }
            | Access::AddUser { .. }
            | Access::UpdateUser { .. }
            | Access::RemoveUser { .. }
            | Access::SetupCode(_)
            | Access::Redeem { .. }
            | Access::SignIn { .. }
            | Access::SignOut { .. }
            | Access::RenewSession { .. },
        )
        | Command::Certify(
            AcmeUpdate::Account { .. }
            | AcmeUpdate::Challenge { .. }
            | AcmeUpdate::Failed { .. }
            | AcmeUpdate::Issued(_)
            | AcmeUpdate::Renewal { .. },
        )
        | Command::Notify(NotifyCommand::Attempted(_) | NotifyCommand::Expiring)
        | Command::Init { .. }
        | Command::AddNode(_)
        | Command::UpdateNode { .. }
        | Command::CreateJoinToken { .. }
        | Command::CreateToken(_)
        | Command::CreateProject { .. }
        | Command::Rollback { .. }
        | Command::Redeploy { .. }
        | Command::Cancel { .. }
        | Command::Pause { .. }
        | Command::Resume { .. }
        | Command::Promote { .. }
        | Command::SetVariables { .. }
        | Command::SetMaintenance { .. }
        | Command::RemoveDomain { .. }
        | Command::SetAcme { acme: None }
        | Command::RetryCertificate { .. }
        | Command::RemoveChannel { .. }
        | Command::TestChannel { .. }
        | Command::CordonNode { .. }
        | Command::UncordonNode { .. }
        | Command::DrainNode { .. }
        | Command::RemoveNode { .. }
        | Command::Liveness { .. } => FIRST_FORMAT,
    }
}

/// Returns the newest log format that any of the used features requires.
fn max_required_format<const N: usize>(features: [(bool, u16); N]) -> u16 {
    features
        .into_iter()
        .filter(|(is_used, _)| *is_used)
        .map(|(_, format)| format)
        .max()
        .unwrap_or(FIRST_FORMAT)
}

pub(super) fn for_source(source: &Source) -> u16 {
    match source {
        Source::Build { options, .. } => max_required_format([(!options.is_none(), PREVIEWS_FORMAT)]),
        Source::Bundle { .. } | Source::Image { .. } => FIRST_FORMAT,
    }
}

pub(super) fn for_spec(spec: &Spec) -> u16 {
    let Spec {
        processes,
        routes,
        commit,
        preview,
        secrets,
        files,
        network,
        assets,
        rollback,
        release,
        health,
        jobs,
        backup,
        deploy: _,
        variables: _,
        schema: _,
        volumes: _,
        placement: _,
    } = spec;
    max_required_format([
        (
            !assets.is_default() || rollback.not_found_limit != RollbackRules::default().not_found_limit,
            ASSETS_FORMAT,
        ),
        (!jobs.is_empty(), JOBS_FORMAT),
        (backup.is_some(), VOLUMES_FORMAT),
        (health.start_interval != Health::default().start_interval, TIMINGS_FORMAT),
        (routes.options.pass_authorization.is_some() || routes.options.allow_preflight, REFS_FORMAT),
        (routes.options.rewrite_redirects.is_some(), REFS_FORMAT),
        (processes.values().any(|process| !process.extra_ports.is_empty()), REFS_FORMAT),
        (processes.values().any(|process| process.container.keep_entrypoint), REFS_FORMAT),
        (release.as_ref().is_some_and(|release| release.keep_entrypoint), REFS_FORMAT),
        (!network.is_none(), NETWORK_FORMAT),
        (processes.values().any(|process| !process.http && process.port.is_some()), NETWORK_FORMAT),
        (preview.is_some() || !files.is_empty(), PREVIEWS_FORMAT),
        (processes.values().any(|process| !process.container.is_default()), PREVIEWS_FORMAT),
        (!secrets.is_empty() || commit.is_some(), SECRETS_FORMAT),
        (
            !routes.options.is_none() || routes.domains.iter().any(|name| name.starts_with("*.")),
            LIFECYCLE_FORMAT,
        ),
    ])
}

fn for_action(action: &Action) -> u16 {
    match action {
        Action::Start { reason: Some(Reason::EarlyStart { .. }), .. } => TIMINGS_FORMAT,
        Action::StartJob { .. }
        | Action::Stop {
            reason: Some(Reason::JobTimedOut | Reason::JobCancelled | Reason::JobAbandoned),
            ..
        } => JOBS_FORMAT,
        Action::Drain { reason: Some(Reason::VolumesReplaced), .. }
        | Action::Stop { reason: Some(Reason::VolumesReplaced), .. } => VOLUMES_FORMAT,
        Action::Database { .. } => DATABASES_FORMAT,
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
        | Action::Start { .. }
        | Action::Admit { .. }
        | Action::Drain { .. }
        | Action::Stop { .. }
        | Action::Advance { .. }
        | Action::Hold { .. }
        | Action::Watch { .. }
        | Action::Revert { .. }
        | Action::Fail { .. }
        | Action::End { .. } => FIRST_FORMAT,
    }
}

fn for_observation(observation: &Observation) -> u16 {
    match observation {
        Observation::Facts(facts) => for_facts(facts),
        Observation::Storing { .. } => TIMINGS_FORMAT,
        Observation::Hung { .. } => MACHINES_FORMAT,
        Observation::Built { image, .. } => {
            max_required_format([(image.architecture().is_some(), NETWORK_FORMAT)])
        }
        Observation::PreviewRequested { .. } => PREVIEWS_FORMAT,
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
        runtime: _,
        labels: _,
        free_disk: _,
        problem: _,
    } = facts;
    max_required_format([
        (arch.is_some(), NETWORK_FORMAT),
        (memory.is_some() || !unreachable_peers.is_empty() || !public_ips.is_empty(), MACHINES_FORMAT),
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
    max_required_format([(*stats != stats.clone().for_log_format(FIRST_FORMAT), ASSETS_FORMAT)])
}
