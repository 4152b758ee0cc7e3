//! Records which Valkey copy is the primary. Sentinel chooses the primary in a failover, and the planner
//! chooses it in a switchover.

use std::collections::BTreeSet;

use super::conflict;
use crate::apply::ApplyContext;
use crate::command::Rejection;
use crate::databases::patroni;
use crate::model::{CopyId, CopyStatus, ProjectId, ReplicationReport};

impl ApplyContext<'_> {
    pub(super) fn record_replication(
        &mut self,
        id: ProjectId,
        copy: CopyId,
        report: &ReplicationReport,
    ) -> Result<(), Rejection> {
        let view = self.view(id);
        let is_primary = report.status == CopyStatus::Primary;
        let has_lock = view.database.lock_holder == Some(copy);
        if view.database.is_postgres()
            || report.epoch != view.database.epoch
            || is_primary && !has_lock && !view.may_lead(copy)
        {
            return Err(conflict(format!("{copy} cannot have that role now")));
        }
        if is_primary && !has_lock {
            self.begin_epoch(id, copy);
        } else if has_lock && !is_primary {
            self.database_mut(id).lock_holder = None;
            self.store_mut(id).keys.remove(patroni::LEADER);
        }
        self.set_copy_status(id, copy, report.status);
        self.record_new_primary(id);
        self.record_offsets(id, copy, report);
        Ok(())
    }

    /// Makes `copy` the primary by giving it the leader lock, provided that it is promotable and has a
    /// session. The other copies do not count as standbys until they replicate from the new primary.
    pub(super) fn begin_epoch(&mut self, id: ProjectId, copy: CopyId) {
        let database = self.database_mut(id);
        let session = database.copies.get(&copy).and_then(|copy| copy.session);
        let Some(session) = session.filter(|_| database.promotable.contains(&copy)) else { return };
        let healthy: Vec<_> = database.copies.keys().copied().filter(|id| database.is_healthy(*id)).collect();
        (database.lock_holder, database.epoch) = (Some(copy), database.epoch + 1);
        self.put_key(id, patroni::LEADER, copy.to_string(), Some(session.id));
        for copy in healthy {
            self.set_copy_status(id, copy, CopyStatus::Disconnected);
        }
    }

    /// Records the reported replication offsets, and updates which copies may be promoted to primary.
    /// Modifies the `Database` record only if that set of copies changes.
    fn record_offsets(&mut self, id: ProjectId, copy: CopyId, report: &ReplicationReport) {
        let database = self.database(id);
        let epoch = database.epoch;
        let mut offsets = vec![(copy, report.offset)];
        let promotable: BTreeSet<_> = match report.status {
            CopyStatus::Primary => {
                offsets
                    .extend(database.copies.keys().filter_map(|id| Some((*id, *report.standbys.get(id)?))));
                offsets.iter().map(|(id, _)| *id).collect()
            }
            // A copy that is not running stops being promotable, because its files may be stale after a
            // restart. The exceptions are the last primary and the holder of the leader lock, such as the
            // target of a switchover.
            CopyStatus::Down | CopyStatus::Starting | CopyStatus::Cloning
                if database.followed_copy() != copy && database.last_primary != Some(copy) =>
            {
                &database.promotable - &BTreeSet::from([copy])
            }
            CopyStatus::Down
            | CopyStatus::Starting
            | CopyStatus::Cloning
            | CopyStatus::Disconnected
            | CopyStatus::Streaming => database.promotable.clone(),
        };
        if promotable != database.promotable {
            self.set_promotable(id, promotable);
        }
        // Ignore an offset of 0, which a restarted copy reports, and keep its previous offset. That offset
        // helps users choose a copy to promote.
        let known = offsets.into_iter().filter(|(_, offset)| *offset > 0);
        self.store_mut(id).positions.extend(known.map(|(copy, offset)| (copy, (epoch, offset))));
    }
}
