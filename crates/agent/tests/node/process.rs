//! The process runtime: environment, exits, logs, ports and cleanup.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures_util::TryStreamExt;
use nix::sys::signal::Signal;
use temps_agent::logs::{LogLine, Source, Until};
use temps_agent::runtime::{RunState, Runtime, StartError};
use temps_core::model::{InstanceId, Redacted};

use crate::common::awkward_values;
use crate::support::{
    Fixture, WAIT_TIMEOUT, find_instance, incarnation, is_alive, kill, wait_until, wait_until_true,
};

const STOP_GRACE: Duration = Duration::from_secs(1);

#[tokio::test]
async fn passes_variables_byte_for_byte_without_writing_them_to_disk() {
    let fixture = Fixture::new();
    let runtime = fixture.runtime();
    let mut job = fixture.job(7, "exec \"$APP\" dump \"$HOME/env.json\"");
    let values = awkward_values();
    for (n, value) in values.iter().enumerate() {
        job.task.variables.insert(format!("V{n}"), Redacted(value.clone()));
    }
    job.task.variables.insert("PORT".to_owned(), Redacted("1".to_owned()));
    job.task.variables.insert("HOME_NOT".to_owned(), Redacted("own".to_owned()));
    let run_info = runtime.start(&job).await.expect("started");
    let exit = runtime.wait(InstanceId(7)).await;
    assert_eq!(exit.code, Some(0), "{exit:?}");

    let text = std::fs::read(fixture.instance_dir(InstanceId(7)).join("home/env.json")).expect("dumped");
    let mut env: std::collections::BTreeMap<String, String> = serde_json::from_slice(&text).expect("JSON");
    for (n, value) in values.iter().enumerate() {
        assert_eq!(env.remove(&format!("V{n}")).as_ref(), Some(value), "value {n}");
    }
    let port = run_info.endpoint.expect("an address").address.rsplit(':').next().map(str::to_owned);
    assert_eq!(env.remove("PORT"), port);
    for (name, value) in [
        ("TEMPS_PROJECT", "shop"),
        ("TEMPS_ENVIRONMENT", "production"),
        ("TEMPS_RELEASE", "r3"),
        ("TEMPS_INSTANCE", "i7"),
        ("TEMPS_NODE", "n1"),
    ] {
        assert_eq!(env.remove(name).as_deref(), Some(value), "{name}");
    }
    // The shell adds a few variables of its own.
    let remaining_names: BTreeSet<&str> = env.keys().map(String::as_str).collect();
    let allowed_names = BTreeSet::from([
        "APP",
        "HOME",
        "HOME_NOT",
        "LANG",
        "OLDPWD",
        "PATH",
        "PWD",
        "PYTHONUNBUFFERED",
        "SHLVL",
        "_",
    ]);
    assert!(remaining_names.is_subset(&allowed_names), "{remaining_names:?}");

    std::fs::remove_file(fixture.instance_dir(InstanceId(7)).join("home/env.json")).expect("removed");
    let mut grep = std::process::Command::new("grep");
    grep.args(["-rlF", "CANARY-7f3a91"]).arg(fixture.dir.path());
    let grep_output = grep.output().expect("grep runs").stdout;
    assert_eq!(String::from_utf8_lossy(&grep_output), "");
}

#[tokio::test]
async fn supervisor_keeps_secrets_out_of_cmdline_and_environ() {
    let fixture = Fixture::new();
    let runtime = fixture.runtime();
    let mut job = fixture.job(1, "exec sleep 1000");
    job.task.variables.insert("SECRET".to_owned(), Redacted("CANARY-7f3a91".to_owned()));
    runtime.start(&job).await.expect("started");
    let (_, supervisor) = fixture.pids(InstanceId(1));
    for file in ["cmdline", "environ"] {
        let text = std::fs::read(format!("/proc/{supervisor}/{file}")).expect("readable");
        assert!(!String::from_utf8_lossy(&text).contains("CANARY"), "{file}");
    }
    runtime.stop(InstanceId(1), STOP_GRACE).await.expect("stopped");
}

#[tokio::test]
async fn exit_reports_code_signal_and_log_tail() {
    let fixture = Fixture::new();
    let runtime = fixture.runtime();
    runtime.start(&fixture.job(1, "echo out; echo err >&2; exit 3")).await.expect("started");
    let exit = runtime.wait(InstanceId(1)).await;
    assert_eq!((exit.code, exit.signal, exit.requested), (Some(3), None, false));
    let mut tail = exit.log_tail;
    tail.sort();
    assert_eq!(tail, ["err", "out"]);

    runtime.start(&fixture.job(2, "kill -9 $$")).await.expect("started");
    let exit = runtime.wait(InstanceId(2)).await;
    assert_eq!((exit.code, exit.signal, exit.requested), (None, Some(9), false));

    // The shell's error names the missing program.
    runtime.start(&fixture.job(3, "/no/such/program")).await.expect("started");
    let exit = runtime.wait(InstanceId(3)).await;
    assert_eq!(exit.code, Some(127));
    assert!(exit.log_tail[0].contains("/no/such/program"), "{exit:?}");
}

#[tokio::test]
async fn explains_daemonizing_and_port_conflict_exits() {
    let fixture = Fixture::new();
    let runtime = fixture.runtime();
    runtime.start(&fixture.job(1, "sleep 1000 &")).await.expect("started");
    let exit = runtime.wait(InstanceId(1)).await;
    assert!(
        exit.is_crash() && exit.describe().starts_with("exit code 0; the application went to the background"),
        "{exit:?}"
    );
    // For a run-once process, only the exit code matters.
    let mut job = fixture.job(2, "sleep 1000 &");
    job.task.run_once = true;
    runtime.start(&job).await.expect("started");
    assert_eq!(runtime.wait(InstanceId(2)).await.describe(), "exit code 0");

    let port_conflict_command = "echo 'OSError: [Errno 98] Address already in use' >&2; exit 1";
    runtime.start(&fixture.job(3, port_conflict_command)).await.expect("started");
    let description = runtime.wait(InstanceId(3)).await.describe();
    assert!(description.starts_with("exit code 1; the port is already in use"), "{description}");
}

#[tokio::test]
async fn sets_pythonunbuffered_unless_overridden() {
    let fixture = Fixture::new();
    let runtime = fixture.runtime();
    let command = "echo \"unbuffered: $PYTHONUNBUFFERED\"";
    runtime.start(&fixture.job(1, command)).await.expect("started");
    assert_eq!(runtime.wait(InstanceId(1)).await.log_tail, ["unbuffered: 1"]);
    let mut job = fixture.job(2, command);
    job.task.variables.insert("PYTHONUNBUFFERED".to_owned(), Redacted(String::new()));
    runtime.start(&job).await.expect("started");
    assert_eq!(runtime.wait(InstanceId(2)).await.log_tail, ["unbuffered: "]);
}

#[tokio::test]
async fn log_outlives_instance_directory() {
    let fixture = Fixture::new();
    let runtime = fixture.runtime();
    let id = InstanceId(1);
    runtime.start(&fixture.job(1, "echo before; exec sleep 1000")).await.expect("started");
    let mut log_stream = Box::pin(runtime.logs(id, 10, Until::Exited));
    let first_line = log_stream.try_next().await.expect("readable").expect("a line");
    assert_eq!(&first_line.bytes[..], b"before");
    runtime.stop(id, STOP_GRACE).await.expect("stopped");
    runtime.remove(id).await.expect("removed");
    assert!(!fixture.instance_dir(id).exists());
    assert!(log_stream.try_next().await.expect("readable").is_none(), "the log stream closes");
    // A restarted server can read the log too.
    for runtime in [runtime, fixture.runtime()] {
        let lines: Vec<LogLine> = runtime.logs(id, 10, Until::Now).try_collect().await.expect("readable");
        assert_eq!(lines.iter().map(|line| &line.bytes[..]).collect::<Vec<_>>(), [b"before"]);
        assert!(find_instance(&runtime, id).await.is_none());
    }
}

#[tokio::test]
async fn reports_listen_addresses() {
    let fixture = Fixture::new();
    let runtime = fixture.runtime();
    let run_info = runtime.start(&fixture.job(1, "\"$APP\" serve & wait")).await.expect("started");
    let address = run_info.endpoint.expect("an address").address.parse().expect("an address");
    wait_until("the application listens", || async {
        let listeners = runtime.listen_addresses(InstanceId(1)).await;
        if listeners == BTreeSet::from([address]) { Ok(()) } else { Err(listeners) }
    })
    .await;
    assert!(runtime.listen_addresses(InstanceId(2)).await.is_empty());
}

#[tokio::test]
async fn stop_allows_graceful_shutdown() {
    let fixture = Fixture::new();
    let runtime = fixture.runtime();
    let command = "trap 'sleep 0.5; echo finished; exit 0' TERM; echo up; while :; do sleep 0.05; done";
    runtime.start(&fixture.job(1, command)).await.expect("started");
    wait_until_true("the trap is installed", || fixture.instance_dir(InstanceId(1)).join("log").exists())
        .await;
    runtime.stop(InstanceId(1), WAIT_TIMEOUT).await.expect("stopped");
    let exit = runtime.wait(InstanceId(1)).await;
    assert_eq!((exit.code, exit.requested, exit.killed_after_grace), (Some(0), true, false));
    let lines: Vec<LogLine> =
        runtime.logs(InstanceId(1), usize::MAX, Until::Now).try_collect().await.expect("readable");
    assert_eq!(lines.last().map(|line| &line.bytes[..]), Some(&b"finished"[..]));
}

#[tokio::test]
async fn kills_only_after_grace_period() {
    let fixture = Fixture::new();
    let runtime = fixture.runtime();
    let job = fixture.job(1, "trap '' TERM; echo up; while :; do sleep 0.05; done");
    runtime.start(&job).await.expect("started");
    wait_until_true("the trap is installed", || fixture.instance_dir(InstanceId(1)).join("log").exists())
        .await;
    let start = Instant::now();
    runtime.stop(InstanceId(1), STOP_GRACE).await.expect("stopped");
    assert!(start.elapsed() >= STOP_GRACE);
    let exit = runtime.wait(InstanceId(1)).await;
    assert_eq!((exit.signal, exit.requested, exit.killed_after_grace), (Some(9), true, true));
}

#[tokio::test]
async fn grace_period_covers_child_processes() {
    let fixture = Fixture::new();
    let runtime = fixture.runtime();
    // On the stop signal, the shell exits immediately but its child keeps running.
    let command = "sh -c 'trap \"sleep 0.5; touch $HOME/done; exit 0\" TERM; touch $HOME/up; while :; do sleep 0.05; done' & wait";
    runtime.start(&fixture.job(1, command)).await.expect("started");
    let home = fixture.instance_dir(InstanceId(1)).join("home");
    wait_until_true("the trap is installed", || home.join("up").exists()).await;
    runtime.stop(InstanceId(1), WAIT_TIMEOUT).await.expect("stopped");
    assert!(home.join("done").exists());
}

#[tokio::test]
async fn no_child_process_outlives_application() {
    let fixture = Fixture::new();
    let runtime = fixture.runtime();
    // One child stays in the process group, and the other leaves the group.
    let command = "sleep 1000 & echo $! >$HOME/a; setsid sleep 1000 & echo $! >$HOME/b; sleep 0.3; exit 1";
    runtime.start(&fixture.job(1, command)).await.expect("started");
    let exit = runtime.wait(InstanceId(1)).await;
    assert_eq!(exit.code, Some(1));
    for name in ["a", "b"] {
        let text = std::fs::read_to_string(fixture.instance_dir(InstanceId(1)).join("home").join(name));
        let pid: i32 = text.expect("the PID file exists").trim().parse().expect("a number");
        assert!(!is_alive(pid), "{name}");
    }
}

#[tokio::test]
async fn log_keeps_every_byte_with_its_stream() {
    let fixture = Fixture::new();
    let runtime = fixture.runtime();
    runtime.start(&fixture.job(1, "printf '\\377\\000x\\n'; printf 'no end' >&2")).await.expect("started");
    runtime.wait(InstanceId(1)).await;
    let mut lines: Vec<LogLine> =
        runtime.logs(InstanceId(1), 10, Until::Exited).try_collect().await.expect("readable");
    lines.sort_by_key(|line| line.source == Source::Err);
    assert_eq!(&lines[0].bytes[..], b"\xff\0x");
    assert_eq!(&lines[1].bytes[..], b"no end");
    assert!(lines[0].at > 1_700_000_000_000);
}

#[tokio::test]
async fn log_size_is_bounded() {
    let fixture = Fixture::new();
    let runtime = fixture.runtime();
    let command = "yes 0123456789012345678901234567890123456789012345678901234567890123456789 | head -c 40000000; echo; echo end";
    runtime.start(&fixture.job(1, command)).await.expect("started");
    let exit = runtime.wait(InstanceId(1)).await;
    assert_eq!(exit.log_tail.last().map(String::as_str), Some("end"));
    let entries = std::fs::read_dir(fixture.instance_dir(InstanceId(1))).expect("listed");
    let size: u64 = entries.map(|e| e.expect("entry").metadata().expect("metadata").len()).sum();
    assert!((10_000_000..=32 * 1024 * 1024).contains(&size), "{size} bytes");
}

#[tokio::test]
async fn does_not_reuse_port_immediately() {
    let fixture = Fixture::new();
    let runtime = fixture.runtime();
    let mut addresses = BTreeSet::new();
    for id in 1..=6 {
        let run_info = runtime.start(&fixture.job(id, "exec sleep 1000")).await.expect("started");
        assert!(addresses.insert(run_info.endpoint.expect("an address").address), "{addresses:?}");
        runtime.stop(InstanceId(id), STOP_GRACE).await.expect("stopped");
        runtime.remove(InstanceId(id)).await.expect("removed");
    }
    // A worker has no port.
    let mut worker_job = fixture.job(9, "exec sleep 1000");
    (worker_job.task.health, worker_job.task.process.http) = (None, false);
    assert_eq!(runtime.start(&worker_job).await.expect("started").endpoint, None);
    runtime.stop(InstanceId(9), STOP_GRACE).await.expect("stopped");
}

#[tokio::test]
async fn instance_starts_once_and_is_removed_only_after_exit() {
    let fixture = Fixture::new();
    let runtime = fixture.runtime();
    let id = InstanceId(1);
    let first_run = runtime.start(&fixture.job(1, "exec sleep 1000")).await.expect("started");
    let second_run = runtime.start(&fixture.job(1, "exec sleep 1000")).await.expect("already running");
    assert_eq!(first_run.incarnation, second_run.incarnation);
    assert!(runtime.has_incarnation(id, &first_run.incarnation).await);
    assert!(!runtime.has_incarnation(id, "1-2-i1").await);
    assert!(runtime.remove(id).await.is_err());
    kill(fixture.pids(id).0, Signal::SIGKILL);
    runtime.wait(id).await;
    assert!(!runtime.has_incarnation(id, &first_run.incarnation).await);
    let restart_result = runtime.start(&fixture.job(1, "exec sleep 1000")).await;
    assert!(matches!(restart_result, Err(StartError::AlreadyExited)), "{restart_result:?}");
    runtime.remove(id).await.expect("removed");
    runtime.remove(id).await.expect("removal is idempotent");
    assert!(find_instance(&runtime, id).await.is_none());
}

#[tokio::test]
async fn ignores_foreign_directories_and_starts_unstarted_instance() {
    let fixture = Fixture::new();
    let runtime = fixture.runtime();
    let instances_dir = fixture.data_dir().join("instances");
    for foreign_name in ["notes", "i07", "i", "ix", "i1.bak"] {
        std::fs::create_dir(instances_dir.join(foreign_name)).expect("created");
    }
    let id = InstanceId(5);
    let unstarted_dir = fixture.instance_dir(id);
    std::fs::create_dir(&unstarted_dir).expect("created");
    std::fs::write(
        unstarted_dir.join("instance.json"),
        r#"{"instance":5,"digest":"d","port":1,"stop_grace":1}"#,
    )
    .expect("written");
    let instances = runtime.list().await.expect("listed");
    assert_eq!(instances.len(), 1);
    assert!(matches!(instances[0].state, RunState::Unstarted), "{instances:?}");

    runtime.start(&fixture.job(5, "exec sleep 1000")).await.expect("started");
    assert!(incarnation(&runtime, id).await.is_some());
    runtime.stop(id, STOP_GRACE).await.expect("stopped");
    assert_eq!(std::fs::read_dir(&instances_dir).expect("listed").count(), 6);
}

#[tokio::test]
async fn start_failure_reports_reason() {
    let fixture = Fixture::new();
    let runtime = fixture.runtime();
    let mut job = fixture.job(1, "exec sleep 1000");
    job.task.variables.extend((0..64).map(|n| (format!("BIG{n}"), Redacted("x".repeat(100 << 10)))));
    let error = runtime.start(&job).await.expect_err("together, the variables exceed the system limit");
    assert!(error.to_string().contains("could not be started"), "{error}");

    let mut job = fixture.job(2, "exec sleep 1000");
    std::fs::write(&job.artifact_path, b"damaged").expect("written");
    job.task.artifact.digest = "0".repeat(64);
    assert!(matches!(runtime.start(&job).await, Err(StartError::Damaged)));
    assert!(find_instance(&runtime, InstanceId(2)).await.is_none());
}
