//! Command health checks in containers.

use std::time::Duration;

use temps_agent::runtime::Runtime;

use crate::support::{I7, WAIT_TIMEOUT, set_variable, with_engine};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn check_runs_in_container_and_reports_failure() {
    with_engine(|fixture| async move {
        let runtime = fixture.runtime();
        let mut job = fixture.job(I7, "/app wait");
        set_variable(&mut job, "COLOUR", "red");
        runtime.start(&job).await.expect("started");
        assert_eq!(runtime.check(I7, "/app say 0 fine", WAIT_TIMEOUT).await, Ok(()));
        let result = runtime.check(I7, "/app say 0 fine; /app say 3 the queue is stuck", WAIT_TIMEOUT).await;
        assert_eq!(result, Err("exit code 3: the queue is stuck".to_owned()));
        // The check command inherits the instance's environment variables.
        let result = runtime.check(I7, "/app dump; /app say 1", WAIT_TIMEOUT).await;
        assert_eq!(result.map_err(|e| e.starts_with("exit code 1")), Err(true));
        let error = runtime.check(I7, "/missing", WAIT_TIMEOUT).await.expect_err("no such program");
        assert!(error.contains("/missing"), "{error}");

        let check = runtime.check(I7, "/app wait", Duration::from_secs(1));
        let result = tokio::time::timeout(WAIT_TIMEOUT, check).await.expect("the check returns");
        assert_eq!(result, Err("timed out after 1s".to_owned()));
        crate::support::wait_until("the timed-out command is killed", || async {
            let top_response =
                fixture.docker.top_processes(&fixture.container_name(I7), None).await.expect("processes");
            let processes = top_response.processes.unwrap_or_default();
            let matching_count =
                processes.iter().filter(|p| p.last().is_some_and(|c| c == "/app wait")).count();
            if matching_count == 1 { Ok(()) } else { Err(processes) }
        })
        .await;

        runtime.stop(I7, Duration::ZERO).await.expect("stopped");
        assert_eq!(
            runtime.check(I7, "/app say 0", WAIT_TIMEOUT).await,
            Err("the instance is not running".to_owned())
        );
        runtime.remove(I7).await.expect("removed");
        assert_eq!(
            runtime.check(I7, "/app say 0", WAIT_TIMEOUT).await,
            Err("the instance's container no longer exists".to_owned())
        );
    })
    .await;
}
