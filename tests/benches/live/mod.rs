//! Measures how soon a one-word change is live on three engines, and what it costs. `README.md` in this
//! directory defines the figures.

mod by_hand;
mod change;
mod command;
mod docker;
mod memory;
mod report;
mod source;
mod transfer;

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::json;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::console::{Console, Verdict};
use temps_tests::error::{Context, Result, TestError};

use source::{APPS, App, Dockerfile};

const PROJECT: &str = "shop";
/// The number of nodes, and of instances.
const NODE_COUNT: usize = 3;
/// Several, to tell what grows with an image from what grows with each deployment.
const SMALL_IMAGE_COUNT: usize = 5;
/// How many failed requests of one case are printed.
const MAX_PRINTED_FAILURES: usize = 10;

/// Command-line options of the benchmark.
pub(super) struct Options {
    /// The applications whose change is timed.
    cases: Vec<(App, Dockerfile)>,
    measures_memory: bool,
    rounds: usize,
    /// Where the logs of each cluster are kept.
    logs_dir: Option<PathBuf>,
}

impl Options {
    pub(super) fn parse(args: &[&str]) -> Result<Self> {
        let cases = APPS.iter().flat_map(|app| Dockerfile::ALL.map(|kind| (*app, kind))).collect();
        let mut options = Self { cases, measures_memory: true, rounds: 3, logs_dir: None };
        for pair in args.chunks(2) {
            match pair {
                ["--app", name] => options.cases.retain(|(app, _)| app.name == *name),
                ["--dockerfile", name] => options.cases.retain(|(_, kind)| kind.as_str() == *name),
                ["--only", "memory"] => options.cases.clear(),
                ["--only", "time"] => {}
                ["--rounds", n] => options.rounds = n.parse().context("--rounds")?,
                ["--logs", dir] => options.logs_dir = Some(dir.into()),
                _ => return Err(TestError::new(super::USAGE)),
            }
            options.measures_memory &= !matches!(pair, ["--app" | "--dockerfile", _] | ["--only", "time"]);
        }
        let measures_nothing = options.rounds == 0 || options.cases.is_empty() && !options.measures_memory;
        if measures_nothing { Err(TestError::new(super::USAGE)) } else { Ok(options) }
    }
}

/// Fails only if a deployment or a request fails. A missed target is printed, because times depend on the
/// machine.
pub(super) fn run(console: Console, options: &Options) -> Result<Verdict> {
    let (mut rows, mut failures) = (Vec::new(), Vec::new());
    for (app, dockerfile) in &options.cases {
        let name = format!("{}-{}", app.name, dockerfile.as_str());
        let rounds = with_cluster(console, options, &name, |cluster| {
            change::measure(console, cluster, *app, *dockerfile, options.rounds)
        })?;
        let figures = report::summarize_rounds(console, &rounds);
        let failed_requests = rounds.iter().flat_map(|round| &round.failures);
        failures.extend(failed_requests.take(MAX_PRINTED_FAILURES).map(|text| format!("{name}: {text}")));
        rows.push(
            json!({ "app": app.name, "dockerfile": dockerfile.as_str(), "figures": figures, "rounds": rounds }),
        );
    }
    let mut json = json!({ "changes": rows });
    if options.measures_memory {
        let measure = |megabytes, count| {
            with_cluster(console, options, &format!("memory-{megabytes}MB"), |cluster| {
                let print = |memory: &_| console.print(&format!("  {}", report::describe_memory(memory)));
                (0..count)
                    .map(|round| memory::measure(cluster, round, megabytes).inspect(print))
                    .collect::<Result<Vec<_>>>()
            })
        };
        let (mut small, mut large, mut later) = (Vec::new(), Vec::new(), Vec::new());
        for round in 0..options.rounds {
            let mut deployments = measure(300, if round == 0 { SMALL_IMAGE_COUNT } else { 1 })?;
            later.extend(deployments.drain(1..));
            small.extend(deployments);
            large.extend(measure(3_000, 1)?);
        }
        json["memory"] = report::summarize_memory(console, &small, &large);
        json["memory"]["later_deployments"] = json!(later);
    }
    Ok(Verdict { json, failures })
}

/// Runs `measure` on a new cluster, so that it inherits no chunks, caches or memory from another measurement.
fn with_cluster<T>(
    console: Console,
    options: &Options,
    name: &str,
    measure: impl FnOnce(&Cluster) -> Result<T>,
) -> Result<T> {
    console.print(&format!("\n{name}"));
    let cluster = Cluster::start_with_default_timings(Backend::Docker, NODE_COUNT)?;
    let result = measure(&cluster)?;
    if let Some(dir) = &options.logs_dir {
        save_logs(&cluster, &dir.join(name))?;
    }
    cluster.close()?;
    Ok(result)
}

/// Saves the logs of the servers, the engines and the builds, and the timeline of each deployment.
fn save_logs(cluster: &Cluster, dir: &Path) -> Result {
    fs::create_dir_all(dir)?;
    for entry in fs::read_dir(cluster.root())? {
        let entry = entry?;
        if entry.path().extension().is_some_and(|extension| extension == "log") {
            fs::copy(entry.path(), dir.join(entry.file_name()))?;
        }
    }
    for number in 1_u64.. {
        let Ok(deployment) = cluster.cli().json(&["deployments", "show", &number.to_string()]) else { break };
        fs::write(dir.join(format!("deployment-{number}.json")), format!("{deployment:#}"))?;
        if let Some((_, log)) = command::read_build_log(cluster, number) {
            fs::write(dir.join(format!("build-{number}.log")), log)?;
        }
    }
    Ok(())
}
