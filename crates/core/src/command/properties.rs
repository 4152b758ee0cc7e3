//! A table with the properties of each command: its log format, whether it invalidates a pending plan, how it
//! is retried, and whether it may target a managed database.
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
use crate::version::{
    ASSETS_FORMAT, DATABASES_FORMAT, FIRST_FORMAT, FORMAT_0_16, FORMAT_0_17, FORMAT_0_18, JOBS_FORMAT,
    LIFECYCLE_FORMAT, MACHINES_FORMAT, PREVIEWS_FORMAT, RECOVERY_FORMAT, REFS_FORMAT, SECRETS_FORMAT,
    VOLUMES_FORMAT,
};

pub(crate) struct Properties<'a> {
    /// The log format that introduced the command. Some field values may require a newer format.
    pub(crate) format: u16,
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

type Row<'a> = (u16, PendingPlan, Retry, Guard<'a>);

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
        let (format, pending_plan, retry, guard) = row(self);
        Properties { format, pending_plan, guard, retry }
    }
}

fn row(command: &Command) -> Row<'_> {
    match command {
        Command::Deploy { project, .. }
        | Command::Rollback { project, .. }
        | Command::Scale { project, .. }
        | Command::SetVariables { project, .. }
        | Command::SetMaintenance { project, .. }
        | Command::AddDomain { project, .. } => (FIRST_FORMAT, Stale, ByKey, Application(project)),
        Command::Redeploy { deployment, .. } => (FIRST_FORMAT, Stale, ByKey, Guard::Deployment(*deployment)),
        Command::Restart { project, .. } | Command::CreateEnvironment { project, .. } => {
            (FORMAT_0_18, Stale, ByKey, Application(project))
        }
        Command::SetSettings(change) => (FIRST_FORMAT, Valid, ByKey, Application(&change.project)),
        Command::SetSecrets(change) => (SECRETS_FORMAT, Stale, ByKey, Application(&change.project)),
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
        | Command::RemoveDomain { .. } => (FIRST_FORMAT, Stale, ByKey, Unguarded),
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
            | Access::RenewSession { .. },
        )
        | Command::PutCertificate(_)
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
        | Command::RemoveChannel { .. }
        | Command::TestChannel { .. }
        | Command::Notify(NotifyCommand::Attempted(_) | NotifyCommand::Expiring) => {
            (FIRST_FORMAT, Valid, ByKey, Unguarded)
        }
        Command::Access(Access::ChangePassword { .. }) => (FORMAT_0_18, Valid, ByKey, Unguarded),
        Command::Access(Access::SecondFactor(
            SecondFactorCommand::Enrol { .. }
            | SecondFactorCommand::SignIn(_)
            | SecondFactorCommand::WrongCode { .. }
            | SecondFactorCommand::Require { .. },
        )) => (FORMAT_0_16, Valid, ByKey, Unguarded),
        Command::Plan { .. } => (FIRST_FORMAT, Stale, Idempotent, Unguarded),
        Command::Report { observations, .. } => {
            let is_only_traffic = observations
                .iter()
                .all(|o| matches!(o, Observation::Traffic { .. } | Observation::Baseline { .. }));
            (FIRST_FORMAT, if is_only_traffic { Valid } else { Stale }, Idempotent, Unguarded)
        }
        Command::Liveness { .. } => (FIRST_FORMAT, Stale, IdempotentInTerm, Unguarded),
        Command::SetClusterDomain { .. } | Command::ForgetClusterDomain { .. } => {
            (FORMAT_0_16, Stale, ByKey, Unguarded)
        }
        // `FORMAT_0_16` is only a lower bound. `version::for_command` gives an upgrade a format that is newer
        // than the cluster's current format.
        Command::Upgrade => (FORMAT_0_16, Valid, ByKey, Unguarded),
        Command::RemoveCertificate { .. } => (LIFECYCLE_FORMAT, Valid, ByKey, Unguarded),
        Command::ChangeChannel(_) | Command::DownloadBackup => (FORMAT_0_18, Valid, ByKey, Unguarded),
        Command::SetRecoveryKey { .. } => (RECOVERY_FORMAT, Valid, ByKey, Unguarded),
        Command::SetRegistry(_) | Command::RotateCa(CaRotation::Begin { .. } | CaRotation::Finish) => {
            (SECRETS_FORMAT, Valid, ByKey, Unguarded)
        }
        Command::Reboot(Reboot::Begin { .. } | Reboot::Shutdown { .. } | Reboot::End { .. }) => {
            (MACHINES_FORMAT, Stale, ByKey, Unguarded)
        }
        Command::Addresses(AddressCommand::Assign { .. }) => (MACHINES_FORMAT, Valid, ByKeyInTerm, Unguarded),
        Command::Addresses(
            AddressCommand::Add { .. }
            | AddressCommand::Remove { .. }
            | AddressCommand::Offer { .. }
            | AddressCommand::Applied { .. },
        ) => (MACHINES_FORMAT, Valid, ByKey, Unguarded),
        Command::RecordRefs(_) | Command::Notify(NotifyCommand::Refused { .. }) => {
            (REFS_FORMAT, Valid, ByKey, Unguarded)
        }
        Command::Jobs(JobCommand::Rewind { .. }) => (FORMAT_0_16, Stale, ByKey, Unguarded),
        Command::Jobs(
            JobCommand::Due { .. }
            | JobCommand::Control {
                operation:
                    JobOperation::Run | JobOperation::Cancel | JobOperation::Pause | JobOperation::Resume,
                ..
            },
        ) => (JOBS_FORMAT, Stale, ByKey, Unguarded),
        Command::Problems(ProblemCommand::TaskFailures { .. }) => (FORMAT_0_17, Valid, Idempotent, Unguarded),
        Command::Problems(ProblemCommand::Record { .. }) => (FORMAT_0_17, Valid, IdempotentInTerm, Unguarded),
        Command::Lifecycle(command) => lifecycle_row(command),
        Command::Backups(command) => backup_row(command),
        Command::Repositories(command) => repository_row(command),
        Command::Volumes(command) => volume_row(command),
        Command::Database { request, .. } => database_row(request),
        Command::DatabaseStore { write, .. } => store_row(write),
    }
}

fn lifecycle_row(command: &Lifecycle) -> Row<'_> {
    match command {
        Lifecycle::Stop { project, .. }
        | Lifecycle::Start { project, .. }
        | Lifecycle::Remove { project, .. }
        | Lifecycle::ResetScale { project, .. } => (LIFECYCLE_FORMAT, Stale, ByKey, Application(project)),
        Lifecycle::RunCommand { .. } => (LIFECYCLE_FORMAT, Stale, ByKey, Unguarded),
        Lifecycle::PurgeAssets { .. } => (ASSETS_FORMAT, Stale, ByKey, Unguarded),
        Lifecycle::StartEmpty { project, .. } => (MACHINES_FORMAT, Stale, ByKey, Application(project)),
    }
}

fn backup_row(command: &BackupCommand) -> Row<'_> {
    match command {
        BackupCommand::AddDestination { name, target, .. } => {
            (SECRETS_FORMAT, Valid, ByKey, Guard::Destination { name, target: Some(target) })
        }
        BackupCommand::RemoveDestination { name } => {
            (SECRETS_FORMAT, Valid, ByKey, Guard::Destination { name, target: None })
        }
        BackupCommand::Protect { .. } => (FORMAT_0_16, Stale, ByKey, Unguarded),
        BackupCommand::Images { report: super::ImageReport::Package(_), .. } => {
            (FORMAT_0_17, Valid, ByKey, Unguarded)
        }
        BackupCommand::Images { .. } => (FORMAT_0_16, Valid, ByKey, Unguarded),
        BackupCommand::SaveNow { .. } | BackupCommand::Attempted { .. } => {
            (SECRETS_FORMAT, Valid, ByKey, Unguarded)
        }
    }
}

fn repository_row(command: &RepositoryCommand) -> Row<'_> {
    match command {
        RepositoryCommand::Connect(new) => (PREVIEWS_FORMAT, Stale, ByKey, Application(&new.project)),
        RepositoryCommand::Disconnect { .. }
        | RepositoryCommand::Poll { .. }
        | RepositoryCommand::Approve { .. }
        | RepositoryCommand::Polled { .. } => (PREVIEWS_FORMAT, Stale, ByKey, Unguarded),
        RepositoryCommand::Handled { .. } | RepositoryCommand::RenewPreviewPassword { .. } => {
            (PREVIEWS_FORMAT, Valid, ByKey, Unguarded)
        }
        RepositoryCommand::ArchiveRefs { .. } | RepositoryCommand::SetTokenExpiry { .. } => {
            (FORMAT_0_17, Valid, ByKey, Unguarded)
        }
        RepositoryCommand::SetProblems { .. } => (REFS_FORMAT, Valid, ByKey, Unguarded),
    }
}

fn volume_row(command: &VolumeCommand) -> Row<'_> {
    match command {
        // Unguarded, because the volume with a database's backups may be moved like an application's.
        VolumeCommand::Request { environment, request: TaskRequest::Move { .. }, .. }
            if DatabasePart::parse(environment) == Some(DatabasePart::Backups) =>
        {
            (VOLUMES_FORMAT, Stale, ByKey, Unguarded)
        }
        VolumeCommand::Request {
            project,
            request: TaskRequest::Backup | TaskRequest::Restore { .. } | TaskRequest::Move { .. },
            ..
        } => (VOLUMES_FORMAT, Stale, ByKey, Application(project)),
        VolumeCommand::Adopt { project, .. } => (FORMAT_0_16, Stale, ByKey, Application(project)),
        VolumeCommand::Pruned { .. } => (FORMAT_0_17, Valid, Idempotent, Unguarded),
        VolumeCommand::RotateKey => (FORMAT_0_16, Valid, ByKey, Unguarded),
        VolumeCommand::Report { .. } | VolumeCommand::KeyApplied { .. } | VolumeCommand::KeyFound { .. } => {
            (FORMAT_0_16, Valid, Idempotent, Unguarded)
        }
        VolumeCommand::Cancel { .. }
        | VolumeCommand::Remove { .. }
        | VolumeCommand::ShowKey
        | VolumeCommand::Due { .. }
        | VolumeCommand::Finished { .. }
        | VolumeCommand::Found { .. }
        | VolumeCommand::Deleted { .. } => (VOLUMES_FORMAT, Stale, ByKey, Unguarded),
    }
}

fn database_row(request: &DatabaseRequest) -> Row<'_> {
    match request {
        DatabaseRequest::ShowRoleUrl(_) | DatabaseRequest::Rotate { .. } => {
            (FORMAT_0_16, Stale, ByKey, Unguarded)
        }
        DatabaseRequest::Create(_)
        | DatabaseRequest::Update { .. }
        | DatabaseRequest::Link(_)
        | DatabaseRequest::Unlink { .. }
        | DatabaseRequest::Switch { .. }
        | DatabaseRequest::Promote { .. }
        | DatabaseRequest::Backup
        | DatabaseRequest::ShowUrl
        | DatabaseRequest::Remove => (DATABASES_FORMAT, Stale, ByKey, Unguarded),
    }
}

/// Returns the table row for a write to a database's store. A write that is marked `Valid` still makes the
/// pending plan stale if it changes the `Database` record, such as a copy's role or session.
fn store_row(write: &StoreWrite) -> Row<'_> {
    match write {
        StoreWrite::Migration(_) => (FORMAT_0_16, Stale, Idempotent, Unguarded),
        StoreWrite::CreateSession
        | StoreWrite::EndSession(_)
        | StoreWrite::Put { .. }
        | StoreWrite::Delete { .. }
        | StoreWrite::Promoted
        | StoreWrite::Report(_)
        | StoreWrite::Archive(_)
        | StoreWrite::Backups(_) => (DATABASES_FORMAT, Valid, Idempotent, Unguarded),
        StoreWrite::OutOfMemory | StoreWrite::Replication(_) => (FORMAT_0_16, Valid, Idempotent, Unguarded),
    }
}
