//! The limiter: a process that runs as root during a build, and limits the memory, process count and CPU of
//! the build's steps.
//!
//! It is needed because the engine's BuildKit ignores the limits in a build request. Each step gets a cgroup
//! without limits, and inherits the engine's protection from the OOM killer. The limiter polls for new steps
//! and writes limits to their cgroups. It cannot tell which build a step belongs to, so it limits every step
//! that its engine runs.

mod memory;
mod step;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::path::Path;
use std::process::ExitCode;
use std::sync::mpsc;
use std::time::Duration;
use std::{fs, thread};

use serde::{Deserialize, Serialize};

use self::step::Step;
use super::priority::Priority;
use super::proc;
use super::usage::machine_oom_kills;

/// The hidden subcommand that runs the limiter.
pub const SUBCOMMAND: &str = "limit-builds";
/// Mount point of the host's `/sys/fs/cgroup` in the limiter's container.
pub(crate) const CGROUP_MOUNT: &str = "/cgroup";
pub(crate) const READY_LINE: &str = "ready";

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Number of polls between full scans of all processes. A full scan catches reused PIDs, which the other
/// polls miss because they examine only PIDs that they have not seen.
const FULL_SCAN_POLLS: u32 = 20;

/// The limits that build steps reached, and the limits that could not be set.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Report {
    /// The steps' total memory limit in bytes, if a step was killed for lack of memory.
    pub(crate) exceeded_memory: Option<u64>,
    /// The limit on processes and threads, if a step reached it.
    pub(crate) exceeded_pids: Option<usize>,
    /// Errors from setting limits, keyed by the name of the limit.
    pub(crate) errors: BTreeMap<String, String>,
}

#[derive(Default)]
struct Limiter {
    /// The running steps, keyed by their IDs in BuildKit.
    steps: BTreeMap<String, Step>,
    seen_pids: BTreeSet<i32>,
    /// Memory that all steps together may use, in bytes.
    budget: u64,
    /// The machine's total number of OOM kills, as read by the previous poll.
    oom_kills: u64,
    report: Report,
}

/// Limits the build steps of the engine whose data is in `engine_dir`. Stops when stdin receives a byte or is
/// closed. Prints `READY_LINE` at the start. Before it exits, prints a line of JSON that lists the limits
/// that were reached or could not be set.
pub fn run(engine_dir: &Path) -> ExitCode {
    let (stop_sender, stop) = mpsc::channel();
    thread::spawn(move || stop_sender.send(io::stdin().read(&mut [0]).is_ok()));
    let mut limiter = Limiter::default();
    // Ignore a write error: if the server has exited, stdin is closed too, which ends the loop.
    let _ = writeln!(io::stdout(), "{READY_LINE}");
    for poll in (0..FULL_SCAN_POLLS).cycle() {
        if poll == 0 {
            limiter.seen_pids.clear();
        }
        limiter.check_steps();
        limiter.find_steps(engine_dir);
        limiter.limit_memory();
        if stop.recv_timeout(POLL_INTERVAL).is_ok() {
            break;
        }
    }
    limiter.check_steps();
    writeln!(io::stdout(), "{}", serde_json::json!(limiter.report))
        .map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

impl Limiter {
    fn find_steps(&mut self, engine_dir: &Path) {
        let pids: BTreeSet<_> = proc::all_pids().collect();
        for &pid in pids.difference(&self.seen_pids) {
            let Some(step) = Step::of_process(pid) else { continue };
            if !self.steps.contains_key(&step.id) {
                if !step.is_started_by(engine_dir, pid) {
                    continue;
                }
                self.report.record("process limit", &step, step.limit_pids());
                self.report.record("CPU weight", &step, step.lower_cpu_weight());
                self.steps.insert(step.id.clone(), step);
            }
            // Ignore errors, because the process may have exited.
            let _ = Priority::Build.apply(pid.cast_unsigned());
        }
        self.seen_pids = pids;
    }

    fn limit_memory(&mut self) {
        let usages: Vec<_> = self.steps.values().map(|step| step.memory.usage()).collect();
        let Some(step) = self.steps.values().next() else { return };
        self.budget = step.memory.budget(usages.iter().sum());
        for (step, &usage) in self.steps.values().zip(&usages) {
            let Some(limit) = memory::step_limit(self.budget, usage, &usages) else { continue };
            match step.memory.set_limit(limit) {
                // Kill the step if it already uses more than its new limit. cgroup v2 does this itself, but
                // cgroup v1 only rejects the limit.
                Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
                    if step.memory.usage() > limit {
                        self.report.exceeded_memory.get_or_insert(self.budget);
                        step.kill();
                    }
                }
                result => self.report.record("memory limit", step, result),
            }
        }
    }

    fn check_steps(&mut self) {
        let earlier_oom_kills = std::mem::replace(&mut self.oom_kills, machine_oom_kills());
        self.steps.retain(|_, step| {
            // Fall back to the machine's count of OOM kills if the step's own counter is unreadable. That
            // happens when the step exits, because its cgroup is removed immediately.
            if step
                .memory
                .had_oom_kill()
                .unwrap_or_else(|_| step.pids().is_empty() && machine_oom_kills() > earlier_oom_kills)
            {
                self.report.exceeded_memory.get_or_insert(self.budget);
                // Kill the whole step, because a step that has lost a worker process may hang or cache an
                // incomplete result.
                step.kill();
            }
            self.report.exceeded_pids = self.report.exceeded_pids.or_else(|| step.exceeded_pids());
            step.exists()
        });
    }
}

impl Report {
    fn record(&mut self, limit: &str, step: &Step, result: io::Result<()>) {
        if let Err(error) = result
            && !step.pids().is_empty()
        {
            self.errors.insert(limit.to_owned(), error.to_string());
        }
    }
}

/// Writes a cgroup setting. Fails if the setting's controller is not enabled for the cgroup, because the file
/// does not exist then.
fn write_setting(dir: &Path, name: &str, value: impl ToString) -> io::Result<()> {
    fs::OpenOptions::new().write(true).open(dir.join(name))?.write_all(value.to_string().as_bytes())
}
