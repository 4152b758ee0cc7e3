//! A table with the properties of each command: whether it invalidates a pending plan, how it is retried, and
//! whether it may target a managed database.
//!
//! The table lists every variant, including nested ones, so a new command does not compile without a row.

#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

use self::Guard::{Application, Unguarded};
use self::PendingPlan::{Stale, Valid};
use self::Retry::{ByKey, ByKeyInTerm, Idempotent, IdempotentInTerm};
use super::{
    Access, AcmeUpdate, AddressCommand, BackupCommand, CaRotation, Command, DatabaseRequest, JobCommand,
    JobOperation, Lifecycle, NotifyCommand, Observation, ProblemCommand, Reboot, RepositoryCommand,
    SecondFactorCommand, StoreWrite, TaskRequest, VolumeCommand,
};
use crate::model::{BackupTarget, DatabasePart, DeploymentId};

pub(crate) struct Properties<'a> {
    pub(crate) pending_plan: PendingPlan,
    pub(crate) guard: Guard<'a>,
    retry: Retry,
}

/// Says whether a command invalidates a plan that was computed before the command was applied.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PendingPlan {
    Valid,
    /// The plan is outdated, because the command changes state that the planner reads.
    Stale,
}

/// The check that keeps a command from changing a managed database.
#[derive(Clone, Copy)]
pub(crate) enum Guard<'a> {
    /// No check is needed. Either the command is meant for databases, or it cannot affect what a database
    /// runs or where its data goes.
    Unguarded,
    /// The named project must not be a database.
    Application(&'a str),
    /// The deployment's project must not be a database.
    Deployment(DeploymentId),
    /// A backup destination must not be moved or removed while a database uses it. `target` is `None` for a removal.
    Destination { name: &'a str, target: Option<&'a BackupTarget> },
}

/// How to retry a proposal whose result is unknown. See [`Command::is_idempotent`] and
/// [`Command::is_bound_to_term`].
#[derive(Clone, Copy)]
enum Retry {
    ByKey,
    ByKeyInTerm,
    Idempotent,
    IdempotentInTerm,
}

type Row<'a> = (PendingPlan, Retry, Guard<'a>);

impl Command {
    /// Returns whether the command is safe to repeat, in which case its result is not cached. Reports are
    /// deduplicated by sequence number, and plans by state revision. Patroni repeats its writes by itself.
    #[must_use]
    pub fn is_idempotent(&self) -> bool {
        matches!(self.properties().retry, Idempotent | IdempotentInTerm)
    }

    /// Whether the command depends on which nodes the leader can reach. Such a command must be written in the
    /// Raft term in which it was proposed, because a deposed leader's view is unreliable.
    #[must_use]
    pub fn is_bound_to_term(&self) -> bool {
        matches!(self.properties().retry, ByKeyInTerm | IdempotentInTerm)
    }

    pub(crate) fn properties(&self) -> Properties<'_> {
        let (pending_plan, retry, guard) = row(self);
        Properties { pending_plan, guard, retry }
    }
}

fn row(command: &Command) -> Row<'_> {
    match command {
        Command::Deploy { project, .. }
        | Command::Rollback { project, .. }
        | Command::Restart { project, .. }
        | Command::CreateEnvironment { project, .. }
        | Command::Scale { project, .. }
        | Command::SetVariables { project, .. }
        | Command::SetMaintenance { project, .. }
        | Command::AddDomain { project, .. }
        | Command::Lifecycle(
            Lifecycle::Stop { project, .. }
            | Lifecycle::Start { project, .. }
            | Lifecycle::StartEmpty { project, .. }
            | Lifecycle::Remove { project, .. }
            | Lifecycle::ResetScale { project, .. },
        ) => (Stale, ByKey, Application(project)),
        Command::Redeploy { deployment, .. } => (Stale, ByKey, Guard::Deployment(*deployment)),
        Command::SetSettings(change) => (Valid, ByKey, Application(&change.project)),
        Command::SetSecrets(change) => (Stale, ByKey, Application(&change.project)),
        Command::Init { .. }
        | Command::AddNode(_)
        | Command::UpdateNode { .. }
        | Command::CordonNode { .. }
        | Command::UncordonNode { .. }
        | Command::DrainNode { .. }
        | Command::RemoveNode { .. }
        | Command::CreateProject { .. }
        | Command::Cancel { .. }
        | Command::Pause { .. }
        | Command::Resume { .. }
        | Command::Promote { .. }
        | Command::RemoveDomain { .. }
        | Command::SetClusterDomain { .. }
        | Command::ForgetClusterDomain { .. }
        | Command::Lifecycle(Lifecycle::RunCommand { .. } | Lifecycle::PurgeAssets { .. })
        | Command::Reboot(Reboot::Begin { .. } | Reboot::Shutdown { .. } | Reboot::End { .. })
        | Command::Jobs(
            JobCommand::Rewind { .. }
            | JobCommand::Due { .. }
            | JobCommand::Control {
                operation:
                    JobOperation::Run | JobOperation::Cancel | JobOperation::Pause | JobOperation::Resume,
                ..
            },
        )
        | Command::Database {
            request:
                DatabaseRequest::Create(_)
                | DatabaseRequest::Update { .. }
                | DatabaseRequest::Link(_)
                | DatabaseRequest::Unlink { .. }
                | DatabaseRequest::Switch { .. }
                | DatabaseRequest::Promote { .. }
                | DatabaseRequest::Rotate { .. }
                | DatabaseRequest::Backup
                | DatabaseRequest::ShowUrl
                | DatabaseRequest::ShowRoleUrl(_)
                | DatabaseRequest::Remove,
            ..
        } => (Stale, ByKey, Unguarded),
        Command::CreateJoinToken { .. }
        | Command::CreateToken(_)
        | Command::Access(
            Access::RevokeToken { .. }
            | Access::AddUser { .. }
            | Access::UpdateUser { .. }
            | Access::RemoveUser { .. }
            | Access::SetupCode(_)
            | Access::Redeem { .. }
            | Access::SignIn { .. }
            | Access::SignOut { .. }
            | Access::RenewSession { .. }
            | Access::ChangePassword { .. }
            | Access::SecondFactor(
                SecondFactorCommand::Enrol { .. }
                | SecondFactorCommand::SignIn(_)
                | SecondFactorCommand::WrongCode { .. }
                | SecondFactorCommand::Require { .. },
            ),
        )
        | Command::PutCertificate(_)
        | Command::RemoveCertificate { .. }
        | Command::SetAcme { .. }
        | Command::RetryCertificate { .. }
        | Command::Certify(
            AcmeUpdate::Account { .. }
            | AcmeUpdate::Challenge { .. }
            | AcmeUpdate::Failed { .. }
            | AcmeUpdate::Issued(_)
            | AcmeUpdate::Renewal { .. },
        )
        | Command::AddChannel(_)
        | Command::ChangeChannel(_)
        | Command::RemoveChannel { .. }
        | Command::TestChannel { .. }
        | Command::Notify(
            NotifyCommand::Attempted(_) | NotifyCommand::Expiring | NotifyCommand::Refused { .. },
        )
        | Command::Upgrade
        | Command::DownloadBackup
        | Command::SetRecoveryKey { .. }
        | Command::SetRegistry(_)
        | Command::RotateCa(CaRotation::Begin { .. } | CaRotation::Finish)
        | Command::RecordRefs(_)
        | Command::Addresses(
            AddressCommand::Add { .. }
            | AddressCommand::Remove { .. }
            | AddressCommand::Offer { .. }
            | AddressCommand::Applied { .. },
        ) => (Valid, ByKey, Unguarded),
        Command::Plan { .. } => (Stale, Idempotent, Unguarded),
        Command::Report { observations, .. } => {
            let is_only_traffic = observations
                .iter()
                .all(|o| matches!(o, Observation::Traffic { .. } | Observation::Baseline { .. }));
            (if is_only_traffic { Valid } else { Stale }, Idempotent, Unguarded)
        }
        Command::Liveness { .. } => (Stale, IdempotentInTerm, Unguarded),
        Command::Addresses(AddressCommand::Assign { .. }) => (Valid, ByKeyInTerm, Unguarded),
        Command::Problems(
            ProblemCommand::TaskFailures { .. }
            | ProblemCommand::BrokenPaths { .. }
            | ProblemCommand::NearMemoryLimit { .. },
        ) => (Valid, Idempotent, Unguarded),
        Command::Problems(ProblemCommand::Record { .. }) => (Valid, IdempotentInTerm, Unguarded),
        Command::Backups(command) => backup_row(command),
        Command::Repositories(command) => repository_row(command),
        Command::Volumes(command) => volume_row(command),
        Command::DatabaseStore { write, .. } => store_row(write),
    }
}

fn backup_row(command: &BackupCommand) -> Row<'_> {
    match command {
        BackupCommand::AddDestination { name, target, .. } => {
            (Valid, ByKey, Guard::Destination { name, target: Some(target) })
        }
        BackupCommand::RemoveDestination { name } => {
            (Valid, ByKey, Guard::Destination { name, target: None })
        }
        BackupCommand::Protect { .. } => (Stale, ByKey, Unguarded),
        BackupCommand::Images { .. } | BackupCommand::SaveNow { .. } | BackupCommand::Attempted { .. } => {
            (Valid, ByKey, Unguarded)
        }
    }
}

fn repository_row(command: &RepositoryCommand) -> Row<'_> {
    match command {
        RepositoryCommand::Connect(new) => (Stale, ByKey, Application(&new.project)),
        RepositoryCommand::Disconnect { .. }
        | RepositoryCommand::Poll { .. }
        | RepositoryCommand::Approve { .. }
        | RepositoryCommand::Polled { .. } => (Stale, ByKey, Unguarded),
        RepositoryCommand::Handled { .. }
        | RepositoryCommand::RenewPreviewPassword { .. }
        | RepositoryCommand::ArchiveRefs { .. }
        | RepositoryCommand::SetTokenExpiry { .. }
        | RepositoryCommand::SetProblems { .. } => (Valid, ByKey, Unguarded),
    }
}

fn volume_row(command: &VolumeCommand) -> Row<'_> {
    match command {
        // Unguarded, because the volume with a database's backups may be moved like an application's.
        VolumeCommand::Request { environment, request: TaskRequest::Move { .. }, .. }
            if DatabasePart::parse(environment) == Some(DatabasePart::Backups) =>
        {
            (Stale, ByKey, Unguarded)
        }
        VolumeCommand::Request {
            project,
            request: TaskRequest::Backup | TaskRequest::Restore { .. } | TaskRequest::Move { .. },
            ..
        } => (Stale, ByKey, Application(project)),
        VolumeCommand::Adopt { project, .. } => (Stale, ByKey, Application(project)),
        VolumeCommand::RotateKey => (Valid, ByKey, Unguarded),
        VolumeCommand::Pruned { .. }
        | VolumeCommand::Report { .. }
        | VolumeCommand::KeyApplied { .. }
        | VolumeCommand::KeyFound { .. } => (Valid, Idempotent, Unguarded),
        VolumeCommand::Cancel { .. }
        | VolumeCommand::Remove { .. }
        | VolumeCommand::ShowKey
        | VolumeCommand::Due { .. }
        | VolumeCommand::Finished { .. }
        | VolumeCommand::Found { .. }
        | VolumeCommand::Deleted { .. } => (Stale, ByKey, Unguarded),
    }
}

/// Returns the table row for a write to a database's store. A write that is marked `Valid` still makes the
/// pending plan stale if it changes the `Database` record, such as a copy's role or session.
fn store_row(write: &StoreWrite) -> Row<'_> {
    match write {
        StoreWrite::Migration(_) => (Stale, Idempotent, Unguarded),
        StoreWrite::CreateSession
        | StoreWrite::EndSession(_)
        | StoreWrite::Put { .. }
        | StoreWrite::Delete { .. }
        | StoreWrite::Promoted
        | StoreWrite::Report(_)
        | StoreWrite::Archive(_)
        | StoreWrite::Backups(_)
        | StoreWrite::OutOfMemory
        | StoreWrite::Replication(_) => (Valid, Idempotent, Unguarded),
    }
}
