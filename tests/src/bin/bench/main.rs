//! Programs that measure; see `scripts/bench`.

mod back;
mod edge;
mod judge;
mod nodes;
mod ports;
mod raft;
mod rollout;
mod scene;
mod usage;

use std::process::ExitCode;
use std::str::FromStr;

use temps_tests::ground::Ground;
use temps_tests::stage;
use temps_tests::trouble::{Result, Trouble};

const USAGE: &str = "usage: scripts/bench judge [--deployments N] [--json], back [--deployments N] [--json], \
     edge [--rounds N] [--seconds S] [--workload small|large|close|tls|http2] [--headers all] [--json], \
     nodes NODES [ENVIRONMENTS] [--json], raft [--rounds N] [--kills N] [--seconds S] [--json], rollout [--docker] [--rounds N] [--json], or scale [--json]";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let json = arguments.iter().any(|argument| argument == "--json");
    stage::run(json, |stage| {
        let words: Vec<&str> =
            arguments.iter().map(String::as_str).filter(|word| *word != "--json").collect();
        match words.as_slice() {
            ["judge"] => judge::run(stage, 10_000),
            ["judge", "--deployments", number] => judge::run(stage, read(number)?),
            ["back"] => back::run(stage, 100),
            ["back", "--deployments", number] => back::run(stage, read(number)?),
            ["nodes", nodes] => nodes::run(stage, read(nodes)?, 0),
            ["nodes", nodes, others] => nodes::run(stage, read(nodes)?, read(others)?),
            ["raft", words @ ..] => raft::run(stage, &raft::Wish::read(words)?),
            ["rollout", words @ ..] => {
                let ground = if words.contains(&"--docker") { Ground::Docker } else { Ground::Processes };
                match words.iter().copied().filter(|word| *word != "--docker").collect::<Vec<_>>()[..] {
                    [] => rollout::run(stage, ground, 3),
                    ["--rounds", number] => rollout::run(stage, ground, read(number)?),
                    _ => Err(Trouble::new(USAGE)),
                }
            }
            ["edge", words @ ..] => edge::run(stage, &edge::Wish::read(words)?),
            _ => Err(Trouble::new(USAGE)),
        }
    })
}

fn read<N: FromStr>(number: &str) -> Result<N> {
    number.parse().map_err(|_| Trouble::new("this needs a number"))
}
