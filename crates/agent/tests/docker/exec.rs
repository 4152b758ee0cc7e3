//! Interactive commands in containers.

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use temps_agent::runtime::Runtime;
use temps_agent::runtime::docker::DockerRuntime;
use temps_agent::runtime::exec::{Exec, ExecTarget, Input, Output, Terminal, WindowSize};
use tokio::sync::mpsc;

use crate::common::run_to_exit;
use crate::support::{Fixture, I7, set_variable, wait_until, with_engine};

fn new_exec(
    command: &str,
    use_terminal: bool,
    input: BoxStream<'static, Input>,
) -> (Exec, mpsc::Receiver<Output>) {
    let (output, output_rx) = mpsc::channel(1);
    let size = WindowSize { columns: 100, rows: 30 };
    let terminal = use_terminal.then(|| Terminal { kind: "vt100".to_owned(), size });
    (Exec { argv: vec![command.to_owned()], variables: Vec::new(), terminal, input, output }, output_rx)
}

/// Runs a command and returns its stdout, stderr and exit code.
async fn run_command(
    runtime: &DockerRuntime,
    target: ExecTarget<'_>,
    command: &str,
    use_terminal: bool,
) -> (String, String, Option<u8>) {
    let input = stream::iter([Input::Stdin(Bytes::from_static(b"one\n"))]);
    // Ending the input stream closes stdin, so keep the stream open when using a terminal.
    let input = if use_terminal { input.chain(stream::pending()).boxed() } else { input.boxed() };
    let (exec, output_rx) = new_exec(command, use_terminal, input);
    run_to_exit(runtime, target, exec, output_rx).await
}

/// Returns the number of containers that exist for one-off commands.
async fn count_command_containers(fixture: &Fixture) -> usize {
    let containers = fixture.docker.list_containers(None).await.expect("a list");
    let is_command_container = |labels: &std::collections::HashMap<String, String>| {
        labels.contains_key("dev.temps.command") && labels.get("dev.temps.cluster") == Some(&fixture.cluster)
    };
    containers.iter().filter(|container| container.labels.as_ref().is_some_and(is_command_container)).count()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn runs_command_in_instance_and_as_one_off() {
    with_engine(|fixture| async move {
        let runtime = fixture.runtime();
        let mut job = fixture.job(I7, "/app wait");
        set_variable(&mut job, "COLOUR", "red");
        runtime.start(&job).await.expect("started");
        for target in [ExecTarget::Instance(I7), ExecTarget::OneOff(&job)] {
            let result = run_command(&runtime, target, "/app repeat", false).await;
            assert_eq!(result, ("one\n".to_owned(), "done\n".to_owned(), Some(3)), "{target:?}");
            let (out, err, code) = run_command(&runtime, target, "/app dump", true).await;
            assert_eq!((err.as_str(), code), ("", Some(0)), "{out}");
            // `red` and `vt100`, hex-encoded.
            assert!(out.contains("COLOUR 726564\r\n") && out.contains("TERM 7674313030\r\n"), "{out}");
        }
        assert_eq!(count_command_containers(&fixture).await, 0);
        assert_eq!(runtime.list().await.expect("a list").len(), 1, "a command is not an instance");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn removes_abandoned_command_containers() {
    with_engine(|fixture| async move {
        let runtime = fixture.runtime();
        let job = fixture.job(I7, "/app wait");
        let (command, mut output_rx) = new_exec("/app wait", false, stream::pending().boxed());
        let disconnect_future = async {
            assert_eq!(output_rx.recv().await, Some(Output::Stdout(Bytes::from_static(b"ready\n"))));
            drop(output_rx);
        };
        let (result, ()) = tokio::join!(runtime.exec(ExecTarget::OneOff(&job), command), disconnect_future);
        result.expect("the command ran");
        assert_eq!(count_command_containers(&fixture).await, 0);

        // If a server exits, its one-off command containers stay behind until the next server removes them.
        let (command, mut output_rx) = new_exec("/app wait", false, stream::pending().boxed());
        {
            let exec_future = runtime.exec(ExecTarget::OneOff(&job), command);
            tokio::pin!(exec_future);
            tokio::select! {
                _ = &mut exec_future => unreachable!("the command never exits"),
                output = output_rx.recv() => assert!(output.is_some()),
            }
        }
        assert_eq!(count_command_containers(&fixture).await, 1);
        // Wait briefly, because the runtime distinguishes server processes by their start time.
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        let restarted_runtime = fixture.runtime();
        wait_until("the container is removed", || async {
            restarted_runtime.list().await.expect("a list");
            match count_command_containers(&fixture).await {
                0 => Ok(()),
                n => Err(n),
            }
        })
        .await;
    })
    .await;
}
