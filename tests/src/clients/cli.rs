//! Runs the `temps` CLI as a user would.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::error::{Context, Result, TestError};
use crate::{machine, wait};

/// Settings for invoking `temps`: the endpoints and the credentials.
#[derive(Clone, Debug)]
pub struct Cli {
    pub binary: PathBuf,
    /// `host:port` of the nodes, tried in order.
    pub endpoints: Vec<String>,
    /// The API token.
    pub token: String,
    /// An empty home directory, so that the developer's own configuration is not read.
    pub home: PathBuf,
    /// Extra environment variables.
    pub variables: Vec<(String, String)>,
    /// Guards against hangs. Like the timeout of [`wait::find`], it is extended while the host is overloaded.
    pub timeout: Duration,
    /// The network namespace to run in. `None` uses the namespace of the test.
    pub namespace: Option<String>,
}

/// The result of a finished CLI command.
#[derive(Clone, Debug)]
pub struct CliOutput {
    /// The exit code, or -1 if the command was killed by a signal.
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
    pub elapsed: Duration,
}

impl Cli {
    #[must_use]
    pub fn with_env(mut self, name: &str, value: &str) -> Self {
        self.variables.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Runs a Bash script in `directory`, in which `temps` is this CLI.
    ///
    /// # Errors
    /// Like [`Cli::run`].
    pub fn run_script(&self, directory: &Path, script: &str) -> Result<CliOutput> {
        let programs = tempfile::tempdir()?;
        std::os::unix::fs::symlink(&self.binary, programs.path().join("temps"))?;
        let script = format!("PATH=$1:$PATH; cd \"$2\"; {script}");
        let (programs, directory) = (programs.path().to_string_lossy(), directory.to_string_lossy());
        let bash = Self { binary: "bash".into(), ..self.clone() };
        bash.run(&["-euo", "pipefail", "-c", &script, "bash", &programs, &directory])
    }

    /// Builds the command without starting it.
    #[must_use]
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = match &self.namespace {
            Some(namespace) => machine::command_in_namespace(namespace, &self.binary),
            None => Command::new(&self.binary),
        };
        command
            .args(arguments)
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .env("HOME", &self.home)
            .env("TEMPS_ENDPOINTS", self.endpoints.join(","))
            .env("TEMPS_TOKEN", &self.token)
            .env("NO_COLOR", "1")
            .envs(self.variables.iter().map(|(name, value)| (name, value)))
            .current_dir(&self.home)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
    }

    /// Spawns a command without waiting for it, for example to kill it later.
    ///
    /// # Errors
    /// Fails if the process cannot be spawned.
    pub fn start(&self, arguments: &[&str]) -> Result<Child> {
        self.command(arguments).spawn().context(self.binary.display())
    }

    /// Runs a command to completion, regardless of its exit code.
    ///
    /// # Errors
    /// Fails if the process cannot be spawned or exceeds `timeout`.
    pub fn run(&self, arguments: &[&str]) -> Result<CliOutput> {
        let started = Instant::now();
        let mut child = self.start(arguments)?;
        let stdout = spawn_reader(child.stdout.take());
        let stderr = spawn_reader(child.stderr.take());
        let status = match self.await_exit(&mut child) {
            Ok(status) => status,
            Err(error) => {
                child.kill()?;
                child.wait()?;
                let error_output = stderr.join().unwrap_or_default();
                return Err(TestError::new(format!("temps {arguments:?}: {error}: {error_output}")));
            }
        };
        Ok(CliOutput {
            code: status.code().unwrap_or(-1),
            stdout: stdout.join().unwrap_or_default(),
            stderr: stderr.join().unwrap_or_default(),
            elapsed: started.elapsed(),
        })
    }

    /// Runs a command that must succeed and returns its stdout.
    ///
    /// # Errors
    /// Fails if the exit code is not 0.
    pub fn text(&self, arguments: &[&str]) -> Result<String> {
        let output = self.run(arguments)?;
        if output.code != 0 {
            return Err(TestError::new(format!("temps {arguments:?} failed: {output:#?}")));
        }
        Ok(output.stdout)
    }

    /// Runs a command with `--json` that must succeed and returns the parsed output.
    ///
    /// # Errors
    /// Fails if the command fails or does not print JSON.
    pub fn json(&self, arguments: &[&str]) -> Result<Value> {
        let mut arguments = arguments.to_vec();
        arguments.push("--json");
        let text = self.text(&arguments)?;
        serde_json::from_str(&text).context(format!("temps {arguments:?} printed {text}"))
    }

    fn await_exit(&self, child: &mut Child) -> Result<ExitStatus> {
        // Most commands exit within a second, so poll more often at first.
        for _ in 0..100 {
            if let Some(status) = child.try_wait()? {
                return Ok(status);
            }
            wait::sleep(Duration::from_millis(10))?;
        }
        Ok(wait::find("the command to exit", self.timeout, || child.try_wait().transpose())??)
    }
}

impl CliOutput {
    /// Parses stdout as JSON.
    ///
    /// # Errors
    /// Fails if stdout is not JSON.
    pub fn json(&self) -> Result<Value> {
        serde_json::from_str(&self.stdout).context(format!("no JSON on stdout: {self:#?}"))
    }
}

fn spawn_reader(pipe: Option<impl Read + Send + 'static>) -> std::thread::JoinHandle<String> {
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        if let Some(mut pipe) = pipe {
            // On a read error, keep the partial output.
            let _ = pipe.read_to_end(&mut bytes);
        }
        String::from_utf8_lossy(&bytes).into_owned()
    })
}
