//! `temps audit`: lists and verifies the audit log.

use serde_json::{Value, json};
use temps_core::{access, audit, model};
use temps_wire::client::{Api, Client};
use temps_wire::proto::{AuditEntry, ListAuditRequest};

use crate::commands::Console;
use crate::exit::{Code, Failure};
use crate::json::{text_or_null, time};
use crate::screen::{Table, escape};
use crate::settings::ProjectFilter;
use crate::timeline;

/// Number of entries fetched per request during verification.
const PAGE_SIZE: u32 = 1_000;
/// Maximum length of the text in the table's object column. Without a limit, one long value would widen all
/// rows.
const MAX_OBJECT_CHARS: usize = 200;

#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "The audit log has one entry for each requested change, including refused ones. The log never contains \
    secrets, such as variable values. Each entry's hash also covers the previous entry, so --verify detects entries that \
    were changed, removed or inserted. Store the last hash elsewhere to detect replacement of the whole log.\n\n\
    Examples:\n  temps audit --by ci --since 7d\n  temps audit --project my-app --limit 200\n  temps audit --verify\n\n\
    Exit codes of --verify:\n  0  no entry was changed\n  1  an entry was changed"
)]
pub struct AuditArgs {
    #[command(flatten)]
    filter: ProjectFilter,
    /// Only show requests made by this token, user or node
    #[arg(long, value_name = "NAME")]
    by: Option<String>,
    /// How far back to search, such as 12h or 7d
    #[arg(long, value_name = "DURATION", value_parser = access::parse_duration)]
    since: Option<u64>,
    /// Number of most recent entries to show
    #[arg(long, default_value_t = 50, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: u32,
    /// Verify the hashes of all retained entries
    #[arg(long, conflicts_with_all = ["project", "by", "since", "limit"])]
    verify: bool,
}

pub(in crate::commands) async fn run(console: &mut Console, args: AuditArgs) -> Result<Code, Failure> {
    if args.verify {
        return verify_hash_chain(console).await;
    }
    let request = ListAuditRequest {
        project: console.project_filter(&args.filter)?,
        by: args.by.unwrap_or_default(),
        since_ms: args.since.map_or(0, |age_ms| timeline::now_ms().saturating_sub(age_ms)),
        limit: args.limit,
        after: None,
        before: None,
        older: false,
    };
    let entries = console.client()?.send(&request, Api::list_audit).await?.entries;
    if entries.is_empty() && !console.screen.is_json() {
        console.screen.note("no entries");
        return Ok(Code::Success);
    }
    let mut table = Table::new(["TIME", "BY", "FROM", "OPERATION", "OBJECT", "OUTCOME"]);
    for entry in &entries {
        let outcome = match entry.why.as_str() {
            "" => escape(&entry.outcome),
            reason => format!("{}: {}", escape(&entry.outcome), escape(reason)),
        };
        table.add_row([
            timeline::format_date(entry.wall_ms, &console.screen.options.zone),
            format!("{} {}", escape(&entry.kind), escape(&entry.by)),
            escape(&entry.from),
            escape(&entry.operation),
            match entry.object.char_indices().nth(MAX_OBJECT_CHARS) {
                Some((end, _)) => format!("{}… (see --json)", escape(&entry.object[..end])),
                None => escape(&entry.object),
            },
            outcome,
        ]);
    }
    console
        .print_result(&json!({ "entries": Value::from_iter(entries.iter().map(to_json)) }), &table.render())
}

/// Verifies the audit log's hash chain on the client, so that the responding node does not have to be
/// trusted.
async fn verify_hash_chain(console: &mut Console) -> Result<Code, Failure> {
    let client = console.client()?;
    let (mut last_index, mut last_hash): (u64, Option<String>) = (0, None);
    let (mut count, mut pruned_count) = (0_usize, 0);
    let (mut first_entry_ms, mut broken_index) = (None, None);
    let mut has_older_entries = false;
    loop {
        let request =
            ListAuditRequest { limit: PAGE_SIZE, after: Some(last_index), ..ListAuditRequest::default() };
        let page = client.send(&request, Api::list_audit).await?;
        let previous_hash = last_hash.take().unwrap_or_else(|| page.before.clone());
        if first_entry_ms.is_none() {
            pruned_count = page.forgotten;
            has_older_entries = page.older_count > 0;
            first_entry_ms = page.entries.first().map(|entry| entry.wall_ms);
        }
        let entries = page.entries.iter().map(to_model).collect::<Result<Vec<_>, _>>()?;
        let Some(last_entry) = entries.last() else {
            last_hash = Some(previous_hash);
            break;
        };
        // Entries may be pruned between page requests, but pruning removes only the oldest entries.
        last_index = last_entry.index;
        count += entries.len();
        match audit::verify_chain(&previous_hash, &entries) {
            Ok(hash) => last_hash = Some(hash),
            Err(index) => {
                broken_index = Some(index);
                break;
            }
        }
    }
    let mut older_count = 0;
    if has_older_entries && broken_index.is_none() {
        (older_count, broken_index) = verify_older_entries(&client).await?;
    }
    let last_hash = last_hash.unwrap_or_default();
    if console.screen.is_json() {
        let value = json!({
            "verified": broken_index.is_none(), "entries": count, "forgotten": pruned_count, "since": time(first_entry_ms),
            "last_hash": text_or_null(&last_hash), "broken_at": broken_index, "older_entries": older_count,
        });
        console.screen.print_json(&value)?;
    } else if let Some(broken_index) = broken_index {
        console.screen.print(&format!(
            "The audit log was modified: an entry does not match its hash. Check the entry at log index {broken_index} and the one before it."
        ))?;
    } else {
        let since_text = first_entry_ms
            .map(|at| format!(" since {}", timeline::format_date(at, &console.screen.options.zone)));
        let since_text = since_text.unwrap_or_default();
        let older_note =
            if older_count == 0 { String::new() } else { format!(", and so are {older_count} earlier ones") };
        let pruned_note = if pruned_count == 0 {
            String::new()
        } else {
            format!(" ({pruned_count} older entries were pruned)")
        };
        console.screen.print(&format!(
            "{count} entries{since_text} are unchanged{older_note}{pruned_note}.\nlast hash  {}",
            escape(&last_hash)
        ))?;
    }
    Ok(if broken_index.is_none() { Code::Success } else { Code::Other })
}

/// Verifies the audit entries that are kept from before the start of the current hash chain. Some entries
/// between them have been pruned, so each hash is checked separately. Returns the number of intact entries,
/// and the index of the first entry that was changed, removed or inserted.
async fn verify_older_entries(client: &Client) -> Result<(usize, Option<u64>), Failure> {
    let (mut count, mut after) = (0, 0);
    loop {
        let request = ListAuditRequest {
            limit: PAGE_SIZE,
            after: Some(after),
            older: true,
            ..ListAuditRequest::default()
        };
        let page = client.send(&request, Api::list_audit).await?;
        let mut expected = page.older_indexes.into_iter().filter(move |index| *index > after);
        for entry in &page.entries {
            if expected.next() != Some(entry.index)
                || audit::hash(&entry.previous_hash, &to_model(entry)?) != entry.hash
            {
                return Ok((count, Some(entry.index)));
            }
            (count, after) = (count + 1, entry.index);
        }
        if page.entries.len() < PAGE_SIZE as usize {
            return Ok((count, expected.next()));
        }
    }
}

/// Converts an API audit entry to the model type, which is the input to the hash.
fn to_model(entry: &AuditEntry) -> Result<model::AuditEntry, Failure> {
    use model::{ActorKind, AuditOutcome};
    let non_empty = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
    let kinds = [ActorKind::Token, ActorKind::Person, ActorKind::Node, ActorKind::Cluster];
    let kind = kinds.into_iter().find(|kind| kind.as_str() == entry.kind);
    let outcome = match entry.outcome.as_str() {
        "done" => Some(AuditOutcome::Done),
        "no change" => Some(AuditOutcome::NoChange),
        "refused" => Some(AuditOutcome::Refused { reason: entry.why.clone() }),
        _ => None,
    };
    let (Some(kind), Some(outcome)) = (kind, outcome) else {
        return Err(Failure::other(format!(
            "the entry at log index {} has a type that this version of `temps` does not recognize; use the version that the cluster runs",
            entry.index
        )));
    };
    Ok(model::AuditEntry {
        index: entry.index,
        wall_time: entry.wall_ms,
        kind,
        actor: entry.by.clone(),
        actor_id: None,
        address: non_empty(&entry.from),
        operation: entry.operation.clone(),
        project: non_empty(&entry.project),
        object: entry.object.clone(),
        outcome,
        hash: entry.hash.clone(),
    })
}

fn to_json(entry: &AuditEntry) -> Value {
    json!({
        "index": entry.index,
        "time": time(Some(entry.wall_ms)),
        "kind": entry.kind,
        "by": entry.by,
        "from": text_or_null(&entry.from),
        "operation": entry.operation,
        "project": text_or_null(&entry.project),
        "object": entry.object,
        "outcome": entry.outcome,
        "why": text_or_null(&entry.why),
        "hash": entry.hash,
    })
}
