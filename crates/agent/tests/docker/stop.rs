//! Stopping containers.

use std::time::{Duration, Instant};

use bollard::query_parameters::KillContainerOptionsBuilder;
use temps_agent::runtime::Runtime;

use crate::support::{
    I7, STOP_GRACE, WAIT_TIMEOUT, listed_exit, log_text, run_state, wait_for_exit, wait_for_line, wait_until,
    with_engine,
};

const HOUR: Duration = Duration::from_secs(3_600);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn kills_after_grace_period_without_reporting_crash_timed() {
    with_engine(|fixture| async move {
        let runtime = fixture.runtime();
        fixture.start_and_wait_ready(&runtime, "/app ignore").await;
        let start = Instant::now();
        let grace = Duration::from_secs(2);
        runtime.stop(I7, grace).await.expect("stopped");
        let elapsed = start.elapsed();
        assert!(elapsed >= grace && elapsed < grace + Duration::from_secs(8), "{elapsed:?}");
        let exit = wait_for_exit(&runtime, I7).await;
        assert!(exit.requested && exit.killed_after_grace && !exit.oom && !exit.is_crash(), "{exit:?}");
        assert_eq!(exit.signal, Some(9), "{exit:?}");
        // A restarted server reports the same exit status.
        assert_eq!(listed_exit(&fixture.runtime(), I7).await, Some(exit));
        runtime.remove(I7).await.expect("removed");
        runtime.remove(I7).await.expect("removal is idempotent");
        assert!(run_state(&runtime, I7).await.is_none());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn slow_shutdown_gets_grace_period_and_one_signal() {
    with_engine(|fixture| async move {
        let runtime = fixture.runtime();
        fixture.start_and_wait_ready(&runtime, "/app hold").await;
        let signal_is_recorded = async {
            wait_for_line(&runtime, I7, "got SIGTERM").await;
            let record = fixture.data_dir().join("containers/i7/signalled");
            wait_until("the signal is recorded", || tokio::fs::metadata(&record)).await;
        };
        // Simulate a server that exits while stopping the instance. The next server completes the stop.
        tokio::select! {
            result = runtime.stop(I7, HOUR) => unreachable!("the container stopped too early: {result:?}"),
            () = signal_is_recorded => {}
        }
        drop(runtime);
        let runtime = fixture.runtime();
        let mut stop_future = runtime.stop(I7, HOUR);
        let early_result = tokio::time::timeout(Duration::from_secs(2), &mut stop_future).await;
        assert!(early_result.is_err(), "the container stopped too early");
        let options = KillContainerOptionsBuilder::new().signal("SIGUSR1").build();
        fixture.docker.kill_container(&fixture.container_name(I7), Some(options)).await.expect("signalled");
        tokio::time::timeout(WAIT_TIMEOUT, stop_future)
            .await
            .expect("no wait for the grace period")
            .expect("stopped");
        let exit = wait_for_exit(&runtime, I7).await;
        assert_eq!((exit.code, exit.requested, exit.killed_after_grace), (Some(0), true, false), "{exit:?}");
        assert_eq!(log_text(&runtime, I7).await, ["ready", "got SIGTERM", "job done"]);
        runtime.stop(I7, STOP_GRACE).await.expect("stopping an exited container is a no-op");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn sends_configured_stop_signal() {
    with_engine(|fixture| async move {
        let runtime = fixture.runtime();
        let mut job = fixture.job(I7, "/app finish 0");
        job.task.process.stop_signal = Some("SIGUSR1".to_owned());
        runtime.start(&job).await.expect("started");
        wait_for_line(&runtime, I7, "ready").await;
        runtime.stop(I7, STOP_GRACE).await.expect("stopped");
        assert_eq!(log_text(&runtime, I7).await, ["ready", "got SIGUSR1", "job done"]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn stop_signal_reaches_children_of_shell() {
    with_engine(|fixture| async move {
        let runtime = fixture.runtime();
        fixture.start_and_wait_ready(&runtime, "/app say 0 begins; /app finish 0; /app wait").await;
        tokio::time::timeout(WAIT_TIMEOUT, runtime.stop(I7, HOUR))
            .await
            .expect("no wait for the grace period")
            .expect("stopped");
        let exit = wait_for_exit(&runtime, I7).await;
        assert!(exit.requested && !exit.killed_after_grace, "{exit:?}");
        // The engine may write the last lines a little later.
        wait_for_line(&runtime, I7, "got SIGTERM").await;
        let lines = log_text(&runtime, I7).await;
        assert!(
            lines.starts_with(&["begins".to_owned(), "ready".to_owned(), "got SIGTERM".to_owned()]),
            "{lines:?}"
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn refuses_to_remove_running_container() {
    with_engine(|fixture| async move {
        let runtime = fixture.runtime();
        let run_info = fixture.start_and_wait_ready(&runtime, "/app wait").await;
        let error = runtime.remove(I7).await.expect_err("the container is running");
        assert_eq!(error.kind(), std::io::ErrorKind::ResourceBusy, "{error}");
        assert!(runtime.has_incarnation(I7, &run_info.incarnation).await);
    })
    .await;
}
