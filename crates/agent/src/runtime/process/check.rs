//! Runs a health check command once for an instance that is a local process.
//!
//! The command gets the instance's working directory and environment variables. It runs in its own process
//! group, which is killed when the group leader exits or the timeout expires.

use std::ffi::OsString;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use temps_core::text;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::time::timeout;

use super::group::ProcessGroup;
use crate::host::confine::{self, Confinement};
use crate::host::priority::Priority;
use crate::logs::LastLineBuffer;

const READ_BUFFER_BYTES: usize = 4 * 1024;
/// How long to wait for remaining output after the command exits.
const OUTPUT_DRAIN_TIMEOUT: Duration = Duration::from_millis(200);

pub(super) async fn run(
    command: &str,
    sandbox: (&Path, Option<&Confinement>),
    environment: Vec<(OsString, OsString)>,
    time_limit: Duration,
) -> Result<(), String> {
    let describe_error = |error: io::Error| format!("cannot run the health check command: {error}");
    let (child, output) = spawn(command, sandbox, environment).map_err(describe_error)?;
    // The group is also killed if this future is dropped.
    let group = ProcessGroup::from_leader(&child);
    let mut output = pipe::Receiver::from_owned_fd(output).map_err(describe_error)?;
    let exit_task = group.spawn_wait(child);
    let mut last_line = LastLineBuffer::default();
    let result = {
        let read_output = read_last_line(&mut output, &mut last_line);
        tokio::pin!(read_output, exit_task);
        let completion = async {
            tokio::select! {
                () = &mut read_output => exit_task.await,
                result = &mut exit_task => {
                    let _ = timeout(OUTPUT_DRAIN_TIMEOUT, &mut read_output).await;
                    result
                }
            }
        };
        timeout(time_limit, completion).await
    };
    drop(group);
    let output_suffix = match last_line.text() {
        line if line.is_empty() => line,
        line => format!(": {line}"),
    };
    match result {
        Ok(Ok(Ok(status))) if status.success() => Ok(()),
        Ok(Ok(Ok(status))) => {
            Err(format!("the check failed with {}{output_suffix}", describe_status(status)))
        }
        Ok(Ok(Err(error))) => Err(describe_error(error)),
        Ok(Err(error)) => Err(describe_error(io::Error::other(error))),
        Err(_) => {
            let limit_ms = u64::try_from(time_limit.as_millis()).unwrap_or(u64::MAX);
            Err(format!("the check timed out after {}{output_suffix}", text::duration(limit_ms)))
        }
    }
}

fn describe_status(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit code {code}"),
        (None, Some(signal)) => format!("signal {signal}"),
        (None, None) => "an unknown exit code".to_owned(),
    }
}

fn spawn(
    command: &str,
    (directory, confinement): (&Path, Option<&Confinement>),
    environment: Vec<(OsString, OsString)>,
) -> io::Result<(Child, OwnedFd)> {
    let (reader, writer) = io::pipe()?;
    let mut shell = Command::new("/bin/sh");
    shell
        .arg("-c")
        .arg(command)
        .current_dir(directory)
        .env_clear()
        .envs(environment)
        .stdin(Stdio::null())
        .stdout(writer.try_clone()?)
        .stderr(writer)
        .process_group(0);
    let child = confine::spawn(confinement, &mut shell)?;
    Priority::Application.apply_to_tree(child.id());
    Ok((child, reader.into()))
}

async fn read_last_line(output: &mut pipe::Receiver, last_line: &mut LastLineBuffer) {
    let mut buf = vec![0; READ_BUFFER_BYTES];
    while let Ok(n @ 1..) = output.read(&mut buf).await {
        last_line.push(&buf[..n]);
    }
}
