//! The run loop shared by all leader-only background tasks (duties).

use std::future::pending;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_util::FutureExt;
use temps_core::command::{Command, Reply};
use temps_core::panics;
use temps_ledger::{Ledger, Proposal};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// Maximum delay after a tick that failed.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// Delay after a tick that panicked. The other duties keep running.
const PANIC_DELAY: Duration = Duration::from_secs(5);

/// A background task that runs only on the leader. Every node starts it, but it stays idle on followers.
///
/// Implementations must keep their progress in the replicated state, because leadership can change at any
/// time and a shutdown cancels [`Duty::tick`] at any await point.
pub trait Duty: Send + Sized {
    /// The duty's name in log messages and problem reports. A noun phrase, such as "the planner".
    const NAME: &str;
    /// Whether to call [`Duty::tick`] on every change to the replicated state.
    const TICKS_ON_CHANGE: bool = false;

    fn ledger(&self) -> &dyn Ledger;

    /// Does the work that is due, and returns the maximum delay until the next tick.
    ///
    /// # Errors
    /// An error that persists is shown to users as a cluster problem, so it must not contain secrets. Do not
    /// return a failure that the cluster state already records, because it would be reported twice.
    fn tick(&mut self) -> impl Future<Output = Result<Duration, String>> + Send;

    /// Drops unfinished work; the new leader will restart it. Called whenever this node is not the leader.
    fn reset(&mut self) {}

    /// Completes when a task spawned by [`Duty::tick`] finishes. The run loop then calls `tick` again. Must
    /// be cancel safe.
    fn task_finished(&mut self) -> impl Future<Output = ()> + Send {
        pending()
    }

    /// Runs the duty until `shutdown` is cancelled or the ledger closes.
    fn run(self, shutdown: CancellationToken) -> impl Future<Output = ()> + Send {
        async move {
            shutdown.run_until_cancelled(run_loop(self)).await;
        }
    }
}

async fn run_loop<D: Duty>(mut duty: D) {
    let node = duty.ledger().node();
    let mut changes = duty.ledger().changes();
    let mut leadership = duty.ledger().leadership();
    loop {
        if leadership.borrow_and_update().leader != Some(node) {
            duty.reset();
            duty.ledger().tasks().clear(D::NAME);
            if leadership.changed().await.is_err() {
                return;
            }
            continue;
        }
        changes.mark_unchanged();
        let delay = match AssertUnwindSafe(duty.tick()).catch_unwind().await {
            Ok(result) => duty.ledger().tasks().record(D::NAME, result).unwrap_or(RETRY_DELAY),
            Err(panic) => {
                duty.reset();
                duty.ledger().tasks().record_final(D::NAME, Err(panics::describe(&*panic)));
                sleep(PANIC_DELAY).await;
                continue;
            }
        };
        tokio::select! {
            () = sleep(delay) => {}
            () = duty.task_finished() => {}
            result = changes.changed(), if D::TICKS_ON_CHANGE => if result.is_err() { return },
            result = leadership.changed() => if result.is_err() { return },
        }
    }
}

/// Proposes `command` to the replicated log on behalf of a duty, and waits for the result.
///
/// # Errors
/// Fails if the command is not committed, or is rejected.
pub async fn propose(ledger: &dyn Ledger, command: Command) -> Result<Reply, String> {
    let proposal = Proposal { key: None, actor: "planner".to_owned(), command };
    let reply = ledger.propose(proposal).await.map_err(|error| error.to_string())?;
    reply.result().map_err(|error| error.to_string())?;
    Ok(reply)
}

/// Runs slow work on a blocking thread, so that it never delays heartbeats or elections.
pub(crate) async fn run_blocking<T: Default + Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(value) => value,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // The process is exiting.
            Err(_) => T::default(),
        },
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use temps_ledger::{Ledger, MemoryLedger};
    use tokio::time::{sleep, timeout};

    use super::{Duty, run_loop};
    use crate::testing::{HANG_TIMEOUT, bootstrap_ledger};

    struct Fixed(Arc<MemoryLedger>, Result<Duration, String>);

    impl Duty for Fixed {
        const NAME: &str = "the duty";

        fn ledger(&self) -> &dyn Ledger {
            &*self.0
        }

        async fn tick(&mut self) -> Result<Duration, String> {
            assert_eq!(self.0.tasks().failures().len(), 1);
            if self.1.is_err() {
                self.0.step_down();
            }
            self.1.clone()
        }
    }

    struct Panicking(Arc<MemoryLedger>);

    impl Duty for Panicking {
        const NAME: &str = "the broken duty";

        fn ledger(&self) -> &dyn Ledger {
            &*self.0
        }

        async fn tick(&mut self) -> Result<Duration, String> {
            Ok(super::run_blocking(|| "a secret".parse::<u64>().map(Duration::from_secs).expect("a secret"))
                .await)
        }
    }

    #[tokio::test]
    async fn panic_becomes_a_problem_and_does_not_end_the_task() {
        let ledger = bootstrap_ledger().await;
        let task = tokio::spawn(run_loop(Panicking(Arc::clone(&ledger))));
        let reported = async {
            while ledger.tasks().failures().is_empty() {
                sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(HANG_TIMEOUT, reported).await.unwrap();
        let reason = &ledger.tasks().failures()[Panicking::NAME].reason;
        assert!(reason.contains("a bug") && !reason.contains("secret"), "{reason}");
        assert!(!task.is_finished());
    }

    #[tokio::test]
    async fn failure_ends_with_a_success_or_with_the_leadership() {
        for result in [Ok(HANG_TIMEOUT), Err("broken".to_owned())] {
            let ledger = bootstrap_ledger().await;
            ledger.tasks().record_final(Fixed::NAME, Err("broken"));
            tokio::spawn(run_loop(Fixed(Arc::clone(&ledger), result)));
            let cleared = async {
                while !ledger.tasks().failures().is_empty() {
                    sleep(Duration::from_millis(1)).await;
                }
            };
            timeout(HANG_TIMEOUT, cleared).await.unwrap();
        }
    }
}
