//! Decides which audit entries are kept, so that no actor can erase another's history.
//!
//! The most recent entries are always kept. Older entries move to a per-actor list, called a share. If the
//! shares together exceed their limit, the largest share is pruned. If all shares are small, the newest share
//! is pruned first, so that an admin cannot erase older history by creating many actors.

use std::collections::VecDeque;
use std::sync::Arc;

use super::MAX_ENTRIES;
use crate::model::{ActorKind, AuditEntry, AuditLog, AuditOutcome, AuditShare, DAY, Millis, OlderAuditEntry};
use crate::version::LogFormat;

const MAX_SHARE: usize = 1_000;
/// When choosing which share to prune, all shares with at most this many entries count as equally large.
const SMALL_SHARE: usize = 100;
const MAX_OLDER_ENTRIES: usize = 20_000;
/// Entries older than this are pruned first, so that long-gone actors do not use up the space for new ones.
const PROTECTED_AGE: Millis = 365 * DAY;

impl AuditLog {
    /// Prunes the log by the rules of log format `format`. `now` is the wall-clock time.
    pub(crate) fn prune(&mut self, format: LogFormat, now: Millis) {
        while self.entries.len() > MAX_ENTRIES
            && let Some(entry) = self.entries.pop_first()
        {
            let previous_hash = std::mem::replace(&mut self.base_hash, entry.hash.clone());
            if format.has_audit_shares() {
                self.keep(OlderAuditEntry { entry, previous_hash }, now);
            } else {
                self.pruned += 1;
            }
        }
    }

    fn keep(&mut self, older: OlderAuditEntry, now: Millis) {
        let (index, key) = (older.entry.index, share_key(&older.entry));
        self.older.insert(index, Arc::new(older));
        if let Some(share) = self.shares.get_mut(&key) {
            share.indexes.push_back(index);
            if share.indexes.len() > MAX_SHARE {
                self.prune_share(key);
            }
        } else {
            self.shares.insert(key, AuditShare { since: index, indexes: VecDeque::from([index]) });
        }
        if self.older.len() > MAX_OLDER_ENTRIES
            && let Some(key) = self.share_to_prune(now)
        {
            self.prune_share(key);
        }
    }

    fn share_to_prune(&self, now: Millis) -> Option<String> {
        let oldest = &self.older.values().next()?.entry;
        if now.saturating_sub(oldest.wall_time) > PROTECTED_AGE {
            return Some(share_key(oldest));
        }
        self.shares
            .iter()
            .max_by_key(|(_, share)| (share.indexes.len().max(SMALL_SHARE), share.since))
            .map(|(key, _)| key.clone())
    }

    /// Removes the oldest entry of a share.
    fn prune_share(&mut self, key: String) {
        let Some(share) = self.shares.get_mut(&key) else { return };
        if let Some(index) = share.indexes.pop_front() {
            self.older.remove(&index);
            self.pruned += 1;
        }
        if share.indexes.is_empty() {
            self.shares.remove(&key);
        }
    }
}

fn share_key(entry: &AuditEntry) -> String {
    // Treat all refused requests from nodes as one actor. A joining machine can choose any name, so it could
    // otherwise create any number of shares.
    if entry.kind == ActorKind::Node && entry.outcome != AuditOutcome::Done {
        return "refused nodes".to_owned();
    }
    format!("{} {} {}", entry.kind.as_str(), entry.actor_id.unwrap_or_default(), entry.actor)
}
