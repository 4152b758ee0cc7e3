//! Collects an environment's logs from the nodes.
//!
//! A plain request reads the end of each relevant instance's log, and adds the edges' recent lines. A request with a
//! text, a level or a period is a search of the nodes' archives. Either can be followed.

mod filter;
mod follow;
mod search;
mod selection;
mod tail;

use std::collections::BTreeSet;
use std::ops::Range;

use futures_util::stream::{self, StreamExt};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use temps_core::model::{
    ClusterState, InstanceGroup, InstanceId, Millis, RELEASE_PROCESS, Role, job_process,
};
use temps_core::text::log_level::LogLevel;
use temps_logs::{Nanos, Query};
use temps_wire::proto::{LogLine, LogsRequest};
use temps_wire::states::LogStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::auth::caller::Caller;
use crate::auth::scope::Scope;
use crate::context::ApiContext;
use crate::handlers::projects::environments::find;
use crate::limits;
use crate::result::{ApiResult, ApiStream};
use filter::LogFilter;
use follow::Follower;
use selection::{InstanceSelector, LogQuery, group_by_node};

/// Maximum number of lines per node, or of matches, in one response. Also the number of past lines requested from an
/// instance that starts while a client is following the log.
const MAX_LINES: u32 = 10_000;
const DEFAULT_MATCHES: u32 = 100;
const MAX_CONTEXT_LINES: u32 = 100;
const MAX_SEARCH_BYTES: usize = 1_000;
/// Number of lines buffered for a slow client.
const MAX_BUFFERED_LINES: usize = 256;

pub(crate) async fn logs(
    context: &ApiContext,
    caller: Caller,
    request: LogsRequest,
) -> ApiResult<ApiStream<LogLine>> {
    limits::check_environment(&request.project, &request.environment)?;
    let state = context.read_best_effort().await.state;
    if temps_core::databases::find(&state, &request.project).is_some() {
        // Require the deployer role for a database's logs, because PostgreSQL logs failed statements with their
        // values.
        context.authorize(
            &caller,
            Role::Deployer,
            Scope::Project(&request.project),
            "reading a database's logs",
        )?;
    }
    let environment = find(&state, &request.project, &request.environment)?;
    let selector = InstanceSelector::from_request(&state, environment, &request)?;
    let query = LogQuery {
        environment: environment.id,
        process: request.process.clone(),
        selector,
        tail: request.tail,
    };
    let archived = archive_query(&state, &query, &request)?;
    if let InstanceSelector::Forgotten(id) = selector {
        let any_line = Query { instances: archived.instances.clone(), ..Query::new(environment.id, 1) };
        let lines = search::search(context, &state, &any_line).await;
        if lines.iter().all(|line| line.stream == LogStream::Notice.as_str()) {
            let target = format!("{} ({})", request.project, request.environment);
            return Err(Status::not_found(format!(
                "there is no instance {id} of {target}, or its logs have expired"
            )));
        }
    }
    let is_search = request.is_search() || matches!(selector, InstanceSelector::Forgotten(_));
    let typo = stream::iter(unknown_process(&state, &query).map(Ok));
    if request.follow {
        return context.followers.admit(&caller, || {
            let (tx, rx) = mpsc::channel(MAX_BUFFERED_LINES);
            tokio::spawn(Follower { context: context.clone(), query, archived, is_search, tx }.run());
            context.stream_while_authorized(&caller, typo.chain(ReceiverStream::new(rx)).boxed())
        });
    }
    // The response begins at once, because a client gives up on a node that stays silent.
    let context = context.clone();
    let lines = async move {
        match is_search {
            true => search::search(&context, &state, &archived).await,
            false => last_lines(&context, &state, &query, &archived).await,
        }
    };
    Ok(stream::once(lines).flat_map(stream::iter).map(Ok).chain(typo).boxed())
}

/// Returns a notice if no known instance or release has the requested process. The archives may still have its lines.
fn unknown_process(state: &ClusterState, query: &LogQuery) -> Option<LogLine> {
    let environment = state.environments.get(&query.environment).filter(|_| !query.process.is_empty())?;
    let instances = state.instances.in_group(InstanceGroup::ByEnvironment(environment.id));
    let mut names = BTreeSet::from_iter(instances.map(|instance| instance.process.clone()));
    names.extend(
        state
            .release(environment.current)
            .into_iter()
            .flat_map(|release| release.spec.processes.keys().cloned()),
    );
    names.extend(environment.jobs.keys().map(|job| job_process(job)).chain([RELEASE_PROCESS.to_owned()]));
    (!names.contains(&query.process)).then(|| {
        let text = format!(
            "there is no process {:?} now; the processes are {}",
            query.process,
            Vec::from_iter(names).join(", ")
        );
        notice(temps_ledger::wall_clock(), None, "", &text)
    })
}

/// Reads the ends of a period. A time without an offset is in UTC.
pub(crate) fn parse_period(since: &str, until: &str) -> ApiResult<Range<Nanos>> {
    let now = Timestamp::now().to_zoned_datetime(TimeZone::UTC);
    temps_schedule::period::parse(since, until, &now).map_err(Status::invalid_argument)
}

fn archive_query(state: &ClusterState, query: &LogQuery, request: &LogsRequest) -> ApiResult<Query> {
    let invalid = |message: String| Err(Status::invalid_argument(message));
    let Some(min_level) = LogLevel::from_name(&request.level) else {
        return invalid(format!(
            "unknown level {:?}; use `warning` or `error`, or omit the level",
            request.level
        ));
    };
    limits::check_max_len("the search text", &request.search, MAX_SEARCH_BYTES)?;
    limits::check_text_length("the process", &request.process)?;
    if request.search.contains('\n') {
        return invalid("the search text has several lines; search for one of them".to_owned());
    }
    if request.context > MAX_CONTEXT_LINES {
        return invalid(format!(
            "the context is limited to {MAX_CONTEXT_LINES} lines; to read more, name a period"
        ));
    }
    if request.follow && !request.until.is_empty() {
        return invalid("a log that is followed has no end; leave out `until` or `follow`".to_owned());
    }
    let limit =
        if request.tail == 0 && request.is_search() { DEFAULT_MATCHES } else { request.tail.min(MAX_LINES) };
    Ok(Query {
        instances: query.archived_instances(state),
        process: query.process.clone(),
        text: request.search.clone(),
        min_level,
        period: parse_period(&request.since, &request.until)?,
        context: if request.is_search() { request.context as usize } else { 0 },
        ..Query::new(query.environment, limit as usize)
    })
}

/// Returns the last lines of each selected instance. Unless one instance is named, the edges' lines are added.
async fn last_lines(
    context: &ApiContext,
    state: &ClusterState,
    query: &LogQuery,
    archived: &Query,
) -> Vec<LogLine> {
    let nodes = group_by_node(query.running_instances(state).chain(query.exited_instances(state)));
    let output = tail::fetch_merged_logs(context, state, nodes, query.tail);
    let lines = if let InstanceSelector::Instance(id) = query.selector {
        let mut lines = output.await;
        if lines.iter().all(|line| line.stream == LogStream::Notice.as_str()) {
            // The archive keeps a log for longer than the runtime.
            let mut kept = search::search(context, state, archived).await;
            kept.retain(|line| line.stream != LogStream::Request.as_str() && line.earlier.is_empty());
            kept.iter_mut().for_each(|line| line.release = None);
            let has_output = kept.iter().any(|line| line.stream != LogStream::Notice.as_str());
            lines.extend(if has_output {
                kept
            } else {
                stored_run_output(state, id, query.tail).unwrap_or_default()
            });
        }
        lines
    } else {
        let (output, requests) = tokio::join!(output, search::recent_requests(context, state, archived));
        search::merge(output, requests)
    };
    let mut filter = LogFilter::new(archived);
    // The lines can add up to hundreds of megabytes.
    let with_levels =
        tokio::task::spawn_blocking(move || lines.into_iter().flat_map(|line| filter.apply(line)).collect());
    with_levels.await.unwrap_or_default()
}

/// Returns a line that says why others are missing.
fn notice(wall_ms: Millis, instance: Option<InstanceId>, node: &str, text: &str) -> LogLine {
    LogLine {
        wall_ms,
        instance: instance.map(|id| id.to_string()).unwrap_or_default(),
        node: node.to_owned(),
        stream: LogStream::Notice.into(),
        text: format!("temps: {text}").into(),
        ..LogLine::default()
    }
}

/// Returns up to `limit` of a job run's last output lines, as saved in the cluster state. This is the
/// fallback once the node has deleted the run's log to make space for later runs.
fn stored_run_output(state: &ClusterState, id: InstanceId, limit: u32) -> Option<Vec<LogLine>> {
    let instance = state.instances.get(&id)?;
    let job = state.environments.get(&instance.environment)?.jobs.get(instance.job()?)?;
    let wall_ms = job.run_of(id)?.end.as_ref()?.wall_time;
    let stored = &instance.exit.as_ref()?.log_tail;
    let stored = &stored[stored.len().saturating_sub(limit as usize)..];
    let note = stored.first().map(|_| "temps: the full log is unavailable; these were its last lines");
    let lines = note.into_iter().chain(stored.iter().map(String::as_str)).map(|text| LogLine {
        wall_ms,
        instance: id.to_string(),
        node: state.node_name(instance.node),
        stream: "err".to_owned(),
        text: text.to_owned().into(),
        ..LogLine::default()
    });
    Some(lines.collect())
}
