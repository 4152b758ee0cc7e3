//! Many real nodes with the default timings: what they take while idle, a rollout under load, and the loss of the leader.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use temps_tests::app::App;
use temps_tests::cluster::Cluster;
use temps_tests::ground::Ground;
use temps_tests::load::{Kind, Load, Mix};
use temps_tests::stage::{Stage, Verdict};
use temps_tests::trouble::{Result, Trouble};
use temps_tests::{together, wait};

use crate::usage;

const PROJECT: &str = "shop";
/// How many rollouts there are, and how often the leader is killed.
const ROUNDS: usize = 3;

/// Measures a cluster of so many nodes, in which there are so many other environments beside the one that runs.
pub(super) fn run(stage: Stage, nodes: usize, others: usize) -> Result<Verdict> {
    if !(3..=100).contains(&nodes) {
        return Err(Trouble::new("this needs 3 to 100 nodes"));
    }
    let mut object = json!({ "nodes": nodes, "other_environments": others });
    let mut note = |name: &str, value: Value| {
        stage.say(&format!("{name}: {value}"));
        object[name] = value;
    };
    let began = Instant::now();
    let mut cluster = Cluster::start_with_default_timings(Ground::Processes, nodes)?;
    fill(&cluster, others)?;
    note("start_seconds", began.elapsed().as_secs_f64().into());
    cluster.deploy_well(&app("v1")?.without("health"))?;
    note("idle_percent_of_a_core", usage::of_idle_cluster(&cluster)?);

    let mix = Mix::of(&format!("{PROJECT}.localhost"), vec![(Kind::KeepAlive, 20.0), (Kind::Fresh, 5.0)]);
    let load = Load::start(cluster.edges(), mix);
    let rollouts = (0..ROUNDS).map(|round| rollout(&cluster, round)).collect::<Result<Vec<_>>>()?;
    note("rollout_seconds", rollouts.into());
    let failovers = (0..ROUNDS).map(|round| failover(&mut cluster, round)).collect::<Result<Vec<_>>>()?;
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

/// Deploys projects, and stops each, as one machine has no room for all their instances. Their routes stay.
fn fill(cluster: &Cluster, projects: usize) -> Result {
    const AT_ONCE: usize = 24;
    let directory = cluster.write(&app("other")?.set("processes.web.instances", 1)?)?;
    together::all(AT_ONCE, |first| {
        (first..projects).step_by(AT_ONCE).try_for_each(|n| {
            let (cli, project) = (cluster.cli(), format!("other{n}"));
            cli.text(&["deploy", &directory, "--project", &project, "--yes"])?;
            cli.text(&["stop", "--project", &project, "--yes"]).map(drop)
        })
    })
}

/// Seconds that `temps deploy` takes.
fn rollout(cluster: &Cluster, round: usize) -> Result<f64> {
    let began = Instant::now();
    cluster.deploy_well(&app(&format!("v{}", round + 2))?)?;
    Ok(began.elapsed().as_secs_f64())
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
