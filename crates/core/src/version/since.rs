//! The oldest log format that can hold a command, with everything in it.
//!
//! Every variant and every field of [`Spec`] is named here, so a new one does not compile until it has a format.

#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

use super::{ASSETS, FIRST, LIFECYCLE, MACHINES, NETWORK, PREVIEWS, RECOVERY, SECRETS};
use crate::command::{
    Access, Action, Addresses, Backups, CaRotation, Certify, Command, ENTRY_VERSION, Lifecycle, Notify,
    Observation, Reboot, Repositories,
};
use crate::model::{Measured, NodeFacts, RollbackRules, Setting, Source, Spec, Topic};

pub(super) fn command(command: &Command) -> u16 {
    match command {
        Command::Upgrade => ENTRY_VERSION,
        Command::Deploy { source, spec, .. } => of_source(source).max(of_spec(spec)),
        Command::Plan { actions, .. } => actions.iter().map(action).max().unwrap_or(FIRST),
        Command::Report { observations, .. } => observations.iter().map(observation).max().unwrap_or(FIRST),
        Command::SetAcme { acme: Some(acme) } => newest([
            (acme.dns.is_some(), PREVIEWS),
            (acme.binding.is_some() || acme.profile.is_some(), LIFECYCLE),
        ]),
        Command::AddChannel(channel) => channel.topics.iter().copied().map(topic).max().unwrap_or(FIRST),
        Command::Addresses(
            Addresses::Add { .. }
            | Addresses::Remove { .. }
            | Addresses::Offer { .. }
            | Addresses::Assign { .. }
            | Addresses::Applied { .. },
        )
        | Command::Reboot(Reboot::Begin { .. } | Reboot::Shutdown { .. } | Reboot::End { .. })
        | Command::Lifecycle(Lifecycle::StartEmpty { .. }) => MACHINES,
        Command::Scale { instances, .. } => newest([(instances.values().any(|n| *n == 0), LIFECYCLE)]),
        Command::AddDomain { name, .. } => newest([(name.starts_with("*."), LIFECYCLE)]),
        Command::PutCertificate(certificate) => newest([(certificate.environment.is_some(), LIFECYCLE)]),
        Command::Repositories(
            Repositories::Connect(_)
            | Repositories::Disconnect { .. }
            | Repositories::Look { .. }
            | Repositories::Approve { .. }
            | Repositories::Looked { .. }
            | Repositories::Handled { .. }
            | Repositories::RenewPreviewPassword { .. },
        ) => PREVIEWS,
        Command::SetSecrets(_)
        | Command::SetRegistry(_)
        | Command::RotateCa(CaRotation::Begin { .. } | CaRotation::Finish)
        | Command::Backups(
            Backups::AddPlace { .. }
            | Backups::RemovePlace { .. }
            | Backups::SaveNow { .. }
            | Backups::Tried { .. },
        ) => SECRETS,
        Command::Lifecycle(Lifecycle::PurgeAssets { .. }) => ASSETS,
        Command::SetSettings(change) => {
            let new = [Setting::NotFoundLimit, Setting::ArchiveAssets, Setting::KeepAssets];
            newest([(change.set.0.keys().chain(&change.unset).any(|setting| new.contains(setting)), ASSETS)])
        }
        Command::SetRecoveryKey { .. } => RECOVERY,
        Command::RemoveCertificate { .. }
        | Command::Lifecycle(
            Lifecycle::Stop { .. }
            | Lifecycle::Start { .. }
            | Lifecycle::Remove { .. }
            | Lifecycle::Unscale { .. }
            | Lifecycle::RunCommand { .. },
        ) => LIFECYCLE,
        Command::Access(
            Access::RevokeToken { .. }
            | Access::AddPerson { .. }
            | Access::SetPerson { .. }
            | Access::RemovePerson { .. }
            | Access::SetupCode(_)
            | Access::Redeem { .. }
            | Access::SignIn { .. }
            | Access::SignOut { .. }
            | Access::KeepSession { .. },
        )
        | Command::Certify(
            Certify::Account { .. }
            | Certify::Challenge { .. }
            | Certify::Failed { .. }
            | Certify::Issued(_)
            | Certify::Renewal { .. },
        )
        | Command::Notify(Notify::Tried(_) | Notify::Expiring)
        | Command::Found { .. }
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
        | Command::Liveness { .. } => FIRST,
    }
}

/// The newest format among the features that are used.
fn newest<const N: usize>(features: [(bool, u16); N]) -> u16 {
    features.into_iter().filter(|(is_used, _)| *is_used).map(|(_, format)| format).max().unwrap_or(FIRST)
}

fn of_source(source: &Source) -> u16 {
    match source {
        Source::Build { options, .. } => newest([(!options.is_none(), PREVIEWS)]),
        Source::Bundle { .. } | Source::Image { .. } => FIRST,
    }
}

fn of_spec(spec: &Spec) -> u16 {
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
        health: _,
        deploy: _,
        variables: _,
        release: _,
        schema: _,
        volumes: _,
        placement: _,
    } = spec;
    newest([
        (
            !assets.is_default() || rollback.not_found_limit != RollbackRules::default().not_found_limit,
            ASSETS,
        ),
        (!network.is_none(), NETWORK),
        (processes.values().any(|process| !process.http && process.port.is_some()), NETWORK),
        (preview.is_some() || !files.is_empty(), PREVIEWS),
        (processes.values().any(|process| !process.container.is_usual()), PREVIEWS),
        (!secrets.is_empty() || commit.is_some(), SECRETS),
        (!routes.options.is_none() || routes.domains.iter().any(|name| name.starts_with("*.")), LIFECYCLE),
    ])
}

fn action(action: &Action) -> u16 {
    match action {
        Action::Sleep { .. } | Action::Expire { .. } => PREVIEWS,
        Action::Rebalance { .. }
        | Action::ReportDegraded { .. }
        | Action::ReportOverdue { .. }
        | Action::ReportRecovered { .. } => MACHINES,
        Action::ExpireArchive { .. } => ASSETS,
        Action::Forget { .. } => LIFECYCLE,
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
        | Action::End { .. } => FIRST,
    }
}

fn observation(observation: &Observation) -> u16 {
    match observation {
        Observation::Facts(facts) => of_facts(facts),
        Observation::Hung { .. } => MACHINES,
        Observation::Built { image, .. } => newest([(image.processors().is_some(), NETWORK)]),
        Observation::Used { .. } => PREVIEWS,
        Observation::Archived { .. } => ASSETS,
        Observation::Traffic { measured, .. } => of_measured(measured),
        Observation::Past { past, .. } => of_measured(&past.measured),
        Observation::Instance { .. }
        | Observation::Draining { .. }
        | Observation::Drained { .. }
        | Observation::Cut { .. }
        | Observation::Applied { .. }
        | Observation::Artifact { .. }
        | Observation::NotBuilt { .. } => FIRST,
    }
}

fn of_facts(facts: &NodeFacts) -> u16 {
    let NodeFacts { processors, memory, unreachable, public, runtime: _, labels: _, free: _, trouble: _ } =
        facts;
    newest([
        (processors.is_some(), NETWORK),
        (memory.is_some() || !unreachable.is_empty() || !public.is_empty(), MACHINES),
    ])
}

fn topic(topic: Topic) -> u16 {
    match topic {
        Topic::AppDown
        | Topic::AppRecovered
        | Topic::OutOfMemory
        | Topic::NodeTrouble
        | Topic::NodeRecovered
        | Topic::QuorumLost
        | Topic::QuorumRestored
        | Topic::AddressFailed => MACHINES,
        Topic::BackupFailed => SECRETS,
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
        | Topic::Test => FIRST,
    }
}

fn of_measured(measured: &Measured) -> u16 {
    newest([(*measured != measured.clone().in_format(FIRST), ASSETS)])
}
