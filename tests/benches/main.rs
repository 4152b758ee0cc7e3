//! Benchmarks. See `scripts/bench`.

mod analysis;
mod child;
mod databases;
mod edge;
mod everyday;
mod import;
mod instance;
mod live;
mod nodes;
mod overload;
mod ports;
mod raft;
mod restore;
mod rollback;
mod rollout;
mod simulation;
mod usage;
mod valkey;
mod volumes;

use std::process::ExitCode;
use std::str::FromStr;

use temps_tests::cluster::backend::Backend;
use temps_tests::console;
use temps_tests::error::{Result, TestError};

const USAGE: &str = "usage: scripts/bench judge [--deployments N] [--json], back [--deployments N] [--json], databases [--json], \
     edge [--rounds N] [--seconds S] [--workload small|large|close|tls|http2|browser] [--headers all] [--count] [--json], \
     everyday [SIZE] [--json], import [MEGABYTES] [--json], refresh [MEGABYTES] [--json], restore [SEGMENTS] [--json], \
     live [--app next|django|go] [--dockerfile generated|hand-written] [--only time|memory] [--rounds N] [--logs DIR] [--json], \
     nodes NODES [ENVIRONMENTS] [--json], overload [--json], raft [--rounds N] [--kills N] [--seconds S] [--json], rollout [--docker] [--rounds N] [--json], scale [--json], valkey [--json], or volumes [MEGABYTES] [--json]";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let json = arguments.iter().any(|argument| argument == "--json");
    console::run(json, |console| {
        let args: Vec<&str> = arguments.iter().map(String::as_str).filter(|arg| *arg != "--json").collect();
        match args.as_slice() {
            ["judge"] => analysis::run(console, 10_000),
            ["judge", "--deployments", number] => analysis::run(console, parse_number(number)?),
            ["databases"] => databases::run(console),
            ["everyday"] => everyday::run(console, &[1, 10]),
            ["everyday", size] => everyday::run(console, &[parse_number(size)?]),
            ["import"] => import::run(console, import::FULL_MEGABYTES),
            ["import", megabytes] => import::run(console, parse_number(megabytes)?),
            ["refresh"] => import::run_refresh(console, 500),
            ["refresh", megabytes] => import::run_refresh(console, parse_number(megabytes)?),
            ["restore"] => restore::run(console, restore::SEGMENTS_PER_DAY),
            ["restore", segments] => restore::run(console, parse_number(segments)?),
            ["overload"] => overload::run(console),
            ["back"] => rollback::run(console, 100),
            ["back", "--deployments", number] => rollback::run(console, parse_number(number)?),
            ["nodes", nodes] => nodes::run(console, parse_number(nodes)?, 0),
            ["nodes", nodes, stopped_envs] => {
                nodes::run(console, parse_number(nodes)?, parse_number(stopped_envs)?)
            }
            ["live", args @ ..] => live::run(console, &live::Options::parse(args)?),
            ["raft", args @ ..] => raft::run(console, &raft::Options::parse(args)?),
            ["rollout", args @ ..] => {
                let backend = if args.contains(&"--docker") { Backend::Docker } else { Backend::Processes };
                match args.iter().copied().filter(|arg| *arg != "--docker").collect::<Vec<_>>()[..] {
                    [] => rollout::run(console, backend, 3),
                    ["--rounds", number] => rollout::run(console, backend, parse_number(number)?),
                    _ => Err(TestError::new(USAGE)),
                }
            }
            ["valkey"] => valkey::run(console),
            ["volumes"] => volumes::run(console, &[500, 5_000]),
            ["volumes", megabytes] => volumes::run(console, &[parse_number(megabytes)?]),
            ["edge", args @ ..] => edge::run(console, &edge::Options::parse(args)?),
            _ => Err(TestError::new(USAGE)),
        }
    })
}

fn parse_number<N: FromStr>(number: &str) -> Result<N> {
    number.parse().map_err(|_| TestError::new("expected a number"))
}

fn median(mut samples: Vec<f64>) -> f64 {
    samples.sort_by(f64::total_cmp);
    samples.get(samples.len() / 2).copied().unwrap_or_default()
}
