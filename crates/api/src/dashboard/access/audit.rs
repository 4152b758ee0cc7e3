//! The audit log page.

use std::collections::BTreeSet;

use askama::Template;
use axum::extract::Query;
use serde::Deserialize;
use temps_core::access::parse_duration;
use temps_ledger::wall_clock;
use temps_wire::proto::{AuditEntry, ListAuditRequest};
use tonic::Status;

use crate::dashboard::layout::Layout;
use crate::dashboard::session::Session;
use crate::dashboard::{PageResult, format, render};
use crate::handlers::access::audit::{DEFAULT_LIMIT, MAX_LIMIT};
use crate::operations::Operations;

pub(super) const AUDIT_PATH: &str = "/audit";
/// The limits that the page offers besides the default.
const LIMITS: [&str; 2] = ["200", "1000"];
const TIME_RANGES: [&str; 5] = ["1h", "12h", "24h", "7d", "30d"];

/// Filters for the audit log. The form submits an empty string for an unset filter.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct AuditQuery {
    project: String,
    by: String,
    /// Maximum age of the entries, such as `12h` or `7d`.
    since: String,
    limit: String,
    /// Selects only entries before this log index.
    before: String,
}

impl AuditQuery {
    fn limit(&self) -> Result<u32, Status> {
        let limit = match self.limit.trim() {
            "" => return Ok(DEFAULT_LIMIT),
            limit => limit.parse().ok().filter(|limit| (1..=MAX_LIMIT).contains(limit)),
        };
        limit.ok_or_else(|| {
            Status::invalid_argument(format!("{:?} is not a number from 1 to {MAX_LIMIT}", self.limit))
        })
    }

    fn to_request(&self) -> Result<ListAuditRequest, Status> {
        let since_ms = match self.since.trim() {
            "" => 0,
            since => wall_clock().saturating_sub(parse_duration(since).map_err(Status::invalid_argument)?),
        };
        let before = Some(self.before.trim()).filter(|text| !text.is_empty()).map(|text| {
            text.parse().map_err(|_| Status::invalid_argument(format!("{text:?} is not a valid log index")))
        });
        let before = before.transpose()?;
        Ok(ListAuditRequest {
            project: self.project.trim().to_owned(),
            by: self.by.trim().to_owned(),
            since_ms,
            limit: self.limit()?,
            after: None,
            older: false,
            before,
        })
    }

    /// Returns the URL for entries before `index`, with the same filters.
    fn older_entries_url(&self, index: u64) -> Result<String, Status> {
        let before = index.to_string();
        let params = [
            ("project", self.project.as_str()),
            ("by", &self.by),
            ("since", &self.since),
            ("limit", &self.limit),
            ("before", &before),
        ];
        let params: Vec<_> = params.into_iter().filter(|(_, value)| !value.is_empty()).collect();
        let query =
            serde_urlencoded::to_string(params).map_err(|error| Status::internal(error.to_string()))?;
        Ok(format!("{AUDIT_PATH}?{query}"))
    }
}

#[derive(Template)]
#[template(path = "audit.html")]
struct AuditPage {
    layout: Layout,
    query: AuditQuery,
    /// The options of the filters. The API matches whole names, so the page offers those that the log contains.
    projects: Vec<String>,
    actors: Vec<String>,
    time_ranges: Vec<String>,
    limits: Vec<String>,
    /// The entries to show, newest first.
    entries: Vec<AuditEntry>,
    /// URL of the next page of older entries, or empty if there are none.
    older_url: String,
    /// Number of older entries that are no longer retained.
    pruned_count: u64,
}

pub(super) async fn audit_page(session: Session, Query(query): Query<AuditQuery>) -> PageResult {
    super::require_quorum(&session)?;
    let request = query.to_request()?;
    let limit = request.limit as usize;
    let response = session.call(Operations::list_audit, request).await?;
    let mut entries = response.entries;
    entries.reverse();
    let older_url = match entries.last() {
        Some(oldest) if entries.len() >= limit => query.older_entries_url(oldest.index)?,
        Some(_) | None => String::new(),
    };
    // The operation above has checked that the user may read the whole log.
    let state = session.context.ledger.state();
    let older = state.audit.older.values().map(|older| &*older.entry);
    let retained = older.chain(state.audit.entries.values().map(|entry| &**entry));
    let (projects, actors): (BTreeSet<_>, BTreeSet<_>) =
        retained.map(|entry| (entry.project.as_deref().unwrap_or_default(), entry.actor.as_str())).unzip();
    let (projects, actors) = (options(projects, &query.project), options(actors, &query.by));
    let (time_ranges, limits) = (options(TIME_RANGES, &query.since), options(LIMITS, &query.limit));
    let (layout, pruned_count) = (Layout::new(&session, AUDIT_PATH).await, response.forgotten);
    render(&AuditPage {
        layout,
        query,
        projects,
        actors,
        time_ranges,
        limits,
        entries,
        older_url,
        pruned_count,
    })
}

/// Returns the options of a filter. They include its current value, which a link may have set to anything.
fn options<'a>(values: impl IntoIterator<Item = &'a str>, current: &str) -> Vec<String> {
    let mut options: Vec<_> = values.into_iter().map(str::to_owned).collect();
    if !options.iter().any(|option| option == current) {
        options.push(current.to_owned());
    }
    options.retain(|option| !option.is_empty());
    options
}
