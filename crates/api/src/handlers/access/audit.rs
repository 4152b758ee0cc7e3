//! Handler that lists audit log entries.

use temps_core::model::AuditEntry;
use temps_wire::proto::{self, ListAuditRequest, ListAuditResponse};

use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::limits;
use crate::result::ApiResult;

/// Default and maximum number of entries per response.
pub(crate) const DEFAULT_LIMIT: u32 = 50;
pub(crate) const MAX_LIMIT: u32 = 1_000;

pub(crate) async fn list_audit(
    context: &ApiContext,
    _: Caller,
    request: ListAuditRequest,
) -> ApiResult<ListAuditResponse> {
    let ListAuditRequest { project, by: actor, since_ms, limit, after, before, older } = request;
    limits::check_text_length("the project name", &project)?;
    limits::check_text_length("the name", &actor)?;
    let limit = match limit {
        0 => DEFAULT_LIMIT,
        limit => limit.min(MAX_LIMIT),
    } as usize;
    let state = context.read_fresh().await?;
    let audit = &state.audit;
    let matches_filter = |(entry, _): &(&AuditEntry, &str)| {
        (project.is_empty() || entry.project.as_ref() == Some(&project))
            && (actor.is_empty() || entry.actor == actor)
            && entry.wall_time >= since_ms
            && before.is_none_or(|before| entry.index < before)
    };
    // When paging with `after`, omit the entries in `audit.older` unless the request sets `older`. Only some
    // old entries are retained there, so they have gaps, and a client that verifies the pages as one hash
    // chain would fail.
    let older_entries = (older || after.is_none()).then(|| audit.older.values()).into_iter().flatten();
    let newest_entries = (!older).then(|| audit.entries.values()).into_iter().flatten();
    let matching_entries = older_entries
        .map(|older| (&*older.entry, older.previous_hash.as_str()))
        .chain(newest_entries.map(|entry| (&**entry, "")))
        .filter(matches_filter);
    let entries = match after {
        Some(after) => {
            matching_entries.filter(|(entry, _)| entry.index > after).take(limit).map(entry_view).collect()
        }
        None => {
            let mut newest_entries: Vec<_> = matching_entries.rev().take(limit).map(entry_view).collect();
            newest_entries.reverse();
            newest_entries
        }
    };
    let shares = audit.shares.values();
    let older_count = shares.clone().map(|share| share.indexes.len() as u64).sum();
    let mut older_indexes: Vec<_> =
        shares.filter(|_| older).flat_map(|share| &share.indexes).copied().collect();
    older_indexes.sort_unstable();
    Ok(ListAuditResponse {
        entries,
        before: audit.base_hash.clone(),
        forgotten: audit.pruned,
        older_indexes,
        older_count,
    })
}

fn entry_view((entry, previous_hash): (&AuditEntry, &str)) -> proto::AuditEntry {
    let (outcome, reason) = entry.outcome.label_and_reason();
    proto::AuditEntry {
        index: entry.index,
        wall_ms: entry.wall_time,
        kind: entry.kind.as_str().to_owned(),
        by: entry.actor.clone(),
        from: entry.address.clone().unwrap_or_default(),
        operation: entry.operation.clone(),
        project: entry.project.clone().unwrap_or_default(),
        object: entry.object.clone(),
        outcome: outcome.to_owned(),
        why: reason.to_owned(),
        hash: entry.hash.clone(),
        previous_hash: previous_hash.to_owned(),
    }
}
