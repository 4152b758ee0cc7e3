//! Counts the user-space instructions and the system calls that each proxy needs for a request. Unlike times,
//! these do not depend on what else the machine is doing.
//!
//! The proxies run under callgrind, which does not see the kernel's instructions. They need no core of their own.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::json;
use temps_tests::console::{Console, Verdict};
use temps_tests::error::{Context, Result, TestError};

use super::baselines::{Application, HAPROXY, NGINX};
use super::edge_pair::EdgePair;
use super::load::{self, Ports, Workload};
use super::{Options, Proxy};

/// Request counts of a short and a long run. Their difference leaves out the opening of keep-alive
/// connections.
const SHORT_RUN: u32 = 1_000;
const LONG_RUN: u32 = 6_000;

/// The C functions that read the clock. They enter the kernel only under valgrind.
const CLOCK_FUNCTIONS: [&str; 3] = ["clock_gettime", "gettimeofday_syscall", "time_syscall"];

pub(super) fn run(console: Console, options: &Options) -> Result<Verdict> {
    let directory = tempfile::Builder::new().prefix("temps-bench-count-").tempdir()?;
    let output = format!("--callgrind-out-file={}/%p", directory.path().display());
    let pipes = pipe_option(directory.path());
    let callgrind =
        ["valgrind", "--tool=callgrind", "--collect-systime=yes", "--compress-strings=no", &output, &pipes];
    let application = Application::start(options.headers)?;
    let (nginx, haproxy) = (application.proxy(NGINX, &callgrind)?, application.proxy(HAPROXY, &callgrind)?);
    let edges = EdgePair::start(&application, 1, &callgrind)?;
    let mut rows = Vec::new();
    for workload in options.workloads.iter().copied() {
        for (proxy, ports, pid) in [
            (Proxy::Nginx, nginx.ports, nginx.pids()[0]),
            (Proxy::Haproxy, haproxy.ports, haproxy.pids()[0]),
            (Proxy::Edge, edges.front.ports, edges.front.pid()),
        ] {
            let count = |requests| count(workload, ports, requests, pid, directory.path());
            // The first run opens the connections to the application.
            count(SHORT_RUN)?;
            let (short, long) = (count(SHORT_RUN)?, count(LONG_RUN)?);
            let per_request =
                |short: u64, long: u64| (long as f64 - short as f64) / f64::from(LONG_RUN - SHORT_RUN);
            let instructions = per_request(short.instructions, long.instructions).round();
            let by_function = long.system_calls.iter().map(|(name, calls)| {
                (name, per_request(short.system_calls.get(name).copied().unwrap_or_default(), *calls))
            });
            let system_calls: f64 = by_function.clone().map(|(_, calls)| calls).sum();
            let frequent_calls: Vec<_> = by_function
                .filter(|(_, calls)| *calls >= 0.01)
                .map(|(name, calls)| format!("{name} {calls:.2}"))
                .collect();
            let (workload, proxy) = (workload.label(), proxy.label());
            console.print(&format!(
                "{workload:<7} {proxy:<8} {instructions:>7} instructions {system_calls:>6.2} system calls: {}",
                frequent_calls.join(", ")
            ));
            rows.push(json!({ "proxy": proxy, "workload": workload, "instructions": instructions, "system_calls": system_calls }));
        }
    }
    Ok(Verdict { json: json!({ "rows": rows }), failures: Vec::new() })
}

#[derive(Default)]
struct Counts {
    instructions: u64,
    /// By the C function that makes them.
    system_calls: BTreeMap<String, u64>,
}

/// Sends `requests` requests and returns what the process `pid` executed meanwhile.
fn count(workload: Workload, ports: Ports, requests: u32, pid: u32, directory: &Path) -> Result<Counts> {
    control_callgrind(pid, directory, "zero")?;
    load::send(workload, ports, "app0.test", requests)?;
    control_callgrind(pid, directory, "dump")?;
    // Callgrind numbers the dumps of a process: PID.1, PID.2 and so on.
    let dumps = (1..).map(|n| directory.join(format!("{pid}.{n}"))).take_while(|path| path.exists());
    let newest = dumps.last().ok_or_else(|| TestError::new("callgrind wrote no profile"))?;
    Ok(Counts::parse(&fs::read_to_string(newest)?))
}

/// Puts the pipes between vgdb and valgrind into `directory`, because a killed process leaves them behind.
fn pipe_option(directory: &Path) -> String {
    format!("--vgdb-prefix={}/vgdb", directory.display())
}

fn control_callgrind(pid: u32, directory: &Path, command: &str) -> Result {
    let args = [&pipe_option(directory), &format!("--pid={pid}"), command];
    let output = Command::new("vgdb").args(args).output().context("vgdb")?;
    if !output.status.success() {
        return Err(TestError::new(format!("vgdb {command}: {}", String::from_utf8_lossy(&output.stderr))));
    }
    Ok(())
}

impl Counts {
    /// Sums the cost lines of a callgrind profile. Each holds a position, instructions and system calls.
    fn parse(profile: &str) -> Self {
        let (mut counts, mut function) = (Self::default(), "");
        let mut lines = profile.lines();
        while let Some(line) = lines.next() {
            if let Some(name) = line.strip_prefix("fn=") {
                // Leave out the symbol version and the recursion depth.
                function = name.split(['@', '\'']).next().unwrap_or_default().trim_start_matches('_');
            } else if line.starts_with("calls=") {
                // The next line repeats the cost of the called function.
                lines.next();
            } else if line.starts_with(|c: char| c.is_ascii_digit() || "+-*".contains(c)) {
                let mut costs = line.split(' ').skip(1).map(|cost| cost.parse::<u64>().unwrap_or_default());
                counts.instructions += costs.next().unwrap_or_default();
                let calls = costs.next().unwrap_or_default();
                if calls > 0 && !CLOCK_FUNCTIONS.contains(&function) {
                    *counts.system_calls.entry(function.to_owned()).or_default() += calls;
                }
            }
        }
        counts
    }
}
