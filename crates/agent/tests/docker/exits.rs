//! Containers that exit without a stop request, and whether those exits count as crashes.

use bollard::query_parameters::{
    KillContainerOptionsBuilder, RemoveContainerOptionsBuilder, StopContainerOptionsBuilder,
};
use temps_agent::runtime::{Runtime, StartError};
use temps_core::model::Exit;

use crate::support::{Fixture, I7, listed_exit, run_state, wait_for_exit, with_engine};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn reports_application_exit_code() {
    with_engine(|fixture| async move {
        let runtime = fixture.runtime();
        runtime.start(&fixture.job(I7, "/app say 3 no database")).await.expect("started");
        let exit = wait_for_exit(&runtime, I7).await;
        assert!(exit.is_crash() && !exit.oom, "{exit:?}");
        assert_eq!((exit.code, exit.signal, exit.describe().as_str()), (Some(3), None, "exit code 3"));
        assert_eq!(exit.log_tail, ["no database"]);
        assert_eq!(listed_exit(&fixture.runtime(), I7).await, Some(exit));
        let second_start_result = runtime.start(&fixture.job(I7, "/app wait")).await;
        assert!(matches!(second_start_result, Err(StartError::AlreadyExited)), "{second_start_result:?}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn error_names_missing_command() {
    with_engine(|fixture| async move {
        let runtime = fixture.runtime();
        let output = match runtime.start(&fixture.job(I7, "/missing")).await {
            Ok(_) => wait_for_exit(&runtime, I7).await.log_tail.join("\n"),
            Err(error) => error.to_string(),
        };
        assert!(output.contains("/missing"), "{output}");
        runtime.remove(I7).await.expect("removed");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn reports_out_of_memory() {
    with_engine(|fixture| async move {
        let runtime = fixture.runtime();
        let mut job = fixture.job(I7, "/app eat");
        job.task.process.memory = Some(64 * 1024 * 1024);
        runtime.start(&job).await.expect("started");
        let exit = wait_for_exit(&runtime, I7).await;
        assert!(exit.oom && exit.is_crash(), "{exit:?}");
        assert_eq!(exit.describe(), "out of memory");
    })
    .await;
}

/// Starts instance 7, applies an external action to its container, and returns the resulting exit status.
async fn exit_after_action<F: Future<Output = ()>>(
    fixture: &Fixture,
    command: &str,
    action: impl FnOnce(String) -> F,
) -> Exit {
    let runtime = fixture.runtime();
    let run_info = fixture.start_and_wait_ready(&runtime, command).await;
    action(fixture.container_name(I7)).await;
    let exit = wait_for_exit(&runtime, I7).await;
    assert!(
        !runtime.has_incarnation(I7, &run_info.incarnation).await,
        "the original container process should no longer be running"
    );
    assert_eq!(
        listed_exit(&fixture.runtime(), I7).await.as_ref(),
        Some(&exit),
        "a restarted server reports the same exit"
    );
    let second_start_result = runtime.start(&fixture.job(I7, command)).await;
    assert!(
        matches!(second_start_result, Err(StartError::AlreadyExited)),
        "an instance never starts twice: {second_start_result:?}"
    );
    runtime.remove(I7).await.expect("the container can be removed even after a restart");
    assert!(run_state(&runtime, I7).await.is_none());
    exit
}

fn assert_external_cause(exit: &Exit, expected: &str) {
    assert!(exit.external_cause && !exit.is_crash(), "{exit:?}");
    assert!(exit.describe().contains(expected), "{exit:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn external_removal_is_not_a_crash() {
    with_engine(|fixture| async move {
        let exit_future = exit_after_action(&fixture, "/app wait", |name| async {
            let options = RemoveContainerOptionsBuilder::new().force(true).build();
            fixture.docker.remove_container(&{ name }, Some(options)).await.expect("removed");
        });
        assert_external_cause(&exit_future.await, "removed outside of Temps");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn external_restart_is_not_a_crash() {
    with_engine(|fixture| async move {
        let exit_future = exit_after_action(&fixture, "/app finish 0", |name| async {
            fixture.docker.restart_container(&{ name }, None).await.expect("restarted");
        });
        assert_external_cause(&exit_future.await, "restarted outside of Temps");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn external_stop_is_not_a_crash() {
    with_engine(|fixture| async move {
        let exit_future = exit_after_action(&fixture, "/app ignore", |name| async {
            let options = StopContainerOptionsBuilder::new().t(1).build();
            fixture.docker.stop_container(&{ name }, Some(options)).await.expect("stopped");
        });
        assert_external_cause(&exit_future.await, "outside of Temps");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn external_kill_is_not_a_crash_unless_signal_is_harmless() {
    with_engine(|fixture| async move {
        let send_signal = |name: String, send_signal: &'static str| {
            let docker = fixture.docker.clone();
            async move {
                let options = KillContainerOptionsBuilder::new().signal(send_signal).build();
                docker.kill_container(&name, Some(options)).await.expect("signalled");
            }
        };
        let exit = exit_after_action(&fixture, "/app finish 0", |name| send_signal(name, "SIGTERM")).await;
        assert_external_cause(&exit, "killed outside of Temps");
        assert_eq!(exit.code, Some(0));
        let exit = exit_after_action(&fixture, "/app finish 0", |name| send_signal(name, "SIGUSR1")).await;
        assert!(exit.is_crash(), "an exit on SIGUSR1 should count as a crash: {exit:?}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn detects_external_changes_made_while_server_was_down() {
    with_engine(|fixture| async move {
        let runtime = fixture.runtime();
        fixture.start_and_wait_ready(&runtime, "/app wait").await;
        drop(runtime);
        let options = RemoveContainerOptionsBuilder::new().force(true).build();
        fixture.docker.remove_container(&fixture.container_name(I7), Some(options)).await.expect("removed");
        let runtime = fixture.runtime();
        let exit = listed_exit(&runtime, I7).await.expect("the instance is still listed");
        assert_external_cause(&exit, "removed outside of Temps");
        runtime.remove(I7).await.expect("removed");
        assert!(run_state(&runtime, I7).await.is_none());

        let runtime = fixture.runtime();
        fixture.start_and_wait_ready(&runtime, "/app wait").await;
        drop(runtime);
        fixture.docker.restart_container(&fixture.container_name(I7), None).await.expect("restarted");
        let exit = listed_exit(&fixture.runtime(), I7).await.expect("the instance counts as exited");
        assert_external_cause(&exit, "restarted outside of Temps");
    })
    .await;
}
