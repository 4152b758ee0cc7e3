//! Interactive commands with the process runtime.

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use temps_agent::runtime::exec::{Exec, ExecTarget, Input, Output, Terminal, WindowSize};
use temps_agent::runtime::process::ProcessRuntime;
use temps_agent::runtime::{InstanceJob, Runtime};
use temps_core::model::{InstanceId, Redacted};
use tokio::sync::mpsc;

use crate::common::run_to_exit;
use crate::support::{Fixture, WAIT_TIMEOUT, is_alive, wait_until_true};

const I1: InstanceId = InstanceId(1);

fn stdin_input(text: &'static str) -> Input {
    Input::Stdin(Bytes::from_static(text.as_bytes()))
}

/// Runs a command line and returns its stdout, stderr and exit code.
async fn run_command(
    runtime: &ProcessRuntime,
    target: ExecTarget<'_>,
    (line, terminal): (&str, Option<Terminal>),
    input: BoxStream<'static, Input>,
) -> (String, String, Option<u8>) {
    let (output, output_rx) = mpsc::channel(1);
    let exec = Exec { argv: vec![line.to_owned()], variables: Vec::new(), terminal, input, output };
    run_to_exit(runtime, target, exec, output_rx).await
}

fn with_secret(mut job: InstanceJob) -> InstanceJob {
    job.task.variables.insert("TOKEN".to_owned(), Redacted("a b".to_owned()));
    job
}

#[tokio::test]
async fn command_gets_stdin_and_instance_environment() {
    let fixture = Fixture::new();
    let runtime = fixture.runtime();
    runtime.start(&with_secret(fixture.job(1, "exec sleep 1000"))).await.expect("started");
    let line = "cat; echo \"$TOKEN $(cat content) $TEMPS_INSTANCE\"; echo oops >&2; exit 3";
    let input = stream::iter([stdin_input("one\n"), stdin_input("two\n")]).boxed();
    let result = run_command(&runtime, ExecTarget::Instance(I1), (line, None), input).await;
    assert_eq!(result, ("one\ntwo\na b hello i1\n".to_owned(), "oops\n".to_owned(), Some(3)));
    let killed_result =
        run_command(&runtime, ExecTarget::Instance(I1), ("kill -TERM $$", None), stream::empty().boxed())
            .await;
    assert_eq!(killed_result.2, Some(128 + 15));
    runtime.stop(I1, WAIT_TIMEOUT).await.expect("stopped");
}

#[tokio::test]
async fn one_off_command_needs_no_instance_and_has_no_port() {
    let fixture = Fixture::new();
    let runtime = fixture.runtime();
    let job = with_secret(fixture.job(1, "exec sleep 1000"));
    let line = "echo \"$TOKEN $(cat content) ${PORT-none}\"; touch \"$HOME/x\" && echo \"$HOME\"";
    let (out, err, code) =
        run_command(&runtime, ExecTarget::OneOff(&job), (line, None), stream::empty().boxed()).await;
    let (first_line, home) = out.trim_end().split_once('\n').expect("two lines");
    assert_eq!((first_line, err.as_str(), code), ("a b hello none", "", Some(0)));
    assert!(!std::path::Path::new(home).exists(), "the home directory is removed afterwards");
    assert!(runtime.list().await.expect("a list").is_empty());
}

#[tokio::test]
async fn terminal_has_requested_size_and_can_be_resized() {
    let fixture = Fixture::new();
    let runtime = fixture.runtime();
    let job = fixture.job(1, "exec sleep 1000");
    let size = |columns, rows| WindowSize { columns, rows };
    let terminal = Some(Terminal { kind: "vt100".to_owned(), size: size(100, 30) });
    let input = [stdin_input("a\n"), Input::Resized(size(120, 40)), stdin_input("b\n")];
    let flag_file = fixture.dir.path().join("flag");
    let line = format!(
        "stty -echo; echo \"$TERM $(stty size)\"; touch {}; read x; read y; echo \"$x$y $(stty size)\"; exit 4",
        flag_file.display()
    );
    let input = stream::once(async move {
        wait_until_true("the command has printed the first size", || flag_file.exists()).await;
        stream::iter(input)
    })
    .flatten();
    let result = run_command(
        &runtime,
        ExecTarget::OneOff(&job),
        (&line, terminal),
        input.chain(stream::pending()).boxed(),
    )
    .await;
    assert_eq!((result.1.as_str(), result.2), ("", Some(4)));
    assert_eq!(result.0, "vt100 30 100\r\nab 40 120\r\n");
}

#[tokio::test]
async fn command_exits_when_client_disconnects() {
    let fixture = Fixture::new();
    let runtime = fixture.runtime();
    let job = fixture.job(1, "exec sleep 1000");
    for terminal in
        [None, Some(Terminal { kind: "vt100".to_owned(), size: WindowSize { columns: 80, rows: 24 } })]
    {
        let (output, mut output_rx) = mpsc::channel(1);
        let argv = vec!["echo $$; exec sleep 1000".to_owned()];
        let exec = Exec { argv, variables: Vec::new(), terminal, input: stream::pending().boxed(), output };
        let disconnect_future = async {
            let Some(Output::Stdout(pid)) = output_rx.recv().await else {
                unreachable!("the command prints its PID")
            };
            drop(output_rx);
            String::from_utf8_lossy(&pid).trim().parse::<i32>().expect("a number")
        };
        let (result, pid) = tokio::join!(runtime.exec(ExecTarget::OneOff(&job), exec), disconnect_future);
        result.expect("the command ran");
        wait_until_true("the command has exited", || !is_alive(pid)).await;
    }
}
