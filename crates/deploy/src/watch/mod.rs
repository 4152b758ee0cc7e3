//! Follows a deployment until it finishes, the user interrupts, or the timeout expires.
//!
//! The deployment runs in the cluster and continues even if watching stops.

mod board;
mod build_log;
mod printer;
mod urls;

use std::time::Duration;

use futures_util::StreamExt;
use temps_core::model::{EventType, Phase};
use temps_core::text;
use temps_wire::client::{Api, Client, ClientError};
use temps_wire::proto::{DeploymentDetail, Event, EventId, GetDeploymentRequest, LogLine, Wait};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout_at};

pub use build_log::{BuildLog, BuildLogQuery};
pub use printer::EventOutput;
use printer::ProgressPrinter;
pub use urls::{Addresses, Site};

use crate::exit::{Code, Failure};
use crate::screen::Screen;
use crate::summary;

const REDRAW_INTERVAL: Duration = Duration::from_millis(500);
/// Delay before reopening an event stream that closed early.
const RECONNECT_DELAY: Duration = Duration::from_millis(500);
/// How long to wait for a node whose state lags behind to confirm that the release is live. No deployment
/// events are printed during this wait.
const MAX_LAG_WAIT: Duration = Duration::from_secs(5);
/// How long to wait for the remaining log lines of a finished build.
const BUILD_LOG_DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
pub struct FollowOptions<'a> {
    pub number: u64,
    pub mode: EventOutput,
    pub timeout: Duration,
    /// Whether to stop following when the watch period begins.
    pub until_live: bool,
    /// Whether to stream the build log. `false` if the build has already finished.
    pub show_build_log: bool,
    /// The site whose URLs are printed once the release is live. If `None`, the cluster is asked for it.
    pub site: Option<Site<'a>>,
}

/// Follows a deployment and returns its final state. With `until_live`, its phase can also be `Watching`.
///
/// # Errors
/// Returns a [`Failure`] with code 130 if `interrupt` completes first, 5 on timeout, or 8 if no node is
/// reachable. The deployment keeps running, so each error explains how to resume watching.
pub async fn follow(
    client: &Client,
    screen: &mut Screen,
    options: FollowOptions<'_>,
    interrupt: impl Future<Output = ()>,
) -> Result<DeploymentDetail, Failure> {
    let mut printer = ProgressPrinter::new(options.mode, screen);
    let result = tokio::select! {
        biased;
        () = interrupt => Err(interrupted_failure(options.number)),
        () = sleep(options.timeout) => Err(timeout_failure(options)),
        result = stream_events(client, screen, &mut printer, options) => result,
    };
    printer.finish();
    result
}

async fn stream_events(
    client: &Client,
    screen: &mut Screen,
    printer: &mut ProgressPrinter,
    options: FollowOptions<'_>,
) -> Result<DeploymentDetail, Failure> {
    let number = options.number;
    let mut last_event_id: Option<EventId> = None;
    let mut build_log: Option<BuildLog> = None;
    let mut is_live = false;
    let mut ticks = interval(REDRAW_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let mut events = client.watch_deployment(number, last_event_id);
        loop {
            let event = tokio::select! {
                event = events.next() => event,
                line = next_build_line(&mut build_log) => {
                    print_build_line(screen, printer, number, line)?;
                    continue;
                }
                _ = ticks.tick() => {
                    if printer.needs_waits() {
                        printer.set_waits(current_waits(client, number).await.unwrap_or_default());
                    }
                    printer.tick(screen);
                    continue;
                }
            };
            match event {
                None => break,
                Some(Ok(event)) => {
                    last_event_id = event.id;
                    if matches!(
                        event.kind(),
                        Some(EventType::Built | EventType::Reverting | EventType::Ended)
                    ) {
                        drain_build_log(screen, printer, number, build_log.take()).await?;
                    }
                    let live_detail = match is_live {
                        true => None,
                        false => announce_if_live(client, screen, printer, options, &event).await?,
                    };
                    is_live |= live_detail.is_some();
                    printer.event(screen, &event)?;
                    if let Some(detail) = live_detail.filter(|_| options.until_live) {
                        return Ok(detail);
                    }
                    if event.queued() {
                        let wait_reason = get_deployment(client, number)
                            .await
                            .ok()
                            .and_then(|d| d.deployment)
                            .map(|d| d.waits);
                        printer.note(screen, &wait_reason.unwrap_or_default());
                    }
                    if event.kind() == Some(EventType::Paused) && is_paused(client, number).await? {
                        return Err(paused_failure(number));
                    }
                    // If the build restarts on another node, the open log stream continues with that node's
                    // lines.
                    let is_log_open = build_log.as_ref().is_some_and(|log| !log.is_finished);
                    if event.kind() == Some(EventType::Building) && options.show_build_log && !is_log_open {
                        let query =
                            BuildLogQuery { deployment: number, follow: true, tail: 0, wait_for_start: true };
                        build_log = Some(BuildLog::open(client, query));
                    }
                }
                Some(Err(error)) => return Err(stream_failure(number, error)),
            }
        }
        let detail = get_deployment(client, number).await.map_err(|error| stream_failure(number, error))?;
        if detail.deployment.as_ref().is_some_and(|deployment| deployment.ended) {
            return Ok(detail);
        }
        // The node closed the stream before the deployment finished. Reconnect to get the remaining events.
        printer.warn(screen, "the event stream closed early; reconnecting");
        sleep(RECONNECT_DELAY).await;
    }
}

/// Fetches the reasons why the deployment is waiting. Gives up and returns `None` after `REDRAW_INTERVAL`, so
/// that a slow cluster does not delay the printing of events.
async fn current_waits(client: &Client, number: u64) -> Option<Vec<Wait>> {
    let detail = timeout_at(Instant::now() + REDRAW_INTERVAL, get_deployment(client, number)).await;
    Some(detail.ok()?.ok()?.deployment?.waiting)
}

/// If `event` shows that the release has gone live and it is still being watched, prints that and returns the
/// deployment.
async fn announce_if_live(
    client: &Client,
    screen: &mut Screen,
    printer: &mut ProgressPrinter,
    options: FollowOptions<'_>,
    event: &Event,
) -> Result<Option<DeploymentDetail>, Failure> {
    // Without a watch period there is no `watching` event, but a final release command can still have to run.
    let can_mark_live =
        |event: &Event| matches!(event.kind(), Some(EventType::Watching | EventType::ReleaseCommandStarted));
    if !can_mark_live(event) {
        return Ok(None);
    }
    let give_up_at = Instant::now() + MAX_LAG_WAIT;
    let detail = loop {
        let detail = match get_deployment(client, options.number).await {
            Ok(detail) => detail,
            Err(error) if options.until_live => return Err(stream_failure(options.number, error)),
            Err(_) => return Ok(None),
        };
        match detail.deployment.as_ref().and_then(|deployment| Phase::from_name(&deployment.phase)) {
            Some(Phase::Watching) => break detail,
            // The node that responded lags behind the node that sent the event.
            Some(Phase::Stepping)
                if event.kind() == Some(EventType::Watching)
                    && (options.until_live || Instant::now() < give_up_at) =>
            {
                sleep(RECONNECT_DELAY).await
            }
            _ => return Ok(None),
        }
    };
    // A replayed timeline can contain a release command that ran before the rollout.
    if detail.events.iter().rfind(|event| can_mark_live(event)).is_some_and(|last| last.id != event.id) {
        return Ok(None);
    }
    if options.mode != EventOutput::Json {
        let urls = match options.site.or_else(|| Site::of(detail.deployment.as_ref()?)) {
            Some(site) => site.addresses(client).await.map(|addresses| addresses.urls),
            None => None,
        };
        printer.note(screen, &summary::format_live(&detail, urls.as_deref()));
    }
    Ok(Some(detail))
}

/// Returns whether the deployment is still paused. Someone may have resumed it since the `Paused` event.
async fn is_paused(client: &Client, number: u64) -> Result<bool, Failure> {
    let detail = get_deployment(client, number).await.map_err(|error| stream_failure(number, error))?;
    Ok(detail.deployment.is_some_and(|deployment| !deployment.paused.is_empty()))
}

/// Waits for the next build log line. Stays pending forever if no log is open.
async fn next_build_line(build_log: &mut Option<BuildLog>) -> Option<Result<LogLine, ClientError>> {
    match build_log {
        Some(log) if !log.is_finished => log.next().await,
        _ => std::future::pending().await,
    }
}

fn print_build_line(
    screen: &mut Screen,
    printer: &mut ProgressPrinter,
    number: u64,
    line: Option<Result<LogLine, ClientError>>,
) -> std::io::Result<()> {
    match line {
        Some(Ok(line)) => printer.print_build_line(screen, number, &line),
        Some(Err(error)) => {
            // A build log error affects neither the deployment nor the event stream, so only warn.
            let reason = crate::screen::escape(&error.to_string());
            printer.warn(screen, &format!("cannot show the build log: {reason}"));
            Ok(())
        }
        None => Ok(()),
    }
}

/// Prints the remaining log lines of a finished build.
async fn drain_build_log(
    screen: &mut Screen,
    printer: &mut ProgressPrinter,
    number: u64,
    build_log: Option<BuildLog>,
) -> std::io::Result<()> {
    let Some(mut log) = build_log else { return Ok(()) };
    let deadline = Instant::now() + BUILD_LOG_DRAIN_TIMEOUT;
    while !log.is_finished {
        let Ok(line) = timeout_at(deadline, log.next()).await else { break };
        print_build_line(screen, printer, number, line)?;
    }
    Ok(())
}

pub async fn get_deployment(client: &Client, number: u64) -> Result<DeploymentDetail, ClientError> {
    client.send(&GetDeploymentRequest { number }, Api::get_deployment).await
}

/// Completes when the process receives Ctrl-C, or SIGTERM (Ctrl-Break on Windows).
pub async fn wait_for_interrupt() {
    #[cfg(unix)]
    let terminate = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate());
    #[cfg(windows)]
    let terminate = tokio::signal::windows::ctrl_break();
    let Ok(mut terminate) = terminate else { return std::future::pending().await };
    tokio::select! {
        result = tokio::signal::ctrl_c() => {
            if result.is_err() {
                std::future::pending::<()>().await;
            }
        }
        _ = terminate.recv() => {}
    }
}

/// Adds hints that explain how to watch the deployment again and how to cancel it.
fn with_watch_hints(failure: Failure, number: u64) -> Failure {
    failure
        .help(format!("follow it with  temps deployments watch {number}"))
        .help(format!("cancel it with  temps deployments cancel {number}"))
}

fn interrupted_failure(number: u64) -> Failure {
    with_watch_hints(
        Failure::new(Code::Interrupted, format!("stopped watching; deployment #{number} is still running")),
        number,
    )
}

fn paused_failure(number: u64) -> Failure {
    let failure = Failure::new(Code::Failed, format!("deployment #{number} is paused"))
        .help(format!("resume it with  temps deployments resume {number}"));
    with_watch_hints(failure, number)
}

fn timeout_failure(options: FollowOptions<'_>) -> Failure {
    let millis = u64::try_from(options.timeout.as_millis()).unwrap_or(u64::MAX);
    let message = format!(
        "deployment #{} did not finish within {}; it is still running",
        options.number,
        text::duration(millis)
    );
    with_watch_hints(Failure::new(Code::TimedOut, message), options.number)
}

fn stream_failure(number: u64, error: ClientError) -> Failure {
    let failure = Failure::from(error);
    if failure.code == Code::Unreachable {
        let message = format!("{}; the cluster may still finish deployment #{number}", failure.message);
        return with_watch_hints(Failure { message, ..failure }, number);
    }
    failure
}
