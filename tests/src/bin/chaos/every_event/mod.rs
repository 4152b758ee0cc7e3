//! Injects each kind of fault at every event of each kind of deployment. The deployment first runs
//! undisturbed, and then once per timeline event, with the fault injected as soon as that event appears.

mod mode;
mod row;
mod scenario;
mod verify;

use std::collections::BTreeMap;

use serde_json::{Value, json};
use temps_tests::cluster::Cluster;
use temps_tests::console::{Console, Verdict};
use temps_tests::error::{Context, Result};
use temps_tests::machine;

pub(crate) use self::mode::FaultMode;
use self::row::ResultRow;
pub(crate) use self::scenario::Scenario;
use crate::options::Options;

/// How long a silent node is still considered alive. Some faults deliberately last longer than this.
const LEASE: &str = "3s";

pub(crate) fn run(
    console: Console,
    options: &Options,
    modes: &[FaultMode],
    scenarios: &[Scenario],
    event_stride: usize,
) -> Result<Verdict> {
    console.print(&format!(
        "injecting faults at every event on {} with seed {}",
        options.backend().as_str(),
        options.seed
    ));
    if modes.contains(&FaultMode::Link) {
        machine::check_netns_supported()
            .context("the mode link cannot run here; choose another with --mode")?;
    }
    let mut rows = Vec::new();
    let mut timelines = BTreeMap::new();
    for mode in modes {
        let mut reusable_cluster: Option<Cluster> = None;
        for scenario in scenarios {
            let mut cluster = match reusable_cluster.take() {
                Some(cluster) => cluster,
                None => mode.start_cluster(options.backend())?,
            };
            let row = ResultRow::run(
                console,
                &mut cluster,
                (options.seed, event_stride),
                (*mode, *scenario),
                &mut timelines,
            )?;
            console.print(&row.format_table());
            // After a failure, preserve the cluster's data for inspection and use a new cluster.
            reusable_cluster = row.failures.is_empty().then_some(cluster);
            rows.push(row);
        }
        reusable_cluster.map_or(Ok(()), Cluster::close)?;
    }
    Ok(build_verdict(options, event_stride, &rows))
}

fn build_verdict(options: &Options, event_stride: usize, rows: &[ResultRow]) -> Verdict {
    let mut json = json!({
        "runtime": options.backend().as_str(),
        "at": "every-event",
        "every": event_stride,
        "seed": options.seed,
        "failures": rows.iter().flat_map(|row| &row.report.failures).collect::<Vec<_>>(),
    });
    for name in row::COUNTER_NAMES {
        let values = rows.iter().filter_map(|row| row.counters().get(name).and_then(Value::as_u64));
        json[name] = values.sum::<u64>().into();
    }
    json["runs"] = rows.iter().map(ResultRow::to_json).collect();
    Verdict { json, failures: rows.iter().flat_map(|row| row.failures.clone()).collect() }
}
