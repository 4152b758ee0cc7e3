//! Compares what a load's clients saw with what Temps reports: the receipts of deployments, and `status --check`.

use std::ops::Range;
use std::time::{Duration, Instant, SystemTime};

use serde_json::Value;

use super::{Cause, RequestKind, RequestOutcome, RequestRecord};
use crate::check;
use crate::clients::cli::Cli;
use crate::clients::failures;
use crate::cluster::deployment::{Deployment, json_list, json_str};
use crate::error::{Context, Result};
use crate::wait;

/// The audit needs this log format, because older ones do not count every request.
const MIN_LOG_FORMAT: u64 = 21;
/// A request this close to the start or the end of a deployment may be inside or outside its receipt.
const REPORT_LAG: Duration = Duration::from_secs(5);
/// A site counts as failing if most requests have failed in three consecutive periods of this length.
const OUTAGE_PERIOD: Duration = Duration::from_secs(5);
/// How soon `status --check` must report a failing site.
const DETECTION_TIME: Duration = Duration::from_secs(180);
const EXIT_UNREACHABLE: i32 = 8;
const EXIT_UNHEALTHY: i32 = 9;

#[derive(Debug)]
pub(super) struct Audit {
    cli: Cli,
    project: String,
    started_at: SystemTime,
}

impl Audit {
    pub(super) fn new(cli: Cli, project: &str) -> Self {
        Self { cli, project: project.to_owned(), started_at: SystemTime::now() }
    }

    /// If the site is failing, waits under load until `status --check` says so or the site recovers.
    pub(super) fn await_alarm(
        &self,
        load_started: Instant,
        records: impl Fn() -> Vec<RequestRecord>,
    ) -> Result {
        wait::until("`status --check` to report what the visitors see", DETECTION_TIME, || {
            !is_failing(&records(), load_started.elapsed())
                || self
                    .cli
                    .run(&["status", "--check", "-p", &self.project])
                    .is_ok_and(|output| [EXIT_UNREACHABLE, EXIT_UNHEALTHY].contains(&output.code))
        })
    }

    /// Checks the status, and the receipt of every deployment to production that has ended during the load.
    pub(super) fn compare(&self, records: &[RequestRecord]) -> Result {
        let cluster = self.cli.run(&["cluster", "status", "--json"])?;
        // Skip the audit if the cluster is unreachable or too old, because it then has no reports to check.
        if cluster.code == EXIT_UNREACHABLE || cluster.json()?["version"].as_u64() < Some(MIN_LOG_FORMAT) {
            return Ok(());
        }
        let status = self.cli.run(&["status", "--check", "-p", &self.project])?.stdout;
        let has_reason =
            failures::count_within(&self.cli.home, self.started_at - 2 * DETECTION_TIME..SystemTime::now())
                > 0;
        check!(
            has_reason || !status.contains("failed or got no response"),
            "no visitor saw these failures: {status}"
        );
        let list = self.cli.json(&["deployments", "list", "-p", &self.project, "--limit", "1000"])?;
        for entry in json_list(&list, "deployments") {
            if entry["environment"] == "production"
                && entry["requests"].is_u64()
                && parse_time(&json_str(entry, "ended_at")) > Some(self.started_at)
            {
                let detail = self.cli.json(&["deployments", "show", &entry["deployment"].to_string()])?;
                let deployment = Deployment::from_json(&detail)?;
                self.compare_receipt(&detail, &deployment, records).context(deployment.timeline())?;
            }
        }
        Ok(())
    }

    fn compare_receipt(&self, detail: &Value, deployment: &Deployment, records: &[RequestRecord]) -> Result {
        let number = |name: &str| detail[name].as_u64().unwrap_or_default();
        let times =
            parse_time(&json_str(detail, "created_at")).zip(parse_time(&json_str(detail, "ended_at")));
        // Skip implausible times, which come from a leader with a wrong clock.
        let duration = Duration::from_millis(number("duration_ms"));
        let is_plausible = |(start, end): &(SystemTime, SystemTime)| {
            *end < SystemTime::now() + REPORT_LAG && *end < *start + duration + DETECTION_TIME
        };
        let Some((created_at, ended_at)) = times.filter(is_plausible) else {
            return Ok(());
        };
        let (requests, errors) = (number("requests"), number("platform_errors") + number("app_errors"));
        let possible_errors =
            failures::count_within(&self.cli.home, created_at - REPORT_LAG..ended_at + REPORT_LAG);
        check!(
            errors <= possible_errors,
            "the receipt has {errors} errors, but visitors saw {possible_errors}"
        );
        if detail["caveats"].to_string().contains("Not counted") {
            return Ok(());
        }
        let period = counted_period(detail, deployment, created_at..ended_at);
        let counted = || {
            records.iter().filter(|record| {
                let span = record.span(self.started_at);
                period.start <= span.start && span.end <= period.end
            })
        };
        let responses = counted().filter(|record| record.failure().is_none()).count() as u64;
        check!(
            requests >= responses,
            "the receipt has {requests} requests, but visitors got {responses} responses"
        );
        let failed: Vec<_> =
            counted().filter(|record| must_count_as_error(record)).map(ToString::to_string).collect();
        check!(
            errors >= failed.len() as u64,
            "the receipt has {errors} errors, but visitors saw {}: {:#?}",
            failed.len(),
            &failed[..failed.len().min(10)]
        );
        Ok(())
    }
}

/// Returns the period that a receipt certainly covers. It relies on every edge reporting before the first instance
/// drains, and again after the last one is removed, unless the next deployment takes over.
fn counted_period(detail: &Value, deployment: &Deployment, whole: Range<SystemTime>) -> Range<SystemTime> {
    let times_of = |kind: &'static str| {
        deployment
            .events
            .iter()
            .filter(move |event| event.kind == kind)
            .filter_map(|event| parse_time(&event.time))
    };
    let queue_time = Duration::from_millis(detail["stages"]["queue_ms"].as_u64().unwrap_or_default());
    let start = times_of("drained").fold(whole.start + queue_time + REPORT_LAG, SystemTime::min);
    let is_last = detail["taken_over_by"].is_null() && deployment.phase != "failed";
    start..times_of("removed").filter(|_| is_last).fold(whole.end - REPORT_LAG, SystemTime::max)
}

/// Whether the receipt must count this request as an error. Failed connections are exempt, because no edge sees them.
/// So are open WebSockets, whose closes are counted separately.
fn must_count_as_error(record: &RequestRecord) -> bool {
    match &record.outcome {
        RequestOutcome::Responded(response) => response.is_error,
        RequestOutcome::Failed(failure) => match (record.kind, failure.cause) {
            (_, Cause::Platform) => true,
            // Ignore very short timeouts: a starved load generator sends a request so late that it gives up almost at
            // once.
            (_, Cause::Timeout) if record.ended_at() < record.sent_at + REPORT_LAG => false,
            // For an event stream, `Cause::Body` means that the client left while the stream was open but slow.
            (_, Cause::Connect) | (RequestKind::WebSocket, _) | (RequestKind::Events, Cause::Body) => false,
            (_, Cause::Reset | Cause::Timeout | Cause::Body | Cause::WrongApp | Cause::Cut) => true,
        },
    }
}

fn is_failing(records: &[RequestRecord], now: Duration) -> bool {
    (0..3).all(|n| {
        let ages = n * OUTAGE_PERIOD..(n + 1) * OUTAGE_PERIOD;
        let ended = || records.iter().filter(|r| ages.contains(&now.saturating_sub(r.ended_at())));
        2 * ended().filter(|record| must_count_as_error(record)).count() > ended().count()
    })
}

fn parse_time(text: &str) -> Option<SystemTime> {
    text.parse::<jiff::Timestamp>().ok()?.try_into().ok()
}
