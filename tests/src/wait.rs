//! Polling helpers, so that tests wait for conditions instead of fixed times.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::signal::unix::{SignalKind, signal};

use crate::error::{Result, TestError};

/// Minimum interval between two polls.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The delay between polls, as a multiple of the last poll's duration. Most polls run commands that compete
/// for CPU with the system under test, and this delay limits them to a quarter of a CPU.
const POLL_DELAY_FACTOR: u32 = 3;

static INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// Calls `poll` until it returns a value.
///
/// # Errors
/// Fails after `timeout`, or if the program is interrupted. The timeout is stretched while the host is
/// overloaded (see [`cpu_share`]).
pub fn find<T>(description: &str, timeout: Duration, mut poll: impl FnMut() -> Option<T>) -> Result<T> {
    let mut waited_time = Duration::ZERO;
    loop {
        let poll_started = Instant::now();
        if let Some(value) = poll() {
            return Ok(value);
        }
        let delay =
            (poll_started.elapsed() * POLL_DELAY_FACTOR).clamp(MIN_POLL_INTERVAL, 10 * MIN_POLL_INTERVAL);
        if waited_time > timeout {
            return Err(TestError::new(format!("timed out after {timeout:?} waiting for {description}")));
        }
        sleep(delay)?;
        waited_time += poll_started.elapsed().mul_f64(cpu_share());
    }
}

/// Returns the fraction of a CPU that a runnable process currently gets: 1 on an idle host, and less if there
/// are more runnable processes than CPUs. The result is at least 0.25, so that every wait eventually times
/// out.
fn cpu_share() -> f64 {
    let loadavg = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let runnable_count =
        loadavg.split([' ', '/']).nth(3).and_then(|runnable_count| runnable_count.parse::<f64>().ok());
    let cpus = std::thread::available_parallelism().map_or(1.0, |n| n.get() as f64);
    (cpus / runnable_count.unwrap_or(1.0).max(1.0)).clamp(0.25, 1.0)
}

/// Calls `poll` until it returns `true`. Fails after `timeout`, or if the program is interrupted.
pub fn until(description: &str, timeout: Duration, mut poll: impl FnMut() -> bool) -> Result {
    find(description, timeout, || poll().then_some(()))
}

/// Sleeps for a fixed time, for example while a fault is active. Fails if the program is interrupted.
pub fn sleep(duration: Duration) -> Result {
    let deadline = Instant::now() + duration;
    while !is_interrupted() {
        let remaining = deadline.saturating_duration_since(Instant::now());
        if remaining.is_zero() {
            return Ok(());
        }
        std::thread::sleep(remaining.min(MIN_POLL_INTERVAL));
    }
    Err(TestError::new("interrupted"))
}

/// Returns whether the program was interrupted, in which case no new work should start.
#[must_use]
pub fn is_interrupted() -> bool {
    INTERRUPTED.load(Ordering::SeqCst)
}

/// Installs handlers that make every wait fail after SIGINT or SIGTERM, so that the program cleans up and
/// exits by itself. Only the first call has an effect.
pub fn fail_on_signals() -> Result {
    static IS_INSTALLED: AtomicBool = AtomicBool::new(false);
    if IS_INSTALLED.swap(true, Ordering::SeqCst) {
        return Ok(());
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (mut interrupt, mut terminate) = {
        let _guard = runtime.enter();
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?)
    };
    std::thread::spawn(move || {
        runtime.block_on(async {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
            }
            INTERRUPTED.store(true, Ordering::SeqCst);
        });
    });
    Ok(())
}
