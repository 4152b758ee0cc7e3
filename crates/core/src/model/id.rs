//! ID types. IDs are allocated in the replicated state, so all nodes agree on them.

use std::fmt;

use serde::{Deserialize, Serialize};

macro_rules! id {
    ($(#[$doc:meta])* $name:ident, $prefix:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($prefix, "{}"), self.0)
            }
        }
    };
}

id!(
    /// A machine in the cluster, shown as `n2`. Never reused.
    NodeId,
    "n"
);
id!(
    /// A project, shown as `p1`.
    ProjectId,
    "p"
);
id!(
    /// An environment of a project, such as `production`.
    EnvironmentId,
    "e"
);
id!(
    /// An immutable release; shown as `r3`.
    ReleaseId,
    "r"
);
id!(
    /// One copy of a volume on one node, shown as `v3`. Never reused.
    VolumeId,
    "v"
);
id!(
    /// One copy of a database, shown as `copy-2`. Never reused within the database.
    CopyId,
    "copy-"
);
id!(
    /// A deployment, shown as `#42`. Unique across the cluster.
    DeploymentId,
    "#"
);
id!(
    /// One running copy of a process on one node; shown as `i7`. Never reused.
    InstanceId,
    "i"
);
id!(
    /// A TLS certificate for application domains, shown as `c3`.
    CertificateId,
    "c"
);
id!(
    /// A user account, shown as `u3`. Never reused.
    UserId,
    "u"
);
id!(
    /// A user's sign-in session.
    SessionId,
    "s"
);
id!(
    /// A notification channel, shown as `ch3`.
    ChannelId,
    "ch"
);
id!(
    /// An API token or a join token.
    TokenId,
    "t"
);

/// A duration in milliseconds, or a cluster clock timestamp in milliseconds since the Unix epoch.
pub type Millis = u64;

pub const DAY: Millis = 24 * HOUR;
pub const HOUR: Millis = 60 * MINUTE;
pub const MINUTE: Millis = 60_000;

/// An index into the replicated log. Also defines the order of all events and records shown to users.
pub type Index = u64;
