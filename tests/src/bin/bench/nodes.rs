//! Many real nodes with the default timings: what they take while idle, a rollout under load, and the loss of the leader.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use temps_tests::app::App;
use temps_tests::cluster::Cluster;
use temps_tests::ground::Ground;
use temps_tests::load::{Kind, Load, Mix};
use temps_tests::stage::{Stage, Verdict};
use temps_tests::trouble::Result;
use temps_tests::wait;

use crate::usage;

const PROJECT: &str = "shop";
/// How often the leader is killed.
const KILLS: usize = 3;

/// Measures a cluster of so many nodes, at least three.
pub(super) fn run(stage: Stage, nodes: usize) -> Result<Verdict> {
    let mut object = json!({ "nodes": nodes });
    let mut note = |name: &str, value: Value| {
        stage.say(&format!("{name}: {value}"));
        object[name] = value;
    };
    let began = Instant::now();
    let mut cluster = Cluster::start_with_default_timings(Ground::Processes, nodes)?;
    note("start_seconds", began.elapsed().as_secs_f64().into());
    cluster.deploy_well(&app("v1")?.without("health"))?;
    note("idle_percent_of_a_core", usage::of_idle_cluster(&cluster)?);

    let mix = Mix::of(&format!("{PROJECT}.localhost"), vec![(Kind::KeepAlive, 20.0), (Kind::Fresh, 5.0)]);
    let load = Load::start(cluster.edges(), mix);
    let began = Instant::now();
    cluster.deploy_well(&app("v2")?)?;
    note("rollout_seconds", began.elapsed().as_secs_f64().into());
    let failovers = (0..KILLS).map(|round| failover(&mut cluster, round)).collect::<Result<Vec<_>>>()?;
    note("failover_seconds", failovers.into());
    note("requests", load.ended().into());
    let report = load.stop()?;
    note("all_requests_answered", report.is_clean().into());
    cluster.close()?;
    Ok(Verdict { object, complaints: (!report.is_clean()).then(|| report.table()).into_iter().collect() })
}

fn app(version: &str) -> Result<App> {
    App::named(PROJECT, version)?.set("deploy.deadline", "5m")
}

/// Seconds from `kill -9` of the leader until the command line has changed something through another node.
fn failover(cluster: &mut Cluster, round: usize) -> Result<f64> {
    let leader = cluster.leader()?;
    let cli = cluster.cli_at(&[(leader + 1) % cluster.nodes.len()]);
    let began = Instant::now();
    cluster.nodes[leader].kill()?;
    let variable = format!("ROUND={round}");
    wait::until("a write after the leader's end", Duration::from_secs(60), || {
        cli.json(&["env", "set", &variable, "--project", PROJECT]).is_ok()
    })?;
    let took = began.elapsed();
    cluster.heal()?;
    // The node that came back catches up before the next one goes.
    wait::nap(Duration::from_secs(5))?;
    Ok(took.as_secs_f64())
}
