//! Sets up and upgrades machines through SSH: `temps cluster create`, `temps nodes add` and `temps nodes upgrade`.
//!
//! Each command first inspects all machines, and changes nothing if it finds a problem. Repeating a command resumes it.
//! No progress is recorded; the remaining work is derived from the state of the machines and the cluster.

pub(super) mod add;
mod api;
mod checks;
pub(super) mod create;
mod install;
pub(super) mod known_machines;
mod machine;
mod network;
mod packages;
mod plan;
mod server_config;
mod signer;
mod ssh;
pub(in crate::commands) mod upgrade;
mod visitors;

use crate::commands::Console;
use crate::exit::{Code, Failure};
use crate::screen::escape;
use crate::watch::wait_for_interrupt;

const API_PORT: u16 = 7400;
const EDGE_PEER_PORT: u16 = 7401;
const REPEAT_ADVICE: &str = "to continue, repeat this command";

// Flags shared by `cluster create`, `nodes add` and `nodes upgrade`. Do not make this a doc comment, because
// clap would use it as their help text.
#[derive(Clone, Debug, clap::Args)]
struct CommonArgs {
    /// Inspect the machines and show the plan, but change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    packages: packages::PackageArgs,
    #[command(flatten)]
    ssh: ssh::SshArgs,
}

/// Collects the problems that prevent a command from running, so that they are all reported at once.
#[derive(Default)]
struct Problems(Vec<String>);

impl Problems {
    fn add(&mut self, text: impl AsRef<str>) {
        let text = escape(text.as_ref());
        if !self.0.contains(&text) {
            self.0.push(text);
        }
    }

    fn add_failure(&mut self, failure: Failure) {
        self.add([vec![failure.message], failure.help].concat().join("; "));
    }

    /// Returns the value if `result` is `Ok`. Otherwise records the failure as a problem and returns `None`.
    fn check<T>(&mut self, result: Result<T, Failure>) -> Option<T> {
        result.map_err(|failure| self.add_failure(failure)).ok()
    }

    fn into_result(self) -> Result<(), Failure> {
        let headline = match self.0.len() {
            0 => return Ok(()),
            1 => "found a problem, and changed nothing:".to_owned(),
            count => format!("found {count} problems, and changed nothing:"),
        };
        Err(self
            .0
            .iter()
            .fold(Failure::new(Code::Conflict, headline), |all, text| all.help(format!("- {text}"))))
    }
}

/// Runs `work` until it finishes or the user interrupts it. An interrupt drops `work`, which closes its SSH
/// connections.
async fn until_interrupted(
    console: &mut Console,
    work: impl AsyncFnOnce(&mut Console) -> Result<Code, Failure>,
) -> Result<Code, Failure> {
    console.screen.handles_interrupts = true;
    tokio::select! {
        biased;
        () = wait_for_interrupt() => {
            Err(Failure::new(Code::Interrupted, "interrupted; each machine finishes its current step").help(REPEAT_ADVICE))
        }
        result = Box::pin(work(console)) => result,
    }
}

/// Runs all tasks concurrently to completion, and reports every failure.
async fn run_all(
    tasks: impl Iterator<Item = impl Future<Output = Result<(), Failure>>>,
) -> Result<(), Failure> {
    let failures = futures_util::future::join_all(tasks).await.into_iter().filter_map(Result::err);
    failures
        .reduce(|all, next| next.help.into_iter().fold(all.help(next.message), Failure::help))
        .map_or(Ok(()), Err)
}

/// Adjusts the exit code of a failure that occurs after the command has changed something. `Code::Conflict`
/// promises that nothing was changed, so it becomes `Code::Other`.
fn as_unfinished(failure: Failure) -> Failure {
    let code = if failure.code == Code::Conflict { Code::Other } else { failure.code };
    Failure { code, ..failure }.help("correct that, and repeat this command to continue")
}
