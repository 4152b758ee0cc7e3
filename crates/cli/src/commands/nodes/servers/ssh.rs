//! Runs steps on a machine. A step is a shell function from the scripts in `remote/`.
//!
//! This module uses the system's `ssh`, so the user's keys, jump hosts and host key checks apply.

use std::collections::VecDeque;
use std::io::{Read, Seek, Write};
use std::path::PathBuf;
use std::process::Stdio;

use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::Command;

use crate::commands::Console;
use crate::exit::{Code, Failure};
use crate::screen::escape;

const STEPS: &str = concat!(
    include_str!("remote/common.sh"),
    include_str!("remote/inspect.sh"),
    include_str!("remote/install.sh"),
    include_str!("remote/recover.sh"),
    include_str!("remote/upgrade.sh"),
    include_str!("../../../../../../packaging/repack.sh"),
);
const MAX_OUTPUT_BYTES: u64 = 16 << 20;
const MAX_PRINTED_LINES: usize = 10;
const MAX_PRINTED_LINE_CHARS: usize = 300;
/// The exit code with which `ssh` reports a connection failure. Other codes come from the remote command.
const CONNECTION_FAILED: i32 = 255;

#[derive(Clone, Debug, clap::Args)]
pub(super) struct SshArgs {
    /// Connect through this jump host, as with ssh -J
    #[arg(short = 'J', long, value_name = "[USER@]HOST")]
    jump: Option<String>,
    /// Private key for SSH, as with ssh -i
    #[arg(short, long, value_name = "FILE")]
    identity: Option<PathBuf>,
    /// Option for SSH, as with ssh -o; can be repeated
    #[arg(short = 'o', long, value_name = "NAME=VALUE")]
    ssh_option: Vec<String>,
}

/// How to reach a machine.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Target {
    pub(super) destination: String,
    pub(super) options: Vec<String>,
}

/// The key-value pairs that a remote step has printed.
#[derive(Default)]
pub(super) struct Reply {
    values: Vec<(String, String)>,
    /// The last output lines that were not key-value pairs. They may come from a login script, or from a
    /// command that sshd is configured to run instead of the step (`ForceCommand`).
    printed: VecDeque<String>,
}

enum Privilege {
    /// The steps run as the SSH login user, without sudo.
    Own,
    Sudo,
    SudoWithPassword(String),
}

pub(super) struct Ssh {
    pub(super) target: Target,
    /// The arguments passed to every `ssh` invocation. The last one is the destination.
    arguments: Vec<String>,
    privilege: Privilege,
    /// The directory of the SSH control socket, through which all steps share one connection. Sharing lets
    /// the user authenticate only once, and avoids a firewall's limit on new connections. `None` on Windows,
    /// whose OpenSSH cannot share connections.
    socket_dir: Option<TempDir>,
}

impl SshArgs {
    pub(super) fn target(&self, destination: &str) -> Target {
        let identity =
            self.identity.iter().map(|path| std::path::absolute(path).unwrap_or_else(|_| path.clone()));
        let options = (self.jump.iter().map(|host| format!("-J{host}")))
            .chain(identity.map(|path| format!("-i{}", path.display())))
            .chain(self.ssh_option.iter().map(|option| format!("-o{option}")));
        Target { destination: destination.to_owned(), options: options.collect() }
    }

    /// Returns a copy of `saved`, with its SSH options replaced by the command's SSH flags if any were given.
    pub(super) fn update(&self, saved: &Target) -> Target {
        Some(self.target(&saved.destination))
            .filter(|target| !target.options.is_empty())
            .unwrap_or_else(|| saved.clone())
    }
}

impl Target {
    /// Returns the arguments for `ssh`. Rewrites a `host:port` destination and removes the brackets around an
    /// IPv6 address, because `ssh` accepts neither form.
    pub(super) fn arguments(&self) -> Vec<String> {
        let text = self.destination.trim_start_matches("ssh://");
        let with_port = text.rsplit_once(':').filter(|(host, _)| host.ends_with(']') || !host.contains(':'));
        let host = with_port.map_or(text, |(host, _)| host).replace(['[', ']'], "");
        let port = with_port.map(|(_, port)| format!("-oPort={port}"));
        port.into_iter().chain(self.options.clone()).chain(["--".to_owned(), host]).collect()
    }
}

impl Reply {
    pub(super) fn all<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> {
        self.values.iter().filter(move |(name, _)| name == key).map(|(_, value)| value.as_str())
    }

    pub(super) fn get<'a>(&'a self, key: &'a str) -> Option<&'a str> {
        self.all(key).next()
    }

    fn add_printed(&mut self, line: &str) {
        if !line.is_empty() {
            self.printed.push_back(line.chars().take(MAX_PRINTED_LINE_CHARS).collect());
        }
        if self.printed.len() > MAX_PRINTED_LINES {
            self.printed.pop_front();
        }
    }

    fn with_printed(&self, failure: Failure) -> Failure {
        self.printed
            .iter()
            .fold(failure, |failure, line| failure.help(format!("it printed: {}", escape(line))))
    }
}

impl Ssh {
    /// Logs in, and determines how to become root. Also returns the output of the remote function `identify`.
    pub(super) async fn connect(console: &mut Console, target: Target) -> Result<(Self, Reply), Failure> {
        // Create the socket in /tmp, because socket paths have a length limit and the default temporary
        // directory on macOS has a long path.
        let socket_dir = if cfg!(unix) { tempfile::tempdir_in("/tmp").ok() } else { None };
        let mut with_defaults = target.clone();
        let mut add_options = |text: &str| with_defaults.options.extend(text.split(' ').map(str::to_owned));
        add_options(
            "-T -a -oRemoteCommand=none -oClearAllForwardings=yes -oConnectTimeout=20 -oServerAliveInterval=15",
        );
        if let Some(dir) = &socket_dir {
            add_options(&format!(
                "-oControlMaster=auto -oControlPersist=600 -S{}/socket",
                dir.path().display()
            ));
        }
        if !console.screen.options.is_tty.stdin {
            add_options("-oBatchMode=yes");
        }
        let mut ssh =
            Self { target, arguments: with_defaults.arguments(), privilege: Privilege::Own, socket_dir };
        let reply = ssh.execute(&["identify"], &[]).await?;
        if reply.get("connection").is_none() {
            return Err(
                reply.with_printed(ssh.failure("this login does not run commands; log in as another user"))
            );
        }
        ssh.privilege = match reply.get("privilege") {
            Some("root") => Privilege::Own,
            Some("sudo") => Privilege::Sudo,
            Some(_) => Privilege::SudoWithPassword(ssh.ask_for_password(console)?),
            None => return Err(ssh.failure("the user is not root, and there is no sudo; log in as root")),
        };
        if matches!(ssh.privilege, Privilege::SudoWithPassword(_)) {
            // Test the password with an empty script first. With a wrong password, sudo would read the lines
            // of a real script as further password attempts.
            ssh.send("", &[]).await?;
        }
        Ok((ssh, reply))
    }

    /// Runs a step as root. `words` holds the step's name, followed by its arguments.
    pub(super) async fn run(&self, words: &[&str]) -> Result<Reply, Failure> {
        self.run_with_input(words, &[]).await
    }

    pub(super) async fn run_with_input(&self, words: &[&str], input: &[u8]) -> Result<Reply, Failure> {
        self.execute(&[&["run_step"], words].concat(), input).await
    }

    /// Returns the host name or address that `ssh` connects to, after resolving any alias in the SSH
    /// configuration.
    pub(super) async fn host(&self) -> Result<String, Failure> {
        let output = Command::new("ssh").arg("-G").args(&self.arguments).output().await?;
        let settings = String::from_utf8_lossy(&output.stdout);
        let host = settings.lines().find_map(|line| line.strip_prefix("hostname "));
        host.map(str::to_owned).ok_or_else(|| self.failure("`ssh -G` shows no host name; use OpenSSH"))
    }

    /// Returns an `ssh` command that connects from the machine to `address`, and relays that connection over
    /// its stdin and stdout.
    pub(super) fn forward(&self, address: &str) -> Command {
        let mut command = Command::new("ssh");
        command.args(["-W", address]).args(&self.arguments);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).kill_on_drop(true);
        command
    }

    /// Prints a line of this machine's progress.
    pub(super) fn report(&self, text: &str) {
        let _ = writeln!(std::io::stderr(), "{}", escape(&self.describe(text)));
    }

    pub(super) fn describe(&self, text: &str) -> String {
        format!("{}: {text}", self.target.destination)
    }

    pub(super) fn failure(&self, text: &str) -> Failure {
        Failure::other(escape(&self.describe(text)))
    }

    fn ask_for_password(&self, console: &mut Console) -> Result<String, Failure> {
        match console.settings.env_vars.get("TEMPS_SUDO_PASSWORD") {
            Some(password) => Ok(password.trim_end_matches(['\r', '\n']).to_owned()),
            None if console.screen.options.is_tty.stdin => {
                console.screen.prompt_for_secret(&escape(&self.describe("password for sudo:")))
            }
            None => Err(self.failure("sudo needs a password; use a terminal, or set TEMPS_SUDO_PASSWORD")),
        }
    }

    /// Builds an `ssh` command that calls a remote shell function as root. Unlike `run`, it does not take the
    /// lock that serializes steps, so the function can run alongside them. Also returns the script that the
    /// caller must first write to the command's stdin.
    pub(super) fn command(&self, words: &[&str]) -> Result<(Command, String), Failure> {
        Ok(self.shell(&script_for(words)?))
    }

    async fn execute(&self, words: &[&str], input: &[u8]) -> Result<Reply, Failure> {
        self.send(&script_for(words)?, input).await
    }

    fn shell(&self, script: &str) -> (Command, String) {
        let (shell, script) = match &self.privilege {
            Privilege::Own => ("bash -s", script.to_owned()),
            Privilege::Sudo => ("sudo -n bash -s", script.to_owned()),
            Privilege::SudoWithPassword(password) => {
                ("sudo -k -S -p '' bash -s", format!("{password}\n{script}"))
            }
        };
        let mut command = Command::new("ssh");
        command.args(&self.arguments).arg(shell).kill_on_drop(true);
        (command, script)
    }

    async fn send(&self, script: &str, input: &[u8]) -> Result<Reply, Failure> {
        let (mut command, script) = self.shell(script);
        // Send stderr to a file instead of a pipe. The shared SSH connection outlives this command and would
        // keep the pipe open, so reading it would block.
        let mut errors = tempfile::tempfile()?;
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(errors.try_clone()?).spawn();
        let mut child =
            child.map_err(|error| Failure::other(format!("cannot run ssh: {error}; install OpenSSH")))?;
        let (mut stdin, stdout) = child.stdin.take().zip(child.stdout.take()).expect("both are piped");
        let write = async move {
            stdin.write_all(script.as_bytes()).await?;
            stdin.write_all(input).await?;
            stdin.flush().await
        };
        // Ignore errors from writing to stdin. A write fails if ssh exits early, and the exit status then
        // explains why.
        let (_, reply) = tokio::join!(write, self.read_reply(stdout));
        let status = child.wait().await?;
        if status.success() {
            return reply;
        }
        let mut bytes = Vec::new();
        errors.rewind()?;
        errors.take(MAX_OUTPUT_BYTES).read_to_end(&mut bytes)?;
        Err(reply
            .unwrap_or_default()
            .with_printed(self.explain(status.code(), &String::from_utf8_lossy(&bytes))))
    }

    async fn read_reply(&self, stdout: tokio::process::ChildStdout) -> Result<Reply, Failure> {
        let (mut lines, mut reply) =
            (BufReader::new(stdout.take(MAX_OUTPUT_BYTES)).split(b'\n'), Reply::default());
        while let Some(line) = lines.next_segment().await? {
            let line = String::from_utf8_lossy(&line);
            match parse_line(&line) {
                Some(("progress", text)) => self.report(text),
                Some((key, value)) => reply.values.push((key.to_owned(), value.trim().to_owned())),
                None => reply.add_printed(line.trim()),
            }
        }
        Ok(reply)
    }

    /// Converts stderr to a failure. Its last line becomes the message, and the earlier lines become the details.
    fn explain(&self, code: Option<i32>, errors: &str) -> Failure {
        let mut lines: Vec<_> = errors.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
        let exit_code = code.filter(|code| *code != CONNECTION_FAILED);
        let mut failure = self.failure(&match exit_code {
            Some(code) => format!("{} (exit code {code})", lines.pop().unwrap_or("a command has failed")),
            None => lines.pop().unwrap_or("the connection was lost").to_owned(),
        });
        failure.help = lines.into_iter().map(escape).collect();
        if exit_code.is_none() {
            failure.code = Code::Unreachable;
            failure
                .help
                .push(format!("check that `ssh {}` logs in", escape(&self.target.arguments().join(" "))));
        }
        failure
    }
}

impl Drop for Ssh {
    fn drop(&mut self) {
        if self.socket_dir.is_some() {
            let _ = std::process::Command::new("ssh").args(["-O", "exit"]).args(&self.arguments).output();
        }
    }
}

/// Parses an output line of a remote step, in the form `temps: KEY VALUE`.
pub(super) fn parse_line(line: &str) -> Option<(&str, &str)> {
    line.split_once("temps: ").and_then(|(_, rest)| rest.split_once(' '))
}

/// Builds the script that calls a remote function. `words` holds the function's name and arguments. The
/// script is sent over stdin, so that secrets in the arguments do not appear in the machine's process list.
fn script_for(words: &[&str]) -> Result<String, Failure> {
    let call = shlex::try_join(words.iter().copied()).map_err(Failure::usage)?;
    // Wrap the call in braces, so that the shell does not run a partial command if the connection breaks.
    Ok(format!("{STEPS}{{ {call}; exit; }}\n"))
}

#[cfg(test)]
mod tests {
    use super::Target;

    #[test]
    fn destination_may_have_a_port_and_is_never_an_option() {
        for (destination, expected) in [
            ("root@a", "-- root@a"),
            ("root@a:2222", "-oPort=2222 -- root@a"),
            ("ssh://root@a", "-- root@a"),
            ("root@2001:db8::1", "-- root@2001:db8::1"),
            ("root@[2001:db8::1]:22", "-oPort=22 -- root@2001:db8::1"),
            ("-oProxyCommand=x", "-- -oProxyCommand=x"),
        ] {
            let target = Target { destination: destination.to_owned(), options: Vec::new() };
            assert_eq!(target.arguments().join(" "), expected);
        }
    }
}
