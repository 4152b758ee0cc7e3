//! The kinds of problems, and the table of their properties.

use self::Announcement::{Event, Notice, OnRequest, Status};
use self::ProblemSeverity::{Problem, Warning};
use self::Upgrade::{Proceeds, Waits};
use crate::model::Topic;

crate::named_enum! {
    /// The kind of a problem or warning. `docs/reference/problems.md` describes each kind.
    pub enum ProblemKind {
        NoQuorum = "no_quorum",
        NodeStarting = "node_starting",
        NodeLost = "node_lost",
        NodeRebooting = "node_rebooting",
        FewNodes = "few_nodes",
        NodeUnreachable = "node_unreachable",
        DiskFull = "disk_full",
        DiskLow = "disk_low",
        MemoryLow = "memory_low",
        EngineFailing = "engine_failing",
        TaskFailing = "task_failing",
        NodeAtRisk = "node_at_risk",
        AddressFailing = "address_failing",
        NoFailover = "no_failover",
        CertificateMissing = "certificate_missing",
        CertificateRemoved = "certificate_removed",
        CertificateExpired = "certificate_expired",
        RenewalFailing = "renewal_failing",
        CertificateExpiring = "certificate_expiring",
        TokenExpiring = "token_expiring",
        AppDown = "app_down",
        VolumesLost = "volumes_lost",
        InstancesMissing = "instances_missing",
        ValueNotApplied = "value_not_applied",
        NearMemoryLimit = "near_memory_limit",
        SingleInstance = "single_instance",
        DataAtRisk = "data_at_risk",
        DeploymentCaveat = "deployment_caveat",
        UnusableLogin = "unusable_login",
        OldImage = "old_image",
        DatabaseDegraded = "database_degraded",
        DatabaseNotCreated = "database_not_created",
        InvalidIndex = "invalid_index",
        DatabaseAtRisk = "database_at_risk",
        OldDatabaseProgram = "old_database_program",
        Blocked = "blocked",
        JobFailing = "job_failing",
        ScheduleStopped = "schedule_stopped",
        BackupFailing = "backup_failing",
        VolumeBackupFailing = "volume_backup_failing",
        BackupOverdue = "backup_overdue",
        NotBackedUp = "not_backed_up",
        NotInDestination = "not_in_destination",
        Unprotected = "unprotected",
        OldBackupPassword = "old_backup_password",
        RecoveryUnfinished = "recovery_unfinished",
        RecoveryRehearsal = "recovery_rehearsal",
        RepositoryUnreadable = "repository_unreadable",
        RepositoryDegraded = "repository_degraded",
        NoChannel = "no_channel",
        ChannelFailing = "channel_failing",
    }

    pub enum ProblemSeverity {
        /// Something is broken now.
        Problem = "problem",
        /// Advice about what may break.
        Warning = "warning",
    }

    /// The areas that `temps doctor` checks, in the order of its output. Some areas have no `ProblemKind`,
    /// because `doctor` checks them only with live probes.
    pub enum Area {
        Quorum = "quorum",
        Ports = "ports",
        Clocks = "clocks",
        Disks = "disks",
        Memory = "memory",
        Engines = "engines",
        Firewall = "firewall",
        Allowlists = "allowlists",
        Addresses = "addresses",
        Dns = "dns",
        Certificates = "certificates",
        Applications = "applications",
        Waits = "waits",
        Jobs = "jobs",
        Backups = "backups",
        Repositories = "repositories",
        Tokens = "tokens",
        Tasks = "tasks",
        Notifications = "notifications",
    }
}

/// The way in which users are informed of a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Announcement {
    /// The problem gets its own notification, with the topic `problem` or `warning`.
    Notice,
    /// The problem gets no notification of its own. The event that caused it sends one, with this topic.
    Event(Topic),
    /// No notification is sent, but `temps status` prints the problem.
    Status,
    /// No notification is sent, and `temps status` shows the problem only with `--json`. Used for advice
    /// about a setup that may be deliberate.
    OnRequest,
}

#[derive(PartialEq, Eq)]
enum Upgrade {
    Waits,
    Proceeds,
}

impl ProblemKind {
    /// Returns the default severity of this kind. A single problem can differ: a preview's problem, for
    /// example, is only a warning.
    #[must_use]
    pub fn severity(self) -> ProblemSeverity {
        self.row().0
    }

    #[must_use]
    pub fn area(self) -> Area {
        self.row().1
    }

    #[must_use]
    pub fn announcement(self) -> Announcement {
        self.row().2
    }

    /// Whether an upgrade must wait while this problem exists. An upgrade restarts nodes, which could cause
    /// the problem or make it worse.
    #[must_use]
    pub fn blocks_upgrade(self) -> bool {
        self.row().3 == Waits
    }

    fn row(self) -> (ProblemSeverity, Area, Announcement, Upgrade) {
        match self {
            Self::NoQuorum => (Problem, Area::Quorum, Event(Topic::QuorumLost), Waits),
            Self::NodeStarting => (Problem, Area::Quorum, Status, Waits),
            Self::NodeLost => (Problem, Area::Quorum, Event(Topic::NodeLost), Waits),
            Self::NodeRebooting => (Warning, Area::Quorum, Status, Waits),
            Self::FewNodes => (Warning, Area::Quorum, OnRequest, Proceeds),
            Self::NodeUnreachable => (Problem, Area::Ports, Event(Topic::NodeDegraded), Waits),
            Self::DiskFull => (Problem, Area::Disks, Event(Topic::NodeDegraded), Waits),
            Self::DiskLow => (Warning, Area::Disks, Event(Topic::DiskLow), Proceeds),
            Self::MemoryLow => (Warning, Area::Memory, Status, Proceeds),
            Self::EngineFailing => (Problem, Area::Engines, Event(Topic::NodeDegraded), Waits),
            Self::TaskFailing => (Problem, Area::Tasks, Notice, Proceeds),
            Self::NodeAtRisk => (Warning, Area::Tasks, Notice, Proceeds),
            Self::AddressFailing => (Problem, Area::Addresses, Notice, Proceeds),
            Self::NoFailover => (Warning, Area::Addresses, Status, Proceeds),
            Self::CertificateMissing => {
                (Problem, Area::Certificates, Event(Topic::CertificateFailed), Proceeds)
            }
            Self::CertificateRemoved | Self::CertificateExpired => {
                (Problem, Area::Certificates, Notice, Proceeds)
            }
            Self::RenewalFailing => (Warning, Area::Certificates, Event(Topic::CertificateFailed), Proceeds),
            Self::CertificateExpiring => {
                (Warning, Area::Certificates, Event(Topic::CertificateExpiring), Proceeds)
            }
            Self::TokenExpiring => (Warning, Area::Tokens, Notice, Proceeds),
            Self::AppDown => (Problem, Area::Applications, Event(Topic::AppDown), Waits),
            Self::VolumesLost => (Problem, Area::Applications, Notice, Proceeds),
            Self::InstancesMissing => (Problem, Area::Applications, Event(Topic::Blocked), Waits),
            Self::ValueNotApplied => (Problem, Area::Applications, Notice, Proceeds),
            Self::NearMemoryLimit => (Warning, Area::Memory, Notice, Proceeds),
            Self::SingleInstance => (Warning, Area::Applications, Status, Proceeds),
            Self::DataAtRisk => (Warning, Area::Applications, Status, Proceeds),
            Self::DeploymentCaveat => (Warning, Area::Applications, Status, Proceeds),
            Self::UnusableLogin => (Warning, Area::Applications, Status, Proceeds),
            Self::OldImage => (Warning, Area::Applications, Notice, Proceeds),
            Self::DatabaseDegraded => (Problem, Area::Applications, Event(Topic::DatabaseDegraded), Waits),
            Self::DatabaseNotCreated => (Problem, Area::Applications, Notice, Waits),
            Self::InvalidIndex => (Problem, Area::Applications, Notice, Proceeds),
            Self::DatabaseAtRisk => (Warning, Area::Applications, Status, Proceeds),
            Self::OldDatabaseProgram => (Warning, Area::Applications, Notice, Proceeds),
            Self::Blocked => (Problem, Area::Waits, Event(Topic::Blocked), Proceeds),
            Self::JobFailing => (Problem, Area::Jobs, Event(Topic::JobFailed), Proceeds),
            Self::ScheduleStopped => (Problem, Area::Jobs, Notice, Proceeds),
            Self::BackupFailing => (Problem, Area::Backups, Event(Topic::BackupFailed), Proceeds),
            Self::VolumeBackupFailing => (Problem, Area::Backups, Event(Topic::VolumeFailed), Proceeds),
            Self::BackupOverdue => (Problem, Area::Backups, Notice, Proceeds),
            Self::NotBackedUp | Self::NotInDestination => (Warning, Area::Backups, OnRequest, Proceeds),
            Self::Unprotected => (Problem, Area::Backups, Notice, Proceeds),
            Self::OldBackupPassword => (Warning, Area::Backups, Status, Proceeds),
            Self::RecoveryUnfinished => (Problem, Area::Backups, Notice, Proceeds),
            Self::RecoveryRehearsal => (Warning, Area::Backups, Status, Proceeds),
            Self::RepositoryUnreadable => (Problem, Area::Repositories, Notice, Proceeds),
            Self::RepositoryDegraded => (Warning, Area::Repositories, Notice, Proceeds),
            Self::NoChannel => (Warning, Area::Notifications, OnRequest, Proceeds),
            Self::ChannelFailing => (Warning, Area::Notifications, Notice, Proceeds),
        }
    }
}
