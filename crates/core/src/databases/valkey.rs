//! The replication roles and the limits of a Valkey database's copies. See docs/design/valkey.md.

use super::DatabaseView;
use crate::model::{CopyId, CopyStatus, Database, Millis};

/// A primary stops serving after this long without an acknowledgement from any standby, because a standby may have
/// been promoted.
pub const MAX_SILENCE: Millis = 4_000;

/// Returns how many bytes of a copy's memory the data may use. The rest is reserved for snapshots and
/// replication.
#[must_use]
pub fn max_data_bytes(memory: u64) -> u64 {
    memory / 2
}

impl Database {
    /// Returns the copy that the standbys follow and the Sentinels monitor, even while it is down.
    #[must_use]
    pub fn followed_copy(&self) -> CopyId {
        self.lock_holder.or(self.last_primary).unwrap_or(CopyId::FIRST)
    }
}

impl DatabaseView<'_> {
    /// Whether the primary may list a standby as a candidate for a failover.
    #[must_use]
    pub fn may_succeed(self, copy: CopyId) -> bool {
        matches!(self.database.status_of(copy), CopyStatus::Streaming | CopyStatus::Disconnected)
            && !self.avoids_synchronous_role(copy)
    }
}
