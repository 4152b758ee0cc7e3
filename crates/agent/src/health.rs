//! Monitors the health of one running instance until the monitor is cancelled or the instance restarts.

mod body;
pub(crate) mod failed_checks;
pub(crate) mod hang;
pub(crate) mod probe;
pub(crate) mod readiness;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, TryStreamExt};
use temps_core::model::{Health, InstanceId, Millis, ObservedState, Spec};
use temps_core::nodes::assignment::InstanceTask;
use temps_core::routing::table::EdgeReport;
use tokio::net::TcpStream;
use tokio::sync::watch;

use crate::host::sockets;
use crate::logs::{TAIL_LINES, Until, masked_tail, read_failure_line, to_printable, to_text};
use crate::mask::SecretMask;
use crate::runtime::{RunInfo, Runtime};
use crate::secrets::InstanceSecrets;
use failed_checks::FailedChecks;
use probe::{CheckResult, UnexpectedResponse};
use readiness::ReadinessGate;

/// Timeout for reading the log tail after a failed check.
const LOG_READ_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for connecting again before a refused connection is blamed on the application's listen address.
const RECHECK_TIMEOUT: Duration = Duration::from_millis(50);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HealthStatus {
    /// `Starting`, `Ready` or `Unready`.
    pub(crate) observed: ObservedState,
    /// Number of checks run until the instance first became ready, including the final successful check.
    pub(crate) attempts: u32,
    /// Description of the last check's result.
    pub(crate) last_check: Option<String>,
    /// The last log lines. Captured when a check fails and the result text or the observed state changes.
    pub(crate) log_tail: Vec<String>,
}

impl HealthStatus {
    /// Returns the status before any check has run.
    pub(crate) fn new(observed: ObservedState) -> Self {
        Self { observed, attempts: 0, last_check: None, log_tail: Vec::new() }
    }

    /// Restores the status recorded in the cluster state, so that an adopted instance does not revert to
    /// `Starting`.
    pub(crate) fn from_task(task: &InstanceTask) -> Self {
        let instance = &task.instance;
        let observed = readiness::resumed_state(instance.observed);
        let last_check = instance.last_check.clone();
        let log_tail = instance.log_tail.clone();
        Self { observed, attempts: instance.attempts, last_check, log_tail }
    }
}

pub(crate) struct HealthMonitor {
    pub(crate) runtime: Arc<dyn Runtime>,
    pub(crate) secrets: InstanceSecrets,
    pub(crate) task: InstanceTask,
    pub(crate) running: RunInfo,
    pub(crate) edge_reports: watch::Receiver<EdgeReport>,
    /// The configuration of the instance's release.
    pub(crate) spec: Option<Arc<Spec>>,
    pub(crate) failed_checks: Arc<FailedChecks>,
}

enum CheckMethod<'a> {
    /// An HTTP request to the instance's address, if it has one.
    Http(Option<SocketAddr>),
    /// A command executed in the instance.
    Command(&'a str),
}

impl CheckMethod<'_> {
    fn address(&self) -> Option<SocketAddr> {
        match self {
            Self::Http(address) => *address,
            Self::Command(_) => None,
        }
    }
}

impl HealthMonitor {
    /// Monitors the instance and calls `report` on every status change. Returns when the instance exits or
    /// restarts. This function does not report the exit.
    pub(crate) async fn run(
        self,
        initial_status: HealthStatus,
        report: impl Fn(InstanceId, HealthStatus) + Send,
    ) {
        let process = &self.task.process;
        match (&self.task.health, &process.check) {
            (Some(health), _) if process.http => {
                let address = self.running.endpoint.as_ref().and_then(|e| e.address.parse().ok());
                self.check_loop(health, &CheckMethod::Http(address), initial_status, report).await;
            }
            (Some(health), Some(command)) => {
                self.check_loop(health, &CheckMethod::Command(command), initial_status, report).await;
            }
            (Some(_) | None, _) => self.wait_min_uptime(initial_status, report).await,
        }
    }

    /// For an instance without a health check: waits for the minimum uptime, then reports the instance as
    /// ready.
    async fn wait_min_uptime(&self, initial_status: HealthStatus, report: impl Fn(InstanceId, HealthStatus)) {
        if initial_status.observed == ObservedState::Ready {
            return;
        }
        let min_uptime = Duration::from_millis(self.task.min_uptime);
        tokio::time::sleep(min_uptime.saturating_sub(self.running.uptime)).await;
        if self.is_same_incarnation().await {
            report(self.task.instance.id, HealthStatus::new(ObservedState::Ready));
        }
    }

    async fn check_loop(
        &self,
        health: &Health,
        method: &CheckMethod<'_>,
        initial_status: HealthStatus,
        report: impl Fn(InstanceId, HealthStatus),
    ) {
        let monitor_started_at = Instant::now();
        let mask = self.secrets.mask(self.task.instance.id).await.unwrap_or_default();
        let mut gate = ReadinessGate::new(health.clone(), initial_status.observed)
            .with_proven_release(self.task.is_proven);
        let mut status = initial_status;
        let mut silent_since = None;
        let mut was_ready = self.task.instance.was_ready;
        // Run the first check as soon as a starting application listens on its port.
        let mut address_to_wait_for = method.address().filter(|_| gate.state() == ObservedState::Starting);
        let mut next_check_at = monitor_started_at
            + address_to_wait_for.map_or(Duration::ZERO, |_| Duration::from_millis(gate.retry_delay()));
        loop {
            let connection = match address_to_wait_for {
                Some(address) => probe::wait_for_listener(address, next_check_at).await,
                None => {
                    tokio::time::sleep_until(next_check_at.into()).await;
                    None
                }
            };
            let started_at = Instant::now();
            let result = self.run_check(health, method, connection).await;
            if !self.is_same_incarnation().await {
                // The instance exited or restarted, so the response may have come from a different process.
                return;
            }
            let mut delay = health.interval;
            let was_paused = || self.runtime.was_paused_since(self.task.instance.environment, started_at);
            if let Some((result, response)) = result.filter(|(result, _)| result.passed || !was_paused()) {
                let was_refused = |address: &SocketAddr| {
                    result.text.starts_with(&probe::connection_refused_message(address.port()))
                };
                address_to_wait_for = method.address().filter(was_refused);
                let has_timed_out = gate.state() == ObservedState::Ready
                    && started_at.elapsed() >= Duration::from_millis(health.timeout);
                let is_only_busy =
                    self.excuses_timeout(has_timed_out.then_some(started_at), &mut silent_since);
                delay = gate.record_check(
                    self.uptime_at(monitor_started_at, started_at),
                    result.passed || is_only_busy,
                );
                let mut new_status = status.clone();
                if !was_ready {
                    new_status.attempts = new_status.attempts.saturating_add(1);
                }
                was_ready |= gate.state() == ObservedState::Ready;
                new_status.observed = gate.state();
                let text = mask.apply(&result.text);
                new_status.last_check = Some(match method {
                    CheckMethod::Command(_) => to_printable(text.as_bytes()),
                    CheckMethod::Http(_) => text,
                });
                if result.passed {
                    new_status.log_tail.clear();
                    if gate.state() == ObservedState::Ready {
                        // Ignore an error: the next passing check tries again.
                        let _ = self.failed_checks.forget(self.task.instance.id);
                    }
                } else if new_status.observed != status.observed || new_status.last_check != status.last_check
                {
                    (new_status.log_tail, ()) = tokio::join!(self.log_tail(&mask), self.record(response));
                }
                if new_status != status {
                    status = new_status;
                    report(self.task.instance.id, status.clone());
                }
            }
            next_check_at = started_at + Duration::from_millis(delay);
        }
    }

    /// Whether to ignore a health check's timeout because the check was probably queued behind requests.
    /// `timed_out_check` is the start time of the check, if it timed out.
    ///
    /// A timeout is always ignored if the edge reports that the instance is working through a backlog,
    /// because a replacement instance would face the same backlog. If the edge only reports unanswered
    /// requests, timeouts are ignored until they have lasted for `max_silence`.
    fn excuses_timeout(&self, timed_out_check: Option<Instant>, silent_since: &mut Option<Instant>) -> bool {
        let (report, id) = (self.edge_reports.borrow(), self.task.instance.id);
        let is_busy = report.busy_instances.contains(&id);
        // Do not reset `silent_since` just because no request is waiting. If each new request restarted the
        // timer, an instance with intermittent traffic would never be detected as hung.
        *silent_since =
            timed_out_check.filter(|_| !is_busy).map(|started_at| silent_since.unwrap_or(started_at));
        let is_within_limit = |since: Instant| since.elapsed() < Duration::from_millis(self.task.max_silence);
        timed_out_check.is_some() && is_busy
            || report.stalled_instances.contains(&id) && silent_since.is_some_and(is_within_limit)
    }

    /// Runs one check. Returns `None` if a runtime problem made the check fail; such a failure does not count
    /// against the instance.
    async fn run_check(
        &self,
        health: &Health,
        method: &CheckMethod<'_>,
        connection: Option<TcpStream>,
    ) -> Option<(CheckResult, Option<UnexpectedResponse>)> {
        let failed_result = |text| CheckResult { passed: false, text };
        let result = match method {
            CheckMethod::Http(Some(address)) => {
                let protocol = self.task.process.protocol;
                let (result, response) =
                    probe::check_keeping_response(*address, connection, &self.task.host, health, protocol)
                        .await;
                return Some((self.add_listen_hint(result, *address).await, response));
            }
            CheckMethod::Http(None) => failed_result("the instance has no address".to_owned()),
            CheckMethod::Command(command) => {
                let timeout = Duration::from_millis(health.timeout);
                match self.runtime.check(self.task.instance.id, command, timeout).await {
                    Ok(()) => {
                        return Some((
                            CheckResult { passed: true, text: "the check passed".to_owned() },
                            None,
                        ));
                    }
                    Err(reason) => failed_result(reason),
                }
            }
        };
        self.runtime.problem().await.is_none().then_some((result, None))
    }

    /// Adds a hint to a "connection refused" result if the application listens on a different address.
    async fn add_listen_hint(&self, result: CheckResult, address: SocketAddr) -> CheckResult {
        let port = address.port();
        if result.text != probe::connection_refused_message(port) {
            return result;
        }
        let instance = &self.task.instance;
        let listeners = self.runtime.listen_addresses(instance.id).await;
        let Some(reason) =
            sockets::explain_wrong_address(port, &instance.process, &listeners, self.runtime.kind())
        else {
            return result;
        };
        // The application may have begun to listen on the right address since the check.
        if probe::wait_for_listener(address, Instant::now() + RECHECK_TIMEOUT).await.is_some() {
            return result;
        }
        CheckResult { text: format!("{}: {reason}", result.text), ..result }
    }

    /// Adds the response of a failed check to the instance's log, replacing any earlier response.
    async fn record(&self, response: Option<UnexpectedResponse>) {
        let Some(response) = response else { return };
        let (checks, task, spec) = (Arc::clone(&self.failed_checks), self.task.clone(), self.spec.clone());
        let secrets = self.secrets.clone();
        let record = move || {
            let secrets = secrets.values(task.instance.id).unwrap_or_default();
            checks.record(&task, spec.as_deref(), secrets, &response)
        };
        let result = tokio::task::spawn_blocking(record).await;
        if let Ok(Err(error)) = result {
            tracing::warn!(instance = %self.task.instance.id, %error, "failed to save a failed health check");
        }
    }

    /// Returns the last log lines. Uses a short timeout, so that a slow read does not delay a status report.
    async fn log_tail(&self, mask: &SecretMask) -> Vec<String> {
        let mut tail = Vec::new();
        let mut lines = self.runtime.logs(self.task.instance.id, TAIL_LINES, Until::Now).take(TAIL_LINES);
        let read_future = async {
            while let Some(line) = lines.try_next().await? {
                tail.push(to_text(&line.bytes));
            }
            Ok::<_, std::io::Error>(())
        };
        let result = tokio::time::timeout(LOG_READ_TIMEOUT, read_future).await;
        tail.extend(result.unwrap_or_else(|elapsed| Err(elapsed.into())).err().map(read_failure_line));
        masked_tail(tail, mask)
    }

    fn uptime_at(&self, monitor_start: Instant, instant: Instant) -> Millis {
        let uptime = self.running.uptime + instant.duration_since(monitor_start);
        Millis::try_from(uptime.as_millis()).unwrap_or(Millis::MAX)
    }

    async fn is_same_incarnation(&self) -> bool {
        self.runtime.has_incarnation(self.task.instance.id, &self.running.incarnation).await
    }
}
