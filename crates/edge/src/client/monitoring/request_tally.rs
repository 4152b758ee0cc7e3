//! Counts an environment's requests by path, and keeps a line for those that failed or were slow, until the
//! [reporter](super::request_reporter) takes them.

use std::sync::OnceLock;
use std::thread::Thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use http::{HeaderValue, Method, StatusCode};
use parking_lot::Mutex;
use temps_core::model::{InstanceId, Millis, ReleaseId};
use temps_logs::requests::{NOT_FOUND, PathCounts, PathTable, Report, RequestLine, SLOW_REQUEST, fold};

use crate::outcome::Fault;

/// The number of paths that each worker keeps apart.
const MAX_PATHS: usize = 256;
/// The lines of each second. Slow requests have a limit of their own, so that long polls cannot displace failures.
const MAX_FAILED_LINES: u32 = 100;
const MAX_SLOW_LINES: u32 = 10;
/// The number of lines that wait for a server that is down.
const MAX_WAITING_LINES: usize = 1_000;

/// A request, and where it was sent last.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TalliedRequest<'a> {
    pub(crate) method: &'a Method,
    pub(crate) path: &'a str,
    pub(crate) id: &'a HeaderValue,
    pub(crate) target: Target,
    pub(crate) status: Option<StatusCode>,
    /// How long the client has waited, not counting its own upload.
    pub(crate) waited: Duration,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Target {
    pub(crate) release: Option<ReleaseId>,
    /// A peer reports its instance only with a response that failed or was slow.
    pub(crate) instance: Option<InstanceId>,
}

#[derive(Debug)]
pub(crate) struct RequestTally {
    shards: Box<[Mutex<Shard>]>,
    lines: Mutex<WaitingLines>,
    reporter: OnceLock<Thread>,
}

#[repr(align(64))]
#[derive(Debug)]
struct Shard {
    table: PathTable,
    /// A buffer for the folded path.
    route: String,
}

#[derive(Debug, Default)]
struct WaitingLines {
    lines: Vec<RequestLine>,
    has_dropped: bool,
    /// The start of the current second, with its numbers of slow and of failed requests.
    second: Option<(Instant, [u32; 2])>,
}

impl RequestTally {
    pub(crate) fn new(worker_count: usize) -> Self {
        let shard = |_| Mutex::new(Shard { table: PathTable::new(MAX_PATHS), route: String::new() });
        Self {
            shards: (0..worker_count).map(shard).collect(),
            lines: Mutex::default(),
            reporter: OnceLock::new(),
        }
    }

    /// Names the thread to wake for each new line.
    pub(super) fn wake_for_lines(&self, reporter: &Thread) {
        self.reporter.get_or_init(|| reporter.clone());
    }

    /// Counts a request whose response has begun with a status that is no failure.
    pub(crate) fn count_response(&self, worker: usize, request: &TalliedRequest<'_>) {
        self.count(worker, request, request.target.release, PathCounts { failed: 0, ..one_request(request) });
    }

    /// Gives a request a line if its response took long to begin.
    pub(crate) fn log_if_slow(&self, request: &TalliedRequest<'_>) {
        if request.waited >= SLOW_REQUEST {
            self.log(request, false, None);
        }
    }

    #[cold]
    pub(crate) fn count_failure(
        &self,
        worker: usize,
        request: &TalliedRequest<'_>,
        fault: Fault,
        reason: Option<&str>,
    ) {
        self.count(worker, request, blamed_release(request, fault), one_request(request));
        self.log(request, true, reason);
    }

    /// Counts the failure of a request that [`Self::count_response`] has counted.
    #[cold]
    pub(crate) fn count_late_failure(&self, worker: usize, request: &TalliedRequest<'_>, fault: Fault) {
        self.count(
            worker,
            request,
            blamed_release(request, fault),
            PathCounts { failed: 1, ..PathCounts::default() },
        );
        let reason = match fault {
            Fault::Application => "the gRPC call ended with an error",
            Fault::Unanswered => "the client left while it waited for the rest of the response",
            Fault::Interrupted => "the instance was stopped during the response",
            Fault::Refused | Fault::Reset | Fault::Shed | Fault::Overloaded => "the response was interrupted",
        };
        self.log(request, true, Some(reason));
    }

    /// Moves the waiting lines into a report, and with `takes_counts` also the counts.
    pub(super) fn take(&self, report: &mut Report, takes_counts: bool) {
        if takes_counts {
            report.paths.extend(self.shards.iter().flat_map(|shard| shard.lock().table.drain()));
        }
        let mut waiting = self.lines.lock();
        report.lines = std::mem::take(&mut waiting.lines);
        report.has_dropped_lines = takes_counts && std::mem::take(&mut waiting.has_dropped);
    }

    fn count(
        &self,
        worker: usize,
        request: &TalliedRequest<'_>,
        release: Option<ReleaseId>,
        counts: PathCounts,
    ) {
        let Shard { table, route } = &mut *self.shards[worker].lock();
        if request.status == Some(StatusCode::NOT_FOUND) {
            return table.add(NOT_FOUND, release, counts);
        }
        fold(request.method.as_str(), request.path, route);
        table.add(route, release, counts);
    }

    #[cold]
    fn log(&self, request: &TalliedRequest<'_>, has_failed: bool, reason: Option<&str>) {
        let (mut waiting, now) = (self.lines.lock(), Instant::now());
        waiting.second.take_if(|(start, _)| now.duration_since(*start) >= Duration::from_secs(1));
        let count = &mut waiting.second.get_or_insert((now, [0; 2])).1[usize::from(has_failed)];
        *count += 1;
        if *count > if has_failed { MAX_FAILED_LINES } else { MAX_SLOW_LINES }
            || waiting.lines.len() >= MAX_WAITING_LINES
        {
            waiting.has_dropped = true;
            return;
        }
        let mut path = String::new();
        fold(request.method.as_str(), request.path, &mut path);
        waiting.lines.push(RequestLine {
            at: to_millis(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()),
            path,
            status: request.status.map(|status| status.as_u16()),
            duration: to_millis(request.waited),
            instance: request.target.instance,
            release: request.target.release,
            request_id: String::from_utf8_lossy(request.id.as_bytes()).into_owned(),
            has_failed,
            reason: reason.map(str::to_owned),
        });
        self.reporter.get().inspect(|reporter| reporter.unpark());
    }
}

fn one_request(request: &TalliedRequest<'_>) -> PathCounts {
    let micros = request.waited.as_secs() * 1_000_000 + u64::from(request.waited.subsec_micros());
    PathCounts { requests: 1, failed: 1, micros }
}

/// Returns the release for which a failure counts. What Temps could not deliver or finish counts for none.
fn blamed_release(request: &TalliedRequest<'_>, fault: Fault) -> Option<ReleaseId> {
    match fault {
        Fault::Application | Fault::Reset | Fault::Unanswered => request.target.release,
        Fault::Refused | Fault::Interrupted | Fault::Shed | Fault::Overloaded => None,
    }
}

fn to_millis(duration: Duration) -> Millis {
    Millis::try_from(duration.as_millis()).unwrap_or(Millis::MAX)
}
