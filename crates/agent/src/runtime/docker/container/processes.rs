//! Lists and signals the processes of a container.
//!
//! Signals are sent by a shell inside the container, because the engine can signal only the init process, and
//! the server lacks permission to signal the other processes. An image without a shell cannot have wrapper
//! scripts, so signalling its init process is enough.

use bollard::container::LogOutput;
use bollard::exec::StartExecResults;
use bollard::models::ExecConfig;
use futures_util::StreamExt;
use nix::sys::signal::Signal;

use super::Container;
use crate::host::proc::Process;
use crate::runtime::docker::engine::{Engine, EngineError, SLOW_TIMEOUT};
use crate::runtime::docker::instances::liveness::init_process;
use crate::runtime::stop_signal::{ProcessInfo, ProcessTree};

/// Prints one line per process, starting with init. Each line has the contents of the `stat` file, a tab, and
/// the start of the command line.
const LIST_SCRIPT: &str = r#"for p in /proc/[0-9]*; do
    read -r stat <$p/stat && printf '%s\t%.300s\n' "$stat" "$(tr '\0\n\t' '   ' <$p/cmdline)"
done"#;
const MAX_OUTPUT_BYTES: usize = 4 << 20;

pub(in crate::runtime::docker) struct ContainerProcesses<'a> {
    engine: &'a Engine,
    id: &'a str,
    /// The container's init process, if it is visible in the server's `/proc`. In that case processes are
    /// listed cheaply from the host, and all PIDs are host PIDs.
    init: Option<Process>,
}

impl<'a> ContainerProcesses<'a> {
    pub(in crate::runtime::docker) fn new(engine: &'a Engine, container: &'a Container) -> Self {
        Self { engine, id: &container.id, init: init_process(container) }
    }

    /// Runs a shell script in the container, and returns its stdout.
    async fn run(&self, script: &str) -> Result<String, EngineError> {
        let cmd = Some(["/bin/sh", "-c", script].map(str::to_owned).into());
        let config = ExecConfig { cmd, attach_stdout: Some(true), ..ExecConfig::default() };
        let request = self.engine.call(SLOW_TIMEOUT, |docker| async move {
            let exec = docker.create_exec(self.id, config).await?;
            let mut printed = Vec::new();
            if let StartExecResults::Attached { mut output, .. } = docker.start_exec(&exec.id, None).await? {
                while let Some(frame) = output.next().await.filter(|_| printed.len() < MAX_OUTPUT_BYTES) {
                    if let LogOutput::StdOut { message } = frame? {
                        printed.extend(message);
                    }
                }
            }
            Ok(String::from_utf8_lossy(&printed).into_owned())
        });
        request.await
    }

    fn pid_inside(&self, pid: i32) -> Option<i32> {
        if self.init.is_none() {
            return Some(pid);
        }
        let status = std::fs::read(format!("/proc/{pid}/status")).ok()?;
        let status = String::from_utf8_lossy(&status);
        status
            .lines()
            .find_map(|line| line.strip_prefix("NSpid:"))?
            .split_ascii_whitespace()
            .last()?
            .parse()
            .ok()
    }
}

impl ProcessTree for ContainerProcesses<'_> {
    async fn list(&self) -> Option<Vec<ProcessInfo>> {
        if let Some(init) = &self.init {
            return init.list().await;
        }
        let printed = match self.run(LIST_SCRIPT).await {
            Err(EngineError::NotFound(_) | EngineError::Conflict(_)) => return Some(Vec::new()),
            result => result.ok()?,
        };
        let lines = printed.lines().filter_map(|line| line.rsplit_once('\t'));
        let processes: Vec<_> =
            lines.filter_map(|(stat, command)| ProcessInfo::parse(stat, command)).collect();
        (!processes.is_empty()).then_some(processes)
    }

    async fn signal(&self, signals: &[(Signal, i32)]) -> bool {
        let command = |(signal, pid): &(Signal, i32)| {
            let report = if *signal == Signal::SIGSTOP { "" } else { " && echo sent" };
            Some(format!("kill -{} {}{report}\n", *signal as i32, self.pid_inside(*pid)?))
        };
        let script: String = signals.iter().filter_map(command).collect();
        self.run(&script).await.is_ok_and(|printed| printed.starts_with("sent\n"))
    }
}
