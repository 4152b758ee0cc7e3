//! Recovery after a supervisor or server exits unexpectedly.

use std::time::Duration;

use nix::sys::signal::Signal;
use temps_agent::runtime::{RunState, Runtime};
use temps_core::model::InstanceId;

use crate::support::{Fixture, WAIT_TIMEOUT, find_instance, incarnation, is_alive, kill, wait_until_true};

const I1: InstanceId = InstanceId(1);

#[tokio::test]
async fn supervisor_ignores_termination_signals() {
    let fixture = Fixture::new();
    let runtime = fixture.runtime();
    let run_info = runtime.start(&fixture.job(1, "exec sleep 1000")).await.expect("started");
    let (app, supervisor) = fixture.pids(I1);
    for signal in [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP] {
        kill(supervisor, signal);
    }
    let process_group_of =
        |pid: i32| nix::unistd::getpgid(Some(nix::unistd::Pid::from_raw(pid))).expect("the process is alive");
    assert_ne!(process_group_of(supervisor), nix::unistd::getpgrp());
    assert_ne!(process_group_of(supervisor), process_group_of(app));
    assert!(runtime.has_incarnation(I1, &run_info.incarnation).await);
    // The application must not inherit the supervisor's signal handling, so SIGTERM must still stop the
    // application.
    runtime.stop(I1, WAIT_TIMEOUT).await.expect("stopped");
    let exit = runtime.wait(I1).await;
    assert_eq!((exit.signal, exit.requested, exit.killed_after_grace), (Some(15), true, false));
}

#[tokio::test]
async fn application_does_not_outlive_supervisor() {
    let fixture = Fixture::new();
    let runtime = fixture.runtime();
    runtime.start(&fixture.job(1, "trap '' TERM; while :; do sleep 0.1; done")).await.expect("started");
    let (app, supervisor) = fixture.pids(I1);
    kill(supervisor, Signal::SIGKILL);
    let exit = runtime.wait(I1).await;
    assert!(!is_alive(app));
    assert!(exit.error.as_deref().is_some_and(|e| e.contains("supervisor")), "{exit:?}");
    assert!(!exit.requested && exit.external_cause);
    // A restarted server reports the same exit status.
    let Some(RunState::Exited(listed_exit)) = find_instance(&fixture.runtime(), I1).await.map(|f| f.state)
    else {
        unreachable!("the instance has exited")
    };
    assert_eq!(listed_exit.error, exit.error);
}

#[tokio::test]
async fn new_server_finds_running_and_exited_instances() {
    let fixture = Fixture::new();
    let old_runtime = fixture.runtime();
    old_runtime.start(&fixture.job(1, "exec sleep 1000")).await.expect("started");
    old_runtime.start(&fixture.job(2, "echo bye; sleep 0.2; exit 4")).await.expect("started");
    old_runtime.start(&fixture.job(3, "exec sleep 1000")).await.expect("started");
    let original_incarnation = incarnation(&old_runtime, I1).await;
    drop(old_runtime);
    kill(fixture.pids(InstanceId(3)).0, Signal::SIGSEGV);

    let new_runtime = fixture.runtime();
    assert_eq!(incarnation(&new_runtime, I1).await, original_incarnation);
    let exit = new_runtime.wait(InstanceId(2)).await;
    assert_eq!((exit.code, exit.log_tail.as_slice()), (Some(4), &["bye".to_owned()][..]));
    let exit = new_runtime.wait(InstanceId(3)).await;
    assert_eq!(exit.signal, Some(11));
    let uptime = match find_instance(&new_runtime, I1).await.map(|f| f.state) {
        Some(RunState::Running(running)) => running.uptime,
        other => unreachable!("{other:?}"),
    };
    assert!(uptime >= Duration::from_millis(200), "{uptime:?}");
    new_runtime.stop(I1, WAIT_TIMEOUT).await.expect("stopped");
}

#[tokio::test]
async fn does_not_trust_recorded_pids_after_reboot() {
    let fixture = Fixture::new();
    let runtime = fixture.runtime();
    runtime.start(&fixture.job(1, "exec sleep 1000")).await.expect("started");
    let (app, supervisor) = fixture.pids(I1);
    // Simulate a reboot: the record has the same PIDs but a different boot ID.
    let file = fixture.instance_dir(I1).join("running.json");
    let original_json = std::fs::read_to_string(&file).expect("readable");
    let boot_id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").expect("readable");
    std::fs::write(&file, original_json.replace(boot_id.trim(), "another-run")).expect("written");

    let instance = find_instance(&runtime, I1).await.expect("found");
    let RunState::Exited(exit) = instance.state else { unreachable!("{:?}", instance.state) };
    assert!(exit.external_cause && exit.error.is_some_and(|e| e.contains("restarted")));
    runtime.stop(I1, Duration::ZERO).await.expect("nothing to stop");
    assert!(is_alive(app) && is_alive(supervisor));

    std::fs::write(&file, original_json).expect("written");
    runtime.stop(I1, WAIT_TIMEOUT).await.expect("stopped");
}

#[tokio::test]
async fn handles_corrupt_instance_files() {
    let fixture = Fixture::new();
    let runtime = fixture.runtime();
    for id in 1..=3 {
        runtime.start(&fixture.job(id, "exec sleep 1000")).await.expect("started");
    }
    let file = |id, name: &str| fixture.instance_dir(InstanceId(id)).join(name);
    let original_json = std::fs::read(file(1, "running.json")).expect("readable");
    std::fs::write(file(1, "running.json"), b"{").expect("written");
    assert!(runtime.remove(I1).await.is_err(), "the supervisor is still running");
    std::fs::write(file(1, "running.json"), original_json).expect("written");

    for id in [2, 3] {
        kill(fixture.pids(InstanceId(id)).0, Signal::SIGKILL);
        runtime.wait(InstanceId(id)).await;
    }
    std::fs::write(file(2, "exit.json"), b"").expect("written");
    std::fs::write(file(3, "instance.json"), b"\xff").expect("written");
    assert_eq!(runtime.list().await.expect("listed").len(), 3);
    for id in [2, 3] {
        let state = find_instance(&runtime, InstanceId(id)).await.map(|f| f.state);
        assert!(matches!(state, Some(RunState::Exited(_))), "{state:?}");
        runtime.remove(InstanceId(id)).await.expect("removed");
    }
    assert!(incarnation(&runtime, I1).await.is_some());
    runtime.stop(I1, WAIT_TIMEOUT).await.expect("stopped");
}

#[tokio::test]
async fn resumes_interrupted_stop() {
    let fixture = Fixture::new();
    let runtime = fixture.runtime();
    let job = fixture.job(1, "trap 'echo asked' TERM; echo up; while :; do sleep 0.05; done");
    runtime.start(&job).await.expect("started");
    let log = fixture.instance_dir(I1).join("log");
    let log_contains = |word: &str| std::fs::read_to_string(&log).is_ok_and(|text| text.contains(word));
    wait_until_true("the trap is installed", || log_contains("up")).await;
    {
        let stop_future = runtime.stop(I1, Duration::from_secs(60));
        tokio::pin!(stop_future);
        let wait_for_signal =
            async { wait_until_true("the signal is received", || log_contains("asked")).await };
        tokio::select! {
            _ = &mut stop_future => unreachable!("the application ignores the signal"),
            () = wait_for_signal => {}
        }
    }
    fixture.runtime().stop(I1, Duration::from_millis(300)).await.expect("stopped");
    let exit = runtime.wait(I1).await;
    assert!(exit.requested && exit.killed_after_grace, "{exit:?}");
}
