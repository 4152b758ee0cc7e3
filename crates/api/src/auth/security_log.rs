//! Writes audit entries and refused requests to the server's log.
//!
//! Refusals are logged at a limited rate, and are never written to the replicated log. Anybody can cause a
//! refusal, so an attacker could otherwise flood both logs.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use temps_core::model::AuditEntry;
use temps_core::routing::clients::client_key;
use temps_ledger::Ledger;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

/// Maximum number of log lines per time window for each kind of refusal. `MAX_LINES_PER_SOURCE` applies to
/// each name or client address, and `MAX_LINES` to all sources together.
const MAX_LINES_PER_SOURCE: u32 = 10;
const MAX_LINES: u32 = 100;
const WINDOW: Duration = Duration::from_secs(60);
const MAX_TEXT_BYTES: usize = 200;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Refusal {
    /// A token, a join token or a webhook's signature is missing or wrong.
    Unauthenticated,
    /// The caller's role does not suffice.
    Forbidden,
    SignIn,
    /// An anonymous request exceeded a limit.
    Limit,
}

impl Refusal {
    fn label(self) -> &'static str {
        match self {
            Self::Unauthenticated => "unauthenticated",
            Self::Forbidden => "forbidden",
            Self::SignIn => "sign_in",
            Self::Limit => "limit",
        }
    }
}

/// Counts and logs the requests that this node has refused.
#[derive(Debug, Default)]
pub struct RefusalLog(Mutex<BTreeMap<Refusal, Tally>>);

#[derive(Debug, Default)]
struct Tally {
    total: u64,
    /// Number of refusals that were not logged since the last logged one.
    suppressed: u64,
    window_start: Option<Instant>,
    lines: BTreeMap<(Option<String>, Option<IpAddr>), u32>,
}

impl RefusalLog {
    /// Counts and logs a refusal. Pass a `name` only if it belongs to an existing token or user, because any
    /// other text from the client could be a password and must not be logged.
    pub(crate) fn record(
        &self,
        kind: Refusal,
        name: Option<&str>,
        address: Option<IpAddr>,
        operation: &str,
        reason: &str,
    ) {
        let mut tallies = self.0.lock();
        let Some(suppressed) = tallies.entry(kind).or_default().count(name, address) else { return };
        drop(tallies);
        let [operation, reason] =
            [operation, reason].map(|text| &text[..text.floor_char_boundary(MAX_TEXT_BYTES)]);
        let from = address.map(|address| address.to_string());
        warn!(target: "temps::refused", kind = kind.label(), by = name, from, operation, reason, suppressed, "refused a request");
    }

    /// Returns the number of refusals of each kind since the server started.
    pub(crate) fn totals(&self) -> [(&'static str, u64); 4] {
        let tallies = self.0.lock();
        [Refusal::Unauthenticated, Refusal::Forbidden, Refusal::SignIn, Refusal::Limit]
            .map(|kind| (kind.label(), tallies.get(&kind).map_or(0, |tally| tally.total)))
    }
}

impl Tally {
    /// Counts a refusal. Returns `None` if the rate limit suppresses its log line. If the line should be
    /// logged, returns the number of refusals suppressed since the previous line.
    fn count(&mut self, name: Option<&str>, address: Option<IpAddr>) -> Option<u64> {
        self.total += 1;
        if self.window_start.is_none_or(|start| start.elapsed() >= WINDOW) {
            self.window_start = Some(Instant::now());
            self.lines.clear();
        }
        let source = (name.map(str::to_owned), address.filter(|_| name.is_none()).map(client_key));
        if self.lines.values().sum::<u32>() >= MAX_LINES
            || self.lines.get(&source) >= Some(&MAX_LINES_PER_SOURCE)
        {
            self.suppressed += 1;
            return None;
        }
        *self.lines.entry(source).or_default() += 1;
        Some(std::mem::take(&mut self.suppressed))
    }
}

/// Logs the audit entries that this node applies, starting now and ending at `shutdown`.
pub fn log_audit_entries(ledger: Arc<dyn Ledger>, shutdown: CancellationToken) -> impl Future<Output = ()> {
    let mut changes = ledger.changes();
    let mut logged_index = ledger.state().index;
    async move {
        loop {
            let changed = shutdown.run_until_cancelled(changes.changed()).await;
            let state = ledger.state();
            let entries: Vec<_> =
                state.audit.entries.values().rev().take_while(|entry| entry.index > logged_index).collect();
            entries.into_iter().rev().for_each(|entry| log_entry(entry));
            logged_index = state.index;
            if !matches!(changed, Some(Ok(()))) {
                return;
            }
        }
    }
}

fn log_entry(entry: &AuditEntry) {
    let (outcome, why) = entry.outcome.label_and_reason();
    info!(
        target: "temps::audit",
        index = entry.index,
        wall_ms = entry.wall_time,
        kind = entry.kind.as_str(),
        by = entry.actor,
        from = entry.address,
        operation = entry.operation,
        project = entry.project,
        object = entry.object,
        outcome,
        why = Some(why).filter(|why| !why.is_empty()),
        hash = entry.hash,
        "audit entry"
    );
}
