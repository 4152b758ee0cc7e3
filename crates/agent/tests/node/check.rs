//! Command health checks, stop signals, and settings that local processes do not support.

use std::time::Duration;

use nix::sys::signal::Signal;
use temps_agent::runtime::{InstanceJob, Runtime, StartError};
use temps_core::model::{ArtifactKind, InstanceId, Redacted};

use crate::support::{Fixture, HOUR_MS, WAIT_TIMEOUT, is_alive, wait_until_true};

const I1: InstanceId = InstanceId(1);

fn with_secret(mut job: InstanceJob) -> InstanceJob {
    job.task.variables.insert("TOKEN".to_owned(), Redacted("a b\n$c".to_owned()));
    job
}

#[tokio::test]
async fn check_uses_instance_directory_and_variables_even_after_restart() {
    let fixture = Fixture::new();
    let runtime = fixture.runtime();
    let run_info = runtime.start(&with_secret(fixture.job(1, "exec sleep 1000"))).await.expect("started");
    let port = run_info.endpoint.expect("an address").address.rsplit(':').next().map(str::to_owned);
    let command = format!(
        "test \"$(cat content)\" = hello && test \"$TOKEN\" = 'a b\n$c' && test \"$TEMPS_INSTANCE\" = i1 \
         && test \"$PORT\" = {}",
        port.expect("a port")
    );
    runtime.check(I1, &command, WAIT_TIMEOUT).await.expect("the check passes");
    fixture.runtime().check(I1, &command, WAIT_TIMEOUT).await.expect("the check passes");
    runtime.stop(I1, WAIT_TIMEOUT).await.expect("stopped");
    assert_eq!(runtime.check(I1, "true", WAIT_TIMEOUT).await, Err("the instance is not running".to_owned()));
}

#[tokio::test]
async fn failed_check_reports_exit_status_and_last_line() {
    let fixture = Fixture::new();
    let runtime = fixture.runtime();
    runtime.start(&with_secret(fixture.job(1, "exec sleep 1000"))).await.expect("started");
    for (command, expected) in [
        ("exit 3", "the check failed with exit code 3"),
        ("echo first; echo 'no queue' >&2; echo; exit 1", "the check failed with exit code 1: no queue"),
        ("kill -9 $$", "the check failed with signal 9"),
        // Large output does not block the check.
        ("yes | head -c 1000000; echo; echo end; exit 1", "the check failed with exit code 1: end"),
    ] {
        assert_eq!(runtime.check(I1, command, WAIT_TIMEOUT).await, Err(expected.to_owned()), "{command}");
    }
    runtime.stop(I1, WAIT_TIMEOUT).await.expect("stopped");
}

#[tokio::test]
async fn timed_out_check_kills_its_process_group() {
    let fixture = Fixture::new();
    let runtime = fixture.runtime();
    runtime.start(&fixture.job(1, "exec sleep 1000")).await.expect("started");
    let read_pid = |name: &str| -> i32 {
        let text = std::fs::read_to_string(fixture.dir.path().join(name)).expect("the PID file exists");
        text.trim().parse().expect("a number")
    };
    let background_sleep_command =
        |name: &str| format!("sleep 1000 & echo $! >{}/{name}", fixture.dir.path().display());
    let wait_for_pid = async |name: &str| {
        let file = fixture.dir.path().join(name);
        wait_until_true("the PID is written", || file.metadata().is_ok_and(|file| file.len() > 0)).await;
    };
    let hour = Duration::from_millis(HOUR_MS);
    let command = format!("{}; sleep 1000", background_sleep_command("slow"));
    let skip_to_timeout = async {
        wait_for_pid("slow").await;
        tokio::time::pause();
        tokio::time::advance(hour).await;
        tokio::time::resume();
    };
    let check = tokio::time::timeout(hour + WAIT_TIMEOUT, runtime.check(I1, &command, hour));
    let (result, ()) = tokio::join!(check, skip_to_timeout);
    assert_eq!(result, Ok(Err("the check timed out after 1h".to_owned())));
    wait_until_true("the process has exited", || !is_alive(read_pid("slow"))).await;

    // Background processes are killed too, and do not delay the result.
    runtime.check(I1, &background_sleep_command("left"), WAIT_TIMEOUT).await.expect("the check passes");
    wait_until_true("the process has exited", || !is_alive(read_pid("left"))).await;

    // Background processes are also killed if the caller drops the check's future.
    let command = background_sleep_command("given-up") + "; sleep 1000";
    tokio::select! {
        result = runtime.check(I1, &command, hour) => unreachable!("the check never exits: {result:?}"),
        () = wait_for_pid("given-up") => {}
    }
    wait_until_true("the process has exited", || !is_alive(read_pid("given-up"))).await;
    runtime.stop(I1, WAIT_TIMEOUT).await.expect("stopped");
}

#[tokio::test]
async fn sends_configured_stop_signal() {
    let fixture = Fixture::new();
    for (id, name) in [(1, "SIGUSR1"), (2, "usr1")] {
        let mut job =
            fixture.job(id, "trap 'exit 7' USR1; trap '' TERM; echo up; while :; do sleep 0.05; done");
        job.task.process.stop_signal = Some(name.to_owned());
        fixture.runtime().start(&job).await.expect("started");
        let log = fixture.instance_dir(InstanceId(id)).join("log");
        wait_until_true("the trap is installed", || log.exists()).await;
        // Stop the instance from a new server process, not the one that started the instance.
        let runtime = fixture.runtime();
        runtime.stop(InstanceId(id), WAIT_TIMEOUT).await.expect("stopped");
        let exit = runtime.wait(InstanceId(id)).await;
        assert_eq!((exit.code, exit.requested, exit.killed_after_grace), (Some(7), true, false), "{name}");
    }
}

#[tokio::test]
async fn rejects_unsupported_settings_with_reason() {
    let fixture = Fixture::new();
    let runtime = fixture.runtime();
    type JobEdit = fn(&mut InstanceJob);
    let cases: [(JobEdit, &str); 8] = [
        (|job| drop(job.task.variables.insert("BIG".to_owned(), Redacted("x".repeat(2 << 20)))), "BIG"),
        (|job| drop(job.task.files.insert("store".to_owned(), Redacted("x".to_owned()))), "`base64`"),
        (|job| job.task.process.memory = Some(1 << 20), "`memory`"),
        (|job| job.task.process.cpus = Some(500), "`cpus`"),
        (|job| drop(job.task.volumes.insert("data".to_owned(), "/data".to_owned())), "volumes"),
        (
            |job| {
                job.task.artifact.kind =
                    ArtifactKind::Image { id: String::new(), total_bytes: 0, architecture: None }
            },
            "Docker",
        ),
        (|job| job.task.process.stop_signal = Some("SIGNOTHING".to_owned()), "SIGNOTHING"),
        (|job| job.task.process.command = "  ".to_owned(), "no command"),
    ];
    for (edit_job, expected) in cases {
        let mut job = fixture.job(1, "exec sleep 1000");
        edit_job(&mut job);
        let error = runtime.start(&job).await.expect_err(expected);
        assert!(matches!(error, StartError::Refused(_)), "{error:?}");
        assert!(error.to_string().contains(expected), "{error}");
    }
    assert!(!fixture.instance_dir(I1).exists());
}

#[tokio::test]
async fn removed_instance_directory_is_not_a_crash() {
    let fixture = Fixture::new();
    let runtime = fixture.runtime();
    runtime.start(&fixture.job(1, "exec sleep 1000")).await.expect("started");
    let (app, supervisor) = fixture.pids(I1);
    let wait_future = runtime.wait(I1);
    tokio::pin!(wait_future);
    // Poll the future briefly, so that the wait begins while the instance is still running.
    assert!(tokio::time::timeout(Duration::from_millis(200), &mut wait_future).await.is_err());
    std::fs::rename(fixture.instance_dir(I1), fixture.dir.path().join("away")).expect("moved");
    let exit = wait_future.await;
    assert!(exit.external_cause && exit.error.is_some(), "{exit:?}");
    wait_until_true("the process has exited", || !is_alive(app)).await;
    crate::support::kill(supervisor, Signal::SIGKILL);
}
